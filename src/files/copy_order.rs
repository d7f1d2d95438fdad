//! Decides when each voter is asked to copy a new file. All copies share this node's uplink, so only as many voters as
//! a majority needs go first. The others are asked as soon as one of those fails or is slow, or the majority is there.
//!
//! A voter is slow if it takes less than half of its share of the [`Uplink`] for a while. If the uplink's rate is
//! overestimated, all voters are asked, and their copies measure it again.
//!
//! Pure logic: [`crate::copies`] does the waiting and asking. The order never decides whether a file is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_domain::NodeId;

/// All voters are asked at once for a smaller file, whose time is that of round trips and syncs.
pub(super) const LARGE_BYTES: u64 = 2 << 20;

/// How far a voter may fall behind: this time, and the round trips in which its download gains speed.
const PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE_ROUND_TRIPS: u32 = 10;

/// Bytes per second, until the uplink is measured.
const FIRST_RATE: u64 = 10_000_000;
/// The shortest times that show that the uplink is faster, and that it is slower.
const PEAK_TIME: Duration = Duration::from_millis(250);
const MEASURE_TIME: Duration = Duration::from_secs(2);

/// The bytes of files that this node has sent to other members, and how fast it can send them.
pub(super) struct Uplink {
    /// In bytes per second.
    rate: u64,
    sent: BTreeMap<NodeId, u64>,
    sent_at: Instant,
    /// When the search for a higher rate began, and the bytes since.
    peak: (Instant, u64),
    /// The voters that went first for their last file, and were not in its majority.
    late: BTreeSet<NodeId>,
}

impl Uplink {
    pub fn new(now: Instant) -> Self {
        Self { rate: FIRST_RATE, sent: BTreeMap::new(), sent_at: now, peak: (now, 0), late: BTreeSet::new() }
    }

    pub fn note_sent(&mut self, member: NodeId, bytes: u64, now: Instant) {
        let (since, before) = self.peak;
        if now >= since + PEAK_TIME {
            self.rate = self.rate.max(rate_of(before, now - since));
            self.peak = (now, 0);
        }
        self.peak.1 += bytes;
        self.sent_at = now;
        *self.sent.entry(member).or_default() += bytes;
    }

    fn sent_to(&self, member: NodeId) -> u64 {
        self.sent.get(&member).copied().unwrap_or(0)
    }

    fn sent_to_all(&self) -> u64 {
        self.sent.values().sum()
    }
}

fn rate_of(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX)
}

#[derive(Clone, Copy)]
pub(super) struct Voter {
    pub id: NodeId,
    pub is_connected: bool,
    pub round_trip: Duration,
}

/// The order for one file.
pub(super) struct CopyOrder {
    size: u64,
    /// The voters that went first, and have not confirmed.
    first: Vec<Watched>,
    /// The voters that are not asked yet.
    held: Vec<NodeId>,
    /// The rate below which a voter is slow.
    least_rate: u64,
    has_failure: bool,
    /// When all voters were asked, and the bytes that had been sent to members by then.
    all_asked: Option<(Instant, u64)>,
}

struct Watched {
    voter: Voter,
    sent: u64,
    is_slow_at: Instant,
}

impl Voter {
    fn patience(self) -> Duration {
        PATIENCE + self.round_trip * PATIENCE_ROUND_TRIPS
    }
}

impl CopyOrder {
    /// Returns the voters to ask now. A majority lacks `needed` of the `others`.
    pub fn begin(
        size: u64,
        needed: usize,
        mut others: Vec<Voter>,
        uplink: &Uplink,
        now: Instant,
    ) -> (Self, Vec<NodeId>) {
        others.sort_by_key(|voter| (!voter.is_connected, uplink.late.contains(&voter.id), voter.round_trip));
        let count = if size < LARGE_BYTES { others.len() } else { needed.min(others.len()) };
        let held = others.split_off(count).iter().map(|voter| voter.id).collect();
        let watch =
            |&voter: &Voter| Watched { voter, sent: uplink.sent_to(voter.id), is_slow_at: now + voter.patience() };
        let first = others.iter().filter(|_| size >= LARGE_BYTES).map(watch).collect();
        let least_rate = (uplink.rate / 2 / count.max(1) as u64).max(1);
        let order = Self { size, first, held, least_rate, has_failure: false, all_asked: None };
        (order, others.iter().map(|voter| voter.id).collect())
    }

    pub fn note_confirmed(&mut self, voter: NodeId) {
        self.first.retain(|watched| watched.voter.id != voter);
    }

    pub fn note_failure(&mut self) {
        self.has_failure = true;
    }

    /// The further voters to ask now.
    pub fn due(&mut self, uplink: &Uplink, now: Instant) -> Vec<NodeId> {
        for watched in &mut self.first {
            let sent = uplink.sent_to(watched.voter.id);
            let earned = Duration::from_millis((sent - watched.sent).saturating_mul(1_000) / self.least_rate);
            watched.is_slow_at = (watched.is_slow_at + earned).min(now + watched.voter.patience());
            watched.sent = sent;
        }
        let is_late = self.has_failure || self.first.iter().any(|watched| watched.is_slow_at <= now);
        if !is_late || self.held.is_empty() {
            return Vec::new();
        }
        self.all_asked = Some((now, uplink.sent_to_all()));
        std::mem::take(&mut self.held)
    }

    /// Call it when `holders` are a majority. Returns the voters that were never asked.
    pub fn end(self, holders: &BTreeSet<NodeId>, uplink: &mut Uplink) -> Vec<NodeId> {
        if self.size >= LARGE_BYTES {
            uplink.late.extend(self.first.iter().map(|watched| watched.voter.id));
            uplink.late.retain(|voter| !holders.contains(voter));
        }
        if let Some((since, before)) = self.all_asked
            && uplink.sent_at >= since + MEASURE_TIME
        {
            uplink.rate = rate_of(uplink.sent_to_all() - before, uplink.sent_at - since);
        }
        self.held
    }
}
