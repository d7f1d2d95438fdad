//! Content and timing of heartbeats.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::soft_state::heartbeats::REST;
use ciro_base::soft_state::utilization::{PER_HEARTBEAT_MAX, Utilization};
use ciro_base::soft_state::{Progress, UnavailableType};
use ciro_base::wire::proto::mesh::v1::{AttemptProgress, Heartbeat};
use ciro_base::{clock, wire};
use rand::RngExt;

use crate::attempts::running_attempts::Key;
use crate::machine::Gauge;

/// Least interval between heartbeats that a change triggers, and their delay after the change. Changes that are undone
/// by then need no heartbeat. Every coordinator checks every heartbeat, so a worker with many short jobs must not send
/// one for each.
const CHANGED_MIN: Duration = Duration::from_millis(500);

/// The work-related part of a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub load_permille: u32,
    pub room: u32,
    /// Attempts that run or whose report is undelivered.
    pub running: Vec<Key>,
    pub progress: Vec<(Key, Progress)>,
    pub utilization: BTreeMap<Key, Utilization>,
    pub stopping: bool,
    pub paused: bool,
    /// A job could not be started on this machine recently.
    pub cannot_run: bool,
    pub unavailable: Vec<UnavailableType>,
}

pub(crate) struct HeartbeatTimer {
    period: Duration,
    started_ms: u64,
    seq: u64,
    due: Instant,
    last: Option<Instant>,
    changed: Option<Instant>,
    said: Option<Status>,
    rests: bool,
    gauge: Gauge,
}

impl HeartbeatTimer {
    pub fn new(period: Duration, gauge: Gauge) -> Self {
        Self {
            period,
            started_ms: clock::now().0,
            seq: 0,
            due: clock::instant(),
            last: None,
            changed: None,
            said: None,
            rests: false,
            gauge,
        }
    }

    /// Start time of this process, as sent in its heartbeats.
    pub fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Notes a change of the running attempts, which triggers an early heartbeat.
    pub fn changed(&mut self, now: Instant) {
        self.changed.get_or_insert(now);
    }

    /// When to look for news next; `None` after a change, which makes a heartbeat due earlier.
    pub fn next_if_unchanged(&self) -> Option<Instant> {
        let next = if self.rests { self.due.min(clock::next_tick(self.period)) } else { self.due };
        self.changed.is_none().then_some(next)
    }

    pub fn is_due(&self, now: Instant) -> bool {
        let long_ago = |at: Instant| now.saturating_duration_since(at) >= CHANGED_MIN;
        // During a rest, every check looks for news, such as a pause by the owner.
        now >= self.due || (self.changed.map_or(self.rests, long_ago) && self.last.is_none_or(long_ago))
    }

    /// Whether a due heartbeat has new content, or is needed to show that the worker is online.
    pub fn is_worth_it(&mut self, now: Instant, status: &Status) -> bool {
        let news = now >= self.due || self.said.as_ref() != Some(status);
        if !news {
            self.changed = None;
        }
        news
    }

    /// Makes the next heartbeat due now.
    pub fn wake(&mut self, now: Instant) {
        self.due = now;
    }

    /// Delays the next heartbeat of an idle worker. The random part spreads workers that have started together.
    pub fn rest(&mut self, now: Instant) {
        self.due = now + REST.mul_f64(rand::rng().random_range(0.8..=1.0));
        self.rests = true;
    }

    /// The next heartbeat.
    pub fn beat(&mut self, now: Instant, status: Status) -> Heartbeat {
        self.seq += 1;
        self.rests = false;
        self.changed = None;
        self.said = Some(status.clone());
        self.last = Some(now);
        self.due = now + self.period.mul_f64(rand::rng().random_range(0.9..=1.1));
        let usage = self.gauge.read(now);
        let utilization = by_place(&status.utilization, &status.running);
        let running = status.running.into_iter().take(wire::RUNNING_MAX);
        Heartbeat {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            seq: self.seq,
            started_ms: self.started_ms,
            sent_ms: clock::now().0,
            cpu_usage_permille: usage.cpu,
            memory_usage_permille: usage.memory,
            gpu_usage_permille: usage.gpu,
            disk_usage_permille: usage.disk,
            load_permille: status.load_permille,
            room: status.room,
            running: running.map(|(job, attempt)| wire::attempt_ref(job, attempt)).collect(),
            stopping: status.stopping,
            paused: status.paused,
            progress: fitting(&status.progress),
            utilization,
            cannot_run: status.cannot_run,
            unavailable: UnavailableType::to_proto(status.unavailable),
            ..Heartbeat::default()
        }
    }
}

