//! The command line of podman or docker, and the last finding of [`super::readiness`].
//!
//! A container has two labels: one of the data directory, by which the next start finds it, and one of this process,
//! by which its [`Guard`] does.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

use ciro_domain::Digest;
use parking_lot::Mutex;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::process::Command;
use tokio::sync::Notify;
use tracing::info;

use super::gpu_access::{self, GpuAccess};
use crate::executor::Failure;
use crate::machine::cgroup::weight;
use crate::machine::gpu::Gpus;

use super::guard::Guard;
use super::info::Info;
use crate::attempts::running_attempts::Key;

/// Time for one command, which shows no progress. Some storage drivers copy the whole image for each container.
const COMMAND_LIMIT: Duration = Duration::from_secs(900);

pub const FIRST_PROBE: &str = "the first probe is under way";
const SESSION: &str = "XDG_RUNTIME_DIR";

/// The directory of this account's service manager, if that runs.
pub fn session_directory() -> Option<PathBuf> {
    Some(PathBuf::from(format!("/run/user/{}", nix::unistd::geteuid()))).filter(|path| path.join("bus").exists())
}

pub(super) const START_FAILED: &str = "container_start";

pub(super) fn start_failure(message: String) -> Failure {
    Failure::retryable(START_FAILED, message)
}

#[derive(Debug, Default)]
pub struct EngineSettings {
    pub program: PathBuf,
    /// Before the subcommand.
    pub global_options: Vec<String>,
    /// After the worker's own options of `create`.
    pub create_options: Vec<String>,
    pub data_dir: PathBuf,
    pub max_disk_bytes: u64,
    pub max_processes: u64,
    pub accept_missing_limits: bool,
}

#[derive(Debug)]
pub struct Engine {
    pub(super) settings: EngineSettings,
    /// Random for this process.
    instance: String,
    /// Started when the containers of earlier processes were listed.
    guard: OnceLock<Guard>,
    /// Containers that are still to be removed.
    leftovers: Mutex<BTreeSet<String>>,
    probed: Mutex<Result<Ready, String>>,
    pub(super) failed: Notify,
    /// The GPUs to try. A probe holds the lock.
    pub(super) gpus: tokio::sync::Mutex<Gpus>,
    pub(super) copies_ssh_server: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug)]
pub(super) struct Ready {
    pub info: Info,
    /// How containers get GPUs, or why they cannot.
    pub gpus: Result<GpuAccess, String>,
    /// The newest version that their driver supports.
    pub cuda: Option<ciro_domain::jobs::cuda::Version>,
}

/// The state of a container, from `inspect`.
#[derive(Deserialize)]
pub(super) struct State {
    #[serde(rename = "Status")]
    status: String,
    #[serde(rename = "OOMKilled")]
    pub oom_killed: bool,
    #[serde(rename = "ExitCode")]
    pub exit_code: Option<i32>,
    #[serde(rename = "FinishedAt", default)]
    finished_at: String,
}

impl State {
    pub fn finished_ms(&self) -> Option<i64> {
        let at = OffsetDateTime::parse(&self.finished_at, &Rfc3339).ok()?;
        Some(at.unix_timestamp() * 1_000 + i64::from(at.millisecond()))
    }

    pub fn is_running(&self) -> bool {
        matches!(self.status.as_str(), "running" | "paused")
    }

    /// False if its program never ran, or still runs.
    pub fn has_exited(&self) -> bool {
        matches!(self.status.as_str(), "exited" | "stopped")
    }
}

impl Engine {
    pub fn new(settings: EngineSettings) -> Self {
        Self {
            settings,
            instance: format!("{:016x}", rand::random::<u64>()),
            guard: OnceLock::new(),
            leftovers: Mutex::default(),
            probed: Mutex::new(Err(FIRST_PROBE.to_owned())),
            failed: Notify::new(),
            gpus: Default::default(),
            copies_ssh_server: Default::default(),
        }
    }

