//! The kept processes that are idle. Each belongs to a task that watches it.
//!
//! Invariants
//!
//! * A process stays listed until it has ended, so a job that needs its memory or its GPU can wait for that.
//! * When a job starts, the listed processes fit into the memory that no job has reserved, and have none of its GPUs.
//! * If memory runs out nonetheless, the kernel first kills those that have been idle for a moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::Digest;
use ciro_domain::market::waiting_slots::SHORT_MIN_MS;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::KeepWarm;
use super::kept::{IDLE_POLL, Kept};
use crate::attempts::running_attempts::Key;
use crate::executor::{Attempt, Failure, SharedTree, procfs};
use crate::owner::status::KeptProcess;

/// What the owner allows.
#[derive(Clone, Copy, Debug, Default)]
pub struct WarmLimits {
    /// Zero: no process is kept.
    pub idle: Duration,
    pub may_keep_gpus: bool,
    /// The most idle processes.
    pub count: usize,
}

/// Clones share the processes.
#[derive(Clone, Debug, Default)]
pub struct KeptProcesses {
    limits: WarmLimits,
    /// The least recently used first.
    idle: Arc<Mutex<Vec<Idle>>>,
    /// The CPU time of idle processes by their clients, until the agent takes it.
    unpaid: Arc<Mutex<BTreeMap<String, Duration>>>,
    too_large: watch::Sender<Option<Key>>,
}

#[derive(Debug)]
struct Idle {
    key: Key,
    identity: Digest,
    warm: KeepWarm,
    kind: String,
    trees: Vec<(String, Arc<SharedTree>)>,
    memory_mb: u64,
    has_gpu: bool,
    /// The GPUs that it sees. `None`: all.
    cards: Option<Vec<String>>,
    jobs: u64,
    last_job: Duration,
    since: Instant,
    ends_at: Instant,
    signals: Signals,
    task: JoinHandle<Option<Kept>>,
}

#[derive(Clone, Debug, Default)]
struct Signals {
    is_wanted: CancellationToken,
    must_end: CancellationToken,
    has_ended: CancellationToken,
}

impl Idle {
    fn stays(&self) -> bool {
        !self.signals.must_end.is_cancelled()
    }

    fn has(&self, trees: &[(String, Arc<SharedTree>)]) -> bool {
        self.trees.iter().map(|(_, tree)| Arc::as_ptr(tree)).eq(trees.iter().map(|(_, tree)| Arc::as_ptr(tree)))
    }

    /// Whether it may have one of these GPUs. `None` stands for all.
    fn holds_any_of(&self, cards: Option<&[String]>) -> bool {
        let is_own = |card| self.cards.as_ref().is_none_or(|own| own.contains(card));
        self.has_gpu && cards.is_none_or(|cards| cards.iter().any(is_own))
    }
}

