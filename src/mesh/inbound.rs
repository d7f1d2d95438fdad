//! Requests from peers.
//!
//! Each stream that a peer opens has a task that reads requests and writes answers as they are ready. The number of
//! unanswered requests per stream is bounded: at the bound the task stops reading, and flow control stops the peer.
//!
//! Requests wait in one queue per lane for the reader of [`super::Inbox`], who gets the most urgent lane first. When a
//! queue is full, members wait and workers are refused with [`BUSY`].

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ciro_base::clock;
use ciro_base::pace::{Pace, Rate};
use ciro_base::tasks::Tasks;
use ciro_domain::PeerId;
use futures::future::{Either, select};
use libp2p::Stream;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::compat::FuturesAsyncReadCompatExt as _;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::Lane;
use super::counters::count;
use super::event_loop::Command;
use super::frame::{self, Head, Kind};
use super::pipe::Pipes;
use super::shared::Shared;
use super::streams::{Inbound, Purpose};

/// Requests of one lane that wait for the reader of the inbox.
const LANE_QUEUE: usize = 256;

/// Requests already taken from the lanes' queues. Small, because they are no longer ordered by urgency.
pub(super) const INBOX_QUEUE: usize = 32;

/// Streams that one peer may have open on one lane. A newer one closes the oldest, so a peer that lost its connection
/// can open a new stream at once.
const STREAMS_PER_PEER: usize = 2;

/// A worker's requests per second and stream; beyond this they are read more slowly. One request holds hundreds of
/// reports.
const WORKER_RATE: u32 = 500;
const WORKER_BURST: u32 = 1_000;

/// The same for nodes that want to join, which send one request at a time. Beyond this the stream is closed: read more
/// slowly, it would keep unread data in memory.
const JOIN_RATE: u32 = 5;
const JOIN_BURST: u32 = 10;

/// The refusal when the queue is full. A retry may succeed.
pub const BUSY: &str = "busy";

/// Longest reason of a refusal, in bytes.
const REASON_MAX: usize = 512;

/// Buffer per stream and direction. Small, since any peer may open twenty idle streams; larger messages bypass it.
const BUFFER: usize = 8 * 1024;

/// A request from an authenticated peer. Dropping `reply` unused answers with an error.
pub struct Request {
    pub peer: PeerId,
    pub lane: Lane,
    pub body: Bytes,
    pub reply: Reply,
}

/// Answers a request. If it is dropped unused, the caller gets [`super::Error::Lost`] at once.
pub struct Reply {
    route: Option<Route>,
}

struct Route {
    id: u64,
    limit: usize,
    answers: mpsc::Sender<Answer>,
    permit: OwnedSemaphorePermit,
}

