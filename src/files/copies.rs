//! Copies between members. The member that has a new file asks the others to download it, until a majority has it.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_base::wire::proto::mesh::v1::{FileReply, FileRequest};
use ciro_base::{clock, wire};
use ciro_domain::files::{FileRef, is_majority};
use ciro_domain::{Digest, NodeId};
use ciro_mesh::Lane;
use ciro_mesh::fetch::{self, Missed};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::{Error, Files};

/// How long a member waits for its download before it answers with its progress.
const ANSWER_AFTER: Duration = Duration::from_secs(1);
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// How long a member may go without progress, and the pause after it could not be asked.
const STALL_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Downloads at once. Each holds up to 4 MiB.
const DOWNLOADS_MAX: usize = 8;

const COPYING: &str = "copying";
const NO_ROOM: &str = "no_room";
const MEMBERS: &str = "every member";

type Outcome = watch::Receiver<Option<Result<(), Error>>>;

/// The files that this node downloads from other members.
pub(super) struct Downloads {
    running: Mutex<HashMap<Digest, Outcome>>,
    permits: Semaphore,
    copied_bytes: AtomicU64,
}

impl Default for Downloads {
    fn default() -> Self {
        Self { running: Mutex::default(), permits: Semaphore::new(DOWNLOADS_MAX), copied_bytes: AtomicU64::new(0) }
    }
}

impl Files {
    /// Gets a file of this node's disk to a majority of the voters. Returns the members that have it, and a time
    /// before all their confirmations. The others go on copying it.
    pub(super) async fn replicate(&self, file: FileRef) -> Result<(BTreeSet<NodeId>, Instant), Error> {
        let (own, begun) = (self.0.mesh.id(), clock::instant());
        if !self.0.disk.confirm(file) {
            return Err(Error::Unavailable("this node has lost the file before others had it".to_owned()));
        }
        let voters = self.0.client.read(|state| state.members().voters());
        let others = voters.iter().filter(|voter| **voter != own);
        let mut asked: FuturesUnordered<_> = others.map(|voter| self.have_copied(*voter, file)).collect();
        // The entry does not exist yet, so only the grace keeps this node's copy.
        let mut renewal = tokio::time::interval(self.0.options.copy_grace / 4);
        let (mut holders, mut failure) = (BTreeSet::from([own]), None);
        while !is_majority(&holders, &voters) {
            tokio::select! {
                _ = renewal.tick() => drop(self.0.disk.confirm(file)),
                copied = asked.next() => match copied {
                    Some(Ok(voter)) => drop(holders.insert(voter)),
                    Some(Err(error)) => failure = failure.or(Some(error)),
                    None => return Err(failure.unwrap_or_else(too_few)),
                },
            }
        }
        Ok((holders, begun))
    }

    /// Asks a member until it has the file.
    async fn have_copied(&self, member: NodeId, file: FileRef) -> Result<NodeId, Error> {
        let (mut copied_bytes, mut progressed) = (0, clock::instant());
        while progressed.elapsed() < STALL_MAX {
            match self.ask(member, Body::Copy(wire::file_to_proto(file))).await {
                Some(reply) if reply.code.is_empty() => return Ok(member),
                Some(reply) if reply.code == NO_ROOM => return Err(Error::NoRoom("another voter")),
                Some(reply) if reply.code == COPYING && reply.copied_bytes != copied_bytes => {
                    (copied_bytes, progressed) = (reply.copied_bytes, clock::instant());
                }
                _ => sleep(RETRY_DELAY).await,
            }
        }
        Err(too_few())
    }

    pub(super) async fn ask(&self, member: NodeId, body: Body) -> Option<FileReply> {
        let request = wire::encode(&FileRequest { body: Some(body) });
        wire::decode(self.0.mesh.request(member, Lane::Files, request, ANSWER_LIMIT).await.ok()?)
    }

    /// Answers a member that wants this node to copy a file.
    pub(super) async fn answer_copy(&self, sender: NodeId, file: FileRef) -> FileReply {
        let code = match timeout(ANSWER_AFTER, self.copy(file, Some(sender))).await {
            Ok(Ok(())) if self.0.disk.confirm(file) => "",
            Ok(Err(Error::NoRoom(_))) => NO_ROOM,
            Ok(_) => "failed",
            Err(_) => COPYING,
        };
        let copied_bytes = self.0.downloads.copied_bytes.load(Ordering::Relaxed);
        FileReply { code: code.to_owned(), copied_bytes, ..FileReply::default() }
    }

    /// Waits until this node has the file. The download is shared by all callers, and goes on without them.
    pub(super) async fn copy(&self, file: FileRef, first: Option<NodeId>) -> Result<(), Error> {
        if self.0.disk.has(file) {
            return Ok(());
        }
        let start = || {
            let (files, (ended, outcome)) = (self.clone(), watch::channel(None));
            self.0.tasks.spawn_until_stopped("files-download", async move {
                let downloaded = files.download(file, first).await;
                files.0.downloads.running.lock().remove(&file.sha256);
                ended.send_replace(Some(downloaded));
            });
            outcome
        };
        let outcome = self.0.downloads.running.lock().entry(file.sha256).or_insert_with(start).clone();
        outcome_of(outcome).await
    }

    /// Each member continues where the one before it failed.
    async fn download(&self, file: FileRef, first: Option<NodeId>) -> Result<(), Error> {
        let (disk, downloads) = (&self.0.disk, &self.0.downloads);
        let _permit = downloads.permits.acquire().await;
        let (mut draft, mut is_lost) = (disk.draft(file.size).await?, true);
        for member in first.into_iter().chain(self.other_members().into_iter().filter(|other| Some(*other) != first)) {
            let mut parts = fetch::file(&self.0.mesh, member, file.sha256, draft.size()..file.size);
            loop {
                match parts.next().await {
                    Some(Ok(part)) => {
                        disk.write(&mut draft, &part).await?;
                        downloads.copied_bytes.fetch_add(part.len() as u64, Ordering::Relaxed);
                    }
                    Some(Err(missed)) => break is_lost &= is_final(&missed),
                    None => return disk.keep(draft, file.sha256).await,
                }
            }
        }
        if file.size == 0 { disk.keep(draft, file.sha256).await } else { Err(not_found(is_lost)) }
    }

    /// The other members, the nearest connected one first.
    pub(super) fn other_members(&self) -> Vec<NodeId> {
        let mesh = &self.0.mesh;
        let mut members: Vec<NodeId> =
            self.0.client.read(|state| state.members().raft_members().map(|(member, _)| member).collect());
        members.retain(|member| *member != mesh.id());
        members.sort_by_cached_key(|member| (!mesh.is_connected(*member), mesh.round_trip(*member)));
        members
    }
}

/// The result of work that a task does for several callers.
pub(super) async fn outcome_of(mut outcome: Outcome) -> Result<(), Error> {
    let ended = outcome.wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
    ended.unwrap_or_else(|| Err(Error::Unavailable("this node is shutting down".to_owned())))
}

/// Whether the peer has no intact copy.
pub(super) fn is_final(missed: &Missed) -> bool {
    !matches!(missed, Missed::Unreachable(_) | Missed::Busy(_))
}

pub(super) fn not_found(is_lost: bool) -> Error {
    if is_lost { Error::Lost(MEMBERS) } else { Error::Unavailable("no member with the file is reachable".to_owned()) }
}

fn too_few() -> Error {
    Error::Unavailable("too few voters could copy the file".to_owned())
}
