//! Finds and ends all processes of an attempt.
//!
//! A process belongs to an attempt if it is in the command's process group or session, if its parent belongs to the
//! attempt, or if its environment has the attempt's mark. Once found, it stays known. So only a process that has left
//! group and session, has lost its parent, and has replaced its environment is missed.
//!
//! In a sandbox none is missed, since its first process adopts the orphans. There the command and each server have a
//! [parent outside](crate::programs::enter), which alone has the mark.
//!
//! SSH servers have the mark too. They and their descendants are *guests*.
//!
//! Most commands are short and leave nothing behind. A scan therefore reads only the processes that are known, and the
//! ids that the kernel has given out since the last scan.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::time::{sleep, timeout};

use super::entrance::Entrance;
use super::pausable::Pausable;
use super::procfs::{self, Stat};
use super::progress;
use super::sandbox::Sandbox;

/// After this time the kernel may have gone through all ids, so a scan lists all processes.
const IDS_ASCEND_FOR: Duration = Duration::from_secs(1);

/// Most new ids that are read one by one. Beyond that, listing all processes is cheaper.
const NEW_IDS_MAX: i32 = 1_024;

/// Most passes of one scan over the ids that were given out while it ran.
const PASSES_MAX: usize = 4;

/// Interval of scans while processes end.
const END_POLL: Duration = Duration::from_millis(10);

/// Interval of scans while processes stop. Each generation takes one.
const STOP_POLL: Duration = Duration::from_millis(2);

/// How long processes may take to end after SIGKILL. One that waits for a lost disk never does.
const KILL_LIMIT: Duration = Duration::from_secs(2);

/// The mark of the attempt in `directory`. It differs between attempts, and between the workers of one machine.
pub(super) fn mark(directory: &Path) -> Vec<u8> {
    [progress::VARIABLE.as_bytes(), b"=", directory.join(progress::FILE).as_os_str().as_bytes()].concat()
}

#[derive(Clone)]
pub(super) struct JobProcesses {
    mark: Vec<u8>,
    /// The command at its start. No process of the attempt is older.
    command: Stat,
    /// The id of the command, its group and its session. `None` once another process could get that id.
    leader: Option<i32>,
    /// The live processes at the last scan. Only they and the entrance can start new ones.
    live: Vec<Stat>,
    newest_pid: Option<i32>,
    scanned_at: Instant,
    entrance: Option<Arc<Entrance>>,
    sandbox: Option<Arc<Sandbox>>,
    /// The servers that it had started before the last scan.
    servers: u64,
    /// The processes that were stopped before the current pause, as by Ctrl-Z. They stay so.
    suspended: Vec<i32>,
}

impl JobProcesses {
    /// For a command that was just started in `directory`, and was not waited for yet.
    pub fn of_command(
        pid: i32,
        directory: &Path,
        sandbox: Option<Arc<Sandbox>>,
        entrance: Option<Arc<Entrance>>,
    ) -> Option<Self> {
        let (command, scanned_at) = (procfs::stat(pid)?, clock::instant());
        Some(Self {
            mark: mark(directory),
            sandbox,
            command,
            leader: Some(pid),
            live: vec![command],
            newest_pid: Some(pid),
            scanned_at,
            entrance,
            servers: 0,
            suspended: vec![],
        })
    }

    /// The processes that are alive now.
    pub async fn scan(&mut self) -> Vec<Stat> {
        let servers = self.entrance.as_ref().map_or(0, |entrance| entrance.servers());
        if !self.live.is_empty() || servers != self.servers {
            let before = Self { servers, ..self.clone() };
            // Fails only while the worker exits.
            if let Ok(scanned) = Tasks::new().spawn_blocking(move || before.scanned()).await {
                *self = scanned;
            }
        }
        self.live.clone()
    }

    /// The live processes of the machine that belong to the attempt, with its guests. Blocks.
    pub fn among(&mut self, all: &[Stat]) -> &[Stat] {
        self.servers = self.entrance.as_ref().map_or(0, |entrance| entrance.servers());
        let young = all.iter().filter(|it| it.started >= self.command.started).map(|it| (it.pid, *it)).collect();
        self.live = self.members(&young, &[]);
        &self.live
    }

    /// The live processes that come from the command.
    pub async fn scan_without_guests(&mut self) -> Vec<Stat> {
        let mut live = self.scan().await;
        if self.servers > 0 {
            let mark = format!("{}={}", ciro_ssh::GUEST.0, ciro_ssh::GUEST.1);
            let marked = those(&live, move |pid| procfs::has_variable(pid, mark.as_bytes())).await;
            let all = live.clone();
            live.retain(|process| !line_of(process, &all).any(|it| marked.contains(&it.pid)));
        }
        live
    }

