//! Running attempts, their leases, and recently finished attempts.
//!
//! Pure: the caller passes the time. An attempt replaces older attempts of the same job, and is refused if a newer one
//! is known. Finished attempts are remembered, so that repeated assignments are harmless.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use ciro_domain::JobId;
use tokio::sync::oneshot;

/// A job and the number of its attempt.
pub type Key = (JobId, u32);

/// The attempt of a file or directory that is named `<job>-<attempt>`.
pub(crate) fn key_in_name(name: &std::ffi::OsStr) -> Option<Key> {
    let (job, attempt) = name.to_str()?.rsplit_once('-')?;
    Some((job.parse().ok()?, attempt.parse().ok()?))
}

/// Finished attempts that are remembered. Beyond this the oldest is forgotten; if it were assigned again, it would run
/// again and its result would be refused.
const RECENT_MAX: usize = 16_384;

/// Why an attempt is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A coordinator's order.
    Cancelled,
    LeaseLost,
    /// A newer attempt of the same job was assigned to this worker.
    Replaced,
    /// The worker is shutting down, or hands the job back.
    Stopping,
    /// The owner wants the machine back, and the job has no checkpoints.
    Reclaimed,
    /// Its files have taken the worker beyond its limit for the disk.
    TooLarge,
}

/// The answer to an assignment.
#[derive(Debug)]
pub enum AssignmentAnswer {
    /// Run it. The receiver yields the reason if the attempt must stop.
    New(oneshot::Receiver<Cause>),
    /// Already running, or finished and reported.
    Known,
    Refused(&'static str),
}

#[derive(Debug)]
struct Entry {
    lease_until: Instant,
    /// Taken when the attempt is told to stop.
    stop: Option<oneshot::Sender<Cause>>,
    replaced: bool,
}

#[derive(Debug)]
pub struct RunningAttempts {
    room_max: u32,
    running: BTreeMap<Key, Entry>,
    finished: BTreeMap<JobId, u32>,
    finished_order: VecDeque<Key>,
}

impl RunningAttempts {
    pub fn new(room_max: u32) -> Self {
        Self { room_max, running: BTreeMap::new(), finished: BTreeMap::new(), finished_order: VecDeque::new() }
    }

    /// Takes an assignment, unless there is a reason not to. It may be one of `waiting_slots` beyond the slots.
    pub fn take(&mut self, key: Key, lease: Duration, now: Instant, waiting_slots: u32) -> AssignmentAnswer {
        if self.renew(key, lease, now).is_ok() {
            return AssignmentAnswer::Known;
        }
        let (job, attempt) = key;
        let newest = self.newest(job);
        if newest.is_some_and(|newest| attempt < newest) {
            return AssignmentAnswer::Refused("stale_attempt");
        }
        if lease.is_zero() {
            return AssignmentAnswer::Refused("lease_expired");
        }
        let is_full = self.busy() >= self.room_max.saturating_add(waiting_slots);
        if is_full && newest.is_none_or(|newest| !self.running.contains_key(&(job, newest))) {
            return AssignmentAnswer::Refused("no_room");
        }
        self.replace_older(job);
        let (stop, stopped) = oneshot::channel();
        let entry = Entry { lease_until: now + lease, stop: Some(stop), replaced: false };
        self.running.insert(key, entry);
        AssignmentAnswer::New(stopped)
    }

    /// Extends a lease; never shortens it.
    ///
    /// # Errors
    ///
    /// The error code for the coordinator, if the attempt is neither running nor finished.
    pub fn renew(&mut self, key: Key, lease: Duration, now: Instant) -> Result<(), &'static str> {
        if let Some(entry) = self.running.get_mut(&key) {
            entry.lease_until = entry.lease_until.max(now + lease);
            return Ok(());
        }
        if self.finished.get(&key.0) == Some(&key.1) { Ok(()) } else { Err("unknown_attempt") }
    }

    /// Tells an attempt to stop. It counts as running until it has ended.
    pub fn stop(&mut self, key: Key, cause: Cause) {
        if let Some(stop) = self.running.get_mut(&key).and_then(|entry| entry.stop.take()) {
            // The attempt may be ending at this moment.
            let _ = stop.send(cause);
        }
    }

    /// Whether the attempt runs, and was not told to stop.
    pub fn continues(&self, key: Key) -> bool {
        self.running.get(&key).is_some_and(|entry| entry.stop.is_some())
    }

