//! How many workers a round asks, and how long jobs wait for their award.
//!
//! A few of a thousand idle workers are enough to find a good one; asking all of them would cost a
//! thousand signature checks and messages per round. So a round asks a [shortlist](super::shortlist). The interval
//! between rounds grows with the number of workers that receive them, and after late answers rounds ask fewer workers.
//!
//! Workers that are not connected to the leader are reached only by a broadcast, which the other coordinators pass on,
//! so each worker gets a copy from every coordinator. In a large fleet that is done only for jobs that found no bidder
//! among the connected workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::wire;
use ciro_domain::{JobId, WorkerId};
use ciro_mesh::Audience;

use super::fleet::FEW;

/// A lone job is offered to this many workers, and any round may ask as many. Beyond that it asks one per job at most:
/// each bids for at least sixteen jobs, which is choice enough.
pub(super) const BIDDERS_MIN: usize = 32;

/// Fewest workers that a round with many jobs asks.
const ASKED_MIN: usize = 8;

/// The most workers that a round is broadcast to.
const BROADCAST_MAX: usize = 1_024;

/// How often a job must have found no bidder before every coordinator announces it, where workers are many.
const THROUGH_OTHERS: u32 = 2;

/// Jobs whose first announcement is remembered. Beyond it those that wait longest are forgotten and not measured.
const WAITS_MAX: usize = 4_096;

/// Shortest time between two announcements. Workers that answered more often would exceed the mesh's rate limit.
const PACE: Duration = Duration::from_millis(5);

/// The same per worker that received the last announcement, and its upper bound. Each of them checks the signature of
/// every announcement, so fewer rounds with more jobs cost less.
const PACE_PER_WORKER: Duration = Duration::from_micros(200);
const PACE_MAX: Duration = Duration::from_secs(1);

/// Shortest time between two announcements if this many workers receive them.
pub(crate) fn pace(workers: usize) -> Duration {
    PACE_PER_WORKER.saturating_mul(u32::try_from(workers).unwrap_or(u32::MAX)).clamp(PACE, PACE_MAX)
}

/// The wait for more jobs after a round with several, for each of its jobs, and at most.
const GATHER_PER_JOB: Duration = Duration::from_millis(10);
const GATHER_MAX: Duration = Duration::from_millis(50);

/// Shortest time from a round with this many jobs to the next, if more than a few workers are free.
///
/// A round costs far more than another job in it. So while jobs arrive steadily, the next round waits for more of them.
/// No round waits after a lone job, or after a round that was large already.
pub(super) fn gathering(jobs: usize, free_workers: usize) -> Duration {
    let is_steady = free_workers > FEW && (2..BIDDERS_MIN).contains(&jobs);
    if is_steady { (GATHER_PER_JOB * jobs as u32).min(GATHER_MAX) } else { Duration::ZERO }
}

/// One in this many asked workers must have answered when the window is over; otherwise the round is extended. If they
/// have not answered at its end either, the round says nothing about its jobs.
const ANSWERS_MIN_SHARE: usize = 4;

/// Longest duration of a round, in windows.
pub(super) const WINDOWS_MAX: u32 = 5;

/// Jobs per asked worker in a round when answers come late. With more, some would get no bid where workers have a
/// single slot: such a worker bids for the first eight jobs and for eight others.
const JOBS_PER_BIDDER: usize = 2;

/// How long a round lasts, from its announcement, if `missing` of `asked` workers have not answered yet.
///
/// Answers to a closed round are worthless. If all answers take longer than the window (an overloaded machine), rounds would end without them forever, and the load of these rounds would keep it so.
pub(crate) fn patience(window: Duration, asked: usize, missing: usize) -> Duration {
    if is_enough(asked, missing) { window } else { window * WINDOWS_MAX }
}

fn is_enough(asked: usize, missing: usize) -> bool {
    asked.saturating_sub(missing) * ANSWERS_MIN_SHARE >= asked
}

/// How well a round was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseRate {
    InTime,
    /// Enough workers have answered, but late, or less than half of them: others may still want its jobs.
    Late,
    /// Too few workers have answered to say anything about its jobs.
    Hardly,
}

impl ResponseRate {
    /// Rates a round of this duration in which `missing` of `asked` workers have not answered.
    pub fn of(window: Duration, took: Duration, asked: usize, missing: usize) -> Self {
        match is_enough(asked, missing) {
            false => Self::Hardly,
            true if took > window * 3 / 2 || missing * 2 > asked => Self::Late,
            true => Self::InTime,
        }
    }
}

