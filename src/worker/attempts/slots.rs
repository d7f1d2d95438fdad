//! The slots in which attempts run, and the wait for one.
//!
//! An attempt holds its slot only while it runs, so the next one starts while the last result is synced. [`Line`]
//! says which waiting attempt is next.
//!
//! Invariant: a slot is free only while no attempt waits.

mod line;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::market::waiting_slots::{BACKLOG_MS, WAIT_FACTOR};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout_at;

pub use self::line::{Line, Turn};
use super::running_attempts::Key;

/// How long an attempt waits while slots keep coming free, unless its assignment allows more.
const WAIT_MAX: Duration = Duration::from_millis((BACKLOG_MS * WAIT_FACTOR) as u64);

/// How long a worker answers announcements after its last offer of waiting slots: longer than its answers travel.
const OFFER_ECHO: Duration = Duration::from_secs(2);

pub(crate) struct Slots {
    count: u32,
    queue: Arc<Mutex<Queue>>,
    /// When each running attempt stops counting as short.
    short_until: Mutex<BTreeMap<Key, Instant>>,
}

struct Queue {
    free: u32,
    line: Line<oneshot::Sender<Permit>>,
    /// When a slot last came free.
    moved_at: Instant,
    waiting: watch::Sender<Waiting>,
}

impl Queue {
    fn change<T>(&mut self, change: impl FnOnce(&mut Line<oneshot::Sender<Permit>>) -> T) -> T {
        let outcome = change(&mut self.line);
        let count = self.line.len();
        self.waiting.send_if_modified(|waiting| std::mem::replace(&mut waiting.count, count) != count);
        outcome
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Waiting {
    /// The attempts that wait for a slot.
    pub count: usize,
    /// The reports so far after which no attempt with the same [`Turn`] waited: a lone job, or the end of a batch.
    pub last_reports: u64,
}

/// Passes its slot on when it is dropped.
struct Permit(Arc<Mutex<Queue>>);

impl Drop for Permit {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.moved_at = clock::instant();
        let Some(next) = queue.change(Line::pop) else { return queue.free += 1 };
        drop(queue);
        // If the attempt has just given up, the permit is dropped again.
        drop(next.send(Self(Arc::clone(&self.0))));
    }
}

/// An attempt's right to a slot.
pub(crate) struct Claim {
    permit: Option<Permit>,
    place: Option<Place>,
    pub turn: Turn,
    /// How long the run counts as short; zero for a type that is not.
    pub short_for: Duration,
}

/// A place in the line, which is left when this is dropped.
struct Place {
    queue: Arc<Mutex<Queue>>,
    turn: Turn,
    arrival: u64,
    granted: oneshot::Receiver<Permit>,
    wait: Duration,
}

impl Place {
    /// `None` if no slot has come free for too long, or the attempt has waited too long in all.
    async fn until_granted(mut self) -> Option<Permit> {
        let began = clock::instant();
        loop {
            let stalled = self.queue.lock().moved_at.max(began) + self.wait;
            let until = stalled.min(began + self.wait.max(WAIT_MAX));
            let is_last_try = clock::instant() >= until;
            match timeout_at(until.into(), &mut self.granted).await {
                Ok(granted) => return granted.ok(),
                Err(_) if is_last_try => return None,
                Err(_) => {}
            }
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.queue.lock().change(|line| line.remove(&self.turn, self.arrival));
    }
}

/// Frees the slot when it is dropped.
pub(crate) struct Slot<'a> {
    slots: &'a Slots,
    key: Key,
    _permit: Option<Permit>,
}

impl Slots {
    pub fn new(count: u32) -> Self {
        let queue =
            Queue { free: count, line: Line::default(), moved_at: clock::instant(), waiting: Default::default() };
        Self { count, queue: Arc::new(Mutex::new(queue)), short_until: Mutex::default() }
    }

    pub fn waiting(&self) -> watch::Receiver<Waiting> {
        self.queue.lock().waiting.subscribe()
    }

    /// Whether an attempt with this turn waits.
    pub fn has_waiting(&self, turn: &Turn) -> bool {
        self.queue.lock().line.has(turn)
    }

    /// See [`Waiting::last_reports`].
    pub fn note_last_report(&self) {
        self.queue.lock().waiting.send_modify(|waiting| waiting.last_reports += 1);
    }

