//! Starts and reaps the processes of a connection.
//!
//! The server adopts their orphans, such as tmux, and stays until the last one has ended. So process 1 of a container
//! need not reap anything, and the worker finds every process by its parents.

use std::collections::HashMap;
use std::io;
use std::process::Command;
use std::sync::Arc;

use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTSTP, SIGTTIN, SIGTTOU};
use parking_lot::Mutex;
use rustix::process::{Pid, WaitOptions};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

#[derive(Default)]
pub(crate) struct Children {
    awaited: Mutex<HashMap<Pid, oneshot::Sender<u32>>>,
}

pub(crate) struct Started {
    pub process: std::process::Child,
    /// As a shell gives it: 128 plus the number of a signal.
    pub exit_code: oneshot::Receiver<u32>,
}

pub(crate) struct Reaper {
    children: Arc<Children>,
    ended: Signal,
}

impl Children {
    pub fn adopt_orphans(self: &Arc<Self>) -> io::Result<Reaper> {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        // A worker below `nohup` ignores some of these, and a shell would inherit that. It does not inherit a handler.
        for of_terminal in [SIGHUP, SIGINT, SIGQUIT, SIGTSTP, SIGTTIN, SIGTTOU] {
            drop(signal(SignalKind::from_raw(of_terminal as i32))?);
        }
        Ok(Reaper { children: Arc::clone(self), ended: signal(SignalKind::child())? })
    }

    /// Takes the command, since that holds the child's ends of its streams.
    pub fn start(&self, mut command: Command) -> io::Result<Started> {
        let mut awaited = self.awaited.lock();
        let process = command.spawn()?;
        let (sender, exit_code) = oneshot::channel();
        awaited.insert(Pid::from_child(&process), sender);
        Ok(Started { process, exit_code })
    }

    /// Reaps those that have ended, and returns whether any is left.
    fn reap(&self) -> bool {
        let mut awaited = self.awaited.lock();
        loop {
            let (pid, status) = match rustix::process::wait(WaitOptions::NOHANG) {
                Ok(Some(ended)) => ended,
                Ok(None) => return true,
                Err(_) => return false,
            };
            let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
            if let Some(sender) = awaited.remove(&pid) {
                // Its channel may be closed.
                let _ = sender.send(code.unwrap_or(1).unsigned_abs());
            }
        }
    }
}

impl Reaper {
    pub async fn run(&mut self) -> ! {
        loop {
            self.ended.recv().await;
            self.children.reap();
        }
    }

    pub async fn until_none_is_left(&mut self) {
        while self.children.reap() {
            self.ended.recv().await;
        }
    }
}