    pub fn stop_all(&mut self, cause: Cause) {
        for key in self.running() {
            self.stop(key, cause);
        }
    }

    /// Stops attempts with an expired lease and returns them.
    pub fn expire(&mut self, now: Instant) -> Vec<Key> {
        let lapsed = |entry: &Entry| entry.stop.is_some() && entry.lease_until <= now;
        let keys: Vec<Key> = self.running.iter().filter(|(_, entry)| lapsed(entry)).map(|(key, _)| *key).collect();
        for key in &keys {
            self.stop(*key, Cause::LeaseLost);
        }
        keys
    }

    /// Notes that an attempt has ended and that its report, if any, is in the outbox.
    pub fn finish(&mut self, key: Key) {
        self.running.remove(&key);
        self.remember(key);
    }

    /// Remembers a finished attempt, of this process or an earlier one.
    pub fn remember(&mut self, key: Key) {
        let (job, attempt) = key;
        let newest = self.finished.entry(job).or_insert(attempt);
        *newest = attempt.max(*newest);
        self.finished_order.push_back(key);
        if self.finished_order.len() <= RECENT_MAX {
            return;
        }
        if let Some((oldest, attempt)) = self.finished_order.pop_front()
            && self.finished.get(&oldest) == Some(&attempt)
        {
            self.finished.remove(&oldest);
        }
    }

    /// How many more jobs can run now.
    pub fn room(&self) -> u32 {
        self.room_max.saturating_sub(self.busy())
    }

    /// Free slots in the leader's view, which does not count attempts that were told to stop.
    pub fn free_slots_for_leader(&self) -> u32 {
        let held = self.running.values().filter(|entry| entry.stop.is_some()).count();
        self.room_max.saturating_sub(u32::try_from(held).unwrap_or(u32::MAX))
    }

    /// Running jobs as a share of the slots, in permille.
    pub fn load_permille(&self) -> u32 {
        self.room_and_load_without(&[]).1
    }

    /// The free slots and the load in permille, if these attempts had ended.
    pub fn room_and_load_without(&self, gone: &[Key]) -> (u32, u32) {
        let freed = gone.iter().filter_map(|key| self.running.get(key)).filter(|entry| !entry.replaced).count();
        let busy = self.busy().saturating_sub(u32::try_from(freed).unwrap_or(u32::MAX));
        let load = u64::from(busy) * 1_000 / u64::from(self.room_max.max(1));
        (self.room_max.saturating_sub(busy), u32::try_from(load).unwrap_or(1_000).min(1_000))
    }

