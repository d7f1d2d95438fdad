//! Start of consensus, formation of a new cluster, and shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::pace::Bandwidth;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::start_phase;
use ciro_domain::{NodeId, State};
use ciro_storage::Store;
use openraft::errors::{InitializeError, RaftError};
use openraft::{Config, SnapshotPolicy};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::archive::fetch;
use super::context::NodeContext;
use super::handshake::Peers;
use super::leadership::{election, step_down, transfer};
use super::link::Link;
use super::log_store::LogStore;
use super::membership::initial_members;
use super::membership::join_request::JOIN_REQUESTS_MAX;
use super::network::Factory;
use super::snapshot::Directory;
use super::snapshot::receiver::Receiver;
use super::state_machine::{Machine, Node};
use super::stores::{open_files, unopened};
use super::trackers::clocks::WallClocks;
use super::trackers::pauses::PauseDetector;
use super::trackers::snapshots::Snapshots;
use super::trackers::trusted::Trusted;
use super::transport::Transport;
use super::{
    Error, Leadership, Options, divergence, leadership, membership, pause_detector, preamble, recovery, wall_clocks,
};

/// How long a new node looks for peers that know its identity before it helps to form a cluster.
const GREET_LIMIT: Duration = Duration::from_millis(1500);

/// Interval of attempts to reach a member that does not answer yet.
const GREET_INTERVAL: Duration = Duration::from_millis(50);

/// Delay between new members that form the cluster, so that they do not compete for the first term.
const STAGGER: Duration = Duration::from_millis(200);

/// Opens the stores and starts Raft.
pub(super) async fn open(
    store: Store,
    transport: Arc<dyn Transport>,
    options: Options,
    tasks: &Tasks,
) -> Result<Arc<NodeContext>, Error> {
    let node = transport.id();
    let initial = initial_members::parse(&options.initial_members)?;
    if recovery::is_recovering(&store)? {
        return Err(half_recovered());
    }
    let failure = Arc::new(watch::Sender::new(None));
    let newest_level = options.newest_level;
    let peers = Arc::new(Peers::open(&store, node, newest_level, failure.clone())?);
    let snapshots = Arc::new(Snapshots::default());
    let pace = Bandwidth::new(options.snapshot_bytes_per_sec);
    let link = Link::new(transport.clone(), peers.clone(), snapshots.clone(), pace);

    let (opened, noted, group) = (store.clone(), snapshots.clone(), tasks.clone());
    let open = move || open_and_scan(&opened, newest_level, noted, &group);
    let opened =
        start_phase("snapshot", tasks.spawn_blocking(open)).await.map_err(|error| Error::Setup(error.to_string()))?;
    let ((log, machine, directory), tokens_ahead) = opened.map_err(unopened)?;
    let unreadable = |error: std::io::Error| Error::Setup(format!("read the log: {error}"));
    let pristine = log.is_pristine().map_err(unreadable)?;
    if pristine && !initial.is_empty() && !initial.contains_key(&node) {
        return Err(initial_members::not_listed(node, &initial));
    }
    transport.set_members(initial.keys().copied().collect());

    let (applied, archive) = (machine.applied(), machine.archive());
    let factory = Factory { link: link.clone(), options: options.clone(), elections: log.elections().clone() };
    let raft = Node::new(node, Arc::new(config(&options)?), factory, log.clone(), machine);
    let raft = start_phase("log", raft).await;
    let pause_detector = PauseDetector::new(clock::instant(), options.election_min, options.append_limit());
    let wall_clocks = WallClocks::new(options.clock_settle);
    let context = Arc::new(NodeContext {
        node,
        raft: raft.map_err(|fatal| Error::Setup(format!("recover the state: {fatal}")))?,
        applied,
        archive,
        store,
        log,
        link,
        transport,
        peers,
        receiver: Receiver::new(directory),
        options,
        trusted: Trusted::new(initial.keys().copied().collect()),
        formation: Default::default(),
        followers: Default::default(),
        disconnected: Default::default(),
        file_copies: Default::default(),
        moved: Default::default(),
        removed: false.into(),
        states_differ: false.into(),
        join_permits: Semaphore::new(JOIN_REQUESTS_MAX),
        leadership: watch::Sender::new(Leadership::Following),
        failure,
        recovered: false.into(),
        tokens_ahead,
        tasks: tasks.clone(),
        heard: Default::default(),
        fresh: Default::default(),
        log_clock: Default::default(),
        wall_clocks,
        pause_detector,
        snapshots,
        transfer: Default::default(),
        handed_over: Default::default(),
        disk: Default::default(),
        used: Default::default(),
    });
    run(&context, pristine.then_some(initial), tasks);
    Ok(context)
}

/// [`open_files`], and whether the log requires tokens behind the applied state. Blocking.
fn open_and_scan(
    store: &Store,
    newest_level: u32,
    noted: Arc<Snapshots>,
    tasks: &Tasks,
) -> std::io::Result<((LogStore, Machine, Directory), bool)> {
    let files = open_files(store, newest_level, noted, tasks)?;
    let tokens_ahead = preamble::is_ahead(&files.0, files.1.applied().read(State::applied), newest_level)?;
    Ok((files, tokens_ahead))
}

