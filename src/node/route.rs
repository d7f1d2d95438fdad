//! Routing of incoming mesh messages: one `match` for requests, one for gossip.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_api::Answers;

use ciro_base::soft_state::UnplacedRounds;
use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_consensus::Raft;
use ciro_domain::{NodeId, PeerId, WorkerId};
use ciro_leader::BidMessage;
use ciro_mesh::{self as mesh, Gossip, Handle, Inbox, Lane, Request, Topic};
use ciro_worker_reports as worker_reports;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::debug;

use super::heartbeat_intake::HeartbeatIntake;
use super::leadership::BidInbox;

/// Time limit for a relayed request. After that, the leader asks the worker again.
const RELAY_LIMIT: Duration = Duration::from_secs(2);

/// Limit for the bytes of all workers' requests that are being answered. Beyond it, workers are told to retry.
const WORKER_BYTES_MAX: u32 = 64 << 20;

/// The least that a request counts, because an empty one takes memory too.
const WORKER_BYTES_MIN: u32 = 1 << 10;

/// Pause between announcements that this node forwards: the time per connected peer, and the upper bound.
const PASS_ON_PER_PEER: Duration = Duration::from_millis(1);
const PASS_ON_MAX: Duration = Duration::from_secs(1);

/// Limits the memory for workers' requests.
#[derive(Clone)]
struct RequestMemory(Arc<Semaphore>);

impl RequestMemory {
    fn new() -> Self {
        Self(Arc::new(Semaphore::new(WORKER_BYTES_MAX as usize)))
    }

    /// Reserves memory until the request is answered.
    fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).max(WORKER_BYTES_MIN);
        self.0.clone().try_acquire_many_owned(bytes).ok()
    }
}

/// What answers requests.
pub(super) struct Services {
    pub raft: Arc<Raft>,
    pub mesh: Handle,
    pub answers: Answers,
    pub files: ciro_files::Files,
    pub reception: worker_reports::Reception,
    pub intake: HeartbeatIntake,
}

impl Services {
    pub fn new(
        raft: &Arc<Raft>,
        mesh: &Handle,
        answers: &Answers,
        files: &ciro_files::Files,
        intake: HeartbeatIntake,
        lost_bids: &UnplacedRounds,
        shared_invitation: Option<ciro_domain::access::WorkerInvitation>,
    ) -> Self {
        let inquiries = worker_reports::Inquiries::new(lost_bids.clone());
        Self {
            raft: Arc::clone(raft),
            mesh: mesh.clone(),
            answers: answers.clone(),
            files: files.clone(),
            reception: worker_reports::Reception { inquiries, shared_invitation },
            intake,
        }
    }
}

pub(super) fn start(inbox: Inbox, services: Services, bid_inbox: &BidInbox, tasks: &Tasks) {
    let Services { raft, mesh, .. } = &services;
    tasks.spawn_until_stopped("admission", worker_reports::follow_admission(raft.client(), mesh.clone()));
    let Inbox { mut requests, mut gossip } = inbox;
    let (client, mut reach_tracker) = (raft.client(), ReachTracker::new(mesh.clone()));
    let (services, group) = (Arc::new(services), tasks.clone());
    let for_gossip = Arc::clone(&services);
    tasks.spawn_until_stopped("requests", async move {
        let memory = RequestMemory::new();
        while let Some(request) = requests.recv().await {
            let lane = request.lane;
            let mut answering = Box::pin(answer(Arc::clone(&services), memory.clone(), request));
            // The first poll hands log entries to Raft, so it gets them in order. Tasks would start in any order.
            if lane != Lane::Append || futures::poll!(&mut answering).is_pending() {
                group.spawn_until_stopped("request", answering);
            }
        }
    });
    let bid_inbox = bid_inbox.clone();
    tasks.spawn_until_stopped("gossip", async move {
        while let Some(message) = gossip.recv().await {
            let registered = |worker| client.read(|state| state.worker(worker).is_some());
            on_gossip(&for_gossip.intake, &bid_inbox, &mut reach_tracker, registered, message);
        }
    });
}

/// Answers one request. The mesh limits concurrent requests per stream. There may be thousands of workers, so their
/// requests also share a [`RequestMemory`].
async fn answer(services: Arc<Services>, memory: RequestMemory, request: Request) {
    let Services { raft, mesh, answers, files, reception, intake } = &*services;
    let Request { peer, lane, body, reply } = request;
    match lane {
        Lane::Append | Lane::Control | Lane::Snapshot | Lane::Forward | Lane::Join => {
            match raft.serve(peer, lane, body).await {
                Ok(answer) => reply.send(answer),
                Err(error) => {
                    debug!(peer = %peer, ?lane, %error, "request refused");
                    reply.refuse(error.to_string());
                }
            }
        }
        Lane::Ask => match answers.answer(body).await {
            Ok(answer) => reply.send(answer),
            Err(error) => reply.refuse(error),
        },
        Lane::Heartbeats => match intake.take_batch(body) {
            Some(()) => reply.send(Bytes::new()),
            None => reply.refuse("malformed heartbeats"),
        },
        Lane::Relay => match relay(mesh, body).await {
            Ok(answer) => reply.send(answer),
            Err(error) => reply.refuse(error),
        },
        Lane::Fetch => match mesh::fetch::relay(mesh, body).await {
            Ok(answer) => reply.send(answer),
            Err(error) => reply.refuse(error),
        },
        Lane::Files => match files.serve(peer, body).await {
            Some(answer) => reply.send(answer),
            None => {
                mesh.penalise(peer, "malformed_request");
                reply.refuse("malformed request");
            }
        },
        Lane::Worker => {
            let Some(_held) = memory.take(body.len()) else {
                return reply
                    .send(wire::encode(&proto::WorkerReply { error: "busy".to_owned(), ..Default::default() }));
            };
            let blame = |offence| mesh.penalise(peer, offence);
            let take_heartbeat = |body| intake.take_direct(peer, body);
            let addresses = || mesh.member_addresses();
            match worker_reports::serve(&raft.client(), reception, peer, body, addresses, take_heartbeat, blame).await {
                Ok(answer) => reply.send(answer),
                Err(reason) => {
                    mesh.penalise(peer, "malformed_request");
                    reply.refuse(reason);
                }
            }
        }
    }
}