    pub fn running(&self) -> Vec<Key> {
        self.running.keys().copied().collect()
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Attempts that occupy a slot. Replaced ones do not, although they may still be ending.
    fn busy(&self) -> u32 {
        u32::try_from(self.running.values().filter(|entry| !entry.replaced).count()).unwrap_or(u32::MAX)
    }

    fn newest(&self, job: JobId) -> Option<u32> {
        let running = self.running.range((job, 0)..=(job, u32::MAX)).next_back().map(|((_, attempt), _)| *attempt);
        running.max(self.finished.get(&job).copied())
    }

    fn replace_older(&mut self, job: JobId) {
        let older: Vec<Key> = self.running.range((job, 0)..=(job, u32::MAX)).map(|(key, _)| *key).collect();
        for key in older {
            self.stop(key, Cause::Replaced);
            if let Some(entry) = self.running.get_mut(&key) {
                entry.replaced = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    const LEASE: Duration = Duration::from_secs(10);

    fn key(job: u8, attempt: u32) -> Key {
        (JobId([job; 16]), attempt)
    }

    fn take_new(running_attempts: &mut RunningAttempts, key: Key, now: Instant) -> oneshot::Receiver<Cause> {
        match running_attempts.take(key, LEASE, now, 0) {
            AssignmentAnswer::New(stopped) => stopped,
            other => panic!("{key:?} was not taken: {other:?}"),
        }
    }

    #[test]
    fn assignments_beyond_the_free_slots_are_refused() {
        let (mut running_attempts, now) = (RunningAttempts::new(2), clock::instant());
        let _one = take_new(&mut running_attempts, key(1, 1), now);
        assert_eq!((running_attempts.room(), running_attempts.load_permille()), (1, 500));
        let _two = take_new(&mut running_attempts, key(2, 1), now);
        assert!(matches!(running_attempts.take(key(3, 1), LEASE, now, 0), AssignmentAnswer::Refused("no_room")));
        running_attempts.finish(key(1, 1));
        assert!(matches!(running_attempts.take(key(3, 1), LEASE, now, 0), AssignmentAnswer::New(_)));
        assert!(matches!(running_attempts.take(key(4, 1), LEASE, now, 1), AssignmentAnswer::New(_)));
        assert!(matches!(running_attempts.take(key(5, 1), LEASE, now, 1), AssignmentAnswer::Refused("no_room")));
    }

    #[test]
    fn a_stopping_attempt_occupies_a_slot_here_but_not_in_the_leaders_view() {
        let (mut running_attempts, now) = (RunningAttempts::new(2), clock::instant());
        let _one = take_new(&mut running_attempts, key(1, 1), now);
        let _two = take_new(&mut running_attempts, key(2, 1), now);
        assert_eq!((running_attempts.room(), running_attempts.free_slots_for_leader()), (0, 0));
        running_attempts.stop(key(1, 1), Cause::Cancelled);
        assert_eq!(
            (running_attempts.room(), running_attempts.free_slots_for_leader()),
            (0, 1),
            "the slot is occupied until the attempt has ended"
        );
        running_attempts.finish(key(1, 1));
        assert_eq!((running_attempts.room(), running_attempts.free_slots_for_leader()), (1, 1));
    }

    #[test]
    fn a_repeated_assignment_runs_once_even_after_it_finished() {
        let (mut running_attempts, now) = (RunningAttempts::new(1), clock::instant());
        let _running = take_new(&mut running_attempts, key(1, 1), now);
        assert!(matches!(running_attempts.take(key(1, 1), LEASE, now, 0), AssignmentAnswer::Known));
        running_attempts.finish(key(1, 1));
        assert!(matches!(running_attempts.take(key(1, 1), LEASE, now, 0), AssignmentAnswer::Known));
        assert!(running_attempts.is_idle());
    }

    #[test]
    fn a_newer_attempt_replaces_an_older_one_without_a_free_slot() {
        let (mut running_attempts, now) = (RunningAttempts::new(1), clock::instant());
        let mut older = take_new(&mut running_attempts, key(1, 1), now);
        let _newer = take_new(&mut running_attempts, key(1, 2), now);
        assert_eq!(older.try_recv(), Ok(Cause::Replaced));
        assert_eq!(running_attempts.room(), 0);
        assert!(
            matches!(running_attempts.take(key(1, 1), LEASE, now, 0), AssignmentAnswer::Known),
            "the replaced attempt is still ending and not run again"
        );
        running_attempts.finish(key(1, 1));
        assert!(
            matches!(running_attempts.take(key(1, 1), LEASE, now, 0), AssignmentAnswer::Known),
            "the replaced attempt has ended and is not run again"
        );
        running_attempts.finish(key(1, 2));
        assert!(matches!(running_attempts.take(key(1, 1), LEASE, now, 0), AssignmentAnswer::Refused("stale_attempt")));
    }

    #[test]
    fn an_expired_lease_stops_the_attempt_and_a_renewed_one_does_not() {
        let (mut running_attempts, now) = (RunningAttempts::new(2), clock::instant());
        let mut lapsed = take_new(&mut running_attempts, key(1, 1), now);
        let mut renewed = take_new(&mut running_attempts, key(2, 1), now);
        let later = now + LEASE;
        assert_eq!(running_attempts.renew(key(2, 1), LEASE, now + Duration::from_secs(5)), Ok(()));
        assert_eq!(running_attempts.expire(later), vec![key(1, 1)]);
        assert_eq!(lapsed.try_recv(), Ok(Cause::LeaseLost));
        assert!(renewed.try_recv().is_err());
        assert!(running_attempts.expire(later).is_empty(), "an attempt expires once");
        assert_eq!(running_attempts.renew(key(9, 1), LEASE, later), Err("unknown_attempt"));
    }

    #[test]
    fn the_number_of_remembered_attempts_is_bounded() {
        let mut running_attempts = RunningAttempts::new(1);
        for n in 0..RECENT_MAX as u128 + 10 {
            running_attempts.remember((JobId(n.to_be_bytes()), 1));
        }
        assert_eq!(running_attempts.finished.len(), RECENT_MAX);
        assert_eq!(running_attempts.finished_order.len(), RECENT_MAX);
    }
}