/// How many workers a round may ask: a congestion window.
///
/// Each asked worker reads the announcement, and the leader reads all answers. If that takes longer than a round, no
/// job is awarded, more jobs wait, and the load grows: a short overload would last. So the window is halved when
/// answers come late, and grows again while they come in time. A round then names more jobs than it asks workers, since
/// another job costs little compared with another worker.
#[derive(Debug)]
pub(super) struct CongestionWindow(usize);

impl Default for CongestionWindow {
    fn default() -> Self {
        Self(BIDDERS_MIN)
    }
}

impl CongestionWindow {
    /// How many jobs a round may name.
    pub fn jobs(&self) -> usize {
        self.0.saturating_mul(JOBS_PER_BIDDER).min(wire::ANNOUNCED_MAX)
    }

    /// How many workers to ask about this many jobs, if each has `room` free slots: enough for twice the jobs. A round
    /// with few jobs shows that the leader has time, which it spends on a wider search for the lowest price.
    pub fn asked(&self, jobs: usize, room: usize) -> usize {
        let least = (BIDDERS_MIN / jobs.max(1)).max(ASKED_MIN);
        (2 * jobs).div_ceil(room.max(1)).clamp(least, self.bidders(jobs).max(BIDDERS_MIN))
    }

    /// The most workers to ask about this many jobs.
    pub fn bidders(&self, jobs: usize) -> usize {
        jobs.min(self.0)
    }

    /// Adapts the window after a round that named this many jobs.
    pub fn learn(&mut self, jobs: usize, response_rate: ResponseRate) {
        let asked = self.bidders(jobs);
        self.0 = match response_rate {
            ResponseRate::InTime if asked < self.0 => self.0,
            ResponseRate::InTime => self.0 + self.0 / 4,
            ResponseRate::Late | ResponseRate::Hardly => asked / 2,
        };
        self.0 = self.0.clamp(BIDDERS_MIN, wire::ANNOUNCED_MAX);
    }
}

/// The workers that must answer a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recipients {
    /// `None`: all workers receive it, from every coordinator.
    pub workers: Option<BTreeSet<WorkerId>>,
    /// Each receiver hears only of the jobs that it may win: see [`super::tailoring`].
    pub is_tailored: bool,
}

impl Recipients {
    /// Addresses a round to its `bidders`, in a fleet of this size. `rounds_without_bids`: the most of any of its jobs.
    pub fn among(
        mut bidders: BTreeSet<WorkerId>,
        connected: &dyn Fn(WorkerId) -> bool,
        fleet: usize,
        rounds_without_bids: u32,
    ) -> Self {
        let has_unconnected = bidders.extract_if(.., |worker| !connected(*worker)).count() > 0;
        let is_worth_it = fleet <= FEW || bidders.is_empty() || rounds_without_bids >= THROUGH_OTHERS;
        let is_broadcast = has_unconnected && is_worth_it && fleet <= BROADCAST_MAX;
        Self { workers: (!is_broadcast).then_some(bidders), is_tailored: false }
    }

    pub fn audience(&self) -> Audience {
        match &self.workers {
            Some(workers) => Audience::Chosen(workers.iter().copied().collect()),
            None => Audience::Everyone,
        }
    }

    pub fn includes(&self, worker: WorkerId) -> bool {
        self.workers.as_ref().is_none_or(|workers| workers.contains(&worker))
    }
}

/// When jobs were first announced.
#[derive(Debug, Default)]
pub(super) struct TimeToAward {
    since: BTreeMap<JobId, Instant>,
}

impl TimeToAward {
    pub fn announced(&mut self, jobs: impl Iterator<Item = JobId>, now: Instant) {
        for job in jobs {
            self.since.entry(job).or_insert(now);
        }
        if self.since.len() > WAITS_MAX {
            let mut all: Vec<Instant> = self.since.values().copied().collect();
            let (_, median, _) = all.select_nth_unstable(WAITS_MAX / 2);
            let median = *median;
            self.since.retain(|_, since| *since > median);
        }
    }