    /// # Errors
    ///
    /// Why the engine is not ready.
    pub(super) fn ready(&self) -> Result<Ready, String> {
        self.probed.lock().clone()
    }

    pub fn why_not_ready(&self) -> Option<String> {
        self.probed.lock().as_ref().err().cloned()
    }

    pub fn are_old_containers_removed(&self) -> bool {
        // The guard is set after they were listed.
        self.guard.get().is_some() && self.leftovers.lock().is_empty()
    }

    /// Why an engine that is ready gives containers no GPUs.
    pub fn why_no_gpus(&self) -> Option<String> {
        self.probed.lock().as_ref().ok()?.gpus.as_ref().err().cloned()
    }

    /// Docker's own way to give GPUs is not known to systemd, which takes them away at its next reload.
    pub fn warning(&self) -> Option<String> {
        let ready = self.ready().ok()?;
        (ready.info.uses_systemd && ready.gpus == Ok(GpuAccess::Hook)).then(|| {
            let fix = match ready.info.version.is_some_and(|version| version >= gpu_access::DOCKER_WITH_CDI) {
                true => gpu_access::fix(&ready.info),
                false => "use podman, or Docker 25 or newer".to_owned(),
            };
            format!(
                "containers get GPUs by Docker's --gpus, and lose them at each `systemctl daemon-reload`, as during \
                 upgrades: {fix}"
            )
        })
    }

    pub(super) fn note(&self, probed: Result<Ready, String>) {
        let rank = |probed: &Result<Ready, String>| probed.as_ref().ok().map(|ready| ready.gpus.is_ok());
        if rank(&probed) < rank(&std::mem::replace(&mut *self.probed.lock(), probed)) {
            self.failed.notify_one();
        }
    }

    pub(super) async fn import(&self, archive: std::fs::File, name: &str) -> Result<(), String> {
        let mut command = self.command(["import", "-", name]);
        command.stdin(archive);
        answer(command).await.map(drop)
    }

    pub(super) async fn ask_info(&self) -> Result<Info, String> {
        Info::parse(&self.ask(["info", "--format", "{{json .}}"]).await?, weight::delegated().as_deref())
    }

    /// Removes the containers of earlier processes, and those whose removal has failed.
    pub(super) async fn remove_leftovers(&self) -> Result<(), String> {
        if self.guard.get().is_none() {
            let listed =
                self.ask(["ps", "--all", "--quiet", "--filter", &format!("label={}", self.worker_label())]).await?;
            self.leftovers.lock().extend(listed.split_whitespace().map(str::to_owned));
            let guard = Guard::start(&self.command([""; 0]), &self.process_label());
            let guard = guard.map_err(|error| format!("start /bin/sh: {error}"))?;
            self.guard.get_or_init(|| guard);
        }
        let leftovers = self.leftovers.lock().clone();
        for name in leftovers {
            self.try_to_remove(&name).await?;
            info!(container = name, "removed a container that was left over");
            self.leftovers.lock().remove(&name);
        }
        Ok(())
    }

    /// A copy of the data directory has another label, so it leaves the containers of the original alone.
    fn worker_label(&self) -> String {
        let path = self.settings.data_dir.canonicalize().unwrap_or_default();
        let identity = format!("{} {}", path.display(), path.metadata().map_or(0, |about| about.ino()));
        format!("ciro.worker={}", hex::encode(&Digest::of(identity.as_bytes()).0[..8]))
    }

    fn process_label(&self) -> String {
        format!("ciro.process={}", self.instance)
    }

    pub(super) fn container_name(&self, (job, attempt): Key) -> String {
        format!("ciro-{job}-{attempt}-{}", self.instance)
    }

    /// A command with piped outputs, in a process group of its own: a terminal's signals are for the worker.
    pub(super) fn command(&self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        self.command_in(Command::new(&self.settings.program), arguments)
    }

    /// Starts a container, and stays attached to it.
    pub(super) fn start_command(&self, name: &str, info: &Info) -> Command {
        self.attached_command("start", &["--attach".to_owned(), name.to_owned()], info)
    }

