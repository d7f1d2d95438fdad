//! Starting and stopping a worker, in the right order.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::wire::proto::mesh::v1::worker_request::Body;
use ciro_base::wire::proto::mesh::v1::{Leave, Report, report};
use ciro_base::{clock, files, telemetry, wire};
use ciro_domain::{Digest, WorkerId};
use ciro_mesh::{self as mesh, Handle, Identity, Inbox, Role};
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::{AccessFlags, access};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::agent::{Agent, AgentInputs, Parts};
use super::executor::{self, Action, Executor, LastSave, Workspace, work_directory};
use super::machine::Gauge;
use super::{Error, Settings};
use crate::attempts::attempt::{AttemptRunner, interrupted};
use crate::attempts::running_attempts::{Key, RunningAttempts};
use crate::attempts::slots::Slots;
use crate::cluster::coordinator_client::CoordinatorClient;
use crate::cluster::coordinators::Coordinators;
use crate::cluster::heartbeat_sender::HeartbeatSender;
use crate::cluster::moving::{self, Destination, LEARNED_FILE};
use crate::cluster::outbox::Outbox;
use crate::cluster::output_server::OutputServer;
use crate::cluster::registrar::{Registrar, Registration, register};
use crate::cluster::reporter::Reporter;
use crate::files::checkpoints::Checkpoints;
use crate::files::disk::{self, Cleaner};
use crate::files::stored_files::StoredFiles;
use crate::files::stores::{Stores, open_stores};
use crate::machine::lab_directories::LabDirectories;
use crate::machine::share::Share;
use crate::machine::{cgroup, gpu};
use crate::owner::control;
use crate::owner::monitor::Monitor;

/// Ended attempts that the agent has not handled yet. When the queue is full, attempts wait.
const DONE_MAX: usize = 1_024;

/// Time for tasks to end after everything was delivered.
const JOIN_LIMIT: Duration = Duration::from_secs(1);

/// A killed worker keeps its lock until its last thread has ended and a command that it was starting has begun. The
/// next process waits this long for the lock.
const LEAVING: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval of the log message that no coordinator has answered.
const UNANSWERED: Duration = Duration::from_secs(10);

pub(crate) const ADVICE: &str = "A node listens on port 4001, which a firewall must let pass. In the environment development \
                                 it listens only on loopback, until network.listen_address is set";

/// The administrators' socket of a node that runs on this machine with the default data directory.
const ADMIN_SOCKET: &str = "/var/lib/ciro-coordinator/admin.sock";

const CONNECTIONS_MAX: u32 = 256;
const FRAME_MAX: usize = 1 << 20;

/// Runs a worker until `stop`, then shuts it down: no new jobs, time for running ones to finish, delivery of reports.
///
/// # Errors
///
/// The reason why it could not start, or that another process has its key. Otherwise only `stop` or its owner
/// ends it.
pub async fn run(settings: Settings, stop: CancellationToken) -> Result<(), Error> {
    let _lock = lock(&settings.data_dir).await?;
    if nix::unistd::geteuid().is_root() && runs_commands(&settings) {
        warn!("commands run as root with data from clients: start this worker as a separate user");
    }
    if runs_commands(&settings) && access(ADMIN_SOCKET, AccessFlags::W_OK).is_ok() {
        warn!(
            socket = ADMIN_SOCKET,
            "this worker's user, and so every job, can administer the cluster: start this worker as a separate user"
        );
    }
    if runs_commands(&settings) && cgroup::is_killed_as_a_group() {
        warn!(
            "memory.oom.group is set, as in Kubernetes: a command that uses too much memory kills this worker and all \
             its jobs. Set max_memory_mb for each job type"
        );
    }
    let monitor = open_monitor(&settings)?;
    // The caller takes a cancelled token for a signal, and the owner's order is none.
    let stop = stop.child_token();
    let control = Tasks::new();
    let server = control::Server { settings: settings.clone().into(), monitor: monitor.clone(), stop: stop.clone() };
    match server.bind() {
        Ok(listener) => control.spawn_until_stopped("control", server.run(listener)),
        Err(error) => {
            warn!(%error, "cannot create the control socket, so `ciro-worker status` and `pause` do not work")
        }
    }
    if settings.owner.keeps_awake {
        control.spawn_until_stopped("awake", crate::machine::awake::while_jobs_run(monitor.clone()));
    }
    // A service manager must not wait for the cluster, which may be started later.
    telemetry::notify_ready();
    let ended = work(settings, monitor, &stop).await;
    control.cancel();
    control.join(JOIN_LIMIT).await;
    ended
}

