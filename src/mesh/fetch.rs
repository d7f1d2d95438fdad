//! Fetching large data part by part: an output or a log from a worker, or a stored file from a coordinator.
//!
//! The parts are requested on a separate lane, and no more at once than the link carries ([`window`]). So other
//! messages do not wait behind them. A worker is asked directly, or through a member that is connected to it.
//!
//! Parts are not verified: only the whole output has a signed digest. A caller that fetches all of it must compare the
//! digest; a caller that fetches less has to trust the worker.

pub(super) mod window;

use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ciro_base::wire::proto::mesh::v1::{FetchRange, FetchReply, FileRequest, LogPart, LogRef, file_request};
use ciro_base::{clock, wire};
use ciro_domain::{Digest, NodeId, PeerId, WorkerId};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::sync::{mpsc, oneshot};

use self::window::Reservation;
use super::{Error, Handle, Lane};

/// Largest part, in bytes.
pub const PART_MAX: u32 = 256 * 1024;

/// A node's answer to a worker that looks for a source, while it sends other files.
pub const SENDING: &str = "sending";

/// Parts of one download that are requested or wait for their reader. Together with their size, this limits its memory.
const PARTS_AHEAD: usize = 16;

/// How long a request for a part may go without progress, directly or through one member.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// How long a worker holds a follower's request: less than [`ANSWER_LIMIT`].
pub const LOG_WAIT: Duration = Duration::from_secs(2);
/// As [`ANSWER_LIMIT`], for a coordinator, which may have to ask other members or a bucket.
const NODE_LIMIT: Duration = Duration::from_secs(10);

/// How long a download that has begun waits for a source that can not be reached, and the pause between its tries.
pub const OUTAGE_MAX: Duration = Duration::from_secs(20);
pub const OUTAGE_PAUSE: Duration = Duration::from_millis(500);

/// Number of tries, and the pause between them, when a worker is busy.
const BUSY_TRIES: u32 = 20;
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// Why a part could not be fetched.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Missed {
    /// Neither this node nor a reachable member is connected to the worker, or the worker does not answer.
    #[error("worker {0} is not reachable")]
    Unreachable(WorkerId),
    #[error("worker {0} is overloaded")]
    Busy(WorkerId),
    /// The output was evicted, or never stored.
    #[error("worker {0} no longer stores the output")]
    Gone(WorkerId),
    /// The worker's copy does not match its digest any more.
    #[error("the output stored on worker {0} is damaged")]
    Damaged(WorkerId),
    /// The answer is malformed.
    #[error("worker {0} sent an unexpected answer")]
    Malformed(WorkerId),
}

/// The parts of one download, in order. The reader stops at the first error.
pub type Parts = BoxStream<'static, Result<Bytes, Missed>>;

/// Fetches `range` of the output with `digest` from `worker`, until the stream is dropped. The first part fails at
/// once if the worker can not be reached; the others are asked for again.
pub fn output(mesh: &Handle, worker: WorkerId, digest: Digest, range: Range<u64>) -> Parts {
    download(mesh, Source::Worker(worker), digest, range)
}

/// As [`output`], for a stored file on a coordinator. Every part fails at once, since another coordinator may have it.
/// The errors call the coordinator a worker, so they are not shown.
pub fn file(mesh: &Handle, node: NodeId, digest: Digest, range: Range<u64>) -> Parts {
    download(mesh, Source::Node(node), digest, range)
}

#[derive(Clone, Copy)]
pub enum Source {
    Worker(WorkerId),
    Node(NodeId),
}

impl Source {
    fn peer(self) -> PeerId {
        let (Self::Worker(peer) | Self::Node(peer)) = self;
        peer
    }
}

fn download(mesh: &Handle, source: Source, digest: Digest, range: Range<u64>) -> Parts {
    let (requested, mut parts) = mpsc::channel(PARTS_AHEAD);
    let download = Download { mesh: mesh.clone(), source, digest, requested };
    mesh.tasks.spawn_until_stopped("download", download.request_parts(range));
    let arrived = move |part: Result<_, _>| part.unwrap_or(Err(Missed::Unreachable(source.peer())));
    stream::poll_fn(move |context| parts.poll_recv(context)).then(std::convert::identity).map(arrived).boxed()
}

#[derive(Clone)]
struct Download {
    mesh: Handle,
    source: Source,
    digest: Digest,
    requested: mpsc::Sender<oneshot::Receiver<Result<Bytes, Missed>>>,
}

impl Download {
    /// Each part has a task of its own, so a slow reader does not hold the window of other downloads.
    async fn request_parts(self, range: Range<u64>) {
        let (window, mut offset) = (self.mesh.windows.of(self.source.peer()), range.start);
        while offset < range.end {
            let Ok(place) = self.requested.reserve().await else { return };
            // Senders read and check whole blocks, so no part touches two.
            let end = (offset + 1).next_multiple_of(PART_MAX.into()).min(range.end);
            let reservation = window.reserve(end - offset).await;
            let (download, at, (arrived, part)) = (self.clone(), offset, oneshot::channel());
            let waits = at > range.start && matches!(self.source, Source::Worker(_));
            let patience = if waits { OUTAGE_MAX } else { Duration::ZERO };
            offset += u64::from(reservation.length);
            place.send(part);
            self.mesh.tasks.spawn_until_stopped("download-part", async move {
                let _ = arrived.send(download.fetch(at, reservation, patience).await);
            });
        }
    }

