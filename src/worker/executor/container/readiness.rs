//! Finds out whether the engine is ready, and which GPUs it resolves.
//!
//! The engine is ready when it has passed a [trial](super::trial), and has no container left that this worker should
//! have removed. Until then the worker does not bid for images. After each error of the engine it is probed again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::{info, warn};

use super::engine::{Engine, Ready};
use super::info::Info;
use super::trial::Trial;
use crate::machine::gpu::Gpus;

/// Bounds of the pause between probes while something does not work.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);

impl Engine {
    /// Probes the engine whenever that may change what the worker offers, until the task is cancelled.
    pub async fn watch(self: Arc<Self>, mut gpus: watch::Receiver<Gpus>) {
        let (mut logged, mut pause) = (None, PAUSE_MIN);
        loop {
            let offered = gpus.borrow_and_update().clone();
            *self.gpus.lock().await = offered;
            let probed = self.probe().await;
            // An engine's message has the name of the container, which changes.
            let state = probed.as_ref().map(|ready| ready.gpus.is_ok()).map_err(|why| format!("{why:.40}"));
            if logged.replace(state.clone()).as_ref() != Some(&state) {
                log(&probed);
                pause = PAUSE_MIN;
            }
            tokio::select! {
                () = self.failed.notified(), if probed.is_ok() => {}
                Ok(()) = gpus.changed() => {}
                () = tokio::time::sleep(pause), if state != Ok(true) => pause = PAUSE_MAX.min(pause * 2),
            }
        }
    }

    pub(super) async fn probe(&self) -> Result<Ready, String> {
        let gpus = self.gpus.lock().await;
        let probed = async {
            self.remove_leftovers().await?;
            let ready = self.examine(&gpus).await?;
            self.remove_leftovers().await.map(|()| ready)
        };
        let probed = probed.await;
        let known = self.warning();
        self.note(probed.clone());
        self.warning().filter(|_| known.is_none()).inspect(|warning| warn!("{warning}"));
        probed
    }

    /// As a probe, but it leaves the containers of a running worker alone. Returns why images get no GPUs, if so.
    pub(crate) async fn test(&self, gpus: &Gpus) -> Result<Option<String>, String> {
        Ok(self.examine(gpus).await?.gpus.err())
    }

    async fn examine(&self, gpus: &Gpus) -> Result<Ready, String> {
        let mut info = self.ask_info().await?;
        self.accept(&info, &info.missing_limits)?;
        let cuda = gpus.cuda;
        let (ignored, gpus) = {
            let trial = Trial::prepare(self, &info).await?;
            (trial.missing_limits().await?, trial.gpu_access(gpus).await)
        };
        self.accept(&info, &ignored)?;
        info.missing_limits.retain(|limit| !ignored.contains(limit));
        info.missing_limits.extend(ignored);
        Ok(Ready { info, gpus, cuda })
    }

    fn accept(&self, info: &Info, missing_limits: &[&str]) -> Result<(), String> {
        if missing_limits.is_empty() || self.settings.accept_missing_limits {
            return Ok(());
        }
        Err(format!(
            "the engine cannot limit {}: {}, or see containers.accept_missing_limits",
            missing_limits.join(", "),
            fix(info)
        ))
    }
}

fn fix(info: &Info) -> String {
    let uid = nix::unistd::geteuid();
    if !info.is_rootless {
        "enable these controllers of control groups in the kernel".to_owned()
    } else if info.uses_systemd {
        format!(
            "add Delegate=cpu memory pids below [Service] with `sudo systemctl edit user@{uid}.service`, and reboot"
        )
    } else if std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        format!(
            "rootless podman needs a user session: install dbus-user-session, and run `sudo loginctl enable-linger {uid}`"
        )
    } else {
        "rootless podman needs cgroups v2: boot with systemd.unified_cgroup_hierarchy=1".to_owned()
    }
}

fn log(probed: &Result<Ready, String>) {
    let Ready { info, gpus, .. } = match probed {
        Ok(ready) => ready,
        Err(reason) => return warn!(reason, "the container engine is not ready: no bids for images until it is"),
    };
    info!("the container engine is ready");
    if let Err(reason) = gpus {
        warn!(reason, "the container engine cannot use the GPUs: images get none until it can");
    }
    if !info.missing_limits.is_empty() {
        warn!(limits = info.missing_limits.join(", "), "containers run without these limits, as configured");
    }
    if info.copies_layers {
        warn!("the storage driver vfs copies the whole image for each layer and each job: configure overlay");
    }
}