async fn work(mut settings: Settings, monitor: Arc<Monitor>, stop: &CancellationToken) -> Result<(), Error> {
    let mut moves = monitor.moves.subscribe();
    let completed = loop {
        tokio::select! {
            completed = with_network(settings.clone(), stop) => break completed?,
            destination = moving::next(&mut moves) => (settings.coordinators, settings.hosts) = (destination, vec![]),
        }
    };
    let Some(settings) = completed else { return Ok(()) };
    let tasks = Tasks::new();
    let ended = open(settings, monitor, moves, &tasks).await?.run(stop, &tasks).await;
    info!("stopped");
    ended
}

/// Also logs where the worker's identity is, what it asks, and what would keep it from earning.
fn open_monitor(settings: &Settings) -> Result<Arc<Monitor>, Error> {
    let Settings { data_dir, capabilities, owner, .. } = settings;
    let key = data_dir.join("worker.key");
    let which = if key.exists() { "using the key" } else { "creating a new key" };
    info!(data_dir = %data_dir.canonicalize().unwrap_or_default().display(), "{which} in the data directory");
    let id = Identity::load_or_create(&key)?.id();
    let payout_address = capabilities.payout_address.map(|address| address.to_string());
    info!(
        prices = settings.price_list.describe(),
        hours = owner.hours.describe(),
        payout_address,
        "offering this machine"
    );
    let share = Share::new(owner.low_priority, owner.enforce_share.then_some(capabilities), data_dir);
    let monitor = Monitor::new(settings, id, share);
    for warning in monitor.warnings() {
        warn!("{warning}");
    }
    Ok(monitor)
}

/// Returns the settings, with the coordinators behind their host names, and with the name of the coordinators' network
/// if they had none. `None` if `stop` came first.
pub(super) async fn with_network(settings: Settings, stop: &CancellationToken) -> Result<Option<Settings>, Error> {
    loop {
        tokio::select! {
            completed = ask_coordinators(settings.clone()) => return completed.map(Some),
            () = stop.cancelled() => return Ok(None),
            () = tokio::time::sleep(UNANSWERED) => {
                warn!("no coordinator answers yet: check their addresses. {ADVICE}. {}", moving::ADVICE);
            }
        }
    }
}

async fn ask_coordinators(mut settings: Settings) -> Result<Settings, Error> {
    let remembered = settings.data_dir.join(LEARNED_FILE);
    let knows_none = Coordinators::new(&settings.coordinators, remembered.clone()).all(|_| true).is_empty();
    settings.coordinators.extend(mesh::find(&settings.hosts).await);
    if knows_none && settings.coordinators.is_empty() {
        mesh::unanswered(&settings.hosts, &[]).await.iter().for_each(|reason| warn!("network.coordinators: {reason}"));
    }
    while knows_none && settings.coordinators.is_empty() {
        tokio::time::sleep(UNANSWERED / 10).await;
        settings.coordinators = mesh::find(&settings.hosts).await;
    }
    if settings.network.is_empty() {
        let identity = Identity::load_or_create(&settings.data_dir.join("worker.key"))?;
        let options = mesh_options(&settings, &Coordinators::new(&settings.coordinators, remembered));
        settings.network = mesh::learn_network(&identity, options).await?;
        info!(network = settings.network, "using the network name of a coordinator");
    }
    Ok(settings)
}

fn runs_commands(settings: &Settings) -> bool {
    settings.job_type_configs.values().any(|job_type_config| matches!(job_type_config.action, Action::Command(_)))
}

/// A started worker.
pub(super) struct RunningWorker {
    agent: Agent,
    agent_inputs: AgentInputs,
    coordinator_client: CoordinatorClient,
    registration: watch::Receiver<Registration>,
    leave: bool,
    grace: Duration,
}

