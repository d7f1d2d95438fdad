//! The user service that `setup` writes next to the configuration, and the commands that start the worker.

use std::path::{Path, PathBuf};

use ciro_worker::LOW_CPU_WEIGHT;
use ciro_worker::executor::session_directory;
use nix::unistd::{User, geteuid};

use super::{host, places};
use crate::error::Failure;
use crate::node::service_manager::has_systemd;

/// Whether this account has no service manager now, as after `sudo -i`. Rootless podman cannot be tried then.
pub(super) fn lacks_session() -> bool {
    has_systemd() && !geteuid().is_root() && session_directory().is_none()
}

/// The unit has a control group of its own, in which the worker can limit the memory of commands.
pub(super) fn unit(program: &Path, config: &Path) -> String {
    let [program, config] = [program, config]
        .map(|path| path.display().to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%"));
    format!(
        "[Unit]\nDescription=ciro worker\nAfter=dbus.service\n\n\
         [Service]\nType=notify\nExecStart=:\"{program}\" --config \"{config}\"\n\
         ExecReload=:\"{program}\" reload --config \"{config}\"\n\
         Delegate=yes\nCPUWeight=10\nKillMode=mixed\nOOMPolicy=continue\n\
         Restart=on-failure\nRestartSec=2\nRestartPreventExitStatus=2\n\n\
         [Install]\nWantedBy=default.target\n"
    )
}

/// The files that make the service manager stop podman's containers after the worker, which saves them first.
pub(super) fn podman_order(unit: &Path) -> Result<Vec<(PathBuf, String)>, Failure> {
    let (units, name) = (places::own_units()?, unit.file_name().unwrap_or_default().to_string_lossy());
    let file = |scopes| (units.join(format!("{scopes}-.scope.d/{name}.conf")), format!("[Unit]\nBefore={name}\n"));
    Ok(["libpod", "podman"].map(file).into())
}

pub(super) fn instructions(config: &Path, unit: &Path, engine: Option<&str>) -> String {
    let ([config, unit], uid) = ([config, unit].map(for_shell), geteuid());
    let account = User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name);
    let session = if std::env::var_os("XDG_RUNTIME_DIR").is_some() {
        String::new()
    } else {
        format!("XDG_RUNTIME_DIR=/run/user/{uid} ")
    };
    let after_docker = format!(
        "  printf '[Unit]\\nAfter=docker.service\\n' | sudo install -Dm644 /dev/stdin \
         /etc/systemd/system/user@{uid}.service.d/ciro-worker.conf && sudo systemctl daemon-reload\n"
    );
    let after_docker = if engine == Some("docker") { after_docker.as_str() } else { "" };
    let (lifetime, stop_advice) = (host::lifetime(), host::stop_advice(uid));
    format!(
        "Start the worker:\n  ciro-worker --config {config}\n\
         Or start it as a service, which runs {lifetime}. First, from an account that may use sudo:\n  \
         sudo loginctl enable-linger {account} && sudo systemctl start user@{uid}.service\n{after_docker}\
         Then, as {account}:\n  {session}systemctl --user enable --now {unit}\n\
         See what it does and earns:\n  ciro-worker status --config {config}\n\
         If this account is only for the worker, give the programs of other accounts the CPUs first:\n  \
         sudo systemctl set-property user-{uid}.slice CPUWeight={LOW_CPU_WEIGHT}\n\
         {stop_advice}"
    )
}

fn for_shell(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', "'\\''")) }
}