impl KeptProcesses {
    pub fn new(limits: WarmLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// What the job asks of its process, if the owner allows it.
    pub(in crate::executor) fn wish_of<'a>(&self, work: &'a Attempt) -> Option<&'a KeepWarm> {
        let is_allowed = !self.limits.idle.is_zero() && (self.limits.may_keep_gpus || !reserves_gpu(work));
        work.extras.keep_warm.as_ref().filter(|_| is_allowed)
    }

    /// The shared files of an idle process that is for such jobs. If a job has changed them, their processes end.
    pub async fn trees_for(&self, work: &Attempt) -> Option<Vec<(String, Arc<SharedTree>)>> {
        let warm = work.extras.keep_warm.as_ref()?;
        let is_for_job = |it: &&Idle| (it.warm.digest, &it.warm.client) == (warm.digest, &warm.client) && it.stays();
        let trees = self.idle.lock().iter().rfind(is_for_job)?.trees.clone();
        let checked = trees.clone();
        let check = move || checked.iter().all(|(_, tree)| tree.has_unchanged_links());
        if Tasks::new().spawn_blocking(check).await.ok()? {
            return Some(trees);
        }
        until_ended(self.tell_to_end(|it| it.has(&trees))).await;
        None
    }

    /// Whether an idle process is for jobs with this digest, and its last job was short.
    pub fn has_quick_process(&self, digest: Digest) -> bool {
        let is_quick = |it: &Idle| it.last_job <= Duration::from_millis(SHORT_MIN_MS.into());
        self.idle.lock().iter().any(|it| it.warm.digest == digest && it.stays() && is_quick(it))
    }

    /// The most recently used process that has the job's shared files, and lives long enough for it.
    pub(super) async fn take(&self, identity: Digest, work: &Attempt) -> Option<Kept> {
        let lasts = |it: &Idle| it.stays() && clock::instant() + work.timeout <= it.ends_at;
        let fits = |it: &Idle| it.identity == identity && it.has(&work.extras.shared_trees) && lasts(it);
        let found = {
            let mut idle = self.idle.lock();
            idle.iter().rposition(fits).map(|place| idle.remove(place))?
        };
        found.signals.is_wanted.cancel();
        found.task.await.ok().flatten()
    }

    pub(super) async fn put(&self, mut kept: Kept, identity: Digest, work: &Attempt, warm: &KeepWarm) {
        let Some(sample) = kept.host.sample().await else { return kept.discard().await };
        let has_gpu_open = kept.has_gpu_open(&sample, self.limits.may_keep_gpus);
        if has_gpu_open && !self.limits.may_keep_gpus {
            return kept.discard().await;
        }
        kept.idle_cpu.begin(sample.cpu, clock::instant());
        let (signals, reserved) = (Signals::default(), work.extras.grant.resources.unwrap_or_default());
        let mut idle = self.idle.lock();
        let staying: Vec<&Idle> = idle.iter().filter(|it| it.stays()).collect();
        staying.iter().rev().skip(self.limits.count.saturating_sub(1)).for_each(|it| it.signals.must_end.cancel());
        idle.push(Idle {
            key: kept.key,
            identity,
            warm: warm.clone(),
            kind: work.kind.clone(),
            trees: kept.trees.clone(),
            memory_mb: reserved.ram_mb.max(sample.memory_mb),
            has_gpu: reserves_gpu(work) || has_gpu_open,
            cards: work.extras.grant.cards.clone(),
            jobs: kept.jobs,
            last_job: kept.last_job,
            since: clock::instant(),
            ends_at: kept.ends_at,
            signals: signals.clone(),
            task: Tasks::new().spawn("kept process", self.clone().watch(kept, sample.pids, warm.clone(), signals)),
        });
    }

    /// Returns the process if a job wants it, and otherwise ends it.
    async fn watch(self, mut kept: Kept, pids: Vec<i32>, warm: KeepWarm, signals: Signals) -> Option<Kept> {
        let mut first_to_be_killed = None;
        let mark_soon = async {
            tokio::time::sleep(IDLE_POLL).await;
            first_to_be_killed = Some(procfs::FirstToBeKilled::mark(&pids));
            std::future::pending().await
        };
        let why = tokio::select! {
            biased;
            why = kept.until_unfit(self.limits.may_keep_gpus) => Some(why),
            never = mark_soon => never,
            () = signals.must_end.cancelled() => Some("the worker needs its resources"),
            () = signals.is_wanted.cancelled() => None,
            () = tokio::time::sleep(warm.idle.min(self.limits.idle)) => Some("its time is over"),
        };
        why.inspect(|_| signals.must_end.cancel());
        let is_fit = kept.host.sample().await.is_some_and(|sample| kept.idle_cpu.note(sample.cpu, clock::instant()));
        *self.unpaid.lock().entry(warm.client).or_default() += std::mem::take(&mut kept.idle_cpu.uncounted);
        if why.is_none() && is_fit {
            first_to_be_killed.into_iter().for_each(procfs::FirstToBeKilled::undo);
            return Some(kept);
        }
        debug!(jobs = kept.jobs, reason = why.unwrap_or("it computes, or has exited"), "ending a kept process");
        let key = kept.key;
        kept.discard().await;
        self.idle.lock().retain(|it| it.key != key);
        signals.has_ended.cancel();
        None
    }

    /// Ends the processes whose memory or GPUs the job may need, and waits for that.
    pub(in crate::executor) async fn make_room(&self, work: &Attempt) {
        let mut free_mb = work.extras.unreserved_memory_mb;
        let is_in_the_way = |it: &Idle| {
            let left =
                free_mb.checked_sub(it.memory_mb).filter(|_| !it.holds_any_of(work.extras.grant.cards.as_deref()));
            free_mb = left.unwrap_or(free_mb);
            left.is_none()
        };
        until_ended(self.tell_to_end(is_in_the_way)).await;
    }

    pub fn tell_all_to_end(&self) {
        self.tell_to_end(|_| true);
    }

    /// Ends all idle processes, and waits for that. Returns whether there were any.
    pub async fn end_all(&self) -> bool {
        until_ended(self.tell_to_end(|_| true)).await
    }

    /// `is_chosen` sees the most recently used process first.
    fn tell_to_end(&self, mut is_chosen: impl FnMut(&Idle) -> bool) -> Vec<CancellationToken> {
        let idle = self.idle.lock();
        let chosen = idle.iter().rev().filter(|it| is_chosen(it));
        chosen.inspect(|it| it.signals.must_end.cancel()).map(|it| it.signals.has_ended.clone()).collect()
    }

    /// Ends the process, idle or not, whose directory has this key.
    pub fn end_as_too_large(&self, key: Key) {
        self.too_large.send_replace(Some(key));
    }

    pub(super) fn until_too_large(&self, key: Key) -> impl Future<Output = Failure> + use<> {
        let mut too_large = self.too_large.subscribe();
        async move {
            // The sender outlives the process.
            let _ = too_large.wait_for(|found| *found == Some(key)).await;
            Failure::outgrew_disk()
        }
    }

    pub fn take_unpaid(&self) -> BTreeMap<String, Duration> {
        std::mem::take(&mut self.unpaid.lock())
    }

    pub fn is_empty(&self) -> bool {
        self.idle.lock().is_empty()
    }

    pub fn status(&self) -> Vec<KeptProcess> {
        let describe = |it: &Idle| KeptProcess {
            r#type: it.kind.clone(),
            client: Some(it.warm.client.clone()).filter(|name| !name.is_empty()),
            jobs: it.jobs,
            idle_secs: it.since.elapsed().as_secs(),
            memory_mb: it.memory_mb,
            has_gpu: it.has_gpu,
        };
        self.idle.lock().iter().map(describe).collect()
    }
}

fn reserves_gpu(work: &Attempt) -> bool {
    work.extras.grant.resources.is_some_and(|reserved| reserved.gpus > 0)
}

async fn until_ended(ending: Vec<CancellationToken>) -> bool {
    futures::future::join_all(ending.iter().map(CancellationToken::cancelled)).await;
    !ending.is_empty()
}