fn half_recovered() -> Error {
    let what = "a recovery of this node was interrupted: finish it with `ciro-coordinator cluster recover`, then start \
                the node";
    Error::Setup(what.to_owned())
}

fn run(context: &Arc<NodeContext>, form: Option<BTreeMap<NodeId, String>>, tasks: &Tasks) {
    tasks.spawn_until_stopped("leadership", leadership::watch(context.clone()));
    tasks.spawn_until_stopped("handshake", leadership::greet_members(context.clone()));
    tasks.spawn_until_stopped("recovery", leadership::recover(context.clone()));
    tasks.spawn_until_stopped("pause-detector", pause_detector::watch(context.clone()));
    tasks.spawn_until_stopped("pause-recovery", pause_detector::recover(context.clone()));
    tasks.spawn_until_stopped("election", election::watch(context.clone()));
    tasks.spawn_until_stopped("step-down", step_down::watch(context.clone()));
    tasks.spawn_until_stopped("wall-clocks", wall_clocks::watch(context.clone()));
    tasks.spawn_until_stopped("state-comparison", divergence::watch(context.clone()));
    tasks.spawn_until_stopped("disk-usage", context.clone().measure());
    let disk = context.clone();
    tasks.spawn_until_stopped("disk-failure", async move {
        let error = disk.store.failed().await;
        tracing::error!(%error, "the disk has failed");
        disk.fail(Error::Storage(error));
    });
    let archive = context.clone();
    tasks.spawn_until_stopped("archive", async move {
        let error = archive.archive.clone().run(archive.tasks.clone()).await;
        tracing::error!(%error, "the archive cannot be written");
        archive.fail(error);
    });
    tasks.spawn_until_stopped("archive-repair", fetch::repair(context.clone()));
    if let Some(members) = form.filter(|members| !members.is_empty()) {
        if let Some(warning) = membership::even_voters(members.len()) {
            tracing::warn!("forming a cluster of the initial members: {warning}");
        }
        tasks.spawn_until_stopped("form-cluster", form_cluster(context.clone(), members));
    }
}

/// Raft's configuration. It contains the lease; when to stand for election is decided in [`election`].
pub(super) fn config(options: &Options) -> Result<Config, Error> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let heartbeat = ms(options.heartbeat).max(1);
    let lease = ms(options.lease());
    let config = Config {
        cluster_name: "ciro".into(),
        heartbeat_interval: heartbeat,
        election_timeout_min: ms(options.draws().start),
        election_timeout_max: lease,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // A leader without a quorum stops sending: followers that still hear it look for another leader, and do not
        // take its messages for current.
        quorum_loss_probe_interval: Some(lease * 2),
        // Requested by `leadership`, which knows when a snapshot would disturb a transfer.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.keep_entries,
        // Lets a member catch up again whose data directory was copied or restored: see `network`.
        allow_log_reversion: Some(true),
        replication_lag_threshold: options.snapshot_every.saturating_mul(2).saturating_add(options.keep_entries),
        install_snapshot_timeout: 120_000,
        backoff: Some("50ms 100ms 200ms ...400ms".into()),
        ..Config::default()
    };
    config.validate().map_err(|error| Error::Setup(format!("raft timers: {error}")))
}

/// Says hello to the other members first, so that a node that lost its data notices; then proposes the first
/// membership.
async fn form_cluster(context: Arc<NodeContext>, members: BTreeMap<NodeId, String>) {
    let others: BTreeSet<NodeId> = members.keys().copied().filter(|id| *id != context.node).collect();
    let _ = timeout(GREET_LIMIT, greet_members(&context, &others)).await;
    if context.failure.borrow().is_some() {
        return;
    }
    let turn = members.keys().position(|id| *id == context.node).unwrap_or(0);
    let joined = context.raft.wait(Some(STAGGER * u32::try_from(turn).unwrap_or(0)));
    if turn > 0 && joined.metrics(|metrics| metrics.last_log_index.is_some(), "cluster formed").await.is_ok() {
        return;
    }
    match context.raft.initialize(members).await {
        Ok(()) => tracing::info!("cluster formed"),
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => context.fail(Error::Setup(format!("form the cluster: {error}"))),
    }
}

async fn greet_members(context: &NodeContext, others: &BTreeSet<NodeId>) {
    let meetings = others.iter().map(|peer| async {
        while context.peers.greet(&*context.transport, *peer, GREET_LIMIT).await.is_err() {
            tokio::time::sleep(GREET_INTERVAL).await;
        }
    });
    futures::future::join_all(meetings).await;
}

/// Hands leadership over if this node leads, then stops all tasks, within `limit`.
pub(super) async fn stop(context: &NodeContext, tasks: &Tasks, limit: Duration) {
    let deadline = clock::instant() + limit;
    transfer::before_stop(context, limit / 2).await;
    tasks.cancel();
    let left = deadline.saturating_duration_since(clock::instant());
    if timeout(left, context.raft.shutdown()).await.is_err() {
        tracing::warn!("raft did not stop in time");
    }
    let left = deadline.saturating_duration_since(clock::instant());
    if !tasks.join(left).await {
        tracing::warn!("consensus tasks did not stop in time");
    }
}