    /// Without `wait` the attempt runs at once in any case: its slot may be held by one that it replaces.
    pub fn claim(&self, turn: Turn, wait: Option<Duration>, short_for: Duration) -> Claim {
        let mut queue = self.queue.lock();
        let permit = (queue.free > 0).then(|| Permit(Arc::clone(&self.queue)));
        queue.free = queue.free.saturating_sub(1);
        let place = wait.filter(|_| permit.is_none()).map(|wait| {
            let (grant, granted) = oneshot::channel();
            let arrival = queue.change(|line| line.push(&turn, grant));
            Place { queue: Arc::clone(&self.queue), turn: turn.clone(), arrival, granted, wait }
        });
        Claim { permit, place, turn, short_for }
    }

    /// `None` if the attempt must be given back.
    pub async fn enter(&self, key: Key, claim: Claim) -> Option<Slot<'_>> {
        let permit = match claim.place {
            Some(place) => Some(place.until_granted().await?),
            None => claim.permit,
        };
        self.short_until.lock().insert(key, clock::instant() + claim.short_for);
        Some(Slot { slots: self, key, _permit: permit })
    }

    /// Ends the wait of all attempts that have no slot.
    pub fn give_back_waiting(&self) {
        self.queue.lock().change(Line::clear);
    }

    /// Number of the slots that are free or have a short run.
    pub fn short_count(&self, now: Instant) -> u32 {
        let long = self.short_until.lock().values().filter(|until| **until <= now).count();
        self.count.saturating_sub(u32::try_from(long).unwrap_or(u32::MAX))
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.slots.short_until.lock().remove(&self.key);
    }
}

/// The leader waits for the answers of a worker that has offered waiting slots, even if it has no free slot.
#[derive(Default)]
pub(crate) struct LastOffer {
    stands: bool,
    withdrawn_at: Option<Instant>,
}

impl LastOffer {
    pub fn note(&mut self, waiting_slots: u32, now: Instant) {
        if std::mem::replace(&mut self.stands, waiting_slots > 0) && waiting_slots == 0 {
            self.withdrawn_at = Some(now);
        }
    }

    pub fn may_be_known(&self, now: Instant) -> bool {
        self.stands || self.withdrawn_at.is_some_and(|at| now < at + OFFER_ECHO)
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobId;
    use futures::poll;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    async fn enter(slots: &Slots, job: u8, wait: Duration, short_for: Duration) -> Option<Slot<'_>> {
        slots.enter((JobId([job; 16]), 1), slots.claim(Turn::default(), Some(wait), short_for)).await
    }

    #[tokio::test]
    async fn an_attempt_gets_the_next_free_slot_or_is_given_back() {
        let slots = Slots::new(1);
        let first = enter(&slots, 1, HOUR, HOUR).await;
        assert!(enter(&slots, 2, Duration::from_millis(1), HOUR).await.is_none());
        assert_eq!(slots.waiting().borrow().count, 0);
        let [mut next, mut last] = [3, 4].map(|job| Box::pin(enter(&slots, job, HOUR, HOUR)));
        assert!(poll!(&mut next).is_pending() && poll!(&mut last).is_pending());
        drop(first);
        let next = next.await;
        assert!(next.is_some() && poll!(&mut last).is_pending());
        slots.give_back_waiting();
        drop(next);
        assert!(last.await.is_none());
    }

    #[tokio::test]
    async fn a_slot_that_was_granted_to_a_cancelled_attempt_goes_to_the_next() {
        let slots = Slots::new(1);
        let first = enter(&slots, 1, HOUR, HOUR).await;
        let [cancelled, last] = [(); 2].map(|()| slots.claim(Turn::default(), Some(HOUR), HOUR));
        drop((first, cancelled));
        assert!(slots.enter((JobId([3; 16]), 1), last).await.is_some());
        assert_eq!(slots.queue.lock().free, 1);
    }

    #[tokio::test]
    async fn a_slot_with_a_long_or_overdue_run_is_not_short() {
        let slots = Slots::new(3);
        let _held = (enter(&slots, 1, HOUR, Duration::ZERO).await, enter(&slots, 2, HOUR, HOUR).await);
        assert_eq!([slots.short_count(clock::instant()), slots.short_count(clock::instant() + HOUR)], [2, 1]);
    }
}
