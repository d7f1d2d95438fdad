//! Raft: the only way to change the replicated state.
//!
//! Only this module uses openraft. Other modules use [`Handle`] to submit commands, read the applied state and find
//! the leader. Commands that arrive together become one log entry with one time stamp. A follower forwards commands
//! to the leader, over at most one hop. A reply means that the command is durable on a majority and applied on this
//! node.
//!
//! * Start: [`startup`] opens the [`stores`] and forms a cluster.
//! * Shared by all tasks: [`context`], which holds the [`trackers`].
//! * Storage: [`log_store`], [`state_machine`], [`snapshot`], and [`archive`] for finished jobs that left the state.
//! * Network: [`transport`], [`link`], [`network`], [`pipeline`], [`rpc_server`], [`messages`], [`snapshot::streaming`].
//!   [`handshake`] checks identities.
//! * Reads and writes: [`handle`], [`proposal_queue`], [`propose`], [`deadline`], [`linearizable_read`], [`status`].
//! * Leadership: [`leadership`] watches it, [`leadership::transfer`] hands it over, [`leadership::step_down`] decides
//!   when the leader should do that.
//! * Membership: [`membership`], [`membership::controller`], [`membership::join_request`], [`membership::join`],
//!   [`membership::formation`].
//! * Upgrades: [`feature_level`], [`preamble`].
//! * Time: [`log_clock`], corrected by [`wall_clocks`]; [`timers`] for leases and elections.
//! * Faults: [`pause_detector`] detects that this process was suspended, [`divergence`] that its state is wrong.
//!   [`recovery`] changes the store of a stopped node.
//!
//! Deliberately absent: any knowledge of what commands mean, except which ones add jobs and which ones can wait for
//! others (see [`handle`]).

mod archive;
mod codec;
mod context;
mod deadline;
mod divergence;
mod feature_level;
mod handle;
mod handshake;
mod leadership;
mod linearizable_read;
mod link;
mod log_clock;
mod log_store;
mod membership;
mod messages;
mod network;
mod parents;
mod pause_detector;
mod pipeline;
mod preamble;
mod proposal;
mod proposal_queue;
mod propose;
mod raft_messages;
mod recovery;
mod rpc_server;
mod snapshot;
mod staleness;
mod startup;
mod state_machine;
mod status;
mod stores;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod timers;
mod trackers;
mod transport;
mod types;
mod wall_clocks;

pub use archive::{ArchiveView, Ends, SegmentFile, Unreadable};
pub use deadline::writes_until;
pub use feature_level::Raised;
pub use handle::Handle;
pub use handshake::incarnation_after_restore;
#[cfg(any(test, feature = "testing"))]
pub use log_clock::LogClock;
pub use membership::change::{Change, Changed};
pub use membership::formation::Formation;
pub use membership::{Invited, even_voters};
pub use recovery::{Findings, Segments, Survivor, found, survey};
pub use trackers::clocks::{Hold, RealTime};
pub use trackers::elections::Candidacy;
pub use trackers::file_copies::ScarceFiles;
pub use trackers::hand_over::{HandedOver, Reason};

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_domain::NodeId;
use ciro_domain::basics::feature_level::{FLOOR, FLOOR_RELEASE};
use ciro_domain::command::Reply;
use ciro_domain::membership::Secret;
use ciro_mesh as mesh;
use ciro_storage as storage;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// No effect; safe to retry.
    #[error("no leader is known")]
    NoLeader,
    /// No effect: the cluster is at this level, and its leader does not raise it.
    #[error(
        "the cluster is at feature level {0}, and this node serves from level {FLOOR} on: take a backup through a node \
         of {FLOOR_RELEASE}, then run `ciro-coordinator cluster feature-level --raise` on this node"
    )]
    BelowFloor(u32),
    /// No effect: a command needs this feature level, and the cluster is below it.
    #[error("{}", ciro_domain::basics::feature_level::needs(*.0))]
    NeedsLevel(u32),
    /// No effect; safe to retry later.
    #[error("too many commands are in flight")]
    Overloaded,
    /// No effect; safe to retry later.
    #[error("{0}")]
    ClockInDoubt(Hold),
    /// The commands may or may not take effect.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    #[error("not reached within the time limit")]
    Timeout,
    #[error("a command of {size} bytes is over the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    /// Leadership was not handed over.
    #[error("{node} does not answer, or lags too far behind ({entries} log entries)")]
    Behind { node: NodeId, entries: u64 },
    #[error("this node is shutting down")]
    Stopping,
    /// The cluster knows this node's identity with another store. The message says what to do.
    #[error("{0}")]
    LostData(String),
    #[error("{0}")]
    Setup(String),
    /// [`storage::Error::Full`]: no room for new jobs, and no effect. Any other storage error is fatal for this node.
    #[error("storage")]
    Storage(#[from] storage::Error),
}

