//! The arguments of `create`, which confine a container.
//!
//! Invariants
//!
//! * A text of the job or its image is either the value in `--option=VALUE`, or stands after the image.
//! * Every variable has its value with it. An engine takes that of a bare name from its own environment.
//! * Secrets are only in a file, because process lists show arguments.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ciro_blobs::outputs::PROJECT;
use ciro_domain::files::is_variable_name;
use ciro_domain::jobs::container::Container;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::unistd::{getegid, geteuid};

use super::engine::EngineSettings;
use super::images::Image;
use super::info::Info;
use crate::executor::environment;
use crate::executor::own_view::{self, CACHE};
use crate::executor::workspace::AttemptDir;
use crate::executor::{Attempt, Failure, progress};
use crate::machine::cgroup::weight;

/// The mounted directory as the container sees it, and names in it.
pub const WORK: &str = "/work";
pub const OUTPUTS: &str = "outputs";
pub const PROGRESS_FILE: &str = ".ciro-progress";

/// Where a container that may be entered has the SSH server.
pub const SSH_DIRECTORY: &str = "/.ciro-ssh";

/// The user and group of containers if the worker is root.
const NOBODY: u32 = 65_534;

/// The name of the container's user. Docker gives it none, and libraries such as PyTorch fail without one.
pub const USER: &str = "ciro";

const CONFINEMENT: [&str; 9] = [
    "--interactive",
    "--pull=never",
    "--read-only",
    "--cap-drop=ALL",
    "--security-opt=no-new-privileges",
    "--no-healthcheck",
    // The worker keeps the log, within its bounds.
    "--log-driver=none",
    "--stop-timeout=0",
    "--ulimit=core=0",
];

/// podman would pass on the worker's proxies with their passwords, and treat some commands as an init system.
const PODMAN_CONFINEMENT: [&str; 3] = ["--http-proxy=false", "--systemd=false", "--sdnotify=ignore"];

/// Seconds after the job's timeout at which podman ends a container by itself, if worker and guard are both gone.
const BACKSTOP_SECS: u64 = 360;

/// The directories that a container can write to beside `/work` and `/tmp`: see [`super::writable`].
#[derive(Default)]
pub struct Writable {
    /// Each path in the container, with its copy on the host. One without a copy is empty, and in memory.
    pub mounts: Vec<(String, Option<PathBuf>)>,
    /// `None`: `/work`.
    pub home: Option<String>,
}

pub struct Creation<'a> {
    pub settings: &'a EngineSettings,
    pub info: &'a Info,
    pub has_network: bool,
    pub container: &'a Container,
    pub work: &'a Attempt,
    pub image: &'a Image,
    pub mounted: &'a Path,
    pub writable: &'a Writable,
    /// The options for its GPUs.
    pub devices: &'a [String],
    pub secrets_file: &'a Path,
    pub max_disk_bytes: u64,
    /// The directory with the SSH server.
    pub ssh_copy: Option<&'a Path>,
}