/// The measurements that fit into a heartbeat. Those of attempts with GPUs come first.
fn by_place(all: &BTreeMap<Key, Utilization>, running: &[Key]) -> Vec<Utilization> {
    let placed = (0..).zip(running).filter_map(|(place, key)| Some(Utilization { place, ..*all.get(key)? }));
    let mut placed: Vec<Utilization> = placed.collect();
    placed.sort_by_key(|it| it.gpu_percent.is_none());
    placed.truncate(PER_HEARTBEAT_MAX);
    placed
}

/// Progress of attempts, as much as fits into a heartbeat.
fn fitting(all: &[(Key, Progress)]) -> Vec<AttemptProgress> {
    let mut left = Progress::BYTES_MAX;
    let mut told = Vec::new();
    for (key, progress) in all {
        let said = progress.to_proto(*key);
        let size = Progress::size_in_heartbeat(&said);
        if size > left {
            break;
        }
        left -= size;
        told.push(said);
    }
    told
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn status() -> Status {
        Status {
            load_permille: 0,
            room: 1,
            running: vec![],
            progress: vec![],
            utilization: BTreeMap::new(),
            stopping: false,
            paused: false,
            cannot_run: false,
            unavailable: vec![],
        }
    }

    #[test]
    fn heartbeats_are_regular_and_earlier_after_a_change() {
        let mut heartbeat_timer = HeartbeatTimer::new(Duration::from_secs(1), Gauge::new("/".into()));
        let now = clock::instant();
        assert!(heartbeat_timer.is_due(now));
        let first = heartbeat_timer.beat(now, status());
        assert!(!heartbeat_timer.is_due(now + Duration::from_millis(899)));
        assert!(heartbeat_timer.is_due(now + Duration::from_millis(1_100)));
        heartbeat_timer.changed(now);
        assert!(!heartbeat_timer.is_due(now + CHANGED_MIN - Duration::from_millis(1)));
        assert!(heartbeat_timer.is_due(now + CHANGED_MIN));
        let second = heartbeat_timer.beat(now + CHANGED_MIN, status());
        assert!(second.seq > first.seq && second.started_ms == first.started_ms);
        assert!(!heartbeat_timer.is_due(now + CHANGED_MIN + Duration::from_millis(300)));
    }

    #[test]
    fn a_heartbeat_of_a_full_worker_fits_into_one_message() {
        let keys = (0..wire::RUNNING_MAX).map(|n| (ciro_domain::JobId((n as u128).to_be_bytes()), u32::MAX));
        let keys: Vec<Key> = keys.collect();
        let said = Progress::new(Some(1_000), &"x".repeat(1_000)).unwrap();
        let progress: Vec<_> = keys.iter().map(|key| (*key, said.clone())).collect();
        let unavailable = vec![UnavailableType { kind: "x".repeat(64), paused: true, detail: "y".repeat(1_000) }; 64];
        let large = 1 << 20;
        let used = Utilization { number: large, millicpus: large, memory_mb: large, ..Default::default() };
        let utilization = keys.iter().map(|key| (*key, Utilization { gpu_memory_mb: Some(large), ..used })).collect();
        let status = Status { running: keys, progress, utilization, unavailable, ..status() };
        let beat = HeartbeatTimer::new(Duration::from_secs(1), Gauge::new("/".into())).beat(clock::instant(), status);
        assert!(beat.encoded_len() < 60 * 1024, "{}", beat.encoded_len());
        assert_eq!(beat.running.len(), wire::RUNNING_MAX);
        assert!(beat.progress.len() > 100 && beat.progress[0].message.len() == 128, "{}", beat.progress.len());
    }

    #[test]
    fn a_change_that_was_undone_triggers_no_heartbeat() {
        let mut heartbeat_timer = HeartbeatTimer::new(Duration::from_secs(9), Gauge::new("/".into()));
        let now = clock::instant();
        heartbeat_timer.beat(now, status());
        heartbeat_timer.changed(now);
        let later = now + CHANGED_MIN;
        assert!(heartbeat_timer.is_due(later) && !heartbeat_timer.is_worth_it(later, &status()));
        assert!(!heartbeat_timer.is_due(later + CHANGED_MIN), "the change is forgotten");
        heartbeat_timer.changed(later);
        let busy = Status { room: 0, ..status() };
        assert!(heartbeat_timer.is_worth_it(later + CHANGED_MIN, &busy));
        assert!(heartbeat_timer.is_worth_it(now + Duration::from_secs(10), &status()), "a regular heartbeat is due");
    }
}