/// Forwards a member's request to a worker that is connected to this node.
async fn relay(mesh: &Handle, mut body: Bytes) -> Result<Bytes, String> {
    let worker = PeerId(*body.first_chunk().ok_or("the request names no worker")?);
    let request = body.split_off(worker.0.len());
    if !mesh.is_connected(worker) {
        return Err(format!("worker {worker} is not connected to this node either"));
    }
    mesh.request(worker, Lane::Worker, request, RELAY_LIMIT).await.map_err(|error| error.to_string())
}

/// Tracks whether workers' gossip reaches all members without being forwarded by this node.
struct ReachTracker {
    mesh: Handle,
    members: Arc<BTreeSet<NodeId>>,
    reach: u64,
    last_forwarded: Option<Instant>,
}

impl ReachTracker {
    fn new(mesh: Handle) -> Self {
        let members = mesh.members();
        Self { reach: wire::reach(&members), members, mesh, last_forwarded: None }
    }

    /// Whether a worker reports that it is connected to all members. A wrong report harms only the worker itself.
    fn reaches_all(&mut self, reach: u64) -> bool {
        let members = self.mesh.members();
        if !Arc::ptr_eq(&members, &self.members) {
            self.reach = wire::reach(&members);
            self.members = members;
        }
        reach == self.reach
    }

    /// Whether to forward an announcement of the leader now. The leader sends it to all workers that it is connected
    /// to, so forwarding serves only the others. Each copy costs every worker a signature check, so with more workers
    /// fewer announcements are forwarded.
    fn may_forward(&mut self, now: Instant) -> bool {
        let may = is_due(self.last_forwarded, now, || self.mesh.peers_connected());
        if may {
            self.last_forwarded = Some(now);
        }
        may
    }
}

fn is_due(last: Option<Instant>, now: Instant, peers: impl Fn() -> u32) -> bool {
    last.is_none_or(|last| {
        let passed = now.saturating_duration_since(last);
        passed >= PASS_ON_MAX || passed >= PASS_ON_PER_PEER * peers()
    })
}

/// Handles a gossip message, and forwards it if other members may lack it. A worker notices a dead connection only
/// after some seconds, and claims to reach all members until then; so the leader asks a silent worker before it
/// counts as offline. Bids of workers that are not in the log are not forwarded. A worker that is connected only to
/// this node has registered here, so this node knows it at once.
///
/// For each accepted message gossipsub reads all connected peers, even if it then forwards it to none.
fn on_gossip(
    intake: &HeartbeatIntake,
    bid_inbox: &BidInbox,
    reach_tracker: &mut ReachTracker,
    registered: impl Fn(WorkerId) -> bool,
    message: Gossip,
) {
    let Gossip { topic, source, body, is_only_for_us, validation } = message;
    match topic {
        Topic::Heartbeats => {
            let beat = wire::decode::<proto::Heartbeat>(body.clone());
            let reaches_all = beat.as_ref().is_some_and(|beat| reach_tracker.reaches_all(beat.reach));
            match beat.and_then(|beat| intake.record(source, beat)) {
                None => validation.reject(),
                Some(true) if reaches_all || intake.passes_on(source, &body) => validation.ignore(),
                Some(true) => validation.accept(),
                Some(false) => validation.ignore(),
            }
        }
        Topic::Bids => match wire::decode::<proto::Bids>(body) {
            None => validation.reject(),
            Some(bids) if bids.bids.len() > wire::ANNOUNCED_MAX => validation.reject(),
            Some(bids) => {
                let reaches_all = reach_tracker.reaches_all(bids.reach);
                bid_inbox.deliver(BidMessage { worker: source, bids });
                if is_only_for_us || reaches_all || !registered(source) {
                    validation.ignore()
                } else {
                    validation.accept()
                }
            }
        },
        Topic::Announcements => match wire::decode::<proto::Announcement>(body) {
            // Notices of a restarted node or a shared key are rare, and workers may lack them.
            Some(notice) if notice.uptime_ms > 0 || notice.shared_key.is_some() => validation.accept(),
            Some(_) if reach_tracker.may_forward(clock::instant()) => validation.accept(),
            Some(_) => validation.ignore(),
            None => validation.reject(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_announcements_are_forwarded_to_more_workers() {
        let start = clock::instant();
        let passed_on = |peers| {
            let mut last = None;
            let due = |ms: &u64| {
                let now = start + Duration::from_millis(*ms);
                let due = is_due(last, now, || peers);
                last = if due { Some(now) } else { last };
                due
            };
            (0..10_000).step_by(10).filter(due).count()
        };
        assert_eq!([0, 5, 100, 1_000, 20_000].map(passed_on), [1_000, 1_000, 100, 10, 10]);
    }

    #[test]
    fn requests_of_workers_share_a_memory_limit() {
        let memory = RequestMemory::new();
        let held: Vec<_> = std::iter::from_fn(|| memory.take(1 << 20)).collect();
        assert_eq!(held.len(), 64);
        assert!(memory.take(0).is_none(), "an empty request takes memory too");
        drop(held);
        assert!(memory.take(1 << 20).is_some());
    }
}
