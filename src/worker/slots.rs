//! The slots in which attempts run, and the wait for one.
//!
//! An attempt holds its slot only while it runs, so the next one starts while the last result is synced. Waiting
//! attempts get slots in the order of their arrival.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::running_attempts::Key;

/// How long a worker answers announcements after its last offer of waiting slots: longer than its answers travel.
const OFFER_ECHO: Duration = Duration::from_secs(2);

pub(super) struct Slots {
    count: u32,
    permits: Arc<Semaphore>,
    /// When each running attempt stops counting as short.
    short_until: Mutex<BTreeMap<Key, Instant>>,
    give_back: Notify,
    waiting: watch::Sender<u32>,
}

/// Counts an attempt as waiting until it is dropped.
struct Counted<'a>(&'a watch::Sender<u32>);

impl<'a> Counted<'a> {
    fn new(waiting: &'a watch::Sender<u32>) -> Self {
        waiting.send_modify(|count| *count += 1);
        Self(waiting)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// An attempt's place in the line for a slot.
pub(super) struct Claim {
    permit: Option<OwnedSemaphorePermit>,
    wait: Option<Duration>,
    /// How long the run counts as short; zero for a type that is not.
    pub short_for: Duration,
}

/// Frees the slot when it is dropped.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    key: Key,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Slots {
    pub fn new(count: u32) -> Self {
        let permits = Arc::new(Semaphore::new(count as usize));
        Self { count, permits, short_until: Mutex::default(), give_back: Notify::new(), waiting: watch::Sender::new(0) }
    }

    /// The number of attempts that wait for a slot.
    pub fn waiting(&self) -> watch::Receiver<u32> {
        self.waiting.subscribe()
    }

    /// Without `wait` the attempt runs at once in any case: its slot may be held by one that it replaces.
    pub fn claim(&self, wait: Option<Duration>, short_for: Duration) -> Claim {
        Claim { permit: Arc::clone(&self.permits).try_acquire_owned().ok(), wait, short_for }
    }

    /// `None` if the attempt must be given back.
    pub async fn enter(&self, key: Key, claim: Claim) -> Option<Slot<'_>> {
        let permit = match (claim.permit, claim.wait) {
            (None, Some(wait)) => {
                let _counted = Counted::new(&self.waiting);
                tokio::select! {
                    biased;
                    () = self.give_back.notified() => return None,
                    permit = timeout(wait, Arc::clone(&self.permits).acquire_owned()) => Some(permit.ok()?.ok()?),
                }
            }
            (permit, _) => permit,
        };
        self.short_until.lock().insert(key, clock::instant() + claim.short_for);
        Some(Slot { slots: self, key, _permit: permit })
    }

    /// Ends the wait of all attempts that have no slot.
    pub fn give_back_waiting(&self) {
        self.give_back.notify_waiters();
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
pub(super) struct LastOffer {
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
        slots.enter((JobId([job; 16]), 1), slots.claim(Some(wait), short_for)).await
    }

    #[tokio::test]
    async fn an_attempt_gets_the_next_free_slot_or_is_given_back() {
        let slots = Slots::new(1);
        let first = enter(&slots, 1, HOUR, HOUR).await;
        assert!(enter(&slots, 2, Duration::from_millis(1), HOUR).await.is_none());
        assert_eq!(*slots.waiting().borrow(), 0);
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
    async fn a_slot_with_a_long_or_overdue_run_is_not_short() {
        let slots = Slots::new(3);
        let _held = (enter(&slots, 1, HOUR, Duration::ZERO).await, enter(&slots, 2, HOUR, HOUR).await);
        assert_eq!([slots.short_count(clock::instant()), slots.short_count(clock::instant() + HOUR)], [2, 1]);
    }
}
