//! State that the parts of this module share: the Raft node and everything around it.
//!
//! The context imports stores, the link to other members, and [`super::trackers`]. It imports no file that uses it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::basics::feature_level::FLOOR;
use ciro_domain::{NodeId, State, Timestamp};
use ciro_storage::Store;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::archive::Archive;
use super::handshake::{Peers, fail};
use super::link::Link;
use super::log_clock::LogClock;
use super::log_store::LogStore;
use super::snapshot::receiver::Receiver;
use super::staleness::Freshness;
use super::state_machine::{AppliedState, Node};
use super::trackers::clocks::{self, RealTime, Time, WallClocks};
use super::trackers::disconnected::Disconnected;
use super::trackers::elections::Elections;
use super::trackers::file_copies::FileCopies;
use super::trackers::followers::Followers;
use super::trackers::formation;
use super::trackers::hand_over::HandedOver;
use super::trackers::pauses::PauseDetector;
use super::trackers::snapshots::Snapshots;
use super::trackers::trusted::Trusted;
use super::transport::Transport;
use super::types::{Metrics, TypeConfig};
use super::{Error, Leadership, Options};

/// How long a measurement of the free disk space is reused.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of measuring the size of the store, which reads the size of every file.
const USED_SPACE_INTERVAL: Duration = Duration::from_secs(10);

/// Upper bound for the duration of a leadership transfer, besides its three round trips.
const HAND_OVER: Duration = Duration::from_secs(1);

/// Round trips that a follower loses if a packet and its repetition are lost, with the read that ends the silence.
const STALL_ROUND_TRIPS: u32 = 8;

pub(super) struct NodeContext {
    pub node: NodeId,
    pub raft: Node,
    pub applied: AppliedState,
    pub archive: Archive,
    pub store: Store,
    pub log: LogStore,
    pub link: Link,
    pub transport: Arc<dyn Transport>,
    pub peers: Arc<Peers>,
    pub receiver: Receiver,
    pub options: Options,
    /// Members as the configuration or other members named them; used while this node's log does not list this node.
    pub trusted: Trusted,
    pub formation: formation::Progress,
    /// Used on the leader only.
    pub followers: Followers,
    pub disconnected: Disconnected,
    pub file_copies: FileCopies,
    /// Current addresses of members, copied from the replicated state.
    pub moved: Mutex<BTreeMap<NodeId, String>>,
    /// Other members say that this node was removed.
    pub removed: AtomicBool,
    /// See [`super::Status::states_differ`].
    pub states_differ: AtomicBool,
    /// Limits the join requests that are answered at once; the rest is told to retry.
    pub join_permits: Semaphore,
    pub leadership: watch::Sender<Leadership>,
    pub failure: Arc<watch::Sender<Option<Error>>>,
    pub recovered: AtomicBool,
    /// Whether the log had an entry at the start that requires tokens and was not applied yet.
    pub tokens_ahead: bool,
    pub tasks: Tasks,
    /// When a leader was last heard.
    pub heard: Mutex<Option<Instant>>,
    pub fresh: Mutex<Freshness>,
    pub log_clock: Mutex<LogClock>,
    pub wall_clocks: WallClocks,
    pub pause_detector: PauseDetector,
    pub snapshots: Arc<Snapshots>,
    /// When the leader last announced a leadership transfer.
    pub transfer: Mutex<Option<Instant>>,
    pub handed_over: Mutex<Option<HandedOver>>,
    pub disk: Mutex<Option<(Instant, u64)>>,
    /// Bytes that the store used at the last measurement.
    pub used: AtomicU64,
}

/// Lower bound for the silence after which a voter is reported as dead.
const DEAD_AFTER: Duration = Duration::from_secs(5);

/// Where a proposal or query has to go, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Here { term: u64 },
    There(NodeId),
    Nowhere,
}

impl NodeContext {
    pub fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    pub fn route(&self) -> Route {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.current_leader {
            Some(leader) if leader != self.node => Route::There(leader),
            Some(_) if metrics.state == ServerState::Leader => Route::Here { term: metrics.current_term },
            _ => Route::Nowhere,
        }
    }

    /// Waits for a leader until `deadline`. Returns the route and the time left.
    pub async fn route_by(&self, deadline: Instant) -> Result<(Route, Duration), Error> {
        loop {
            let left = deadline.saturating_duration_since(clock::instant());
            if left.is_zero() || self.removed.load(Ordering::Acquire) {
                return Err(if self.has_leader() { Error::Timeout } else { Error::NoLeader });
            }
            match self.route() {
                Route::Nowhere => {
                    let _ = timeout(left, self.route_changed(Route::Nowhere)).await;
                }
                route => return Ok((route, left)),
            }
        }
    }

