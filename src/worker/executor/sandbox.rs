//! The sandbox in which a command runs clients' code: its own [`view`] of the files, its own processes, and its own
//! [`network`].
//!
//! `unshare` makes a user namespace, in which the data is mounted and the network is made. In that, bubblewrap starts the
//! sandbox's first process, which only reaps orphans. The command and each SSH server then
//! [enter](crate::programs::enter) it, so the sandbox outlasts the command's own process.
//!
//! Invariants
//!
//! * Such a command never runs without a sandbox.
//! * All processes in a sandbox end with its first one, and that ends with the worker.
//! * A job can change only its attempt's directory and its client's cache.

mod devices;
mod network;
mod view;

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ciro_base::tasks::Tasks;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use self::devices::Devices;
pub(crate) use self::view::is_of_system;
pub(super) use self::view::{Contents, TOOLS};
use super::procfs;
use crate::machine::share::Share;
use crate::programs::enter::WORK;

/// A lab's directory may stop answering just before a start.
const START_LIMIT: Duration = Duration::from_secs(30);
const END_LIMIT: Duration = Duration::from_secs(2);

/// Runs in the first namespace, with the options of the overlay or nothing, and then the command line of bubblewrap.
const MOUNT_DATA: &str = r#"[ -z "$0" ] || mount -t overlay -o "$0" overlay ../"$1"/outputs || exit; shift; exec "$@""#;

/// The first process echoes a byte when the sandbox is ready. It ignores SIGCHLD, so the kernel reaps its children.
const FIRST_PROCESS: [&str; 3] = ["env", "--ignore-signal=CHLD", "cat"];

const INSTALL: &str = "install the packages bubblewrap and slirp4netns";
const ALLOW_NAMESPACES: &str = "this account must be allowed to make user namespaces: on Ubuntu install the package \
                                ciro-coordinator, which brings a profile for AppArmor, and else check the sysctl \
                                user.max_user_namespaces";
const LOCAL_DISK: &str = "it needs Linux 5.11 or later, and worker.data_dir on a local disk";

/// What all sandboxes of a worker have in common.
#[derive(Debug)]
pub struct Sandboxes {
    /// The worker's own files, which no job sees even if they lie in a directory of the system.
    hidden: Vec<PathBuf>,
    /// This program's file.
    program: PathBuf,
    devices: Devices,
    /// Why the last trial has failed.
    pub(super) failure: Mutex<Option<String>>,
}

#[derive(Debug)]
pub(super) struct Sandbox {
    /// As the worker sees it.
    pub first_pid: i32,
    /// Whether the job has more devices than its GPUs', so that a variable must name those.
    pub sees_all_gpus: bool,
    directory: PathBuf,
    project: Option<String>,
    /// bubblewrap and slirp4netns. Both end when their standard input does.
    helpers: Mutex<Vec<Child>>,
}

impl Sandboxes {
    pub fn new(hidden: Vec<PathBuf>) -> Self {
        let program = std::env::current_exe().unwrap_or_default();
        Self { hidden, program, devices: Devices::default(), failure: Mutex::default() }
    }

    /// The error says what the owner can do.
    pub(super) async fn open(self: &Arc<Self>, contents: Contents, share: &Share) -> Result<Sandbox, String> {
        let opened = timeout(START_LIMIT, self.start(contents, share)).await;
        let late = || Err("it has not started in time: a directory of worker.offer_dirs may hang".to_owned());
        opened.unwrap_or_else(|_| late()).map_err(|why| format!("no sandbox can be made: {why}"))
    }

    async fn start(self: &Arc<Self>, contents: Contents, share: &Share) -> Result<Sandbox, String> {
        let (directory, project) = (contents.directory.clone(), contents.project.clone());
        let sandboxes = Arc::clone(self);
        let prepared = Tasks::new().spawn_blocking(move || sandboxes.prepare(&contents)).await;
        let (arguments, sees_all_gpus) = prepared.map_err(io::Error::other).flatten().map_err(|it| it.to_string())?;
        let mut unshare = helper("unshare");
        // So that it gets no signal of the worker's terminal. The other helpers start sessions.
        unshare.args(arguments).current_dir(private_directory(&directory)).process_group(0);
        let mut bubblewrap = unshare.spawn().map_err(|error| format!("run unshare of util-linux: {error}"))?;
        let Some((pid, first_pid)) = until_ready(&mut bubblewrap).await else {
            return Err(with_advice(&last_words(bubblewrap).await));
        };
        let helpers = Mutex::new(vec![bubblewrap, network::connect(pid, share).await?]);
        Ok(Sandbox { first_pid, sees_all_gpus, directory, project, helpers })
    }

