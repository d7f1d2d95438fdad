//! A child process that can be signalled and awaited, and that is always killed in the end.
//!
//! Signals go only to a child that was not reaped yet, or to its descendants, so that a pid that the kernel has reused
//! is never hit.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ciro_base::clock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{secs, until};

pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    paused: bool,
}

impl Process {
    /// Starts `command`, and appends its output to `log`.
    pub fn spawn(name: &str, command: &mut Command, log: &Path) -> Self {
        let out = File::options().create(true).append(true).open(log).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap_or_else(|error| panic!("start {name}: {error}"));
        Self { name: name.to_owned(), child, log: log.to_owned(), paused: false }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn paused(&self) -> bool {
        self.paused
    }

    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Fails the test if the process has exited by itself.
    pub fn must_run(&mut self) {
        if let Some(status) = self.exited() {
            panic!("{} ended by itself: {status}\n{}", self.name, self.log_tail(30));
        }
    }

    pub fn signal(&mut self, signal: Signal) {
        self.must_run();
        kill(pid(self.child.id()), signal).unwrap();
        match signal {
            Signal::SIGSTOP => {
                self.paused = true;
                self.wait_until_stopped();
            }
            Signal::SIGCONT => self.paused = false,
            _ => {}
        }
    }

    /// After the signal, threads on other processors go on for a moment, and could still answer a request.
    fn wait_until_stopped(&self) {
        let is_stopped = |thread: std::io::Result<fs::DirEntry>| {
            let status = fs::read_to_string(thread.unwrap().path().join("status")).unwrap_or_default();
            status.lines().any(|line| line.starts_with("State:\tT"))
        };
        let threads = format!("/proc/{}/task", self.child.id());
        let begun = clock::instant();
        while !fs::read_dir(&threads).unwrap().all(is_stopped) {
            assert!(begun.elapsed() < secs(30), "{} does not stop", self.name);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Sends `signal` to the process and all its descendants, as service managers do.
    pub fn signal_all(&mut self, signal: Signal) {
        let below = descendants(self.child.id());
        self.signal(signal);
        for id in below {
            let _ = kill(pid(id), signal);
        }
    }

    /// Asks a node or worker to stop. Waits until it handles signals, because it may have just been started.
    pub async fn ask_to_stop(&mut self) {
        let what = format!("{} listens for signals", self.name);
        // The handler for SIGINT is installed after the one for SIGTERM. A signal may be lost while its handler is
        // being installed.
        until(secs(30), &what, async || self.handles(Signal::SIGINT).then_some(())).await;
        self.signal(Signal::SIGTERM);
    }

    /// Whether the process handles `signal`. Before it does, the signal kills it, like any program.
    fn handles(&mut self, signal: Signal) -> bool {
        self.must_run();
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = caught.map_or(0, |mask| u64::from_str_radix(mask.trim(), 16).unwrap());
        caught >> (signal as u32 - 1) & 1 == 1
    }

    /// Sends SIGKILL to the process and all its descendants, as if the machine had failed.
    pub fn kill(mut self) {
        self.end();
    }

    /// Waits until the process has exited by itself.
    pub async fn wait(mut self, limit: Duration) -> ExitStatus {
        let what = format!("{} ends", self.name);
        until(limit, &what, async || self.exited()).await
    }

    /// The path of the log.
    pub fn log(&self) -> PathBuf {
        self.log.clone()
    }

    pub fn log_tail(&self, lines: usize) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        format!("--- {}\n{}\n", self.log.display(), all[all.len().saturating_sub(lines)..].join("\n"))
    }

    fn end(&mut self) {
        if self.child.try_wait().ok().flatten().is_some() {
            return;
        }
        let below = descendants(self.child.id());
        let _ = self.child.kill();
        for id in below {
            let _ = kill(pid(id), Signal::SIGKILL);
        }
        let _ = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

fn pid(id: u32) -> Pid {
    Pid::from_raw(i32::try_from(id).unwrap())
}

/// All descendants of `root`.
pub fn descendants(root: u32) -> Vec<u32> {
    let parents: Vec<(u32, u32)> = fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter_map(|id: u32| Some((id, parent(id)?)))
        .collect();
    let mut found = vec![root];
    let mut next = 0;
    while next < found.len() {
        let above = found[next];
        found.extend(parents.iter().filter(|(_, parent)| *parent == above).map(|(id, _)| *id));
        next += 1;
    }
    found.split_off(1)
}

fn parent(id: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // The format is `pid (name) state parent`, and the name may contain any character.
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}
