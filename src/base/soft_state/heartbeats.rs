//! The last heartbeat of each worker.
//!
//! Every coordinator receives every heartbeat, so a new leader knows at once which workers are alive. Nothing here is
//! replicated; decisions such as `offline` go through the log.
//!
//! Time during which this process did not run (stopped or swapped out) does not count as silence of the workers.
//! Every node tracks that from its start, also as a follower, because it may be elected right after a pause. See
//! [`Heartbeats::note_running`].
//!
//! The same holds for a node that was partitioned. It heard no worker then, so it tracks since when it has heard
//! workers without interruption: [`Heartbeats::connected_for`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_domain::workers::worker_health::HealthReport;
use ciro_domain::{JobId, Timestamp, WorkerId};
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use super::progress::{self, Progress};
use super::utilization::{self, Histories, Point, Utilization};
use super::{ProcessHistory, UnavailableType, terms};
use crate::wire;
use crate::wire::proto::mesh::v1 as proto;

/// Limit of stored workers. Beyond it, workers that have been silent for longer than [`SILENT`] are removed for a new
/// one. If there are none, the new one is not stored.
pub const WORKERS_MAX: usize = 20_000;

/// Limit of stored workers that are not registered in the log, because anybody can create keys. This node may just
/// not have applied their registration yet.
pub const STRANGERS_MAX: usize = 1_000;

const CLEAR_EVERY: Duration = Duration::from_secs(1);

const SILENT: Duration = Duration::from_secs(60);

/// After this time without a heartbeat, one with an older process start is accepted: it is not a delayed message, but
/// the worker's clock was set back before a restart.
const STRAGGLER: Duration = Duration::from_secs(3);

/// A longer interval between two calls of [`Heartbeats::note_running`] counts as a pause of this process.
const AWAY: Duration = Duration::from_millis(1_000);

/// A longer time without a heartbeat of any registered worker counts as an interruption. Even a single worker sends
/// more often.
const BREAK: Duration = Duration::from_millis(2_500);

/// The longest interval between the heartbeats of an idle worker in a crowd.
pub const REST: Duration = Duration::from_secs(10);

/// How long an idle worker may be silent. One heartbeat may be lost, as when the node that took it is killed.
pub const REST_TOLERATED: Duration = REST.saturating_mul(2);

/// The largest heartbeat that a worker sends to one node only.
pub const DIRECT_BYTES_MAX: usize = 4 << 10;

/// The last heartbeat of one worker.
#[derive(Clone, Debug)]
pub struct LastHeartbeat {
    pub at: Timestamp,
    pub instant: Instant,
    pub version: String,
    pub started: Timestamp,
    pub seq: u64,
    pub cpu_permille: u32,
    pub memory_permille: u32,
    /// `None`: the worker does not measure it.
    pub gpu_permille: Option<u32>,
    pub disk_permille: u32,
    pub load_permille: u32,
    pub room: u32,
    pub running: Vec<(JobId, u32)>,
    /// The progress that attempts reported.
    pub progress: Arc<BTreeMap<(JobId, u32), Progress>>,
    /// [`Heartbeats::record`] moves it into the histories.
    pub utilization: Vec<((JobId, u32), Utilization)>,
    pub stopping: bool,
    /// Its owner lets it take no jobs now.
    pub paused: bool,
    /// The worker recently failed to start jobs.
    pub cannot_run: bool,
    pub unavailable: Vec<UnavailableType>,
    /// The worker is idle, and may be silent for [`REST_TOLERATED`].
    pub rests: bool,
    /// `None` if the heartbeat does not have them.
    pub terms: Option<Arc<proto::WorkerTerms>>,
}

impl LastHeartbeat {
    /// Decodes a heartbeat. `None` if it is invalid.
    pub fn from_proto(from: proto::Heartbeat, at: Timestamp, instant: Instant) -> Option<Self> {
        if from.running.len().max(from.progress.len()) > wire::RUNNING_MAX || from.version.len() > 64 {
            return None;
        }
        let running =
            from.running.iter().map(|attempt| wire::parse_attempt(Some(attempt))).collect::<Option<Vec<_>>>()?;
        let progress = Arc::new(progress::from_proto(from.progress, &running)?);
        Some(Self {
            at,
            instant,
            version: from.version,
            started: Timestamp(from.started_ms),
            seq: from.seq,
            cpu_permille: from.cpu_usage_permille.min(1_000),
            memory_permille: from.memory_usage_permille.min(1_000),
            gpu_permille: from.gpu_usage_permille.map(|usage| usage.min(1_000)),
            disk_permille: from.disk_usage_permille.min(1_000),
            load_permille: from.load_permille,
            room: from.room,
            rests: from.rests && running.is_empty(),
            utilization: utilization::from_proto(from.utilization, &running),
            running,
            progress,
            stopping: from.stopping,
            paused: from.paused,
            cannot_run: from.cannot_run,
            unavailable: UnavailableType::from_proto(from.unavailable),
            terms: from.terms.map(terms::bounded).map(Arc::new),
        })
    }

