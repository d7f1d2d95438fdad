//! The arguments of `create`, which confine a container.
//!
//! Invariants
//!
//! * A text of the job or its image is either the value in `--option=VALUE`, or stands after the image.
//! * Every variable has its value with it. An engine takes that of a bare name from its own environment.
//! * Secrets are only in a file, because process lists show arguments.

use std::collections::BTreeMap;
use std::path::Path;

use ciro_domain::container::Container;
use ciro_domain::files::is_variable_name;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::unistd::{getegid, geteuid};

use super::engine::EngineSettings;
use super::images::Image;
use super::info::Info;
use crate::executor::environment;
use crate::executor::{Attempt, Failure, progress};

/// The mounted directory as the container sees it, and names in it.
pub const WORK: &str = "/work";
pub const OUTPUTS: &str = "outputs";
pub const PROGRESS_FILE: &str = ".ciro-progress";

/// The user and group of containers if the worker is root.
pub const NOBODY: u32 = 65_534;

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

pub struct Creation<'a> {
    pub settings: &'a EngineSettings,
    pub info: &'a Info,
    pub has_network: bool,
    pub container: &'a Container,
    pub work: &'a Attempt,
    pub image: &'a Image,
    pub mounted: &'a Path,
    pub secrets_file: &'a Path,
    pub max_disk_bytes: u64,
}

impl Creation<'_> {
    pub fn arguments(&self) -> Result<Vec<String>, Failure> {
        let mut all: Vec<String> = CONFINEMENT.map(str::to_owned).into();
        if self.info.is_podman {
            all.extend(PODMAN_CONFINEMENT.map(str::to_owned));
            all.push(format!("--timeout={}", self.work.timeout.as_secs() + BACKSTOP_SECS));
        }
        all.extend((!self.has_network).then(|| "--network=none".to_owned()));
        all.extend(self.user().into_iter().chain(self.limits()).chain(self.mounts()?).chain(self.variables()));
        let cards = self.work.extras.grant.cards.iter().flatten();
        all.extend(cards.map(|card| format!("--device=nvidia.com/gpu={card}")));
        all.extend(self.settings.create_options.iter().cloned());
        all.extend(["--".to_owned(), self.image.id.clone()]);
        all.extend(self.container.args.iter().cloned());
        Ok(all)
    }

    /// The worker's own user, so that it can read and remove what the container writes. Never root.
    fn user(&self) -> Vec<String> {
        let (user, group) =
            if geteuid().is_root() { (NOBODY, NOBODY) } else { (geteuid().as_raw(), getegid().as_raw()) };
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
        limits.extend(self.work.extras.share.low_priority.then(|| "--cpu-shares=2".to_owned()));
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

    /// An image's volumes are kept in memory: on the engine's disk they would have no limit.
    fn mounts(&self) -> Result<Vec<String>, Failure> {
        let volumes = self.image.config.volumes.iter().flatten().map(|(path, _)| path.trim_end_matches('/'));
        let volumes = volumes.filter(|path| ![WORK, "/tmp"].contains(path)).chain(["/tmp"]);
        let in_memory = |path: &str| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._- ".contains(&byte);
            if path.starts_with('/') && path.bytes().all(is_plain) && !Path::new(path).starts_with(WORK) {
                return Ok(format!("--tmpfs={path}:rw,exec,nosuid,nodev,mode=1777"));
            }
            Err(Failure::permanent("input_refused", format!("the image's volume {path:?} is not supported")))
        };
        let of_image = Some(&self.image.config.working_dir).filter(|_| self.container.args.is_empty());
        let workdir = [Some(&self.container.workdir), of_image].into_iter().flatten().find(|path| !path.is_empty());
        let own = [
            format!("--volume={}:{WORK}:Z", self.mounted.display()),
            format!("--workdir={}", workdir.map_or(WORK, String::as_str)),
        ];
        volumes.map(in_memory).chain(own.map(Ok)).collect()
    }

    fn variables(&self) -> Vec<String> {
        let extras = &self.work.extras;
        let of_image = self.image.config.env.iter().flatten().filter_map(|pair| Some(pair.split_once('=')?.0));
        let unset = environment::defaults(self.work).filter(|(name, _)| of_image.clone().all(|set| set != *name));
        let defaults: BTreeMap<&'static str, String> = unset.chain([("HOME", WORK.to_owned())]).collect();
        let mut all: BTreeMap<&str, String> = defaults;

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