impl Error {
    /// Whether a disk has no room for new jobs, here or on the leader.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Storage(storage::Error::Full(_)))
    }

    /// For tests of layers that do not know the storage.
    #[cfg(any(test, feature = "testing"))]
    pub fn full() -> Self {
        Self::Storage(storage::Error::Full("/test".into()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

/// Identity, role and staleness of this node at one moment: the first fields of [`Status`].
#[derive(Clone, Copy, Debug)]
pub struct NodeSummary {
    pub node: NodeId,
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub staleness_ms: Option<u64>,
}

/// This node's place in the cluster, at one moment.
#[derive(Clone, Debug)]
pub struct Status {
    pub node: NodeId,
    /// A leader that may have been replaced, because no quorum has answered it for long enough, reports `Candidate`.
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub applied: u64,
    pub committed: u64,
    pub last_log: u64,
    pub snapshot: u64,
    pub purged: u64,
    /// Age of this node's state in ms: time since the last message of a leader whose commits are applied here. 0 on a
    /// leader with a quorum; `None`: no leader was ever heard.
    pub staleness_ms: Option<u64>,
    pub members: Vec<Member>,
    /// The feature level that the cluster is at, as applied here.
    pub level: u32,
    /// Other members say that this node was removed from the cluster.
    pub removed: bool,
    /// The voters' states differ, and no majority agrees.
    pub states_differ: bool,
    /// A leader is known, and this node has applied what was committed when it started and, on a leader, before its
    /// term. Its state is not below the floor.
    pub ready: bool,
    /// This node is below the floor, and stays there until an operator raises the level: see [`Error::BelowFloor`].
    pub waits_for_raise: bool,
    /// Time since a leader was last heard, even if this node has not caught up with it; `None`: never.
    pub silence: Option<Duration>,
    /// How this node's clock differs from that of most members.
    pub clock: Option<String>,
    /// How the log's clock differs from the members' time.
    pub log_clock: Option<String>,
    /// Outcome of this node's last candidacy, unless it has heard a leader since.
    pub candidacy: Option<Candidacy>,
    /// The reason why this node belongs to no cluster yet.
    pub forming: Option<String>,
}

impl Status {
    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        matches!(&*self.members, [member] if member.id == self.node)
    }

    /// Names a member that is refused for its version, and says what to do.
    pub fn too_old_member(&self) -> Option<String> {
        let member = self.members.iter().find(|member| member.newest_level.is_some_and(|level| level < FLOOR))?;
        Some(handshake::too_old(member.id))
    }
}

#[derive(Clone, Debug)]
pub struct Member {
    pub id: NodeId,
    /// Multiaddr with `/p2p/…`.
    pub address: String,
    pub voter: bool,
    /// On the leader: the highest log index known to be on that member.
    pub matched: Option<u64>,
    /// The highest feature level that the member's build supports; `None`: this node has not exchanged hellos with
    /// it.
    pub newest_level: Option<u32>,
    /// On the leader: time since the member last answered. `None` if it has not in this term, until it is dead.
    pub silence: Option<Duration>,
    /// The member has been silent for so long that it counts as dead. Followers judge by their own connections.
    pub dead: bool,
    /// On the leader: how long the member has lagged behind the leader's log.
    pub behind: Option<Duration>,
    /// On the leader: the member has lagged for so long that it is reported.
    pub late: bool,
}

/// Whether a store has never belonged to a member of a cluster. Blocking.
///
/// # Errors
///
/// The store can not be read.
pub fn is_new(store: &storage::Store) -> Result<bool, Error> {
    log_store::is_new(store).map_err(stores::unopened)
}

/// How a node that is not a member becomes one.
#[derive(Clone, Debug, Default)]
pub struct Joining {
    /// Nodes to ask. The mesh knows their addresses.
    pub peers: Vec<NodeId>,
    pub secret: Option<Secret>,
}

/// The leadership of this node, as `node` follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    Following,
    /// Elected in this term, everything committed before it is applied, and the state is not below the floor: leader
    /// duties may start.
    Leading {
        term: u64,
    },
}

#[derive(Clone, Debug)]
pub struct Options {
    /// Voters of a new cluster: `/…/p2p/<id>` multiaddrs, this node among them. Ignored once the store has a
    /// membership.
    pub initial_members: Vec<String>,
    /// How to join a running cluster. Ignored once this node is a member.
    pub join: Option<Joining>,
    /// How to find or form a cluster with a shared secret. A member admits other nodes with it.
    pub formation: Option<Formation>,
    /// Addresses at which others reach this node, if they differ from the listen addresses: multiaddrs with `/p2p/…`.
    pub external: Vec<String>,
    /// A dead voter is replaced by a learner after this time. `None`: never.
    pub autopilot: Option<Duration>,
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    /// Log entries between snapshots.
    pub snapshot_every: u64,
    /// Log bytes between snapshots.
    pub snapshot_every_bytes: u64,
    /// Bandwidth limit for snapshots and the archive segments that they name, in total.
    pub snapshot_bytes_per_sec: u64,
    /// Log entries kept behind a snapshot for slow followers. None are kept while the log takes too much disk.
    pub keep_entries: u64,
    /// Limit of commands that are queued or in flight. Beyond it: [`Error::Overloaded`].
    pub inflight: usize,
    /// New jobs are refused when less than this is free on disk.
    pub min_free_bytes: u64,
    /// The highest feature level that this node supports: [`ciro_domain::basics::feature_level::NEWEST`], except in tests.
    pub newest_level: u32,
    /// Whether reads may rely on the leader's lease, and so on clocks; see [`linearizable_read`].
    pub lease_reads: bool,
    /// Whether the first log entry of a new cluster requires tokens; see [`ciro_domain::access`].
    pub new_cluster_requires_tokens: bool,
    /// Whether that entry closes the cluster for workers that are not admitted.
    pub new_cluster_is_closed: bool,
    /// A leader whose p99 sync time exceeds this for `slow_disk_for` hands leadership over. 0: never.
    pub slow_disk: Duration,
    pub slow_disk_for: Duration,
    /// How long a clock that is far ahead of the log after a start or a jump must stay there to be accepted.
    pub clock_settle: Duration,
}

/// The disk, as health and metrics show it.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageView {
    /// At most some seconds old.
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// New jobs are refused when less than this is free.
    pub min_free_bytes: u64,
    pub sync: storage::SyncStats,
}