impl RunningWorker {
    /// Completes when a coordinator has registered the worker.
    pub fn registered(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut registration = self.registration.clone();
        async move {
            // An error means that the worker has ended, and nobody waits for the result.
            let _ = registration.wait_for(|current| *current == Registration::Registered).await;
        }
    }

    /// Runs until `stop`, or until another process takes over the key; then shuts down and ends `tasks`.
    ///
    /// # Errors
    ///
    /// Another process has the key.
    pub async fn run(mut self, stop: &CancellationToken, tasks: &Tasks) -> Result<(), Error> {
        while !stop.is_cancelled() && !self.agent.displaced && !self.agent.has_finished() {
            tokio::select! {
                () = self.agent.step(&mut self.agent_inputs) => {}
                () = stop.cancelled() => {}
            }
        }
        let displaced = self.agent.displaced;
        let grace = if displaced { Duration::ZERO } else { self.grace };
        let end = self.agent.wind_down(&mut self.agent_inputs, grace).await;
        if self.leave && !displaced {
            let left = end.saturating_duration_since(clock::instant()).max(JOIN_LIMIT);
            match tokio::time::timeout(left, self.coordinator_client.ask(Body::Leave(Leave {}), 1)).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => warn!(%error, "could not unregister"),
                Err(_) => warn!("could not unregister: no coordinator answered in time"),
            }
        }
        tasks.cancel();
        tasks.join(JOIN_LIMIT).await;
        if displaced { Err(Error::KeyInUse) } else { Ok(()) }
    }
}

/// Kills all commands of the worker on `data_dir` at once, right before the process exits.
pub fn kill_commands(data_dir: &Path) {
    executor::kill_everything(&work_directory(data_dir));
}

/// Removes the caches of a worker that does not run.
///
/// # Errors
///
/// It runs after all, or a directory cannot be removed.
pub async fn clear_caches(data_dir: &Path) -> Result<(), Error> {
    let _lock = lock(data_dir).await?;
    disk::remove_caches(data_dir).map_err(|source| Error::File { path: data_dir.to_owned(), action: "clear", source })
}

