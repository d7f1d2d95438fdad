//! Runs one attempt and returns its result.
//!
//! Each job type has a [`JobTypeConfig`]: a command that the operator allows, a client's image, or a built-in action.
//! There is no shell.
//! The input goes to standard input or into a file, and only variables that the operator names reach the command line.
//!
//! Invariants
//!
//! * Input and output are bounded before they are held in memory.
//! * Every attempt has its own directory, which is removed with it. Only a run's [last save](last_save) stays.
//! * When [`Executor::run`] returns, no process and no container of the attempt is left, unless it is [kept](warm).
//! * An output is returned only if no process that may have had a part of it was ended.

mod background;
mod container;
mod entrance;
mod environment;
mod extras;
mod failure;
mod http;
mod job_processes;
mod last_save;
mod launch;
mod orphans;
mod output;
mod own_view;
mod pausable;
mod pipes;
mod process;
mod procfs;
mod program;
mod progress;
mod removal;
mod requested_save;
mod run_result;
mod sandbox;
mod sandbox_trial;
mod saver;
mod secrets;
mod shared_tree;
#[cfg(test)]
mod tests;
mod utilization;
mod warm;
mod wasm;
mod workspace;

pub(crate) use container::tree_bytes;
pub use container::{ContainerType, Engine, EngineSettings, FIRST_PROBE, Images, session_directory};
pub use entrance::{Entrance, SshServer};
pub use extras::{ClientVariables, Extras};
pub use failure::{Failure, FailureScope};
pub use http::{ModelRules, Offer, Served, Server};
pub use last_save::{End, LastSave, Record};
pub use output::OutputPolicy;
pub use own_view::{ClientCache, OwnView};
pub use program::{Program, Sandboxed};
pub(crate) use removal::remove as remove_tree;
pub use requested_save::{RequestedSave, SaveState};
pub use sandbox::Sandboxes;
pub(crate) use sandbox::is_of_system;
pub(crate) use saver::NO_ROOM as NO_ROOM_FOR_COPY;
pub use saver::{Checkpoint, CopyRoom, Destination, Ended, Occasion, Outcome, Saved};
pub use shared_tree::SharedTree;
pub use warm::{KeepWarm, KeptProcesses, WarmLimits};
pub use wasm::WasmLimits;
pub use workspace::{Workspace, work_directory};

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::soft_state::UnavailableType;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::traces::Parent;
use ciro_base::wire::wasm::named;
use ciro_domain::Digest;
use tokio::sync::oneshot;

use self::output::Sink;
use crate::attempts::running_attempts::{Cause, Key};
use crate::files::job_logs::AttemptLog;
use ciro_blobs::blob_store::Pin;
use ciro_domain::files::{self, FileRef};

/// The default search path for programs, which `env` can replace.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// One attempt to run.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub key: Key,
    pub kind: String,
    pub input: Bytes,
    pub input_source: InputSource,
    /// An input that is not inline, once it was downloaded. It matches its digest.
    pub input_file: Option<Arc<Pin>>,
    /// The input's digest, as given by the client.
    pub input_sha256: Option<Digest>,
    pub timeout: Duration,
    /// The span of the attempt, if the job is traced.
    pub trace: Option<Parent>,
    pub log: Arc<AttemptLog>,
    pub extras: Extras,
}

impl Attempt {
    /// The time between SIGTERM and SIGKILL, if the job may still save. `usual` is that of its type.
    fn grace_to_save(&self, usual: Duration) -> Duration {
        usual.max(self.extras.save_grace)
    }

    /// Completes at the job's timeout, or when its GPUs have been idle for as long as it allows.
    async fn until_timeout(&self) {
        tokio::select! {
            () = tokio::time::sleep(self.timeout) => {}
            () = self.extras.meter.until_idle_timeout() => {}
        }
    }

    /// The job's name, or else its id.
    fn label(&self) -> String {
        self.extras.name.clone().unwrap_or_else(|| self.key.0.to_string())
    }

    /// Adds a line of the worker to the job's log.
    pub(crate) fn tell(&self, message: &str) {
        self.log.tell(message);
    }
}

/// Where the input of an attempt comes from.
#[derive(Clone, Debug)]
pub enum InputSource {
    /// With the assignment.
    Inline,
    /// From the coordinators.
    Stored(FileRef),
    /// From a URI that the client named.
    Fetched(Reference),
}

#[derive(Clone, Debug)]
pub struct Reference {
    pub uri: String,
    pub size: u64,
}