    /// Waits until the route is not `old`.
    pub async fn route_changed(&self, old: Route) {
        let mut metrics = self.raft.metrics();
        while self.route() == old {
            if metrics.changed().await.is_err() {
                // Raft has ended. The caller's deadline, or the node's end, comes first.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Whether a leader, here or elsewhere, was alive a moment ago. The moment is longer for a far one.
    pub fn has_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let silence = self.silence_by(&metrics.borrow_watched());
        let limit = self.options.leader_timeout() + self.leader_round_trip() * STALL_ROUND_TRIPS;
        self.route() != Route::Nowhere && silence.is_some_and(|age| age <= limit)
    }

    /// Age of the newest message from a leader whose commits this node has applied: 0 on a leader with a quorum.
    pub fn staleness_by(&self, metrics: &Metrics) -> Option<Duration> {
        let silence = self.silence_by(metrics)?;
        // A leader that has applied an entry of its own term has everything that was acknowledged before.
        let whole = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
        if metrics.state == ServerState::Leader && whole {
            return Some(silence);
        }
        let applied = *self.applied.index().borrow();
        let since = self.fresh.lock().since(applied)?;
        Some(silence.max(since.elapsed()))
    }

    /// Age of the newest message from a leader, whether or not this node has caught up with it.
    pub fn silence_by(&self, metrics: &Metrics) -> Option<Duration> {
        if metrics.state == ServerState::Leader {
            let age = self.quorum_age(metrics)?;
            return Some(if age < self.options.election_min { Duration::ZERO } else { age });
        }
        let heard = self.heard_at()?.elapsed();
        // A message that reached a suspended process may be as old as the suspension.
        Some(self.pause_detector.possible_age(clock::instant()).map_or(heard, |age| heard.max(age)))
    }

    /// Whether this node believes that it leads, but no quorum has answered it for so long that another leader may
    /// have been elected.
    pub fn may_be_deposed(&self, metrics: &Metrics) -> bool {
        metrics.state == ServerState::Leader
            && self.quorum_age(metrics).is_some_and(|age| age > self.options.leader_timeout())
    }

    /// On a leader: time since a quorum last acknowledged it.
    pub fn quorum_age(&self, metrics: &Metrics) -> Option<Duration> {
        let mut voters = metrics.membership_config.membership().voter_ids();
        if voters.next() == Some(self.node) && voters.next().is_none() {
            return Some(Duration::ZERO);
        }
        Some(metrics.last_quorum_acked?.into_inner().elapsed())
    }

    /// When a quorum last acknowledged this node as the leader, if it is one.
    pub fn last_quorum(&self) -> Option<Instant> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let age = (metrics.state == ServerState::Leader).then(|| self.quorum_age(&metrics))??;
        clock::instant().checked_sub(age)
    }

    /// The commit index in a leader's request, if it proves anything about freshness: it must be of the leader's own
    /// term, and not below what this node has applied (then the request was delayed).
    pub fn sign(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<u64> {
        let applied = *self.applied.index().borrow();
        let term = request.vote.leader_id.term;
        request.leader_commit.as_ref().filter(|id| id.leader_id.term == term && id.index >= applied).map(|id| id.index)
    }

    /// Records that a leader's request arrived at `came` and was accepted; `sign`: see [`Self::sign`].
    pub fn hear_leader(&self, came: Instant, sign: Option<u64>) {
        // First, so that a message received after a pause never counts as fresh.
        self.pause_detector.on_leader_message(came, self.leader_round_trip());
        self.hear_leader_at(clock::instant());
        if let Some(index) = sign {
            let applied = *self.applied.index().borrow();
            self.fresh.lock().on_leader_message(index, applied, came);
        }
    }

    pub fn hear_leader_at(&self, at: Instant) {
        self.elections().close();
        let mut heard = self.heard.lock();
        *heard = (*heard).max(Some(at));
    }

    /// When a leader was last heard.
    pub fn heard_at(&self) -> Option<Instant> {
        *self.heard.lock()
    }

    /// Time since a leader was last heard.
    pub fn unheard(&self) -> Duration {
        self.heard_at().map_or(Duration::MAX, |at| at.elapsed())
    }

    pub fn elections(&self) -> &Elections {
        self.log.elections()
    }

    pub fn hear_transfer(&self) {
        *self.transfer.lock() = Some(clock::instant());
    }

    /// Whether a planned leadership transfer is under way or has just ended.
    pub fn is_handed_over(&self) -> bool {
        let heard = *self.transfer.lock();
        heard.is_some_and(|at| at.elapsed() < HAND_OVER + self.leader_round_trip() * 3)
    }

    pub fn is_member(&self, peer: NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let logged = metrics.membership_config.membership().get_node(&peer).is_some();
        logged || (self.heeds_trusted(&metrics) && self.trusted.contains(peer))
    }

    /// Whether this node's own log is no reliable source for the membership.
    pub fn heeds_trusted(&self, metrics: &Metrics) -> bool {
        let out = metrics.membership_config.membership().get_node(&self.node).is_none();
        out || self.removed.load(Ordering::Acquire) || self.trusted.is_ahead()
    }

    /// Whether the current leader is a member according to this node's own log.
    pub fn leader_is_logged(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        metrics.current_leader.is_some_and(|leader| membership.get_node(&leader).is_some())
    }

    /// Whether `member` answered this leader in this term within the last `limit`.
    pub fn has_answered(&self, metrics: &Metrics, member: NodeId, limit: Duration) -> bool {
        let acked = metrics.heartbeat.as_ref().and_then(|acked| *acked.get(&member)?);
        member == self.node || acked.is_some_and(|at| at.elapsed() < limit)
    }

    /// Addresses at which others reach this node, the best first.
    pub fn own_addresses(&self) -> Vec<String> {
        if !self.options.external.is_empty() {
            return self.options.external.clone();
        }
        self.transport.addresses()
    }

    /// The distance to the leader; zero without one.
    pub fn leader_round_trip(&self) -> Duration {
        if let Route::There(leader) = self.route() { self.transport.round_trip(leader) } else { Duration::ZERO }
    }

    /// Silence after which a voter is reported as dead.
    pub fn dead_after(&self) -> Duration {
        DEAD_AFTER.max(self.options.election_max * 3)
    }

    /// The other members, `first` before the others: where to fetch data that this node lacks.
    pub fn sources(&self, first: Option<NodeId>) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership().nodes().map(|(id, _)| *id);
        let others = members.filter(|id| Some(*id) != first);
        first.into_iter().chain(others).filter(|id| *id != self.node).collect()
    }

    pub async fn wait_applied(&self, index: u64, limit: Duration) -> Result<(), Error> {
        let mut applied = self.applied.index();
        let reached = timeout(limit, applied.wait_for(|applied| *applied >= index)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopping),
            Err(_) => Err(Error::Timeout),
        }
    }