    /// The time from which the worker's silence counts.
    fn silent_from(&self) -> Instant {
        if self.rests { self.instant + REST_TOLERATED } else { self.instant }
    }

    /// The worker's silence, without the rest that it has announced.
    pub fn overdue(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.silent_from())
    }

    pub fn health_report(&self) -> HealthReport {
        let Self { memory_permille, disk_permille, cannot_run, .. } = *self;
        HealthReport { memory_permille, disk_permille, cannot_run }
    }
}

#[derive(Clone, Default)]
pub struct Heartbeats {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    heard: BTreeMap<WorkerId, LastHeartbeat>,
    /// The workers in the order in which they were heard, and the place of each in it.
    order: BTreeMap<u64, WorkerId>,
    places: BTreeMap<WorkerId, u64>,
    next_place: u64,
    by_silence: BTreeSet<(Instant, WorkerId)>,
    /// Workers that reported runs or were not registered, at their last heartbeat.
    active: BTreeSet<WorkerId>,
    /// Workers that were not registered at their last heartbeat.
    strangers: BTreeSet<WorkerId>,
    /// The processes that use each worker's key.
    processes: BTreeMap<WorkerId, ProcessHistory>,
    /// When silent workers were last removed.
    cleared: Option<Instant>,
    attended: Option<Instant>,
    /// Since when registered workers have been heard without interruption, and when the last one was heard.
    hearing: Option<(Instant, Instant)>,
    histories: Histories,
}

impl Heartbeats {
    /// Stores a heartbeat. False if a newer one is stored, or there is no room. `registered`: the log has the worker.
    pub fn record(&self, worker: WorkerId, mut heard: LastHeartbeat, registered: bool) -> bool {
        let mut inner = self.lock();
        let wanted = match inner.heard.get(&worker) {
            Some(last) if last.started == heard.started => last.seq < heard.seq,
            Some(last) if last.started > heard.started => {
                heard.instant.saturating_duration_since(last.instant) >= STRAGGLER
            }
            Some(_) => true,
            None => inner.has_room(registered) || inner.make_room(heard.instant, registered),
        };
        if wanted {
            let now = heard.instant;
            for (attempt, measured) in std::mem::take(&mut heard.utilization).into_iter().filter(|_| registered) {
                inner.histories.record((worker, attempt), measured, heard.at, now);
            }
            if registered && heard.running.is_empty() {
                inner.active.remove(&worker);
            } else {
                inner.active.insert(worker);
            }
            inner.store(worker, heard);
            if registered {
                inner.strangers.remove(&worker);
                inner.hearing = Some((inner.hearing_since(now).unwrap_or(now), now));
            } else if inner.strangers.len() < STRANGERS_MAX {
                inner.strangers.insert(worker);
            }
        }
        wanted
    }

    /// Called with every heartbeat, with the start time of the worker's process and the time of sending. If two
    /// processes use the worker's key at the same time, returns their start times, the earlier one first.
    pub fn sharers(&self, worker: WorkerId, started: Timestamp, sent: Timestamp) -> Option<[Timestamp; 2]> {
        let mut inner = self.lock();
        // A delayed message: it was sent before the worker's current process started.
        if inner.heard.get(&worker).is_some_and(|last| sent < last.started) {
            return None;
        }
        let mut both = inner.processes.entry(worker).or_default().record(started.0)?;
        both.sort_unstable();
        Some(both.map(Timestamp))
    }

    pub fn get(&self, worker: WorkerId) -> Option<LastHeartbeat> {
        self.lock().heard.get(&worker).cloned()
    }

    /// Load in permille, and free job slots, as of the last heartbeat.
    pub fn load_and_room(&self, worker: WorkerId) -> Option<(u32, u32)> {
        self.lock().heard.get(&worker).map(|heard| (heard.load_permille, heard.room))
    }

    /// Why the worker does not bid for certain jobs, as of its last heartbeat.
    pub fn unavailable(&self, worker: WorkerId, applies: impl Fn(&UnavailableType) -> bool) -> Option<UnavailableType> {
        self.lock().heard.get(&worker)?.unavailable.iter().find(|it| applies(it)).cloned()
    }

    /// The progress of an attempt, from the last heartbeat of its worker.
    pub fn progress(&self, worker: WorkerId, attempt: (JobId, u32)) -> Option<Progress> {
        self.lock().heard.get(&worker)?.progress.get(&attempt).cloned()
    }

    /// An attempt's current use of resources. `None` if its worker has not measured that recently.
    pub fn utilization(&self, worker: WorkerId, attempt: (JobId, u32), now: Instant) -> Option<Utilization> {
        self.lock().histories.current((worker, attempt), now)
    }

    /// An attempt's use of resources while this node has heard its worker.
    pub fn utilization_history(&self, worker: WorkerId, attempt: (JobId, u32)) -> Vec<Point> {
        self.lock().histories.points((worker, attempt))
    }