impl InputSource {
    pub fn uri(&self) -> Option<&str> {
        match self {
            Self::Inline => None,
            Self::Stored(_) => Some(files::URI),
            Self::Fetched(reference) => Some(&reference.uri),
        }
    }

    /// The bytes to download, as the client states them.
    pub fn size(&self) -> u64 {
        match self {
            Self::Inline => 0,
            Self::Stored(FileRef { size, .. }) | Self::Fetched(Reference { size, .. }) => *size,
        }
    }
}

/// How one type of job is run.
#[derive(Clone, Debug)]
pub struct JobTypeConfig {
    pub action: Action,
    pub max_input_bytes: u64,
    pub max_output_bytes: u64,
    /// A larger limit for an output, which holds as far as the cluster stores it.
    pub max_stored_output_bytes: u64,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Returns an empty output at once, for benchmarks.
    Noop,
    /// Returns the input's SHA-256 in hex.
    Digest,
    Command(Program),
    /// Runs a WebAssembly module from the payload.
    Wasm(WasmLimits),
    /// Posts the payload to an HTTP server of the operator.
    Http(Server),
    /// Runs the image that the job names.
    Container(ContainerType),
}

impl Action {
    /// Whether a fetched input must be in memory. Other actions read it from a file, or not at all.
    pub fn loads_input(&self) -> bool {
        matches!(self, Self::Wasm(_) | Self::Http(_))
    }

    pub(crate) fn container(&self) -> Option<&ContainerType> {
        if let Self::Container(container) = self { Some(container) } else { None }
    }

    pub fn sandboxed(&self) -> Option<&Sandboxed> {
        if let Self::Command(program) = self { program.sandbox.as_ref() } else { None }
    }

    /// The images that clients may name.
    pub fn images(&self) -> &[String] {
        if let Self::Container(container) = self { &container.images } else { &[] }
    }
}

