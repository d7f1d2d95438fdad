//! Composition root: opens the modules, connects them, stops them. Decides nothing.
//!
//! Start order: storage, ports, Kafka and chain, mesh, consensus, API. Stop order: leadership is handed over while
//! everything still runs, so that pending requests reach the next leader; then the API finishes its requests, and
//! leader duties, Raft, mesh and storage end. One deadline covers all of that; a second signal exits at once. Every
//! start recovers from disk, so `kill -9` is safe too.

mod callbacks;
mod certificate;
mod heartbeat_intake;
mod job_log;
mod join;
mod leadership;
mod node_file;
mod peers;
mod reachability;
mod restart_notice;
mod route;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ciro_api as api;
use ciro_backup as backup;
use ciro_base::soft_state::{Heartbeats, UnplacedRounds};
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::start_phase;
use ciro_base::{clock, egress, telemetry};
use ciro_chain as chain;
use ciro_config::Config;
use ciro_consensus as consensus;
use ciro_database as database;
use ciro_domain::NodeId;
use ciro_kafka as kafka;
use ciro_leader as leader;
use ciro_mesh as mesh;
use ciro_storage as storage;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

/// Time limit for the whole shutdown after the first signal.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Time limit for each group of tasks to end; the API finishes its requests in that time.
const DRAIN_LIMIT: Duration = Duration::from_secs(3);

/// Time limit for another member to take over leadership. The API continues meanwhile.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(3);