    /// Sends SIGTERM to all processes, and SIGKILL to those that still run after `grace`. Returns whether there were any.
    pub async fn end_all(&mut self, grace: Duration) -> bool {
        let live = self.scan().await;
        if live.is_empty() {
            self.close_sandbox().await;
            return false;
        }
        self.signal_all(&live, Signal::SIGTERM);
        // A stopped process could not use its grace.
        self.signal_all(&live, Signal::SIGCONT);
        let is_late = timeout(grace, self.until_ended(|_| true)).await.is_err();
        self.kill_all().await;
        is_late
    }

    async fn close_sandbox(&self) {
        if let Some(sandbox) = &self.sandbox {
            sandbox.close().await;
        }
    }

    async fn kill_all(&mut self) {
        self.close_sandbox().await;
        let killed = async {
            // Again and again, because a process may fork between the scan and the signal.
            while let live @ [_, ..] = self.scan().await.as_slice() {
                self.signal_all(live, Signal::SIGKILL);
                sleep(END_POLL).await;
            }
        };
        if timeout(KILL_LIMIT, killed).await.is_err() {
            let pids: Vec<i32> = self.live.iter().map(|process| process.pid).collect();
            tracing::warn!(
                ?pids,
                "processes of a job survive SIGKILL: they belong to another user, or wait for a disk"
            );
        }
    }

    /// Like [`Self::end_all`], but at first only the command itself gets SIGTERM. When it has exited, the others get the rest
    /// of `grace`, and at most `others_grace`.
    pub async fn end_command_first(&mut self, grace: Duration, others_grace: Duration) -> bool {
        let (live, began) = (self.scan().await, clock::instant());
        let command = self.command;
        let is_first =
            |it: &&Stat| if self.sandbox.is_some() { it.parent == command.pid } else { is_same(it, &command) };
        live.iter().filter(is_first).for_each(|process| signal(process, Signal::SIGTERM));
        self.signal_all(&live, Signal::SIGCONT);
        if timeout(grace, self.until_ended(|process| is_same(process, &command))).await.is_err() {
            self.kill_all().await;
            return true;
        }
        self.end_all(others_grace.min(grace.saturating_sub(began.elapsed()))).await
    }

    /// Like [`Self::end_all`], for some processes of the last scan.
    pub async fn end(&mut self, some: &[Stat], grace: Duration) {
        let is_chosen = |process: &Stat| some.iter().any(|chosen| is_same(chosen, process));
        some.iter().for_each(|process| signal(process, Signal::SIGTERM));
        let _ = timeout(grace, self.until_ended(is_chosen)).await;
        self.scan().await.into_iter().filter(is_chosen).for_each(|process| signal(&process, Signal::SIGKILL));
    }

    /// Returns when a scan finds only processes that had stopped before it began.
    ///
    /// A parent stops before its children, and continues after them. Otherwise a shell would see its program stop, and
    /// put it into the background.
    async fn stop_all(&mut self) -> Vec<i32> {
        let mut stopped = Vec::new();
        loop {
            let live = self.scan().await;
            if live.iter().all(|process| stopped.contains(&process.pid)) {
                return stopped;
            }
            let running: Vec<&Stat> = live.iter().filter(|process| !stopped.contains(&process.pid)).collect();
            let is_next = |process: &&&Stat| running.iter().all(|other| other.pid != process.parent);
            running.iter().filter(is_next).for_each(|process| signal(process, Signal::SIGSTOP));
            sleep(STOP_POLL).await;
            stopped = those(&live, procfs::is_stopped).await;
        }
    }

    async fn until_ended(&mut self, is_awaited: impl Fn(&Stat) -> bool) {
        while self.scan().await.iter().any(&is_awaited) {
            sleep(END_POLL).await;
        }
    }

    /// Signals each process once: many programs take a second SIGTERM as the order to exit without saving.
    fn signal_all(&self, live: &[Stat], what: Signal) {
        let (grouped, others): (Vec<&Stat>, Vec<&Stat>) =
            live.iter().partition(|process| Some(process.group) == self.leader);
        if let Some(Stat { group, .. }) = grouped.first() {
            // Fails if the group has ended meanwhile.
            let _ = killpg(Pid::from_raw(*group), what);
        }
        others.into_iter().for_each(|process| signal(process, what));
    }