    /// The workers that report runs or are not registered, and were heard within `limit`.
    pub fn active(&self, now: Instant, limit: Duration) -> Vec<(WorkerId, LastHeartbeat)> {
        let inner = self.lock();
        let active = inner.active.iter().filter_map(|worker| Some((*worker, inner.heard.get(worker)?)));
        active.filter(|(_, heard)| heard.overdue(now) <= limit).map(|(worker, heard)| (worker, heard.clone())).collect()
    }

    /// Reads the last heartbeat of a worker without copying it.
    pub fn read<T>(&self, worker: WorkerId, read: impl FnOnce(&LastHeartbeat) -> T) -> Option<T> {
        self.lock().heard.get(&worker).map(read)
    }

    /// Time since the worker was last heard, without pauses of this process.
    pub fn silence(&self, worker: WorkerId, now: Instant) -> Option<Duration> {
        self.read(worker, |heard| now.saturating_duration_since(heard.instant))
    }

    /// How long this node has heard registered workers without interruption; zero if it does not now. Within this
    /// time, a single worker's silence is not caused by this node.
    pub fn connected_for(&self, now: Instant) -> Duration {
        self.lock().hearing_since(now).map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Records that a known worker answered a request that was sent at `asked`.
    pub fn answered(&self, worker: WorkerId, asked: Instant) {
        let mut inner = self.lock();
        if let Some(heard) = inner.heard.get(&worker).cloned() {
            inner.store(worker, LastHeartbeat { instant: heard.instant.max(asked), ..heard });
        }
    }

    /// Records that this process runs at `now`; called several times a second. After a pause, returns its length and
    /// subtracts it from every worker's silence. Code that uses the silence calls this first, because it may be the
    /// first to run after a pause.
    pub fn note_running(&self, now: Instant) -> Option<Duration> {
        let mut inner = self.lock();
        let last = inner.attended.replace(now)?;
        let away = now.saturating_duration_since(last);
        if away < AWAY {
            return None;
        }
        for (worker, heard) in inner.heard.clone() {
            inner.store(worker, LastHeartbeat { instant: (heard.instant + away).min(now), ..heard });
        }
        inner.hearing = None;
        warn!(away_ms = away.as_millis(), "this process was suspended, so silent workers are not marked offline now");
        Some(away)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

/// Follows the heartbeats without reading all of them.
#[derive(Debug, Default)]
pub struct HeartbeatWatch {
    next_place: u64,
    silent_before: Option<Instant>,
}

impl HeartbeatWatch {
    /// The workers that were heard since the last call, and those that have become overdue by more than `limit`.
    pub fn advance(&mut self, heartbeats: &Heartbeats, now: Instant, limit: Duration) -> Vec<WorkerId> {
        let inner = heartbeats.lock();
        let mut workers: Vec<WorkerId> = inner.order.range(self.next_place..).map(|(_, worker)| *worker).collect();
        let silent_before = now.checked_sub(limit);
        if let Some((from, to)) = self.silent_before.zip(silent_before) {
            let later = inner.by_silence.range((from, WorkerId::default())..);
            workers.extend(later.take_while(|(at, _)| *at < to).map(|(_, worker)| *worker));
        }
        *self = Self { next_place: inner.next_place, silent_before };
        workers
    }
}

impl Inner {
    fn store(&mut self, worker: WorkerId, heard: LastHeartbeat) {
        let silent_from = heard.silent_from();
        if let Some(last) = self.heard.insert(worker, heard) {
            self.by_silence.remove(&(last.silent_from(), worker));
        }
        if let Some(place) = self.places.insert(worker, self.next_place) {
            self.order.remove(&place);
        }
        self.by_silence.insert((silent_from, worker));
        self.order.insert(self.next_place, worker);
        self.next_place += 1;
    }

    fn hearing_since(&self, now: Instant) -> Option<Instant> {
        self.hearing.filter(|(_, last)| now.saturating_duration_since(*last) <= BREAK).map(|(since, _)| since)
    }

    fn has_room(&self, registered: bool) -> bool {
        self.heard.len() < WORKERS_MAX && (registered || self.strangers.len() < STRANGERS_MAX)
    }

    /// Removes workers that have been silent for long. False if there is still no room. Runs at most once a second,
    /// so that a flood of heartbeats does not cause a search each time.
    fn make_room(&mut self, now: Instant, registered: bool) -> bool {
        if self.cleared.is_some_and(|at| now.saturating_duration_since(at) < CLEAR_EVERY) {
            return false;
        }
        self.cleared = Some(now);
        self.heard.retain(|_, heard| now.saturating_duration_since(heard.instant) <= SILENT);
        let heard = &self.heard;
        self.strangers.retain(|worker| heard.contains_key(worker));
        self.active.retain(|worker| heard.contains_key(worker));
        self.order.retain(|_, worker| heard.contains_key(worker));
        self.places.retain(|worker, _| heard.contains_key(worker));
        self.by_silence.retain(|(_, worker)| heard.contains_key(worker));
        self.processes.retain(|worker, _| heard.contains_key(worker));
        self.has_room(registered)
    }
}

#[cfg(test)]
mod tests;
