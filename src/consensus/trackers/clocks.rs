//! The time that most members agree on.
//!
//! The log's clock never goes back. A leader whose clock is an hour ahead, even for a second, would advance it by an
//! hour for all members: deadlines would pass, and nothing could undo that. So members ask each other for the time,
//! and a node whose clock differs from the median uses the median for the log.
//!
//! A node that started alone, or accepted a jump, has nothing that confirms its clock. If it becomes the leader of other
//! voters, it asks them before its first log entry.
//!
//! All clocks may be wrong together, and at a start that looks the same as a long stop. So a time that is far ahead of
//! the log is in doubt until it has lasted for [`crate::Options::clock_settle`]. Meanwhile a node without other
//! voters continues from the time before a jump, if it has one.
//!
//! Invariants
//!
//! * A time in doubt deletes nothing, and moves the log's clock by at most [`LEAP_MS`].
//! * No entry is stamped with a time that may be that far behind: what it creates would expire at the jump.
//!
//! Deliberately absent: better accuracy than [`TOLERATED`]. That is the task of NTP.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::{NodeId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

/// Clocks that differ by less count as equal, because a busy member's answer takes a while.
pub(crate) const TOLERATED: Duration = Duration::from_secs(2);

/// The log's clock may be ahead of a member's time by this many milliseconds although no clock was wrong.
const ORDINARY_SKEW_MS: u64 = 10_000;

/// A time that is this much ahead of the log after a start or a jump is in doubt.
const GAP_MS: u64 = 60_000;

/// The largest gap over which the log continues at once, so that nobody waits after a night.
const LEAP_MS: u64 = 86_400_000;

pub(crate) struct WallClocks(Mutex<Known>);

#[derive(Default)]
pub(crate) struct Known {
    /// How long a clock that jumped ahead must stay there to be accepted.
    settle: Duration,
    /// The latest readings of the other voters' clocks.
    others: BTreeMap<NodeId, Reading>,
    /// What most clocks last showed, and since when that has not jumped ahead.
    shown: Option<(Reading, Instant)>,
    /// The time that this node last accepted.
    own: Option<Reading>,
    /// Whether `own` was compared with another voter's clock, or there is none that could be asked.
    compared: bool,
    /// Whether the clocks were more than [`GAP_MS`] ahead of the log, and have not settled since.
    is_doubted: bool,
}

/// What this node knows about the time at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    pub agreed: Timestamp,
    /// See [`Known::is_confirmed`].
    pub is_confirmed: bool,
    /// What the clocks show, if they have been far ahead of the log and have not settled.
    pub doubted: Option<Timestamp>,
    /// Present while the doubt is so large that nothing may be written.
    pub hold: Option<Hold>,
}

/// The clocks are more than a day ahead of the log, and have not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    ahead_ms: u64,
    left: Duration,
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ahead, secs) = (span(self.ahead_ms), self.left.as_millis().div_ceil(1_000));
        write!(f, "the clock is {ahead} ahead of the last write: in case it is wrong, writes wait for another {secs} s")
    }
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

    /// Whether a clock that shows `time` at `now` has jumped ahead since this reading.
    fn is_behind(&self, time: Timestamp, now: Instant) -> bool {
        time > self.at(now) && differ(time, self.at(now))
    }
}

impl Known {
    pub fn new(settle: Duration) -> Self {
        Self { settle, ..Self::default() }
    }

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

    /// The time at `now`, when this node's clock shows `wall` and the newest entry has the time `log`. An empty log has
    /// the time 0, and gives no reason for doubt.
    pub fn judge(&mut self, wall: Timestamp, log: Timestamp, now: Instant) -> Time {
        let agreed = self.time(wall, now);
        let (later, left) = (self.shown.map_or(agreed, |(shown, _)| shown.time), self.unsettled_for(now));
        let ahead_ms = if log.0 == 0 || left.is_zero() { 0 } else { later.since(log) };
        self.is_doubted = ahead_ms > GAP_MS || (self.is_doubted && !left.is_zero());
        Time {
            agreed,
            is_confirmed: self.is_confirmed(),
            doubted: self.is_doubted.then_some(later),
            hold: (ahead_ms > LEAP_MS).then_some(Hold { ahead_ms, left }),
        }
    }