    fn scanned(mut self) -> Self {
        let known = std::mem::take(&mut self.live);
        let mut young: BTreeMap<i32, Stat> = BTreeMap::new();
        let mut pids: Vec<i32> = known.iter().map(|process| process.pid).collect();
        // A process that forks and exits during one pass leaves its child to the next.
        for _ in 0..PASSES_MAX {
            pids.extend(self.new_pids());
            if pids.is_empty() {
                break;
            }
            let read = pids.drain(..).filter_map(procfs::stat);
            young.extend(
                read.filter(|it| it.is_live_process && it.started >= self.command.started).map(|it| (it.pid, it)),
            );
            self.live = self.members(&young, &known);
            if self.newest_pid.is_none() {
                break;
            }
        }
        self.leader = self.leader.filter(|id| self.live.iter().any(|it| [it.pid, it.group, it.session].contains(id)));
        self
    }

    /// The ids that may be in use since the last call.
    fn new_pids(&mut self) -> Vec<i32> {
        let (before, is_recent) = (self.newest_pid, self.scanned_at.elapsed() < IDS_ASCEND_FOR);
        (self.newest_pid, self.scanned_at) = (procfs::newest_pid(), clock::instant());
        match before.zip(self.newest_pid) {
            Some((before, now)) if is_recent && (0..=NEW_IDS_MAX).contains(&(now - before)) => {
                (before + 1..=now).collect()
            }
            _ => procfs::pids(),
        }
    }

    /// Those of the processes that are no older than the command which belong to the attempt.
    fn members(&self, young: &BTreeMap<i32, Stat>, known: &[Stat]) -> Vec<Stat> {
        let worker = Pid::this().as_raw();
        // The commands of other attempts and their groups are the most of them, and need no look at the environment.
        // A server looks like them.
        let is_other_attempt = |process: &Stat| {
            self.servers == 0 && young.get(&process.group).is_some_and(|leader| leader.parent == worker)
        };
        let first_pid = self.sandbox.as_ref().map(|sandbox| sandbox.first_pid);
        // A job in another sandbox could give itself the mark.
        let may_have_mark = |process: &Stat| first_pid.is_none() || process.parent == worker;
        let belongs = |process: &&Stat| {
            known.iter().chain(&self.live).any(|known| is_same(known, process))
                || self.leader.is_some_and(|id| process.group == id || process.session == id)
                || first_pid == Some(process.parent)
                || (may_have_mark(process)
                    && !is_other_attempt(process)
                    && procfs::has_variable(process.pid, &self.mark))
        };
        let mut members: BTreeSet<i32> = young.values().filter(belongs).map(|process| process.pid).collect();
        while let Some(child) = young.values().find(|it| members.contains(&it.parent) && !members.contains(&it.pid)) {
            members.insert(child.pid);
        }
        members.iter().map(|pid| young[pid]).collect()
    }
}

impl Pausable for JobProcesses {
    /// A process may wait for a slow disk, or for its stopped child after `vfork`. So each try waits longer.
    async fn pause(&mut self) -> Result<Vec<i32>, String> {
        self.suspended = those(&self.scan().await, procfs::is_stopped).await;
        for limit_ms in [200, 1_000, 5_000, 30_000] {
            if let Ok(pids) = timeout(Duration::from_millis(limit_ms), self.stop_all()).await {
                return Ok(pids);
            }
            self.resume().await;
            sleep(END_POLL).await;
        }
        Err("the job's processes do not pause".to_owned())
    }

    async fn resume(&mut self) {
        let live = self.scan().await;
        let mut paused: Vec<&Stat> = live.iter().filter(|process| !self.suspended.contains(&process.pid)).collect();
        paused.sort_by_cached_key(|process| line_of(process, &live).count());
        paused.into_iter().rev().for_each(|process| signal(process, Signal::SIGCONT));
    }
}

/// The ids of the processes that pass a test which blocks.
async fn those(processes: &[Stat], test: impl Fn(i32) -> bool + Send + 'static) -> Vec<i32> {
    let pids: Vec<i32> = processes.iter().map(|process| process.pid).collect();
    Tasks::new().spawn_blocking(move || pids.into_iter().filter(|pid| test(*pid)).collect()).await.unwrap_or_default()
}

/// A process and its ancestors among `all`.
pub(super) fn line_of<'a>(process: &'a Stat, all: &'a [Stat]) -> impl Iterator<Item = &'a Stat> {
    std::iter::successors(Some(process), |child| all.iter().find(|it| it.pid == child.parent)).take(all.len())
}

pub(super) fn is_same(one: &Stat, other: &Stat) -> bool {
    (one.pid, one.started) == (other.pid, other.started)
}

fn signal(process: &Stat, what: Signal) {
    // Fails if it has ended meanwhile.
    let _ = kill(Pid::from_raw(process.pid), what);
}