    /// Returns the arguments of `unshare`, and [`Sandbox::sees_all_gpus`]. Blocks.
    fn prepare(&self, contents: &Contents) -> io::Result<(Vec<OsString>, bool)> {
        let private = private_directory(&contents.directory);
        fs::create_dir(&private)?;
        let name = contents.directory.file_name().unwrap_or_default();
        let overlay = overlay_options(&contents.data, &private, Path::new(name))?;
        let (devices, sees_all_gpus) = self.devices.of(contents.cards.as_deref());
        let mut all = Vec::from(["--user", "--map-root-user", "--mount", "--net", "sh", "-c"].map(OsString::from));
        all.extend([MOUNT_DATA.into(), overlay.into(), name.to_owned(), "bwrap".into()]);
        all.extend(view::options(self, contents, &devices, &network::write_files(&private)?));
        all.extend(FIRST_PROCESS.map(OsString::from));
        Ok((all, sees_all_gpus))
    }
}

/// Beside an attempt's directory, for what its job must not change.
pub(super) fn private_directory(directory: &Path) -> PathBuf {
    directory.with_extension("sandbox")
}

/// Lays the attempt's `outputs` over the trees of `data`. So that directory gets only what the job changes. The paths are
/// relative, because the options of a mount are short, and cannot have every character.
fn overlay_options(data: &[PathBuf], private: &Path, attempt: &Path) -> io::Result<String> {
    if data.is_empty() {
        return Ok(String::new());
    }
    fs::create_dir(private.join("work"))?;
    let mut layers = Vec::new();
    for (number, tree) in data.iter().enumerate() {
        layers.push(number.to_string());
        symlink(tree, private.join(number.to_string()))?;
    }
    Ok(format!("userxattr,lowerdir={},upperdir=../{}/outputs,workdir=work", layers.join(":"), attempt.display()))
}

/// A program that serves a sandbox from outside. It gets nothing of the job.
pub(super) fn helper(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", super::PATH).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns the ids of bubblewrap and of the first process. `None` if they have ended.
async fn until_ready(bubblewrap: &mut Child) -> Option<(i32, i32)> {
    bubblewrap.stdin.as_mut()?.write_u8(0).await.ok()?;
    bubblewrap.stdout.as_mut()?.read_u8().await.ok()?;
    let pid = i32::try_from(bubblewrap.id()?).ok()?;
    let first_pid = Tasks::new().spawn_blocking(move || procfs::child_of(pid)).await.ok()??;
    Some((pid, first_pid))
}

/// The first line that a helper has printed on its standard error before its end.
async fn last_words(helper: Child) -> String {
    let said = helper.wait_with_output().await.map(|output| output.stderr).unwrap_or_default();
    String::from_utf8_lossy(&said).lines().next().unwrap_or_default().to_owned()
}

fn with_advice(said: &str) -> String {
    let advice = match said.split(':').next() {
        _ if said.ends_with("not found") => INSTALL,
        Some("mount") => LOCAL_DISK,
        _ => ALLOW_NAMESPACES,
    };
    format!("{advice} ({said})")
}

impl Sandbox {
    /// The other name of a run's project.
    pub fn project(&self) -> Option<&str> {
        self.project.as_deref()
    }

    /// Where a file is that the job knows by this path, if it is in the attempt's directory.
    pub fn on_host(&self, seen: &Path) -> Option<PathBuf> {
        let below = seen.strip_prefix(WORK).ok()?;
        let in_project = self.project().and_then(|name| below.strip_prefix(Path::new("outputs").join(name)).ok());
        Some(in_project.map_or_else(|| self.directory.join(below), |it| view::project_in(&self.directory).join(it)))
    }

    /// Kills all that is in it.
    pub async fn close(&self) {
        let mut helpers = std::mem::take(&mut *self.helpers.lock());
        // bubblewrap exits after its first process, and the kernel ends that one after all others.
        if let Some(bubblewrap) = helpers.first_mut() {
            procfs::kill_child(self.first_pid, bubblewrap.id());
            drop(timeout(END_LIMIT, bubblewrap.wait()).await);
        }
    }
}