/// Locks a data directory, so that only one worker uses it. The lock is held until it is dropped.
pub(super) async fn lock(directory: &Path) -> Result<Flock<File>, Error> {
    let path = directory.join("worker.lock");
    if !path.exists() && !directory.join("worker.key").exists() {
        refuse_foreign_files(directory)?;
    }
    let open = files::make_directory(directory)
        .and_then(|()| OpenOptions::new().create(true).truncate(false).write(true).open(&path));
    let mut file = open.map_err(|source| Error::File { path, action: "open", source })?;
    let deadline = clock::instant() + LEAVING;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((taken, _)) if clock::instant() < deadline => file = taken,
            Err(_) => return Err(Error::InUse { path: directory.to_owned() }),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A worker removes what it finds in its own directories. So they must be empty before its first start.
fn refuse_foreign_files(directory: &Path) -> Result<(), Error> {
    let own = ["work", "inputs", "outputs", "shared", "modules", "checkpoints", "logs", "outbox", "caches"];
    let has_entries = |path: &PathBuf| path.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    own.map(|name| directory.join(name))
        .into_iter()
        .find(has_entries)
        .map_or(Ok(()), |path| Err(Error::Foreign { path }))
}

async fn open(
    settings: Settings,
    monitor: Arc<Monitor>,
    moves: watch::Receiver<Destination>,
    tasks: &Tasks,
) -> Result<RunningWorker, Error> {
    let directory = settings.data_dir.clone();
    let worker_file = directory.join("worker.json");
    files::remove(&worker_file).map_err(|source| Error::File {
        path: worker_file.clone(),
        action: "remove",
        source,
    })?;
    let identity = Identity::load_or_create(&directory.join("worker.key"))?;
    let outbox = Outbox::open(&directory.join("outbox"))?;
    let (running_attempts, workspace) = recover(&settings, &outbox, identity.id()).await?;
    let coordinators = Coordinators::new(&settings.coordinators, directory.join(LEARNED_FILE));
    let mesh = mesh::start(identity.clone(), mesh_options(&settings, &coordinators), tasks).await?;
    tasks.spawn_until_stopped("coordinators", coordinators.clone().keep(tasks.clone()));
    let follow = moving::follow(coordinators.clone(), settings.hosts.clone(), moves, mesh.0.clone());
    tasks.spawn_until_stopped("hosts", follow);
    let work = work_directory(&directory);
    let (stores, gauge) = (open_stores(&settings, tasks)?, Gauge::new(directory));
    stores.checkpoints.migrate_last_saves(&work, &stores.output_policy.blobs);
    let last_saves = LastSave::all(&work);
    last_saves.iter().for_each(|last_save| outbox.hold(last_save.key));
    let gpu_watcher = Arc::new(gpu::Watcher::new(settings.gpus.clone(), gauge.clone()));
    let (watcher, resting) = (Arc::clone(&gpu_watcher), Arc::clone(&monitor));
    tasks.spawn_until_stopped("GPUs", async move { watcher.watch(|| resting.rests()).await });
    let resources = Resources {
        monitor,
        identity,
        outbox,
        running_attempts,
        workspace,
        coordinators,
        stores,
        worker_file: Some(worker_file),
        gauge,
        gpu_watcher,
    };
    let worker = resources.start(settings, mesh, tasks);
    last_saves.into_iter().for_each(|last_save| worker.agent.parts.attempt_runner.deliver_again(last_save));
    Ok(worker)
}

/// What a worker opens before its tasks start.
pub(super) struct Resources {
    pub monitor: Arc<Monitor>,
    pub identity: Identity,
    pub outbox: Outbox,
    pub running_attempts: RunningAttempts,
    pub workspace: Workspace,
    pub coordinators: Coordinators,
    pub stores: Stores,
    /// Path of `worker.json`, which is written after registration.
    pub worker_file: Option<PathBuf>,
    pub gauge: Gauge,
    pub gpu_watcher: Arc<gpu::Watcher>,
}

impl Resources {
    pub fn start(self, settings: Settings, (mesh, inbox): (Handle, Inbox), tasks: &Tasks) -> RunningWorker {
        let Self { identity, outbox, running_attempts, workspace, coordinators, stores, worker_file, gauge, .. } = self;
        let gpus = self.gpu_watcher.subscribe();
        let is_simulated = worker_file.is_none();
        log_start(identity.id(), &settings);
        let register = watch::Sender::new(register(&settings));
        let coordinator_client =
            CoordinatorClient { mesh: mesh.clone(), coordinators: coordinators.clone(), tasks: tasks.clone() };
        let registration = watch::Sender::new(Registration::Unregistered);
        let heartbeats = HeartbeatSender::start(coordinator_client.clone());
        let registrar = Registrar {
            heartbeat: heartbeats.sent(),
            coordinator_client: coordinator_client.clone(),
            register: register.subscribe(),
            invitation: settings.invitation,
            worker: identity.id(),
            worker_file,
            registration: registration.clone(),
            tasks: tasks.clone(),
        };
        tasks.spawn_until_stopped("registrar", registrar.run());
        tasks.spawn_until_stopped("monitor", self.monitor.clone().watch(coordinator_client.clone()));
        let slots = Slots::new(settings.capabilities.max_parallel_jobs);
        let reporter = Reporter::new(coordinator_client.clone(), outbox.clone(), registration.clone(), slots.waiting());
        tasks.spawn_until_stopped("reporter", reporter.run());

        let (done, ended) = mpsc::channel(DONE_MAX);
        let Stores { inputs, output_policy, logs, checkpoints, shared_files, disk } = stores;
        let cleaner = Cleaner { disk: Arc::clone(&disk), client: coordinator_client.clone(), outbox: outbox.clone() };
        let output_server = OutputServer::new(output_policy.blobs.clone(), checkpoints.clone(), logs.clone());
        let executor = executor_of(&settings, workspace).with_output_policy(output_policy.clone());
        executor.watch_readiness(tasks, &gpus);
        executor.meters.watch(tasks);
        let attempt_runner = Arc::new(AttemptRunner {
            slots,
            executor,
            gpus: self.gpu_watcher,
            stored_files: StoredFiles::new(inputs.clone(), output_policy.blobs.clone(), coordinator_client.clone()),
            inputs,
            shared_files,
            checkpoints: Checkpoints::new(checkpoints, coordinator_client.clone(), settings.owner.save_grace_max),
            output_policy,
            logs,
            outbox,
            identity,
            done,
            stop: CancellationToken::new(),
        });
        // Simulated workers share one disk, and have no owner to answer.
        if !is_simulated {
            tasks.spawn_until_stopped("disk", cleaner.clone().watch());
            self.monitor.started_parts.get_or_init(|| (cleaner, Arc::clone(&attempt_runner)));
        }
        let registered = registration.subscribe();
        let agent_inputs = AgentInputs::new(inbox, mesh.serve_pipes(), ended, settings.tick);
        let parts = Parts {
            monitor: self.monitor,
            heartbeats,
            running_attempts,
            attempt_runner,
            coordinators,
            output_server,
            registration,
            mesh,
            gauge,
            disk,
            gpus,
            lab_directories: LabDirectories::watch(&settings.offered_directories, &settings.own_files),
            register,
            tasks: tasks.clone(),
        };
        let (leave, grace, agent) = (settings.leave, settings.shutdown_grace, Agent::new(settings, parts));
        RunningWorker { agent, agent_inputs, coordinator_client, registration: registered, leave, grace }
    }
}

fn log_start(worker: WorkerId, Settings { capabilities: has, .. }: &Settings) {
    info!(%worker, types = ?has.job_types, slots = has.max_parallel_jobs, gpus = has.gpu_count, "started");
}

fn executor_of(settings: &Settings, workspace: Workspace) -> Executor {
    Executor::new(settings.job_type_configs.clone(), workspace).with_warm_limits(settings.warm_limits())
}

/// Recovers the state of an earlier process: undelivered reports, and attempts that it did not finish.
async fn recover(settings: &Settings, outbox: &Outbox, id: WorkerId) -> Result<(RunningAttempts, Workspace), Error> {
    let path = work_directory(&settings.data_dir);
    let opened = Workspace::open(&path);
    let (workspace, left) = opened.map_err(|source| Error::File { path, action: "open workspace", source })?;
    let mut running_attempts = RunningAttempts::new(settings.capabilities.max_parallel_jobs);
    drop_forged(outbox, id).await;
    let reported = outbox.keys();
    for key in left.into_iter().filter(|key| !reported.contains(key)) {
        info!(job = %key.0, attempt = key.1, "interrupted");
        outbox.put(interrupted(key)).await;
    }
    for key in outbox.keys() {
        running_attempts.remember(key);
    }
    Ok((running_attempts, workspace))
}

/// Removes results that are not signed with this worker's key: no coordinator accepts them.
async fn drop_forged(outbox: &Outbox, id: WorkerId) {
    let reports = outbox.pick(usize::MAX, usize::MAX);
    let forged: Vec<Key> = reports.iter().filter(|report| !is_ours(report, id)).filter_map(key_of).collect();
    if !forged.is_empty() {
        warn!(reports = forged.len(), worker = %id, "dropped results in the outbox that were signed with another key");
        outbox.answered(&forged).await;
    }
}

fn is_ours(report: &Report, id: WorkerId) -> bool {
    let Some((job, attempt)) = key_of(report) else { return false };
    let Some(report::Outcome::Output(output)) = &report.outcome else { return true };
    let digest = if output.kept_size == 0 { Some(Digest::of(&output.inline)) } else { wire::digest(&output.sha256) };
    let Some(digest) = digest else { return false };
    output.sha256 == digest.0.as_slice()
        && mesh::verify(id, &wire::signed_result(job, attempt, &digest), &output.signature)
}

fn key_of(report: &Report) -> Option<Key> {
    wire::parse_attempt(report.attempt.as_ref())
}

/// A worker listens on no port: every connection is one that it dialled.
pub(super) fn mesh_options(settings: &Settings, coordinators: &Coordinators) -> mesh::Options {
    let configured = settings.coordinators.iter().map(|(_, address)| address.clone());
    mesh::Options {
        network: settings.network.clone(),
        role: Role::Worker,
        listen: vec![],
        external: vec![],
        persistent: configured.chain(coordinators.learned_addresses()).collect(),
        members: Default::default(),
        gossip: true,
        discovery: false,
        mdns: false,
        max_connections: CONNECTIONS_MAX,
        max_frame: FRAME_MAX,
    }
}