    pub fn time(&self) -> Time {
        self.wall_clocks.time(self.applied.now())
    }

    /// The time stamp for the next log entry: never before the previous one, and always advancing.
    pub fn log_now(&self) -> Timestamp {
        let log = self.applied.now();
        let time = self.wall_clocks.time(log);
        let advance =
            |agreed| self.log_clock.lock().advance(agreed, log, self.applied.has_attempts(), clock::instant());
        if time.hold.is_some() {
            advance(log)
        } else if time.is_confirmed && log.0 > 0 {
            advance(time.agreed)
        } else {
            // The log's clock must not keep a time that was compared with no other clock, or with no entry.
            advance(log).max(time.agreed)
        }
    }

    pub fn real_time(&self) -> RealTime {
        clocks::real_time(self.log_now(), self.time().agreed)
    }

    /// Bytes free on disk, at most [`FREE_SPACE_INTERVAL`] old.
    pub fn free_bytes(&self) -> Result<u64, Error> {
        let mut looked = self.disk.lock();
        match *looked {
            Some((at, free)) if at.elapsed() < FREE_SPACE_INTERVAL => Ok(free),
            _ => {
                let free = self.store.free_bytes()?;
                *looked = Some((clock::instant(), free));
                Ok(free)
            }
        }
    }

    /// Free bytes above the limit at which new jobs are refused.
    pub fn room(&self) -> Result<u64, Error> {
        Ok(self.free_bytes()?.saturating_sub(self.options.min_free_bytes))
    }

    /// Keeps [`Self::used`] up to date in the background, because measuring many files takes long.
    pub async fn measure(self: Arc<Self>) {
        loop {
            let store = self.store.clone();
            if let Ok(used) = self.tasks.spawn_blocking(move || store.used_bytes()).await {
                self.used.store(used, Ordering::Relaxed);
            }
            tokio::time::sleep(USED_SPACE_INTERVAL).await;
        }
    }

    /// The highest feature level that a member's build supports, if this node knows it.
    pub fn newest_level_of(&self, member: NodeId) -> Option<u32> {
        if member == self.node { Some(self.options.newest_level) } else { self.peers.level_of(member) }
    }

    /// Whether this node has caught up with a leader that leaves the cluster below the floor.
    pub fn waits_for_raise(&self) -> bool {
        let Route::There(leader) = self.route() else { return false };
        self.newest_level_of(leader) == Some(FLOOR)
            && self.recovered.load(Ordering::Acquire)
            && self.applied.read(State::is_below_floor)
    }

    /// Records why this node can not continue.
    pub fn fail(&self, error: Error) {
        fail(&self.failure, error);
    }
}
