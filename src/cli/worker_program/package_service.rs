//! `setup --service`: configures the package's service, starts it, and lets the started worker try its job types.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ciro_base::{clock, files};
use ciro_worker::control::{self, Order};
use ciro_worker::executor::FIRST_PROBE;
use ciro_worker::status::{Outcome, Status};
use nix::unistd::{Group, chown, geteuid};

use super::places::{PACKAGE_CONFIG, PACKAGE_DATA_DIR};
use super::service::has_systemd;
use crate::error::{Failure, Kind, cannot, printable};
use crate::output::{self, say};

const NAME: &str = "ciro-worker";
const DROP_INS: &str = "/etc/systemd/system/ciro-worker.service.d";

/// The time for the worker's start and its first container, on a slow machine.
const TRIAL_LIMIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const DROP_IN: &str = "\
# Written by `ciro-worker setup --service`.
[Service]
# The slice has a low weight against the owner's programs.
Slice=ciro.slice
# The worker limits the memory and the processes of commands in a control group below its own.
Delegate=yes
ProtectControlGroups=no
";
const FOR_DOCKER: &str = "SupplementaryGroups=docker\n\n[Unit]\nWants=docker.service\n";

/// Returns the path of the configuration.
pub(super) fn check(args: &ciro_worker::args::Args) -> Result<PathBuf, Failure> {
    if args.config.is_some() || args.data_dir.is_some() {
        Err(Failure::usage(format!("the service uses {PACKAGE_CONFIG} and {PACKAGE_DATA_DIR}")))
    } else if !geteuid().is_root() {
        Err(Failure::usage("--service needs root").hint("run: sudo ciro-worker setup --service"))
    } else if !has_systemd() || run("systemctl", &["cat", NAME]).is_err() {
        Err(Failure::usage("--service needs systemd and the package").hint("install the .deb, or leave out --service"))
    } else {
        Ok(PACKAGE_CONFIG.into())
    }
}

/// The package comes with a configuration. It may be replaced as long as the service has never run.
pub(super) fn has_run() -> bool {
    Path::new(PACKAGE_DATA_DIR).join("worker.key").exists()
}

pub(super) fn start(text: &str, engine: Option<&str>) -> Result<(), Failure> {
    let config = Path::new(PACKAGE_CONFIG);
    write_config(config, text).map_err(|error| cannot("write", config, &error))?;
    write_drop_ins(engine).map_err(|error| cannot("write in", Path::new(DROP_INS), &error))?;
    if engine == Some("podman") {
        run("ciro-worker-podman", &["--prepare"])?;
    }
    say("Starting the service…");
    for order in [&["daemon-reload"][..], &["enable", NAME], &["restart", NAME]] {
        run("systemctl", order)?;
    }
    report(&tried()?)
}

fn write_config(config: &Path, text: &str) -> std::io::Result<()> {
    if config.exists() {
        std::fs::copy(config, config.with_extension("toml.bak"))?;
    }
    files::replace(config, text.as_bytes())?;
    chown(config, None, Group::from_name(NAME)?.map(|group| group.gid))?;
    std::fs::set_permissions(config, std::fs::Permissions::from_mode(0o640))
}

fn write_drop_ins(engine: Option<&str>) -> std::io::Result<()> {
    std::fs::create_dir_all(DROP_INS)?;
    files::remove(&Path::new(DROP_INS).join("podman.conf"))?;
    let more = if engine == Some("docker") { FOR_DOCKER } else { "" };
    std::fs::write(Path::new(DROP_INS).join("setup.conf"), [DROP_IN, more].concat())
}

/// Asks until the worker has reached its cluster, and its engine has run a first container.
fn tried() -> Result<Status, Failure> {
    let began = clock::instant();
    let is_done = |status: &Status| match &status.outcome {
        Some(Outcome::Tried(types)) => types.values().flatten().all(|why| why != FIRST_PROBE),
        _ => false,
    };
    say("The worker tries its job types…");
    while began.elapsed() < TRIAL_LIMIT && run("systemctl", &["is-active", NAME]).is_ok() {
        if let Ok(Some(status)) = control::send(Path::new(PACKAGE_DATA_DIR), Order::Trial)
            && is_done(&status)
        {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Failure::new(Kind::Failed, "the service has not tried its job types").hint("see: journalctl -u ciro-worker"))
}

fn report(status: &Status) -> Result<(), Failure> {
    let Some(Outcome::Tried(types)) = &status.outcome else { return Ok(()) };
    for (kind, problem) in types {
        output::line(&format!("  {kind}: {}", problem.as_deref().map_or("works".to_owned(), printable)))?;
    }
    status.warnings.iter().for_each(|warning| say(&format!("warning: {}", printable(warning))));
    if types.values().any(Option::is_some) {
        let failure = Failure::new(Kind::Failed, "the service runs, but takes no jobs of the types that do not work");
        return Err(failure.hint("fix the cause, and see `sudo ciro-worker status`"));
    }
    output::line(
        "The worker runs, also after each boot. See what it does and earns:\n  sudo ciro-worker status\n\
         A stop waits for the last checkpoints up to worker.max_stop_secs. At a shutdown, systemd allows 30 minutes.",
    )
}

fn run(program: &str, arguments: &[&str]) -> Result<(), Failure> {
    let failed = |why: String| Failure::new(Kind::Failed, format!("{program} {}: {why}", arguments.join(" ")));
    let ended = Command::new(program).args(arguments).output().map_err(|error| failed(error.to_string()))?;
    if ended.status.success() { Ok(()) } else { Err(failed(String::from_utf8_lossy(&ended.stderr).trim().to_owned())) }
}