impl Creation<'_> {
    pub fn arguments(&self) -> Vec<String> {
        let mut all: Vec<String> = CONFINEMENT.map(str::to_owned).into();
        if self.info.is_podman {
            all.extend(PODMAN_CONFINEMENT.map(str::to_owned));
            all.push(format!("--timeout={}", self.work.timeout.as_secs() + BACKSTOP_SECS));
        }
        all.extend((!self.has_network).then(|| "--network=none".to_owned()));
        // An image may name another signal, which a runner does not expect.
        all.extend(self.work.extras.is_run.then(|| "--stop-signal=SIGTERM".to_owned()));
        all.extend(self.user().into_iter().chain(self.limits()).chain(self.mounts()).chain(self.variables()));
        all.extend(self.devices.iter().cloned());
        all.push(format!("--workdir={}", self.workdir()));
        all.extend(self.work.extras.image_options.entrypoint.iter().map(|program| format!("--entrypoint={program}")));
        all.extend(self.settings.create_options.iter().cloned());
        all.extend(["--".to_owned(), self.image.id.clone()]);
        all.extend(self.container.args.iter().cloned());
        all
    }

    fn user(&self) -> Vec<String> {
        let (user, group) = user_ids();
        let mapping = self.info.is_rootless.then(|| "--userns=keep-id".to_owned());
        mapping.into_iter().chain([format!("--user={user}:{group}")]).collect()
    }

    fn limits(&self) -> Vec<String> {
        let reserved = self.work.extras.grant.resources.unwrap_or_default();
        let mut limits = vec![
            format!("--cpus={}.{:03}", reserved.millicpus / 1_000, reserved.millicpus % 1_000),
            format!("--memory={}m", reserved.ram_mb),
            format!("--memory-swap={}m", reserved.ram_mb),
            // Counts as memory.
            format!("--shm-size={}m", reserved.ram_mb),
            format!("--pids-limit={}", self.settings.max_processes),
            format!("--ulimit=fsize={}", self.max_disk_bytes),
        ];
        if self.work.extras.share.low_priority {
            // The containers of a daemon are outside the worker's own slice.
            let needs_slice = self.info.uses_systemd && !self.info.is_rootless && weight::has_slice();
            limits.push("--cpu-shares=2".to_owned());
            limits.extend(needs_slice.then(|| format!("--cgroup-parent={}", weight::SLICE)));
        }
        // podman's defaults are above what some machines allow. It lowers its own limit of processes to the kernel's.
        let pid_max = std::fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|max| max.trim().parse().ok());
        for (name, resource, bound) in
            [("nofile", Resource::RLIMIT_NOFILE, None), ("nproc", Resource::RLIMIT_NPROC, pid_max)]
        {
            let most = getrlimit(resource).ok().map(|(_, hard)| hard).filter(|hard| *hard != RLIM_INFINITY);
            limits.extend(most.map(|most| format!("--ulimit={name}={}", most.min(bound.unwrap_or(most)))));
        }
        limits
    }

    fn mounts(&self) -> Vec<String> {
        let on_disk = own_view::temporary_directories(self.mounted).map(|(seen, own)| (seen.to_owned(), Some(own)));
        let mut own = if self.work.extras.is_run { on_disk.into() } else { vec![("/tmp".to_owned(), None)] };
        let copied = self.writable.mounts.iter().filter(|(path, _)| own.iter().all(|(own, _)| own != path));
        own = copied.cloned().chain(own.clone()).collect();
        own.push((WORK.to_owned(), Some(self.mounted.to_owned())));
        let option = |(path, copy): &(String, Option<PathBuf>)| match copy {
            Some(copy) => format!("--volume={}:{path}:Z", copy.display()),
            None => format!("--tmpfs={path}:rw,exec,nosuid,nodev,mode=1777"),
        };
        let shared = self
            .work
            .extras
            .shared_trees
            .iter()
            .map(|(name, tree)| format!("--volume={}:{WORK}/{name}:ro,z", tree.path().display()));
        let ssh = self.ssh_copy.map(|copy| format!("--volume={}:{SSH_DIRECTORY}:ro,z", copy.display()));
        let mounts = own.iter().map(option);
        mounts.chain(shared).chain(ssh).chain(self.own_view()).collect()
    }

    /// The lab's directories are not labelled for SELinux, which would change the owner's files.
    fn own_view(&self) -> Vec<String> {
        let extras = &self.work.extras;
        let cache = extras.view.cache.iter().map(|cache| format!("--volume={}:{WORK}/{CACHE}:z", cache.0.display()));
        let offered = extras.view.offered.iter().map(|path| format!("--volume={path}:{path}:ro"));
        let second_name = extras.view.second_name().map(|name| {
            format!("--volume={}:{WORK}/{OUTPUTS}/{name}:Z", self.mounted.join(OUTPUTS).join(PROJECT).display())
        });
        cache.chain(offered).chain(second_name).collect()
    }

    fn workdir(&self) -> &str {
        let keeps = self.work.extras.image_options.image_defaults;
        let of_image = (keeps || self.container.args.is_empty()).then_some(&self.image.config.working_dir);
        let named = [Some(&self.container.workdir), of_image].into_iter().flatten().find(|path| !path.is_empty());
        named.map_or(if keeps { "/" } else { WORK }, String::as_str)
    }

    fn variables(&self) -> Vec<String> {
        let extras = &self.work.extras;
        let defaults = environment::defaults(self.work).chain(["USER", "LOGNAME"].map(|name| (name, USER.to_owned())));
        // An image may have a model in its own home.
        let of_cache = own_view::cache_variables().filter(|_| extras.has_runner() && self.writable.home.is_none());
        let defaults = defaults.chain(of_cache);
        let is_unset = |name: &str| self.image.config.variable(name).is_none() && !extras.secrets.contains_key(name);
        let mut all: BTreeMap<&str, String> =
            defaults.filter(|(name, _)| is_unset(name)).collect::<BTreeMap<&'static str, _>>();
        all.insert("HOME", self.writable.home.as_deref().unwrap_or(WORK).to_owned());

        let of_client = extras.env.iter().filter(|(name, _)| is_variable_name(name));
        all.extend(of_client.map(|(name, value)| (name.as_str(), value.clone())));
        all.extend(environment::of_attempt(self.work));
        all.extend([
            (progress::VARIABLE, format!("{WORK}/{PROGRESS_FILE}")),
            // NVIDIA's runtime gives a container the cards that this variable names, and CUDA's images set it to all.
            ("NVIDIA_VISIBLE_DEVICES", "void".to_owned()),
        ]);
        let file = (!extras.secrets.is_empty()).then(|| format!("--env-file={}", self.secrets_file.display()));
        file.into_iter().chain(all.into_iter().map(|(name, value)| format!("--env={name}={value}"))).collect()
    }
}