/// Interval at which the process records that it runs, to notice pauses of more than a second.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("watch signals")]
    Signals(#[source] std::io::Error),
    #[error("open identity")]
    Identity(#[source] mesh::Error),
    #[error("open storage")]
    Storage(#[from] storage::Error),
    #[error("open the store of files")]
    Files(#[source] std::io::Error),
    #[error("bind API to {address}")]
    Bind {
        address: String,
        #[source]
        source: std::io::Error,
    },
    #[error("join a cluster")]
    Join(#[source] join::Error),
    #[error(transparent)]
    Secret(#[from] peers::Error),
    #[error("start mesh")]
    Mesh(#[source] mesh::Error),
    #[error("start consensus")]
    Consensus(#[source] consensus::Error),
    #[error("consensus stopped")]
    Failed(#[source] consensus::Error),
    #[error("write {what}")]
    Write {
        what: String,
        #[source]
        source: std::io::Error,
    },
    #[error("start kafka")]
    Kafka(#[source] kafka::Error),
    #[error("start blockchain")]
    Chain(#[source] chain::Error),
    #[error("start callbacks")]
    Callbacks(#[source] callbacks::Error),
    #[error("start traces")]
    Traces(#[source] reqwest::Error),
    #[error("open the certificate of the API")]
    Certificate(#[source] api::CertificateError),
    #[error("run start-up task")]
    Task(#[from] tokio::task::JoinError),
}

/// Task groups, in the order in which they stop.
struct Groups {
    model_requests: TaskTracker,
    api: Tasks,
    duties: Tasks,
    mesh: Tasks,
}

/// Runs the node until a signal or a fatal error. `joins`: the command line asks to join a cluster. `password`: the
/// password of the keystore, if it was typed in.
pub async fn run(config: Config, joins: bool, password: Option<String>) -> Result<(), Error> {
    let mut signals = Signals::watch().map_err(Error::Signals)?;
    let model_drain = Duration::from_secs(config.api.model_drain_secs);
    let groups =
        Groups { model_requests: TaskTracker::new(), api: Tasks::new(), duties: Tasks::new(), mesh: Tasks::new() };
    let data_dir = config.node.data_dir.clone();
    let (raft, files) = tokio::select! {
        started = start(config, joins, password, &groups) => started?,
        // The node neither leads nor serves yet. To the disk, an interrupted start is the same as a `kill -9`.
        () = signals.next() => {
            info!("stopped while it was starting");
            return Ok(());
        }
    };
    let end = wait_for_end(&raft, &files, &mut signals).await;
    if end.is_ok() {
        drain_model_requests(&groups.model_requests, model_drain, &raft, &mut signals).await;
    }
    stop(&groups, &raft, &mut signals).await;
    node_file::withdraw(&data_dir);
    end
}

/// Opens everything, in order, and returns when the node takes part in the cluster.
async fn start(
    config: Config,
    joins: bool,
    password: Option<String>,
    groups: &Groups,
) -> Result<(Arc<consensus::Raft>, ciro_files::Files), Error> {
    let identity = open_identity(&config)?;
    let (id, callbacks) = (identity.id(), callbacks::open(&config).map_err(Error::Callbacks)?);
    let callback_tries = callbacks::tries(callbacks.clone());
    let (store, new) = start_phase("store", groups.mesh.spawn_blocking(store_opener(&config, id))).await??;
    if new {
        warn_of_new_directory(&config);
    }
    let plan = join::plan(&config, joins, new).map_err(Error::Join)?;
    let (cluster_key, shared_invitation) = (peers::key(&config)?, peers::shared_invitation(&config)?);
    let files = open_files(&config, new, plan.is_some() || cluster_key.is_some(), &groups.mesh).await?;
    let ignored_join = if new { vec![] } else { join::others(plan.as_ref(), id) };
    let listening = listen(config.api.bind).await?;

    // This node may be elected as soon as Raft runs, so everything that leader duties need is started before.
    let kafka = start_kafka(&config, id, &groups.mesh).map_err(Error::Kafka)?;
    let chain = start_phase("chain", start_chain(&config, password, &groups.mesh)).await?;
    let database = config.database_options().map(|options| database::Handle::start(options, &groups.mesh));
    start_traces(&config, id, &groups.mesh).map_err(Error::Traces)?;
    let started = mesh::start_with_metrics(identity.clone(), config.mesh_options(plan.as_ref()), &groups.mesh);
    let (mesh, inbox) = start_phase("mesh", started).await.map_err(Error::Mesh)?;
    restart_notice::start(&mesh, &groups.mesh);
    let formation = cluster_key.map(|key| peers::start(&config, key, &mesh, &groups.mesh));
    let options = config.consensus_options(&mesh.own_addresses(), plan, formation);
    let raft = consensus::start(store, mesh.clone(), options, &groups.mesh).await;
    let raft = Arc::new(raft.map_err(Error::Consensus)?);
    let (heartbeats, lost_bids) = (Heartbeats::default(), UnplacedRounds::default());
    detect_pauses(&heartbeats, &groups.mesh);
    let (bid_inbox, answers) = (leadership::BidInbox::default(), api::Answers::default());
    let files = files.start(raft.client(), mesh.clone(), &groups.mesh);
    let intake =
        heartbeat_intake::HeartbeatIntake::start(heartbeats.clone(), raft.client(), mesh.clone(), &groups.mesh);
    let services = route::Services::new(&raft, &mesh, &answers, &files, intake, &lost_bids, shared_invitation);
    route::start(inbox, services, &bid_inbox, &groups.mesh);

    let leader = leader::Context {
        client: raft.client(),
        mesh: mesh.clone(),
        heartbeats: heartbeats.clone(),
        lost_bids: lost_bids.clone(),
        options: config.leader_options(),
        coordinators: config.coordinator_addresses(&mesh.own_addresses()),
        kafka: kafka.clone(),
        chain: chain.clone(),
        callbacks,
        database: database.clone(),
    };
    groups.duties.spawn("leadership", leadership::watch(leader, files.clone(), bid_inbox, groups.duties.clone()));

    let context = api::Context {
        client: raft.client(),
        mesh: mesh.clone(),
        certificates: certificate::open(&config, &identity).map_err(Error::Certificate)?,
        heartbeats,
        lost_bids,
        unreachable: reachability::start(raft.client(), &mesh, &groups.mesh),
        identity,
        info: node_info(&config, ignored_join, listening.1),
        limits: config.api_limits(),
        files: files.clone(),
        backup: start_backups(&config, raft.client(), &groups.api),
        network: config.network.name.clone(),
        kafka,
        chain,
        database,
        callback_tries,
        member_views: api::MemberViews::default(),
        model_requests: groups.model_requests.clone(),
        open_pipes: api::OpenPipes::default(),
    };
    answers.open(context.clone(), groups.api.clone());
    start_api(&config, context, listening, &groups.api);
    Ok((raft, files))
}

fn open_identity(config: &Config) -> Result<mesh::Identity, Error> {
    storage::check_key(&config.node.data_dir.join("store"), &config.key_file())?;
    let identity = mesh::Identity::load_or_create(&config.key_file()).map_err(Error::Identity)?;
    info!(node = %identity.id(), version = env!("CARGO_PKG_VERSION"), environment = config.environment.as_str(), "starting");
    Ok(identity)
}

async fn open_files(config: &Config, is_new: bool, may_join: bool, tasks: &Tasks) -> Result<ciro_files::Opened, Error> {
    let start = match (is_new, may_join) {
        (false, _) => ciro_files::Start::Continues,
        (true, true) => ciro_files::Start::MayJoin,
        (true, false) => ciro_files::Start::Founds,
    };
    let options = config.file_options();
    start_phase("files", tasks.spawn_blocking(move || ciro_files::open(options, start))).await?.map_err(Error::Files)
}

fn start_api(config: &Config, context: api::Context, (listener, address): (TcpListener, SocketAddr), tasks: &Tasks) {
    record_metrics(config, context.clone(), tasks);
    job_log::start(context.client.clone(), tasks);
    let file = node_file::NodeFile::new(context.identity.id(), address, context.mesh.addresses());
    let announced =
        node_file::announce(file, config.node.data_dir.clone(), context.client.clone(), context.info.clone());
    tasks.spawn("api", api::serve(listener, admin_socket(config), context, tasks.clone()));
    tasks.spawn_until_stopped("ready", announced);
}

/// Opens the API's port. Returns its address too, because the configured port may be 0.
async fn listen(bind: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |source| Error::Bind { address: bind.to_string(), source };
    let listener = TcpListener::bind(bind).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

fn node_info(config: &Config, ignored_join: Vec<NodeId>, bound: SocketAddr) -> api::NodeInfo {
    let (version, environment) = (env!("CARGO_PKG_VERSION").to_owned(), config.environment.as_str().to_owned());
    let (expected_nodes, not_enabled) = (config.cluster.expect, config.not_enabled.clone());
    api::NodeInfo {
        version,
        environment,
        started: clock::now(),
        ignored_join,
        expected_nodes,
        not_enabled,
        api_url: config.api_url(bound),
        public_url: config.api.public_url.trim_end_matches('/').to_owned(),
        api_bound: bound,
    }
}

fn start_traces(config: &Config, id: NodeId, tasks: &Tasks) -> reqwest::Result<()> {
    if let Some(options) = config.trace_options(id) {
        // A redirect could take the headers to another host.
        let builder = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        telemetry::traces::start(options, egress::operators_client(builder, |name| std::env::var_os(name))?, tasks);
    }
    Ok(())
}

/// A node that has run before must not start with an empty directory by mistake.
fn warn_of_new_directory(config: &Config) {
    if !config.environment.is_local() {
        let directory = std::path::absolute(&config.node.data_dir).unwrap_or_else(|_| config.node.data_dir.clone());
        warn!(data_dir = %directory.display(), "the data directory is new; if this node has run before, node.data_dir is wrong");
    }
}

/// Opens the socket for administrators of this machine. Without it, the node runs, and only other nodes' sockets work.
fn admin_socket(config: &Config) -> Option<tokio::net::UnixListener> {
    let path = api::admin_socket::path(&config.node.admin_socket, &config.node.data_dir)?;
    let opened = api::admin_socket::bind(&path);
    opened.inspect_err(|error| warn!(path = %path.display(), %error, "no socket for administrators")).ok()
}

/// Records the key metrics of the last day, and sends all metrics to Graphite if its address is configured.
fn record_metrics(config: &Config, context: api::Context, tasks: &Tasks) {
    if let Some(options) = config.graphite_options(context.identity.id()) {
        let context = context.clone();
        let scrape = move || telemetry::metrics::render_text(&context.gauges());
        tasks.spawn_until_stopped("graphite", telemetry::graphite::run(options, scrape));
    }
    tasks.spawn_until_stopped("history", async move {
        loop {
            telemetry::history::record(&context.gauges());
            tokio::time::sleep(telemetry::history::INTERVAL).await;
        }
    });
}

/// Starts the backup service, which also makes the scheduled backups.
fn start_backups(config: &Config, client: consensus::Handle, tasks: &Tasks) -> backup::BackupService {
    let service = backup::BackupService::new(config.backup_options());
    let scheduled = backup::schedule::run(service.clone(), client, config.network.name.clone(), tasks.clone());
    tasks.spawn_until_stopped("backup", scheduled);
    service
}

/// Detects pauses of this process, on leaders and followers.
fn detect_pauses(heartbeats: &Heartbeats, tasks: &Tasks) {
    let heartbeats = heartbeats.clone();
    tasks.spawn_until_stopped("pause_detector", async move {
        loop {
            heartbeats.note_running(clock::instant());
            clock::tick(PAUSE_CHECK_INTERVAL).await;
        }
    });
}

/// Opens the store, and returns whether it is new. In development it gets a smaller ballast.
fn store_opener(config: &Config, id: NodeId) -> impl FnOnce() -> Result<(storage::Store, bool), Error> + use<> {
    let dir = config.node.data_dir.join("store");
    let local = config.environment.is_local();
    move || {
        let store = if local { storage::Store::open(&dir, id) } else { storage::OpenOptions::new().open(&dir, id) };
        let store = store?;
        let new = consensus::is_new(&store).map_err(Error::Consensus)?;
        Ok((store, new))
    }
}

/// Every node probes Kafka, not only the leader. `None`: disabled.
#[cfg(feature = "kafka")]
fn start_kafka(config: &Config, id: NodeId, tasks: &Tasks) -> Result<Option<kafka::Handle>, kafka::Error> {
    config.kafka_options(id).map(|options| kafka::Handle::start(options, tasks)).transpose()
}

/// In a build without Kafka, no configuration can enable it.
#[cfg(not(feature = "kafka"))]
fn start_kafka(config: &Config, id: NodeId, _: &Tasks) -> Result<Option<kafka::Handle>, kafka::Error> {
    match config.kafka_options(id) {
        None => Ok(None),
        Some(_) => Err(kafka::Error::Refused("this build has no Kafka support".to_owned())),
    }
}

/// Every node probes the chain, not only the leader. `None`: disabled. Blocking work, because opening the keystore
/// takes a moment.
#[cfg(feature = "chain")]
async fn start_chain(config: &Config, password: Option<String>, tasks: &Tasks) -> Result<Option<chain::Handle>, Error> {
    let Some(options) = config.chain_options(password) else { return Ok(None) };
    let group = tasks.clone();
    let started = tasks.spawn_blocking(move || chain::Handle::start(options, &group)).await?;
    started.map(Some).map_err(Error::Chain)
}

/// In a build without the chain, no configuration can enable it.
#[cfg(not(feature = "chain"))]
async fn start_chain(config: &Config, password: Option<String>, _: &Tasks) -> Result<Option<chain::Handle>, Error> {
    match config.chain_options(password) {
        None => Ok(None),
        Some(_) => Err(Error::Chain(chain::Error::Refused("this build has no blockchain support".to_owned()))),
    }
}

/// Completes on a signal, or when Raft or the store of files can not continue.
async fn wait_for_end(raft: &consensus::Raft, files: &ciro_files::Files, signals: &mut Signals) -> Result<(), Error> {
    tokio::select! {
        () = signals.next() => Ok(()),
        refusal = files.refused() => Err(Error::Files(refusal)),
        failure = raft.failed() => {
            error!(error = %failure, "this node must stop");
            Err(Error::Failed(failure))
        }
    }
}

/// Lets the answers of models end, because their clients would otherwise pay for half an answer.
async fn drain_model_requests(requests: &TaskTracker, limit: Duration, raft: &consensus::Raft, signals: &mut Signals) {
    requests.close();
    if requests.is_empty() {
        return;
    }
    info!(
        requests = requests.len(),
        limit_secs = limit.as_secs(),
        "waiting for the answers of models; a second signal cuts them"
    );
    let ended = async { tokio::join!(raft.hand_over(HAND_OVER_LIMIT), requests.wait()) };
    tokio::select! {
        _ = tokio::time::timeout(limit, ended) => {}
        () = signals.next() => {}
    }
}

async fn stop(groups: &Groups, raft: &consensus::Raft, signals: &mut Signals) {
    let orderly = async {
        raft.hand_over(HAND_OVER_LIMIT).await;
        groups.api.cancel();
        if !groups.api.join(DRAIN_LIMIT).await {
            warn!("some requests were interrupted");
        }
        groups.duties.cancel();
        groups.duties.join(DRAIN_LIMIT).await;
        raft.stop(DRAIN_LIMIT).await;
        groups.mesh.cancel();
        groups.mesh.join(DRAIN_LIMIT).await;
        info!("stopped");
    };
    tokio::select! {
        done = tokio::time::timeout(STOP_LIMIT, orderly) => {
            if done.is_err() {
                warn!("not everything stopped in time");
            }
        }
        () = signals.next() => warn!("second signal, exiting at once"),
    }
}

/// SIGTERM, SIGINT and SIGHUP. Until this is created, they end the process immediately.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn watch() -> std::io::Result<Self> {
        let (terminate, interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        Ok(Self { terminate, interrupt, hangup: signal(SignalKind::hangup())? })
    }

    /// Completes on the next signal that stops the node. The certificates listen for SIGHUP themselves.
    async fn next(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return info!("SIGTERM, stopping"),
                _ = self.interrupt.recv() => return info!("SIGINT, stopping"),
                _ = self.hangup.recv() => info!("SIGHUP, reading the files of certificates again"),
            }
        }
    }
}