struct Answer {
    id: u64,
    kind: Kind,
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl Reply {
    /// Sends the answer. If it is over the lane's limit, the caller gets [`super::Error::Lost`]: the request was
    /// carried out.
    pub fn send(mut self, body: Bytes) {
        let limit = self.route.as_ref().map_or(0, |route| route.limit);
        if body.len() > limit {
            warn!(bytes = body.len(), limit, "answer is too large to be sent");
            self.answer(Kind::Dropped, Bytes::new());
        } else {
            self.answer(Kind::Answer, body);
        }
    }

    /// Refuses the request: the caller gets [`super::Error::Refused`].
    pub fn refuse(mut self, reason: impl Into<String>) {
        let mut reason: String = reason.into();
        reason.truncate(reason.floor_char_boundary(REASON_MAX));
        self.answer(Kind::Refusal, reason.into());
    }

    fn answer(&mut self, kind: Kind, body: Bytes) {
        if let Some(Route { id, answers, permit, .. }) = self.route.take() {
            // Each permit has a slot in the queue, so this fails only if the stream has ended.
            let _ = answers.try_send(Answer { id, kind, body, _permit: permit });
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.answer(Kind::Dropped, Bytes::new());
    }
}

/// The queue of each lane.
pub(super) type Queues = HashMap<Lane, mpsc::Sender<Request>>;

/// Lanes by urgency: a late Raft heartbeat can cause an election, a late bid is harmless.
const URGENCY: [Lane; 11] = [
    Lane::Control,
    Lane::Append,
    Lane::Forward,
    Lane::Heartbeats,
    Lane::Relay,
    Lane::Ask,
    Lane::Snapshot,
    Lane::Worker,
    Lane::Fetch,
    Lane::Files,
    Lane::Join,
];

/// Creates the queues and starts the task that merges them, most urgent first.
pub(super) fn queues(tasks: &Tasks, inbox: mpsc::Sender<Request>) -> Queues {
    let made = URGENCY.map(|lane| {
        let (sender, receiver) = mpsc::channel(LANE_QUEUE);
        (lane, sender, receiver)
    });
    let senders = made.iter().map(|(lane, sender, _)| (*lane, sender.clone())).collect();
    tasks.spawn_until_stopped("mesh-inbox", merge(made.map(|(_, _, receiver)| receiver), inbox));
    senders
}

async fn merge(lanes: [mpsc::Receiver<Request>; URGENCY.len()], inbox: mpsc::Sender<Request>) {
    let [mut control, mut append, mut forward, mut heartbeats, mut relay, mut ask, rest @ ..] = lanes;
    let [mut snapshot, mut worker, mut fetch, mut files, mut join] = rest;
    while let Ok(slot) = inbox.reserve().await {
        let request = tokio::select! {
            biased;
            Some(request) = control.recv() => request,
            Some(request) = append.recv() => request,
            Some(request) = forward.recv() => request,
            Some(request) = heartbeats.recv() => request,
            Some(request) = relay.recv() => request,
            Some(request) = ask.recv() => request,
            Some(request) = snapshot.recv() => request,
            Some(request) = worker.recv() => request,
            Some(request) = fetch.recv() => request,
            Some(request) = files.recv() => request,
            Some(request) = join.recv() => request,
            else => return,
        };
        slot.send(request);
    }
}

/// Accepts streams and starts a task for each.
pub(super) struct Acceptor {
    pub shared: Arc<Shared>,
    pub commands: mpsc::Sender<Command>,
    pub tasks: Tasks,
    pub queues: Queues,
    pub pipes: Pipes,
    /// Open streams, oldest first. A stream with a cancelled token has ended.
    pub open: HashMap<(PeerId, Lane), VecDeque<CancellationToken>>,
}

impl Acceptor {
    pub async fn run(mut self, mut accepted: mpsc::Receiver<Inbound>) {
        for n in 1u64.. {
            let Some(inbound) = accepted.recv().await else { return };
            if n.is_multiple_of(256) {
                self.open.retain(|_, tokens| tokens.iter().any(|token| !token.is_cancelled()));
            }
            let Purpose::Lane(lane) = inbound.purpose else {
                self.pipes.admit(inbound.peer, inbound.stream);
                continue;
            };
            let ended = self.register(inbound.peer, lane);
            let Some(queue) = self.queues.get(&lane).cloned() else { continue };
            let server = Server {
                shared: self.shared.clone(),
                commands: self.commands.clone(),
                queue,
                peer: inbound.peer,
                lane,
            };
            self.tasks.spawn_until_stopped("mesh-stream", server.run(inbound.stream, ended));
        }
    }

    fn register(&mut self, peer: PeerId, lane: Lane) -> CancellationToken {
        let tokens = self.open.entry((peer, lane)).or_default();
        tokens.retain(|token| !token.is_cancelled());
        if tokens.len() >= STREAMS_PER_PEER
            && let Some(oldest) = tokens.pop_front()
        {
            oldest.cancel();
        }
        let token = CancellationToken::new();
        tokens.push_back(token.clone());
        token
    }
}

/// Serves one inbound stream.
struct Server {
    shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
    queue: mpsc::Sender<Request>,
    peer: PeerId,
    lane: Lane,
}

impl Server {
    async fn run(self, stream: Stream, ended: CancellationToken) {
        let _ended = ended.clone().drop_guard();
        let (reader, writer) = tokio::io::split(stream.compat());
        let in_flight = match self.lane {
            Lane::Worker => 64,
            // Followers of logs wait here. Downloads are limited by their windows.
            Lane::Fetch => 2_048,
            // Small requests with large answers.
            Lane::Ask => 8,
            Lane::Files if !self.shared.is_member(self.peer) => 8,
            // One request at a time, repeated until it succeeds.
            Lane::Join => 2,
            _ => 256,
        };
        let (answers, answered) = mpsc::channel(in_flight);
        let reading = self.read_requests(BufReader::with_capacity(BUFFER, reader), answers, in_flight);
        let writing = self.write_answers(BufWriter::with_capacity(BUFFER, writer), answered);
        let both = async {
            match select(std::pin::pin!(reading), std::pin::pin!(writing)).await {
                Either::Left((end, _)) | Either::Right((end, _)) => end,
            }
        };
        let Some(end) = ended.run_until_cancelled(both).await else { return };
        debug!(peer = %self.peer, lane = self.lane.name(), ?end, "inbound stream ended");
        if end.is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            self.offend("invalid_frame");
        }
    }

    async fn read_requests(
        &self,
        mut reader: BufReader<impl AsyncRead + Unpin>,
        answers: mpsc::Sender<Answer>,
        in_flight: usize,
    ) -> io::Result<()> {
        let permits = Arc::new(Semaphore::new(in_flight));
        let limit = self.shared.frame_max(self.lane);
        let rate = match self.lane {
            Lane::Join => Rate::per_second(JOIN_RATE, JOIN_BURST),
            _ => Rate::per_second(WORKER_RATE, WORKER_BURST),
        };
        let mut pace = Pace::new(clock::instant());
        loop {
            let Ok(permit) = permits.clone().acquire_owned().await else { return Ok(()) };
            let Some(head) = frame::read_head(&mut reader, limit).await? else { return Ok(()) };
            if head.kind != Kind::Request {
                return Err(io::ErrorKind::InvalidData.into());
            }
            match self.lane {
                Lane::Worker => tokio::time::sleep(pace.charge(rate, clock::instant())).await,
                Lane::Join if pace.admit(rate, clock::instant()).is_err() => {
                    self.offend("join_rate");
                    return Ok(());
                }
                _ => {}
            }
            let route = Route { id: head.id, limit, answers: answers.clone(), permit };
            self.take(&mut reader, head, Reply { route: Some(route) }).await?;
        }
    }

    /// Reads the body of a request and queues it, or refuses the request.
    async fn take(&self, reader: &mut BufReader<impl AsyncRead + Unpin>, head: Head, reply: Reply) -> io::Result<()> {
        let counters = self.shared.lane(self.lane);
        count(&counters.requests_in, 1);
        count(&counters.bytes_in, head.len);
        if !self.shared.serves(self.peer, self.lane) {
            count(&counters.refused, 1);
            frame::skip_body(reader, head.len).await?;
            reply.refuse("not a member of this cluster");
            self.offend("not_a_member");
            return Ok(());
        }
        let body = frame::read_body(reader, head.len).await?;
        let request = Request { peer: self.peer, lane: self.lane, body, reply };
        if !matches!(self.lane, Lane::Worker | Lane::Join | Lane::Files) {
            return self.queue.send(request).await.map_err(|_| io::ErrorKind::BrokenPipe.into());
        }
        if let Err(error) = self.queue.try_send(request) {
            count(&counters.refused, 1);
            error.into_inner().reply.refuse(BUSY);
        }
        Ok(())
    }

    async fn write_answers(
        &self,
        mut writer: BufWriter<impl AsyncWrite + Unpin>,
        mut answered: mpsc::Receiver<Answer>,
    ) -> io::Result<()> {
        loop {
            let answer = match answered.try_recv() {
                Ok(answer) => answer,
                Err(_) => {
                    writer.flush().await?;
                    let Some(answer) = answered.recv().await else { return Ok(()) };
                    answer
                }
            };
            count(&self.shared.lane(self.lane).bytes_out, answer.body.len());
            frame::write(&mut writer, answer.id, answer.kind, &answer.body).await?;
        }
    }

    fn offend(&self, reason: &'static str) {
        if self.shared.offend(self.peer, reason) {
            // If the command queue is full, the next offence repeats the command.
            let _ = self.commands.try_send(Command::Block(self.peer));
        }
    }
}