    /// A subcommand that starts a process in a container, and passes its standard streams on.
    pub(super) fn attached_command(&self, subcommand: &str, arguments: &[String], info: &Info) -> Command {
        // Newer code of podman looks for its detach keys anywhere in the input, and then drops the rest.
        let keys = info.is_podman.then_some("--detach-keys=");
        let arguments =
            [subcommand, "--interactive"].into_iter().chain(keys).chain(arguments.iter().map(String::as_str));
        if !(info.is_podman && info.is_rootless && info.uses_systemd && weight::is_system_service()) {
            return self.command(arguments);
        }
        // The user's service manager may only move processes that are in its own groups. podman goes there by itself, but
        // not from a group that is delegated to its user, as that of the package's service is.
        let mut scope = Command::new("systemd-run");
        scope.args(["--user", "--scope", "--quiet", "--collect", "--"]).arg(&self.settings.program);
        self.command_in(scope, arguments)
    }

    fn command_in(&self, mut command: Command, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        command.args(&self.settings.global_options).args(arguments).process_group(0).kill_on_drop(true);
        // After `sudo -i` the account's service manager may run, and the variable is missing.
        command.envs(session_directory().filter(|_| std::env::var_os(SESSION).is_none()).map(|path| (SESSION, path)));
        // podman would hand the service manager's socket to the container.
        command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Returns standard output, or the engine's message.
    pub(super) async fn ask<const N: usize>(&self, arguments: [&str; N]) -> Result<String, String> {
        answer(self.command(arguments)).await
    }

    /// Returns the id of the new container.
    pub(super) async fn create(&self, name: &str, arguments: Vec<String>) -> Result<String, String> {
        let mut command = self.command(["create", "--name", name]);
        command.args(["--label", &self.worker_label(), "--label", &self.process_label()]).args(arguments);
        command.stdin(self.guard.get().map_or_else(Stdio::null, Guard::hold));
        answer(command).await
    }

    pub(super) async fn state(&self, name: &str) -> Option<State> {
        serde_json::from_str(&self.ask(["container", "inspect", "--format", "{{json .State}}", name]).await.ok()?).ok()
    }

    /// Sends SIGTERM, and SIGKILL after `grace`.
    pub(super) async fn stop(&self, name: &str, grace: Duration) {
        // The removal follows in any case.
        let mut command = self.command(["stop", "-t", &grace.as_secs().to_string(), name]);
        let _ = tokio::time::timeout(grace + COMMAND_LIMIT, command.output()).await;
    }

    /// If the removal fails, the engine is not ready until a later one works.
    pub(super) async fn remove(&self, name: &str) {
        if let Err(reason) = self.try_to_remove(name).await {
            self.leftovers.lock().insert(name.to_owned());
            self.note(Err(reason));
        }
    }

    async fn try_to_remove(&self, name: &str) -> Result<(), String> {
        match self.ask(["rm", "--force", "--volumes", name]).await {
            Err(message) if !message.to_lowercase().contains("no such container") => {
                Err(format!("remove container {name}: {message}"))
            }
            _ => Ok(()),
        }
    }
}

pub(super) async fn answer(mut command: Command) -> Result<String, String> {
    let late = |_| format!("the engine has not answered within {} s", COMMAND_LIMIT.as_secs());
    let output = tokio::time::timeout(COMMAND_LIMIT, command.output()).await.map_err(late)?;
    let output = output.map_err(|error| format!("run the engine: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(message_in(&String::from_utf8_lossy(&output.stderr)).unwrap_or_else(|| output.status.to_string()))
}

/// An engine's error begins with "Error", after any warnings, and may go on for some lines.
pub(super) fn message_in(stderr: &str) -> Option<String> {
    let from_error: Vec<&str> = stderr.lines().skip_while(|line| !line.starts_with("Error")).collect();
    let message =
        if from_error.is_empty() { stderr.trim().lines().next_back()?.to_owned() } else { from_error.join(" ") };
    Some(message.trim().to_owned())
}