/// Actions that run in a process and a directory of their own.
enum Process<'a> {
    Command(&'a Program),
    Module(&'a WasmLimits),
    Container(&'a ContainerType),
}

/// The result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptResult {
    Output {
        bytes: Bytes,
        exit_code: i32,
    },
    /// The output is in the worker's store.
    StoredOnWorker {
        sha256: Digest,
        size: u64,
        exit_code: i32,
    },
    Failed(Failure),
    /// Replaced by a newer attempt: nothing is reported.
    Abandoned,
}

impl AttemptResult {
    /// The result of an attempt that was told to stop.
    pub fn stopped(cause: Cause) -> Self {
        let code = match cause {
            Cause::Cancelled => "cancelled",
            Cause::LeaseLost => "lease_lost",
            Cause::Stopping => "worker_stopping",
            Cause::Reclaimed => ciro_base::wire::NOT_READY,
            Cause::TooLarge => return Self::Failed(Failure::outgrew_disk()),
            Cause::Replaced => return Self::Abandoned,
        };
        Self::Failed(Failure::retryable(code, ""))
    }
}

#[derive(Debug)]
pub struct Executor {
    job_type_configs: BTreeMap<String, JobTypeConfig>,
    workspace: Workspace,
    progress: progress::ProgressBoard,
    output_policy: Option<OutputPolicy>,
    pub(crate) kept: KeptProcesses,
    pub(crate) meters: utilization::Meters,
}

impl Executor {
    pub fn new(job_type_configs: BTreeMap<String, JobTypeConfig>, workspace: Workspace) -> Self {
        let (progress, kept, meters) = Default::default();
        Self { job_type_configs, workspace, progress, output_policy: None, kept, meters }
    }

    /// The progress of running attempts.
    pub fn progress(&self) -> &progress::ProgressBoard {
        &self.progress
    }

    /// Stores outputs that are too large for the log. Without this they must fit into memory.
    #[must_use]
    pub fn with_output_policy(self, output_policy: OutputPolicy) -> Self {
        Self { output_policy: Some(output_policy), ..self }
    }

    /// Keeps the processes of jobs that ask for it.
    #[must_use]
    pub fn with_warm_limits(self, limits: WarmLimits) -> Self {
        Self { kept: KeptProcesses::new(limits), ..self }
    }

    /// Whether the type needs a fetched input in memory: see [`Action::loads_input`].
    pub fn loads_input(&self, kind: &str) -> bool {
        self.action(kind).is_some_and(Action::loads_input)
    }

    /// Whether jobs of the type start programs on this machine, which could use a GPU.
    pub fn starts_programs(&self, kind: &str) -> bool {
        matches!(self.action(kind), Some(Action::Command(_) | Action::Container(_)))
    }

    /// The owner's limit for the outputs of a job of this type, in bytes.
    pub fn outputs_max(&self, kind: &str) -> u64 {
        self.job_type_configs.get(kind).map_or(0, |it| it.max_output_bytes.max(it.max_stored_output_bytes))
    }

    /// Whether the attempt's standard output is the job's output. Otherwise it has messages.
    pub fn takes_result_from_stdout(&self, work: &Attempt) -> bool {
        !matches!(self.action(&work.kind), Some(Action::Command(program)) if program.result_name().is_some())
            && !work.extras.container.as_ref().is_some_and(|container| container.outputs)
    }

    /// Starts to probe the container engine, the sandbox and the servers of job types.
    pub fn watch_readiness(&self, tasks: &Tasks, gpus: &tokio::sync::watch::Receiver<crate::machine::gpu::Gpus>) {
        if let Some(container) = self.any_container_type() {
            tasks.spawn_until_stopped("container engine", Arc::clone(&container.engine).watch(gpus.clone()));
        }
        if let Some(Sandboxed { sandboxes, .. }) = self.job_type_configs.values().find_map(|it| it.action.sandboxed()) {
            let workspace = self.workspace.root().to_owned();
            tasks.spawn_until_stopped("sandbox", Arc::clone(sandboxes).try_until_ready(workspace));
        }
        for (kind, job_type_config) in &self.job_type_configs {
            if let Action::Http(server) = &job_type_config.action {
                tasks.spawn_until_stopped("readiness", server.clone().watch(kind.clone()));
            }
        }
    }

    /// Why the type's server, engine or sandbox is not ready. `None` if it is, or the type has none of them.
    pub fn why_not_ready(&self, kind: &str) -> Option<String> {
        match self.action(kind)? {
            Action::Http(server) => server.why_not_ready(),
            Action::Container(container) => container.engine.why_not_ready(),
            action => action.sandboxed()?.why_not_ready(),
        }
    }

    /// The jobs with images that this worker cannot run although its engine is ready.
    pub fn unavailable_for_images(&self) -> Vec<UnavailableType> {
        let Some(container) = self.any_container_type() else { return vec![] };
        let images = container.pulled.refused();
        container.engine.why_no_gpus().map(UnavailableType::of_image_gpus).into_iter().chain(images).collect()
    }

    /// A warning for the owner about the container engine.
    pub fn engine_warning(&self) -> Option<String> {
        self.any_container_type()?.engine.warning()
    }

    /// What the server of the type `model` offers, and the job types that post to a fixed URL.
    pub fn models(&self) -> (Served, Vec<String>) {
        let (mut served, mut types) = (Served::default(), Vec::new());
        for (kind, config) in &self.job_type_configs {
            let Action::Http(server) = &config.action else { continue };
            match server.served() {
                Some(own) => served = own,
                None => types.push(kind.clone()),
            }
        }
        (served, types)
    }

    /// Whether no container of an earlier process can still run.
    pub(crate) fn are_old_containers_removed(&self) -> bool {
        self.any_container_type().is_none_or(|container| container.engine.are_old_containers_removed())
    }

    /// All such types share their engine and their images.
    fn any_container_type(&self) -> Option<&ContainerType> {
        self.job_type_configs.values().find_map(|config| config.action.container())
    }

    pub(crate) fn action(&self, kind: &str) -> Option<&Action> {
        self.job_type_configs.get(kind).map(|job_type_config| &job_type_config.action)
    }

    pub fn knows(&self, kind: &str) -> bool {
        self.job_type_configs.contains_key(kind)
    }

    /// Whether the module is available that `work` names by digest. Also true if an input by reference must be fetched
    /// first.
    pub fn has_module(&self, work: &Attempt) -> bool {
        let Some(Action::Wasm(sandbox)) = self.action(&work.kind) else {
            return true;
        };
        named(&work.input).is_none_or(|digest| sandbox.modules.has(&digest))
    }

    /// Runs `work` until it ends, reaches its timeout, or must stop.
    ///
    /// Not cancel-safe: the future must be polled to the end, since it cleans up.
    pub async fn run(&self, work: &Attempt, stop: oneshot::Receiver<Cause>) -> AttemptResult {
        let Some(job_type_config) = self.job_type_configs.get(&work.kind) else {
            return AttemptResult::Failed(Failure::retryable("unknown_type", work.kind.clone()));
        };
        if let Err(failure) = check_input(work, job_type_config) {
            return AttemptResult::Failed(failure);
        }
        match &job_type_config.action {
            Action::Noop => AttemptResult::Output { bytes: Bytes::new(), exit_code: 0 },
            Action::Digest => {
                // The digest was checked when the input was fetched.
                let fetched = work.input_sha256.filter(|_| work.input_file.is_some());
                let digest = fetched.unwrap_or_else(|| Digest::of(&work.input));
                AttemptResult::Output { bytes: Bytes::from(hex::encode(digest.0)), exit_code: 0 }
            }
            Action::Http(server) => http::run(server, work, job_type_config.max_output_bytes, stop).await,
            Action::Command(program) => self.run_process(work, job_type_config, &Process::Command(program), stop).await,
            Action::Wasm(sandbox) => self.run_process(work, job_type_config, &Process::Module(sandbox), stop).await,
            Action::Container(it) => self.run_process(work, job_type_config, &Process::Container(it), stop).await,
        }
    }

    async fn run_process(
        &self,
        work: &Attempt,
        job_type_config: &JobTypeConfig,
        process: &Process<'_>,
        stop: oneshot::Receiver<Cause>,
    ) -> AttemptResult {
        let place = match self.workspace.enter(work.key).await {
            Ok(place) => place,
            Err(error) => return AttemptResult::Failed(Failure::of_worker("workspace", error.to_string())),
        };
        let stored_max = job_type_config.max_stored_output_bytes.min(work.extras.file_max_bytes);
        let sink =
            Sink { max: job_type_config.max_output_bytes.max(stored_max), output_policy: self.output_policy.as_ref() };
        let _measured = self.meters.list(work);
        let may_be_kept = matches!(process, Process::Container(_) | Process::Command(Program { keeps_warm: true, .. }));
        let ended = match self.kept.wish_of(work).filter(|_| may_be_kept) {
            Some(warm) => {
                Box::pin(warm::Job { executor: self, process, work, warm, sink, place: &place }.run(stop)).await
            }
            None => self.run_once(work, process, sink, &place, stop).await,
        };
        self.progress.forget(work.key);
        place.leave().await;
        ended
    }

    async fn run_once(
        &self,
        work: &Attempt,
        process: &Process<'_>,
        sink: Sink<'_>,
        place: &workspace::AttemptDir,
        stop: oneshot::Receiver<Cause>,
    ) -> AttemptResult {
        self.kept.make_room(work).await;
        let execution = async {
            match process {
                Process::Command(program) => process::run(program, work, sink, place, stop).await,
                Process::Module(sandbox) => wasm::run(sandbox, work, sink, place, stop).await,
                Process::Container(it) => container::run(it, work, sink, place, &self.progress, stop).await,
            }
        };
        let progress_file = match process {
            Process::Container(_) => container::progress_file(place),
            _ => place.scratch(progress::FILE),
        };
        tokio::select! {
            ended = execution => ended,
            never = self.progress.follow(work.key, progress_file, |line| work.extras.hide_secrets(line)) => never,
        }
    }
}

/// Kills all processes of the workspace at `root` at once, right before the process exits.
pub fn kill_everything(root: &Path) {
    orphans::kill_all(root);
}

fn check_input(work: &Attempt, job_type_config: &JobTypeConfig) -> Result<(), Failure> {
    match &job_type_config.action {
        Action::Command(program) if work.extras.save_every.is_some() && !program.has_checkpoints => {
            return Err(Failure::retryable("input_forbidden", "this worker has no checkpoints for the job's type"));
        }
        Action::Command(program) => work.extras.check(&program.client, program.takes_attachments())?,
        Action::Container(_) => {}
        _ => work.extras.check(&ClientVariables::default(), false)?,
    }
    if work.input_source.uri().is_some() {
        // A fetched input was already checked.
        let detail = "this worker does not download inputs";
        return if work.input_file.is_some() { Ok(()) } else { Err(Failure::retryable("input_unavailable", detail)) };
    }
    let size = work.input.len() as u64;
    if size > job_type_config.max_input_bytes {
        let detail =
            format!("the input has {size} bytes, this worker accepts at most {}", job_type_config.max_input_bytes);
        return Err(Failure::retryable("input_too_large", detail));
    }
    match work.input_sha256 {
        Some(claimed) if claimed != Digest::of(&work.input) => {
            Err(Failure::retryable("input_damaged", format!("the input does not have the digest {claimed}")))
        }
        _ => Ok(()),
    }
}
