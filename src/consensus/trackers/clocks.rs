//! The time that most members agree on.
//!
//! The log's clock never goes back. A leader whose clock is an hour ahead, even for a second, would advance it by an
//! hour for all members: deadlines would pass, and nothing could undo that. So members ask each other for the time,
//! and a node whose clock differs from the median uses the median for the log.
//!
//! Without other voters to compare with, a clock that jumps ahead is accepted after [`SETTLED`]. Until then, time
//! continues from before the jump. A node that started alone, or accepted a jump, has nothing that confirms its clock.
//! If it becomes the leader of other voters, it asks them before its first log entry.
//!
//! Deliberately absent: better accuracy than [`TOLERATED`]. That is the task of NTP.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::{NodeId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

/// Clocks that differ by less count as equal, because a busy member's answer takes a while.
pub(crate) const TOLERATED: Duration = Duration::from_secs(2);

/// The log's clock may be ahead of a member's time by this many milliseconds although no clock was wrong.
const ORDINARY_SKEW_MS: u64 = 10_000;

/// How long a clock that jumped ahead must stay there to be accepted.
const SETTLED: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct WallClocks(Mutex<Known>);

#[derive(Default)]
pub(crate) struct Known {
    /// The latest readings of the other voters' clocks.
    others: BTreeMap<NodeId, Reading>,
    /// The time that this node last accepted.
    own: Option<Reading>,
    /// Since when its own clock has been ahead of that, while no other voter answered.
    jumped: Option<Instant>,
    /// Whether `own` was compared with another voter's clock, or there is none that could be asked.
    compared: bool,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    time: Timestamp,
    at: Instant,
}

impl Reading {
    /// The time on that clock at `now`, if it runs correctly.
    fn at(&self, now: Instant) -> Timestamp {
        let elapsed = now.saturating_duration_since(self.at).as_millis();
        self.time.after_ms(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }
}

impl Known {
    /// Records what another voter's clock showed, and when. A voter that did not answer no longer counts: its last
    /// reading may have been wrong.
    pub fn record(&mut self, other: NodeId, said: Option<(Timestamp, Instant)>) {
        match said {
            Some((time, at)) => drop(self.others.insert(other, Reading { time, at })),
            None => drop(self.others.remove(&other)),
        }
    }

    /// Forgets the clocks of members that are no longer among `voters`.
    pub fn retain(&mut self, voters: &BTreeSet<NodeId>) {
        self.others.retain(|other, _| voters.contains(other));
    }

    /// Accepts this node's own clock, because there is no other that could be asked.
    pub fn accept_alone(&mut self) {
        self.compared = true;
    }

    /// Whether [`Self::time`] rests on more than a clock that nothing has confirmed.
    pub fn is_confirmed(&self) -> bool {
        self.compared || !self.others.is_empty()
    }

    /// The agreed time at `now`, when this node's clock shows `wall`.
    pub fn time(&mut self, wall: Timestamp, now: Instant) -> Timestamp {
        if self.others.is_empty() {
            return self.own_time(wall, now);
        }
        let mut clocks: Vec<Timestamp> = self.others.values().map(|other| other.at(now)).collect();
        clocks.push(wall);
        clocks.sort_unstable();
        // With an even number, the earlier one of the two in the middle: the log's clock can catch up, but not go
        // back.
        let middle = clocks[(clocks.len() - 1) / 2];
        let time = if differ(middle, wall) { middle } else { wall };
        (self.own, self.jumped, self.compared) = (Some(Reading { time, at: now }), None, true);
        time
    }

    fn own_time(&mut self, wall: Timestamp, now: Instant) -> Timestamp {
        let expected = self.own.map_or(wall, |own| own.at(now));
        let ahead = wall > expected && differ(wall, expected);
        let since = ahead.then(|| *self.jumped.get_or_insert(now));
        if since.is_some_and(|since| now.saturating_duration_since(since) < SETTLED) {
            return expected;
        }
        self.jumped = None;
        self.compared &= !ahead;
        self.own = Some(Reading { time: wall, at: now });
        wall
    }
}

/// The time by which clients mean deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RealTime {
    pub now: Timestamp,
    /// How far the log's clock is ahead. It never goes back, so this is more than 0 after a clock was wrong. Then the
    /// deadlines of new jobs must be postponed by as much.
    pub clock_skew_ms: u64,
}

/// `log`: the time in the log; `agreed`: the members' time.
pub(crate) fn real_time(log: Timestamp, agreed: Timestamp) -> RealTime {
    match log.since(agreed) {
        clock_skew_ms if clock_skew_ms > ORDINARY_SKEW_MS => RealTime { now: agreed, clock_skew_ms },
        _ => RealTime { now: log, clock_skew_ms: 0 },
    }
}

fn differ(one: Timestamp, other: Timestamp) -> bool {
    Duration::from_millis(one.0.abs_diff(other.0)) > TOLERATED
}

impl WallClocks {
    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    pub fn now(&self) -> Timestamp {
        self.reading().0
    }