/// Makes what a run or a function has beside its files, in the directory that is mounted.
pub async fn make_own_directories(work: &Attempt, place: &AttemptDir, mounted: PathBuf) -> std::io::Result<()> {
    if !work.extras.has_runner() && !work.extras.is_run {
        return Ok(());
    }
    let view = work.extras.view.clone();
    let make = move |_: &_| {
        own_view::make_directories(&mounted, &view)?;
        let cache = view.cache.iter().filter(|_| geteuid().is_root());
        cache.into_iter().try_for_each(|cache| std::os::unix::fs::lchown(&cache.0, Some(NOBODY), Some(NOBODY)))
    };
    place.write(make).await?
}

/// The worker's own user and group, so that it can read and remove what the container writes. Never root.
pub fn user_ids() -> (u32, u32) {
    if geteuid().is_root() { (NOBODY, NOBODY) } else { (geteuid().as_raw(), getegid().as_raw()) }
}

/// Gives a tree to the container's user. Blocks.
pub fn give_away(directory: &Path) -> std::io::Result<()> {
    let mut left = Vec::from_iter((geteuid().is_root() && directory.exists()).then(|| directory.to_owned()));
    while let Some(path) = left.pop() {
        std::os::unix::fs::lchown(&path, Some(NOBODY), Some(NOBODY))?;
        if path.symlink_metadata()?.is_dir() {
            for entry in path.read_dir()? {
                left.push(entry?.path());
            }
        }
    }
    Ok(())
}

/// The content of the file with the secrets. It has one on each line.
pub fn secrets(work: &Attempt) -> Result<String, Failure> {
    let line = |(name, value): (&String, &ciro_base::secret::Secret)| {
        if is_variable_name(name) && !value.expose().contains(['\n', '\r']) {
            return Ok(format!("{name}={}\n", value.expose()));
        }
        Err(Failure::permanent(
            "input_refused",
            "a secret of a container must be one line: encode it, such as in base64",
        ))
    };
    work.extras.secrets.iter().map(line).collect()
}