    /// The agreed time at `now`, when this node's clock shows `wall`.
    pub fn time(&mut self, wall: Timestamp, now: Instant) -> Timestamp {
        let time = self.median(wall, now);
        let steady = self.shown.filter(|(before, _)| !before.is_behind(time, now));
        self.shown = Some((Reading { time, at: now }, steady.map_or(now, |(_, since)| since)));
        if !self.others.is_empty() {
            self.compared = true;
        } else if let Some(own) = self.own.filter(|own| own.is_behind(time, now)) {
            if !self.unsettled_for(now).is_zero() {
                return own.at(now);
            }
            self.compared = false;
        }
        self.own = Some(Reading { time, at: now });
        time
    }

    /// `wall`, unless most clocks differ from it.
    fn median(&self, wall: Timestamp, now: Instant) -> Timestamp {
        let mut clocks: Vec<Timestamp> = self.others.values().map(|other| other.at(now)).collect();
        clocks.push(wall);
        clocks.sort_unstable();
        // With an even number, the earlier one of the two in the middle: the log's clock can catch up, but not go
        // back.
        let middle = clocks[(clocks.len() - 1) / 2];
        if differ(middle, wall) { middle } else { wall }
    }

    fn unsettled_for(&self, now: Instant) -> Duration {
        let steady_for = self.shown.map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(since));
        self.settle.saturating_sub(steady_for)
    }
}

impl Time {
    /// The time by which things expire if that deletes them, when the log's clock shows `log`. It is the earlier of the
    /// two, but at most [`LEAP_MS`] earlier: what is stored while the log is years ahead must expire, too.
    pub fn for_deletion(&self, log: Timestamp) -> Timestamp {
        let earliest = Timestamp(log.0.saturating_sub(LEAP_MS));
        if self.doubted.is_some() { earliest } else { self.agreed.clamp(earliest, log) }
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
        _ => RealTime { now: log.max(agreed), clock_skew_ms: 0 },
    }
}

impl RealTime {
    /// Describes how far the log's clock is ahead, if it is.
    pub(crate) fn problem(&self) -> Option<String> {
        (self.clock_skew_ms > 0).then(|| {
            format!(
                "the log's clock is {} ahead, so a clock was or is wrong: check this machine's. Jobs get the log's \
                 dates, but are billed for real time",
                span(self.clock_skew_ms)
            )
        })
    }
}

/// A duration for people, rounded to its largest unit.
fn span(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit, name) = units.into_iter().find(|(unit, _)| ms >= 2 * unit).unwrap_or((1_000, "s"));
    format!("{} {name}", ms.saturating_add(unit / 2) / unit)
}

fn differ(one: Timestamp, other: Timestamp) -> bool {
    Duration::from_millis(one.0.abs_diff(other.0)) > TOLERATED
}

impl WallClocks {
    pub fn new(settle: Duration) -> Self {
        Self(Mutex::new(Known::new(settle)))
    }

    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    /// `log`: the time of the newest applied entry.
    pub fn time(&self, log: Timestamp) -> Time {
        self.known().judge(clock::now(), log, clock::instant())
    }

    /// Describes how this node's clock differs from the others', if it does.
    pub fn problem(&self) -> Option<String> {
        let mut known = self.known();
        let wall = clock::now();
        let agreed = known.time(wall, clock::instant());
        let secs = wall.0.abs_diff(agreed.0) / 1_000;
        let way = if wall > agreed { "ahead of" } else { "behind" };
        differ(wall, agreed)
            .then(|| format!("this node's clock is {secs} s {way} the time of most members: correct it"))
    }
}

#[cfg(test)]
mod tests;
