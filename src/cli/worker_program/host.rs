//! What this host does to a worker's service: the time that it allows for a stop, and whether it keeps running.

use std::process::Command;

use nix::unistd::Uid;

/// systemd's limit for a user's service manager, unless the distribution has changed it.
const USUAL_STOP_LIMIT: &str = "2min";

/// The text for a worker that runs as a user's service. Ubuntu allows only 5 s, in a drop-in named `timeout.conf`.
pub(super) fn stop_advice(uid: Uid) -> String {
    let unit = format!("user@{uid}.service");
    let shown = Command::new("systemctl").args(["show", "--property=TimeoutStopUSec", "--value", &unit]).output();
    let limit =
        shown.ok().filter(|shown| shown.status.success()).and_then(|shown| String::from_utf8(shown.stdout).ok());
    let limit = limit.as_deref().map(str::trim).filter(|limit| !limit.is_empty()).unwrap_or(USUAL_STOP_LIMIT);
    format!(
        "At a shutdown, this host gives a user's services {limit}, also for their last checkpoints. To allow 30 minutes:\n  \
         printf '[Service]\\nTimeoutStopSec=30min\\n' | sudo install -Dm644 /dev/stdin \
         /etc/systemd/system/{unit}.d/zz-ciro-worker.conf && sudo systemctl daemon-reload"
    )
}

/// Says how long a service runs on this host.
pub(super) fn lifetime() -> &'static str {
    lifetime_on(&std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default())
}

fn lifetime_on(kernel: &str) -> &'static str {
    if kernel.to_lowercase().contains("microsoft") {
        "only while a terminal of WSL is open: WSL ends its services some seconds after the last one is closed, and does \
         not start with Windows"
    } else {
        "also after each boot"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wsl_is_known_by_its_kernel() {
        let kernels = ["6.6.87.2-microsoft-standard-WSL2\n", "6.8.0-51-generic\n"];
        assert_eq!(kernels.map(|kernel| lifetime_on(kernel).contains("WSL")), [true, false]);
    }
}
