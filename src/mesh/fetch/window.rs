//! The bytes that this node requests from one worker at once, shared by all downloads from it.
//!
//! More bytes than the link carries in a round trip only wait in a queue, and heartbeats, bids and results wait behind
//! them. Fewer leave the link idle. So the window is what the link has lately delivered in one and a half round trips
//! and [`QUEUE`]. It starts small, and grows with each round trip until the link is full.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::WorkerId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::PART_MAX;

/// Bounds of the window, in bytes. The first takes half a second at 500 kbit/s.
const WINDOW_MIN: u32 = 32 << 10;
const WINDOW_MAX: u32 = 16 * PART_MAX;

/// Parts that the window is divided into, unless they would be too large.
const PARTS: u32 = 4;

/// How long parts may wait in a queue besides half a round trip. The link stays busy while a host does something else.
const QUEUE: Duration = Duration::from_millis(100);

/// The windows of the workers that outputs are fetched from.
#[derive(Clone, Default)]
pub(crate) struct Windows(Arc<Mutex<HashMap<WorkerId, Weak<Window>>>>);

impl Windows {
    pub fn of(&self, worker: WorkerId) -> Arc<Window> {
        let mut all = self.0.lock();
        all.retain(|_, window| window.strong_count() > 0);
        let window = all.get(&worker).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(worker, Arc::downgrade(&window));
        window
    }
}

#[derive(Default)]
pub(crate) struct Window {
    flow: Mutex<Flow>,
    /// Downloads get parts in the order in which they ask.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
}

struct Flow {
    size: u32,
    in_flight: u32,
    delivered: u64,
    /// The time of the quickest part.
    quickest: Duration,
}

impl Default for Flow {
    fn default() -> Self {
        Self { size: WINDOW_MIN, in_flight: 0, delivered: 0, quickest: Duration::MAX }
    }
}

impl Flow {
    /// Takes room for a part of at most `wanted` bytes, and returns its length.
    fn take(&mut self, wanted: u64) -> Option<u32> {
        let length = (self.size / PARTS).min(PART_MAX).min(u32::try_from(wanted).unwrap_or(u32::MAX));
        (self.in_flight + length <= self.size).then(|| {
            self.in_flight += length;
            length
        })
    }

    /// Adapts the window to a part that `took` this long. `before` bytes had been delivered when it was requested.
    fn deliver(&mut self, length: u32, before: u64, took: Duration, round_trip: Duration) {
        self.delivered += u64::from(length);
        self.quickest = self.quickest.min(took);
        // A worker that is reached through another member has no measured round trip.
        let round_trip = if round_trip.is_zero() { self.quickest } else { round_trip };
        let carried = u128::from(self.delivered - before) * (round_trip * 3 / 2 + QUEUE).as_micros();
        let target = u32::try_from(carried / took.as_micros().max(1)).unwrap_or(u32::MAX);
        let size =
            if target > self.size { target.min(self.size + length) } else { self.size - (self.size - target) / 8 };
        self.size = size.clamp(WINDOW_MIN, WINDOW_MAX);
    }
}

/// Room in the window for one part, until it is dropped.
pub(crate) struct Reservation {
    window: Arc<Window>,
    pub length: u32,
    before: u64,
    since: Instant,
}

impl Window {
    /// Waits for room for the next part, of at most `wanted` bytes.
    pub async fn reserve(self: &Arc<Self>, wanted: u64) -> Reservation {
        let _turn = self.turn.lock().await;
        loop {
            if let Some(reservation) = self.try_reserve(wanted) {
                return reservation;
            }
            self.freed.notified().await;
        }
    }

    fn try_reserve(self: &Arc<Self>, wanted: u64) -> Option<Reservation> {
        let mut flow = self.flow.lock();
        let length = flow.take(wanted)?;
        Some(Reservation { window: self.clone(), length, before: flow.delivered, since: clock::instant() })
    }
}

impl Reservation {
    /// Records that the part has arrived.
    pub fn deliver(self, round_trip: Duration) {
        self.window.flow.lock().deliver(self.length, self.before, self.since.elapsed(), round_trip);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.window.flow.lock().in_flight -= self.length;
        self.window.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Fetches for a minute over a link of `rate` bytes per second. Returns the share of the link that was used, in
    /// percent, and the longest wait in its queue.
    fn fetch_over(rate: u32, round_trip: Duration) -> (u64, Duration) {
        let (mut flow, mut under_way) = (Flow::default(), VecDeque::new());
        let (mut now, mut busy_until, mut longest) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
        while now < Duration::from_secs(60) {
            while let Some(length) = flow.take(u64::MAX) {
                longest = longest.max(busy_until.saturating_sub(now));
                busy_until = busy_until.max(now) + Duration::from_secs(length.into()) / rate;
                under_way.push_back((length, flow.delivered, now, busy_until + round_trip));
            }
            let (length, before, asked, arrives) = under_way.pop_front().unwrap();
            now = arrives;
            flow.deliver(length, before, now - asked, round_trip);
            flow.in_flight -= length;
        }
        (flow.delivered * 100 / (u64::from(rate) * 60), longest)
    }

    #[test]
    fn the_window_fills_slow_and_far_links_with_a_short_queue() {
        for kbit in [500, 1_000, 5_000, 20_000, 100_000] {
            for round_trip in [1, 40, 150, 300].map(Duration::from_millis) {
                let (used, queue) = fetch_over(kbit * 125, round_trip);
                assert!(used >= 90 && queue.as_millis() < 600, "{kbit} kbit/s, {round_trip:?}: {used} %, {queue:?}");
            }
        }
    }

    #[tokio::test]
    async fn downloads_from_one_worker_share_its_window() {
        let windows = Windows::default();
        let (first, second, other) = [1, 1, 2].map(|n| windows.of(ciro_domain::PeerId([n; 32]))).into();
        let mut parts: Vec<_> = std::iter::from_fn(|| first.try_reserve(u64::MAX)).collect();
        assert!(second.try_reserve(u64::MAX).is_none() && other.try_reserve(u64::MAX).is_some());
        parts.pop();
        assert_eq!(second.reserve(u64::MAX).await.length, WINDOW_MIN / PARTS);
    }
}