    /// Removes `jobs` and returns how long each has waited.
    pub fn awarded(&mut self, jobs: &[JobId], now: Instant) -> impl Iterator<Item = Duration> {
        let since = jobs.iter().filter_map(|job| self.since.remove(job));
        since.map(|since| now.saturating_duration_since(since)).collect::<Vec<_>>().into_iter()
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use ciro_domain::PeerId;

    use super::*;

    #[test]
    fn an_unconnected_worker_gets_a_broadcast_only_while_that_is_cheap_or_needed() {
        let [near, unconnected] = [1, 2].map(|n| PeerId([n; 32]));
        let is_reached = |(fleet, rounds_without_bids)| {
            Recipients::among([near, unconnected].into(), &|it| it == near, fleet, rounds_without_bids)
                .includes(unconnected)
        };
        assert_eq!([(2, 0), (500, 1), (500, 2), (5_000, 9)].map(is_reached), [true, false, true, false]);
    }

    #[test]
    fn the_more_workers_hear_an_announcement_the_fewer_there_are() {
        let ms = [0, 3, 100, 1_000, 100_000, usize::MAX].map(|workers| pace(workers).as_millis());
        assert_eq!(ms, [5, 5, 20, 200, 1_000, 1_000]);
    }

    #[test]
    fn a_round_that_next_to_nobody_answered_goes_on_until_enough_have() {
        let window = Duration::from_millis(200);
        let patience = |asked, missing| patience(window, asked, missing).as_millis();
        assert_eq!(patience(32, 32), 1_000, "nobody");
        assert_eq!(patience(32, 25), 1_000);
        assert_eq!(patience(32, 24), 200, "enough to choose from");
        assert_eq!([patience(1, 1), patience(1, 0), patience(0, 0)], [1_000, 200, 200]);
    }

    #[test]
    fn rounds_ask_fewer_after_answers_came_late_and_more_again_while_they_do_not() {
        let window = Duration::from_millis(200);
        let heard = |ms, missing| ResponseRate::of(window, Duration::from_millis(ms), 32, missing);
        assert_eq!(
            [heard(20, 0), heard(210, 16), heard(210, 17), heard(400, 16), heard(1_000, 25)],
            [ResponseRate::InTime, ResponseRate::InTime, ResponseRate::Late, ResponseRate::Late, ResponseRate::Hardly]
        );
        let mut congestion = CongestionWindow::default();
        let mut after = |named, heard, times| {
            (0..times).for_each(|_| congestion.learn(named, heard));
            congestion.bidders(usize::MAX)
        };
        assert_eq!(after(5, ResponseRate::InTime, 99), BIDDERS_MIN, "it need not be more");
        assert_eq!(after(wire::ANNOUNCED_MAX, ResponseRate::InTime, 20), wire::ANNOUNCED_MAX);
        assert_eq!(after(400, ResponseRate::Late, 1), 200);
        assert_eq!(after(200, ResponseRate::Hardly, 1), 100);
        assert_eq!(after(100, ResponseRate::InTime, 1), 125);
        assert_eq!(after(9, ResponseRate::Hardly, 1), BIDDERS_MIN);
        assert_eq!(congestion.jobs(), 64, "few workers are asked, but for many jobs");
    }

    #[test]
    fn a_round_asks_workers_for_twice_the_slots_that_it_needs() {
        let asked = |(jobs, room)| CongestionWindow::default().asked(jobs, room);
        assert_eq!([(1, 1), (2, 4), (4, 4), (10, 1), (20, 4), (64, 1), (5, 0)].map(asked), [32, 16, 8, 20, 10, 32, 10]);
    }

    #[test]
    fn a_round_waits_for_more_jobs_only_while_they_arrive_steadily_and_workers_are_plenty() {
        let ms = |(jobs, free_workers)| gathering(jobs, free_workers).as_millis();
        assert_eq!([(1, 1_000), (2, 1_000), (20, 1_000), (64, 1_000), (20, FEW)].map(ms), [0, 20, 50, 0, 0]);
    }

    #[test]
    fn a_wait_begins_with_the_first_announcement_and_ends_with_the_award() {
        let (mut waits, start) = (TimeToAward::default(), clock::instant());
        let jobs = [JobId([1; 16]), JobId([2; 16])];
        waits.announced(jobs.into_iter(), start);
        let later = start + Duration::from_secs(1);
        waits.announced(jobs.into_iter(), later);
        let end = later + Duration::from_secs(1);
        assert_eq!(waits.awarded(&jobs[..1], end).collect::<Vec<_>>(), [Duration::from_secs(2)]);
        assert_eq!(waits.awarded(&jobs[..1], end).count(), 0, "an award is measured once");
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let (mut waits, start) = (TimeToAward::default(), clock::instant());
        for n in 0..3 * WAITS_MAX as u64 {
            let job = JobId(u128::from(n).to_be_bytes());
            waits.announced([job].into_iter(), start + Duration::from_millis(n));
            assert!(waits.since.len() <= WAITS_MAX);
        }
        assert!(waits.since.contains_key(&JobId((3 * WAITS_MAX as u128 - 1).to_be_bytes())));
    }
}
