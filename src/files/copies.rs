//! Copies between members. The member that has a new file asks the others to download it, until a majority has it.
//! [`crate::copy_order`] decides whom it asks when.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_base::wire::proto::mesh::v1::{FileReply, FileRequest};
use ciro_base::{clock, wire};
use ciro_domain::NodeId;
use ciro_domain::files::{FileRef, is_majority};
use ciro_mesh::Lane;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::copy_order::{CopyOrder, Voter};
use super::{Error, Files};

/// How long a member waits for its download before it answers with its progress.
pub(super) const ANSWER_AFTER: Duration = Duration::from_secs(1);
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// How long a member may go without progress, and the pause after it could not be asked.
const STALL_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Interval of checks whether a voter is slow.
const WATCH_EVERY: Duration = Duration::from_millis(100);

pub(super) const COPYING: &str = "copying";
const NO_ROOM: &str = "no_room";
const DISK_FAILED: &str = "disk_failed";
const ANOTHER_VOTER: &str = "another voter";

#[derive(Clone, Copy)]
pub(super) enum Asking {
    /// For a new file.
    MajorityFirst,
    /// For a file that most voters probably have.
    All,
}

impl Files {
    /// Gets a file of this node's disk to a majority of the voters. Returns the members that have it, and a time
    /// before all their confirmations. The others go on copying it.
    pub(super) async fn replicate(&self, file: FileRef, asking: Asking) -> Result<(BTreeSet<NodeId>, Instant), Error> {
        let (own, begun) = (self.0.mesh.id(), clock::instant());
        if !self.0.disk.confirm(file) {
            return Err(Error::Unavailable("this node has lost the file before others had it".to_owned()));
        }
        Ok((self.have_majority_copy(file, BTreeSet::from([own]), asking).await?, begun))
    }

    /// Asks the other voters until a majority has the file, counting `holders`. Returns all that have it.
    pub(super) async fn have_majority_copy(
        &self,
        file: FileRef,
        mut holders: BTreeSet<NodeId>,
        asking: Asking,
    ) -> Result<BTreeSet<NodeId>, Error> {
        let voters = self.0.client.read(|state| state.members().voters());
        let (mut order, mut due) = self.begin_order(file, &voters, asking);
        let (mut asked, mut failure) = (FuturesUnordered::new(), None);
        while !is_majority(&holders, &voters) {
            due.extend(order.due(&self.0.uplink.lock(), clock::instant()));
            asked.extend(due.drain(..).map(|voter| self.have_copied(voter, file)));
            // The entry does not exist yet, so only the grace keeps this node's copy.
            self.0.disk.confirm(file);
            match timeout(WATCH_EVERY, asked.next()).await {
                Ok(Some(Ok(voter))) => {
                    order.note_confirmed(voter);
                    holders.insert(voter);
                }
                Ok(Some(Err(error))) => {
                    order.note_failure();
                    failure = failure.or(Some(error));
                }
                Ok(None) => return Err(failure.unwrap_or_else(too_few)),
                Err(_) => {}
            }
        }
        let rest = order.end(&holders, &mut self.0.uplink.lock());
        rest.into_iter().for_each(|voter| self.ask_to_catch_up(voter, file));
        Ok(holders)
    }

    fn begin_order(&self, file: FileRef, voters: &BTreeSet<NodeId>, asking: Asking) -> (CopyOrder, Vec<NodeId>) {
        let mesh = &self.0.mesh;
        let describe =
            |&id: &NodeId| Voter { id, is_connected: mesh.is_connected(id), round_trip: mesh.round_trip(id) };
        let others: Vec<Voter> = voters.iter().filter(|voter| **voter != mesh.id()).map(describe).collect();
        let needed = match asking {
            Asking::MajorityFirst => voters.len() / 2 + usize::from(!voters.contains(&mesh.id())),
            Asking::All => others.len(),
        };
        CopyOrder::begin(file.size, needed, others, &self.0.uplink.lock(), clock::instant())
    }

    /// A voter that misses this request finds the file in the list.
    fn ask_to_catch_up(&self, voter: NodeId, file: FileRef) {
        let files = self.clone();
        self.0.tasks.spawn_until_stopped("files-rest", async move {
            files.ask(voter, Body::Copy(wire::file_to_proto(file))).await;
        });
    }

    /// Asks a member until it has the file.
    async fn have_copied(&self, member: NodeId, file: FileRef) -> Result<NodeId, Error> {
        let (mut copied_bytes, mut progressed) = (0, clock::instant());
        while progressed.elapsed() < STALL_MAX {
            match self.ask(member, Body::Copy(wire::file_to_proto(file))).await {
                Some(reply) if reply.code.is_empty() => return Ok(member),
                Some(reply) if reply.code == NO_ROOM => return Err(Error::NoRoom(ANOTHER_VOTER)),
                Some(reply) if reply.code == DISK_FAILED => return Err(Error::DiskFailed(ANOTHER_VOTER)),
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
            Ok(Err(Error::DiskFailed(_))) => DISK_FAILED,
            Ok(_) => "failed",
            Err(_) => COPYING,
        };
        let copied_bytes = self.0.downloads.progress();
        FileReply { code: code.to_owned(), copied_bytes, ..FileReply::default() }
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

fn too_few() -> Error {
    Error::Unavailable("too few voters could copy the file".to_owned())
}
