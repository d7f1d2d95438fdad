//! Measures what each attempt with reserved resources uses of its GPUs, CPUs and memory.
//!
//! All attempts share one scan of the processes and one running `nvidia-smi`. Neither runs while there is no such attempt.
//!
//! Invariants
//!
//! * A run is measured from the start of its command, so installing its packages counts neither in its means nor as idle.
//! * An idle timeout follows only from readings. A GPU that reports nothing is never idle.

mod processes;
mod tally;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::soft_state::utilization::Utilization;
use ciro_base::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::processes::Processes;
pub(super) use self::processes::Subject;
pub(super) use self::tally::Summary;
use self::tally::Tally;
use super::Attempt;
use super::procfs::Stat;
use crate::attempts::running_attempts::Key;
use crate::machine::gpu::{Reading, Readings};

/// The interval of measurements, and the shorter one until an attempt has its first.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_secs(1);

/// The runner makes this link beside `outputs` when it has prepared the run.
const PREPARED_MARK: &str = ".ciro-session";

/// A run that is not prepared after this time is measured all the same.
const PREPARATION_MAX: Duration = Duration::from_hours(1);

/// The meters of all running attempts that reserve resources. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Meters(watch::Sender<BTreeMap<Key, Arc<Meter>>>);

/// Keeps a meter among the [`Meters`].
pub(super) struct Listed<'a>(&'a Meters, Key);

/// The measurements of one attempt.
#[derive(Default)]
pub struct Meter {
    state: Mutex<Option<State>>,
    idle_timeout: CancellationToken,
}

struct State {
    tally: Tally,
    idle_timeout: Option<Duration>,
    stage: Stage,
    /// A scan blocks, so it takes the processes out meanwhile.
    processes: Option<Processes>,
}

enum Stage {
    Starting,
    /// The run's runner has not made its `mark` yet.
    Preparing {
        mark: PathBuf,
        until: Instant,
    },
    Measured,
}

impl std::fmt::Debug for Meter {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Meter").finish_non_exhaustive()
    }
}

impl Meters {
    pub fn watch(&self, tasks: &Tasks) {
        tasks.spawn_until_stopped("CPU meter", self.clone().measure_processes());
        tasks.spawn_until_stopped("GPU meter", self.clone().read_gpus());
    }

    /// The last measurement of each attempt that has one.
    pub fn latest(&self) -> BTreeMap<Key, Utilization> {
        let latest = |meter: &Meter| meter.state.lock().as_ref()?.tally.latest();
        self.0.borrow().iter().filter_map(|(key, meter)| Some((*key, latest(meter)?))).collect()
    }

    /// `None` if the attempt reserves nothing.
    pub(super) fn list(&self, work: &Attempt) -> Option<Listed<'_>> {
        work.extras.grant.resources?;
        let tally = Tally::new(work.extras.grant.reserved_cards());
        let state = State { tally, idle_timeout: work.extras.idle_timeout, stage: Stage::Starting, processes: None };
        *work.extras.meter.state.lock() = Some(state);
        self.0.send_modify(|all| _ = all.insert(work.key, Arc::clone(&work.extras.meter)));
        Some(Listed(self, work.key))
    }

    fn all(&self) -> Vec<Arc<Meter>> {
        self.0.borrow().values().cloned().collect()
    }

    async fn measure_processes(self) {
        let mut listed = self.0.subscribe();
        while listed.wait_for(|all| !all.is_empty()).await.is_ok() {
            sleep(TICK).await;
            let meters = self.all();
            // Fails only while the worker exits.
            let _ = Tasks::new().spawn_blocking(move || measure_if_due(&meters)).await;
        }
    }

    /// The tool keeps running for a moment after the last attempt, since the next one may follow at once.
    async fn read_gpus(self) {
        let mut listed = self.0.subscribe();
        while listed.wait_for(|all| all.values().any(|meter| meter.has_gpus())).await.is_ok() {
            let Some(mut readings) = Readings::start() else { return };
            let mut needed_at = clock::instant();
            while let Some(reading) = readings.next().await {
                let now = clock::instant();
                let meters = Vec::from_iter(self.all().into_iter().filter(|meter| meter.has_gpus()));
                meters.iter().for_each(|meter| meter.add_reading(&reading, now));
                if !meters.is_empty() {
                    needed_at = now;
                } else if now.saturating_duration_since(needed_at) > MEASURE_EVERY {
                    break;
                }
            }
            drop(readings);
            sleep(MEASURE_EVERY.saturating_sub(needed_at.elapsed())).await;
        }
    }
}

/// Blocks. One due meter makes all measure, so that they share their scans.
fn measure_if_due(meters: &[Arc<Meter>]) {
    let now = clock::instant();
    let started = Vec::from_iter(meters.iter().filter(|meter| meter.has_started(now)));
    if !started.iter().any(|meter| meter.is_due(now)) {
        return;
    }
    let all = processes::all();
    started.into_iter().for_each(|meter| meter.measure(&all, now));
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        let mut removed = None;
        self.0.0.send_modify(|all| removed = all.remove(&self.1));
        // The meter's state would keep the job's sandbox from being dropped.
        if let Some(meter) = removed {
            *meter.state.lock() = None;
        }
    }
}

impl Meter {
    /// Begins to measure the attempt's processes, if the meter is listed.
    pub(super) fn follow(&self, work: &Attempt, subject: Subject, outputs: &Path) {
        let mark = ciro_base::files::parent(outputs).join(PREPARED_MARK);
        let has_preparation = work.extras.is_run && work.extras.has_runner();
        let Some(state) = &mut *self.state.lock() else { return };
        let until = clock::instant() + PREPARATION_MAX;
        state.stage = if has_preparation { Stage::Preparing { mark, until } } else { Stage::Measured };
        state.processes = Some(Processes::new(subject));
    }

    pub(super) async fn until_idle_timeout(&self) {
        self.idle_timeout.cancelled().await;
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.idle_timeout.is_cancelled()
    }

    /// `None` if the attempt was too short for a measurement.
    pub(super) fn summary(&self, work: &Attempt) -> Option<Summary> {
        self.state.lock().as_ref()?.tally.summary(work.key.1)
    }

    fn has_gpus(&self) -> bool {
        self.state.lock().as_ref().is_some_and(|state| state.tally.has_gpus())
    }

    fn has_started(&self, now: Instant) -> bool {
        self.state.lock().as_mut().is_some_and(|state| state.has_started(now))
    }

    fn is_due(&self, now: Instant) -> bool {
        self.state.lock().as_ref().is_some_and(|state| state.tally.is_due(now, MEASURE_EVERY))
    }

    fn measure(&self, all: &[Stat], now: Instant) {
        let Some(mut processes) = self.state.lock().as_mut().and_then(|state| state.processes.take()) else { return };
        let used = processes.measure(all);
        let Some(state) = &mut *self.state.lock() else { return };
        state.tally.add_measurement(used, now);
        state.processes.get_or_insert(processes);
    }

    fn add_reading(&self, reading: &Reading, now: Instant) {
        let Some(state) = &mut *self.state.lock() else { return };
        if !state.has_started(now) {
            return state.tally.note_memory_before(reading);
        }
        state.tally.add_reading(reading, now);
        if state.idle_timeout.is_some_and(|limit| state.tally.idle_for() >= limit) {
            self.idle_timeout.cancel();
        }
    }
}

impl State {
    fn has_started(&mut self, now: Instant) -> bool {
        if matches!(&self.stage, Stage::Preparing { mark, until } if now >= *until || mark.is_symlink()) {
            self.stage = Stage::Measured;
        }
        matches!(self.stage, Stage::Measured)
    }
}