    /// The agreed time, and whether it is confirmed.
    pub fn reading(&self) -> (Timestamp, bool) {
        let mut known = self.known();
        (known.time(clock::now(), clock::instant()), known.is_confirmed())
    }

    /// Describes how this node's clock differs from the others', if it does.
    pub fn problem(&self) -> Option<String> {
        let (wall, agreed) = (clock::now(), self.now());
        let secs = wall.0.abs_diff(agreed.0) / 1_000;
        let way = if wall > agreed { "ahead of" } else { "behind" };
        differ(wall, agreed)
            .then(|| format!("this node's clock is {secs} s {way} the time of most members: correct it"))
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 100 * HOUR;

    /// The agreed time when this node's clock shows `own`, and the others showed `others` a minute ago.
    fn agreed(own: u64, others: &[u64]) -> u64 {
        let (begun, mut known) = (clock::instant(), Known::default());
        for (other, time) in (1..).map(|n| PeerId([n; 32])).zip(others) {
            known.record(other, Some((Timestamp(*time), begun)));
        }
        known.time(Timestamp(own), begun + Duration::from_secs(60)).0
    }

    #[test]
    fn the_median_clock_counts_if_the_own_one_differs() {
        let before = NOON - 60_000;
        assert_eq!(agreed(NOON + 300, &[before, before]), NOON + 300, "a small difference does not matter");
        assert_eq!(agreed(NOON + HOUR, &[before, before + 7]), NOON + 7);
        assert_eq!(agreed(NOON - HOUR, &[before, before + 7]), NOON);
        assert_eq!(agreed(NOON, &[before + HOUR, before]), NOON, "another node's clock is wrong");
        assert_eq!(
            agreed(NOON + HOUR, &[before]),
            NOON,
            "with two clocks, the earlier one counts, because time cannot go back"
        );
        assert_eq!(agreed(NOON, &[before + HOUR]), NOON);
    }

    #[test]
    fn a_log_that_is_far_ahead_does_not_tell_the_real_time() {
        let real_time = |log, agreed| {
            let RealTime { now, clock_skew_ms } = real_time(Timestamp(log), Timestamp(agreed));
            (now, clock_skew_ms)
        };
        assert_eq!(real_time(NOON + HOUR, NOON), (Timestamp(NOON), HOUR));
        assert_eq!(real_time(NOON + 2_000, NOON), (Timestamp(NOON + 2_000), 0), "an ordinary difference");
        assert_eq!(real_time(NOON, NOON + HOUR), (Timestamp(NOON), 0), "the log's clock is behind");
    }

    #[test]
    fn silent_voters_do_not_affect_the_time() {
        let (begun, mut known) = (clock::instant(), Known::default());
        let [wrong, right] = [1, 2].map(|n| PeerId([n; 32]));
        known.record(wrong, Some((Timestamp(NOON + HOUR), begun)));
        known.record(right, Some((Timestamp(NOON), begun)));
        assert_eq!(known.time(Timestamp(NOON), begun).0, NOON);
        known.record(wrong, None);
        known.record(right, Some((Timestamp(NOON + HOUR), begun)));
        assert_eq!(known.time(Timestamp(NOON), begun).0, NOON, "another node's clock is wrong now");
        known.record(right, None);
        assert_eq!(known.time(Timestamp(NOON + HOUR), begun).0, NOON, "there is no other clock to compare with");
    }

    #[test]
    fn a_clock_is_confirmed_only_by_another_voter() {
        let (begun, mut known, other) = (clock::instant(), Known::default(), PeerId([1; 32]));
        known.time(Timestamp(NOON + HOUR), begun);
        assert!(!known.is_confirmed(), "the node started alone");
        known.record(other, Some((Timestamp(NOON), begun)));
        assert_eq!(known.time(Timestamp(NOON + HOUR), begun).0, NOON);
        known.record(other, None);
        assert_eq!((known.time(Timestamp(NOON + HOUR), begun).0, known.is_confirmed()), (NOON, true));
        known.time(Timestamp(NOON + HOUR + 60_000), begun + SETTLED);
        assert!(!known.is_confirmed(), "the node accepted a jump while it was alone");
    }

    #[test]
    fn a_single_node_accepts_a_lasting_clock_jump() {
        let begun = clock::instant();
        let mut known = Known::default();
        let mut time = |wall: u64, secs: u64| known.time(Timestamp(wall), begun + Duration::from_secs(secs)).0;
        assert_eq!(time(NOON, 0), NOON);
        assert_eq!(time(NOON + HOUR, 1), NOON + 1_000);
        assert_eq!(time(NOON + 2_000, 2), NOON + 2_000, "the clock was corrected");
        assert_eq!(time(NOON + HOUR, 3), NOON + 3_000);
        assert_eq!(time(NOON + HOUR + 59_000, 62), NOON + 62_000);
        assert_eq!(time(NOON + HOUR + 60_000, 63), NOON + HOUR + 60_000, "the clock was wrong before");
        assert_eq!(
            time(NOON, 64),
            NOON,
            "a clock that is set back counts at once, because the log's clock never goes back"
        );
    }
}
