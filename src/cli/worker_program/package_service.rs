//! `setup --service`: configures the package's service, starts it, and lets the started worker try its job types.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_worker::Settings;
use nix::unistd::{Group, chown, geteuid};

use super::places::{PACKAGE_CONFIG, PACKAGE_DATA_DIR};
use super::trial;
use crate::error::{Failure, cannot};
use crate::node::service_manager::{has_unit, run};
use crate::terminal::output::{self, say};

const NAME: &str = "ciro-worker";
const DROP_INS: &str = "/etc/systemd/system/ciro-worker.service.d";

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
pub(super) fn check(args: &ciro_worker::config::args::Args) -> Result<PathBuf, Failure> {
    if args.config.is_some() || args.data_dir.is_some() {
        Err(Failure::usage(format!("the service uses {PACKAGE_CONFIG} and {PACKAGE_DATA_DIR}")))
    } else if !geteuid().is_root() {
        Err(Failure::usage("--service needs root").hint("run: sudo ciro-worker setup --service"))
    } else if !is_installed() {
        Err(Failure::usage("--service needs systemd and the package").hint("install the .deb, or leave out --service"))
    } else {
        Ok(PACKAGE_CONFIG.into())
    }
}

pub(super) fn is_installed() -> bool {
    has_unit(NAME)
}

pub(super) fn is_in_use() -> bool {
    is_installed() && ["is-enabled", "is-active"].iter().any(|question| run("systemctl", &[question, NAME]).is_ok())
}

pub(super) fn disable() -> Result<(), Failure> {
    run("systemctl", &["disable", "--now", NAME])
}

/// The package comes with a configuration. It may be replaced as long as the service has never run.
pub(super) fn has_run() -> bool {
    Path::new(PACKAGE_DATA_DIR).join("worker.key").exists()
}

/// Whether this is the configuration that the package comes with, and so has no choice of an owner.
pub(super) fn is_untouched(config: &Path) -> bool {
    std::fs::read(config).is_ok_and(|bytes| bytes == include_bytes!("../../../deploy/etc/worker.toml"))
}

pub(super) fn start(text: &str, engine: Option<&str>, settings: &Settings) -> Result<(), Failure> {
    let is_invited = settings.invitation.is_some();
    let config = Path::new(PACKAGE_CONFIG);
    write_config(config, text).map_err(|error| cannot("write", config, &error))?;
    write_drop_ins(engine, &settings.offered_directories)
        .map_err(|error| cannot("write in", Path::new(DROP_INS), &error))?;
    if engine == Some("podman") {
        run("ciro-worker-podman", &["--prepare"])?;
    }
    say("Starting the service…");
    for order in [&["daemon-reload"][..], &["enable", NAME], &["restart", NAME]] {
        run("systemctl", order)?;
    }
    let is_running = || run("systemctl", &["is-active", NAME]).is_ok();
    trial::pass(Path::new(PACKAGE_DATA_DIR), is_invited, is_running, "journalctl -u ciro-worker")?;
    output::line(&format!(
        "The worker runs, {}. See what it does and earns:\n  sudo ciro-worker status\n\
         A stop waits for the last checkpoints up to worker.max_stop_secs. At a shutdown, systemd allows 30 minutes.",
        super::host::lifetime()
    ))
}

fn write_config(config: &Path, text: &str) -> std::io::Result<()> {
    if config.exists() {
        std::fs::copy(config, config.with_extension("toml.bak"))?;
    }
    files::replace(config, text.as_bytes())?;
    chown(config, None, Group::from_name(NAME)?.map(|group| group.gid))?;
    std::fs::set_permissions(config, std::fs::Permissions::from_mode(0o640))
}

fn write_drop_ins(engine: Option<&str>, offered: &[String]) -> std::io::Result<()> {
    std::fs::create_dir_all(DROP_INS)?;
    files::remove(&Path::new(DROP_INS).join("podman.conf"))?;
    let more = if engine == Some("docker") { FOR_DOCKER } else { "" };
    std::fs::write(Path::new(DROP_INS).join("setup.conf"), [DROP_IN, &for_homes(offered), more].concat())
}

/// The service sees no home directory, except the parts that its owner offers, also by a link.
fn for_homes(offered: &[String]) -> String {
    let targets = offered.iter().filter_map(|path| Some(Path::new(path).canonicalize().ok()?.to_str()?.to_owned()));
    let paths: BTreeSet<String> = offered.iter().cloned().chain(targets).collect();
    let in_homes = paths.iter().filter(|path| Path::new(path).starts_with("/home"));
    let line = |path: &String| format!("ProtectHome=tmpfs\nBindReadOnlyPaths=\"-{}\"\n", path.replace('%', "%%"));
    in_homes.map(line).collect()
}