    async fn fetch(&self, offset: u64, reservation: Reservation, patience: Duration) -> Result<Bytes, Missed> {
        let give_up = clock::instant() + patience;
        loop {
            match part(&self.mesh, self.source, &self.digest, offset, reservation.length).await {
                Ok(bytes) => {
                    reservation.deliver(self.mesh.round_trip(self.source.peer()));
                    return Ok(bytes);
                }
                Err(Missed::Unreachable(_) | Missed::Busy(_))
                    if clock::instant() < give_up && !self.requested.is_closed() =>
                {
                    tokio::time::sleep(OUTAGE_PAUSE).await;
                }
                Err(missed) => return Err(missed),
            }
        }
    }
}

/// Asks for `length` bytes at `offset` of the data with `digest`.
///
/// # Errors
///
/// See [`Missed`].
pub async fn part(mesh: &Handle, source: Source, digest: &Digest, offset: u64, length: u32) -> Result<Bytes, Missed> {
    let question = FetchRange { sha256: Bytes::copy_from_slice(&digest.0), offset, length, log: None };
    let (worker, answer) = (source.peer(), ask_patiently(mesh, source, question).await?);
    let reply: FetchReply = wire::decode(answer).ok_or(Missed::Malformed(worker))?;
    match reply.code.as_str() {
        "" if reply.data.len() == length as usize => Ok(reply.data),
        "gone" => Err(Missed::Gone(worker)),
        "damaged" => Err(Missed::Damaged(worker)),
        "failed" => Err(Missed::Busy(worker)),
        _ => Err(Missed::Malformed(worker)),
    }
}

/// A worker's answer about a log.
#[derive(Debug)]
pub enum Log {
    Part(LogPart, Bytes),
    /// The worker has not got the attempt, or has removed its log.
    Missing,
}

/// Asks `worker` for up to `length` bytes of a log, from `offset` on.
///
/// # Errors
///
/// See [`Missed`].
pub async fn log(mesh: &Handle, worker: WorkerId, log: LogRef, offset: u64, length: u32) -> Result<Log, Missed> {
    let question = FetchRange { sha256: Bytes::from_static(&[0; 32]), offset, length, log: Some(log) };
    let answer = ask_patiently(mesh, Source::Worker(worker), question).await?;
    let FetchReply { code, data, log } = wire::decode(answer).ok_or(Missed::Malformed(worker))?;
    let fits = |part: &LogPart| {
        let end = part.offset.checked_add(data.len() as u64);
        part.offset >= offset
            && data.len() <= length as usize
            && (data.is_empty() || end.is_some_and(|end| end <= part.size))
    };
    match (code.as_str(), log) {
        ("", Some(part)) if fits(&part) => Ok(Log::Part(part, data)),
        ("gone", _) => Ok(Log::Missing),
        ("failed", _) => Err(Missed::Busy(worker)),
        _ => Err(Missed::Malformed(worker)),
    }
}

async fn ask_patiently(mesh: &Handle, source: Source, range: FetchRange) -> Result<Bytes, Missed> {
    for _ in 0..BUSY_TRIES {
        let answer = match source {
            Source::Worker(worker) => ask(mesh, worker, &wire::encode(&range)).await,
            Source::Node(node) => {
                let request = FileRequest { body: Some(file_request::Body::Read(range.clone())) };
                mesh.request(node, Lane::Files, wire::encode(&request), NODE_LIMIT).await
            }
        };
        match answer {
            Err(Error::Refused { reason, .. }) if reason == super::BUSY => tokio::time::sleep(BUSY_PAUSE).await,
            answer => return answer.map_err(|_| Missed::Unreachable(source.peer())),
        }
    }
    Err(Missed::Busy(source.peer()))
}

/// Asks the worker directly if it is connected, else through each other member in turn.
async fn ask(mesh: &Handle, worker: WorkerId, question: &Bytes) -> Result<Bytes, Error> {
    let mut last = Error::Unreachable(worker);
    if mesh.is_connected(worker) {
        match mesh.request(worker, Lane::Fetch, question.clone(), limit_for(question)).await {
            Err(error @ (Error::Unreachable(_) | Error::Timeout(_) | Error::Lost(_))) => last = error,
            answered => return answered,
        }
    }
    let mut errand = BytesMut::with_capacity(worker.0.len() + question.len());
    errand.extend_from_slice(&worker.0);
    errand.extend_from_slice(question);
    let errand = errand.freeze();
    for member in mesh.members().iter().filter(|member| **member != mesh.id() && mesh.is_connected(**member)) {
        match mesh.request(*member, Lane::Fetch, errand.clone(), limit_for(question) + ANSWER_LIMIT / 2).await {
            Ok(answer) => return Ok(answer),
            // The worker itself is busy: another way to it does not help.
            Err(error @ Error::Refused { .. }) if is_busy(&error) => return Err(error),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn limit_for(question: &Bytes) -> Duration {
    let waits = wire::decode::<FetchRange>(question.clone()).and_then(|range| range.log).is_some_and(|log| log.wait);
    if waits { ANSWER_LIMIT + LOG_WAIT } else { ANSWER_LIMIT }
}

fn is_busy(error: &Error) -> bool {
    matches!(error, Error::Refused { reason, .. } if reason == super::BUSY)
}

/// Forwards a member's request to a worker that is connected to this node.
///
/// # Errors
///
/// The reason for the refusal: [`super::BUSY`] if the worker is busy.
pub async fn relay(mesh: &Handle, mut errand: Bytes) -> Result<Bytes, String> {
    let worker = ciro_domain::PeerId(*errand.first_chunk().ok_or("the request names no worker")?);
    let question = errand.split_off(worker.0.len());
    if !mesh.is_connected(worker) {
        return Err(format!("worker {worker} is not connected to this node either"));
    }
    mesh.request(worker, Lane::Fetch, question.clone(), limit_for(&question)).await.map_err(|error| match error {
        Error::Refused { reason, .. } => reason,
        error => error.to_string(),
    })
}