/// The running Raft node: owned by `node`, stopped by it.
pub struct Raft {
    client: Handle,
    tasks: Tasks,
}

/// Opens the log, recovers the state, starts Raft under `tasks`.
///
/// # Errors
///
/// Damaged storage, or an initial member list without this node. Whether other members know this identity with
/// another store shows only later, see [`Raft::failed`].
pub async fn start(store: storage::Store, mesh: mesh::Handle, options: Options, tasks: &Tasks) -> Result<Raft, Error> {
    start_over(store, Arc::new(mesh), options, tasks).await
}

/// [`start`] over a store of its own in `dir`, for tests of layers that do not know the storage.
#[cfg(any(test, feature = "testing"))]
pub async fn start_in(
    dir: &std::path::Path,
    mesh: mesh::Handle,
    options: Options,
    tasks: &Tasks,
) -> Result<Raft, Error> {
    let store = storage::OpenOptions::new().ballast_bytes(0).open(dir, mesh.id())?;
    start(store, mesh, options, tasks).await
}

async fn start_over(
    store: storage::Store,
    transport: Arc<dyn transport::Transport>,
    options: Options,
    tasks: &Tasks,
) -> Result<Raft, Error> {
    let tasks = tasks.child();
    let context = startup::open(store, transport, options, &tasks).await?;
    let proposals = proposal_queue::ProposalQueue::open(context.clone(), &tasks);
    let client = Handle { context, proposals };
    tasks.spawn_until_stopped("formation", membership::formation::run(client.clone()));
    tasks.spawn_until_stopped("join", membership::join::follow(client.clone()));
    tasks.spawn_until_stopped("membership", membership::controller::watch(client.clone()));
    tasks.spawn_until_stopped("floor", feature_level::raise_to_floor(client.clone()));
    Ok(Raft { client, tasks })
}

impl Raft {
    pub fn client(&self) -> Handle {
        self.client.clone()
    }

    /// Answers one inbound request on the lanes append, control, snapshot, forward and join.
    ///
    /// # Errors
    ///
    /// The peer is not served, and nothing was done: send it a refusal (`mesh::Reply::refuse`).
    pub async fn serve(&self, peer: NodeId, lane: mesh::Lane, body: Bytes) -> Result<Bytes, Error> {
        rpc_server::serve(&self.client, peer, lane, body).await
    }

    /// Completes when Raft can not continue, for instance after a disk failure: the process must stop.
    pub async fn failed(&self) -> Error {
        let mut failure = self.client.context.failure.subscribe();
        match failure.wait_for(Option::is_some).await {
            Ok(error) => error.clone().unwrap_or(Error::Stopping),
            Err(_) => Error::Stopping,
        }
    }

    /// Hands leadership over if this node leads, and continues as a follower. Takes at most `limit`.
    pub async fn hand_over(&self, limit: Duration) {
        leadership::transfer::before_stop(&self.client.context, limit).await;
    }

    /// Hands leadership over if this node leads, then stops. Takes at most `limit`.
    pub async fn stop(&self, limit: Duration) {
        startup::stop(&self.client.context, &self.tasks, limit).await;
    }
}

/// The outcome of a batch of commands.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Index of the log entry with the last command of the batch.
    pub index: u64,
    pub term: u64,
    pub replies: Vec<Reply>,
}
