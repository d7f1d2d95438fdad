//! How many workers a round asks, and how long jobs wait for their award.
//!
//! A few of a thousand idle workers are enough to find a good one; asking all of them would cost a
//! thousand signature checks and messages per round. So a round is announced to a few groups of
//! workers, and the next round to others. A job that found no bidder may fit a single worker only,
//! so each further round for it asks more workers, in the end all. Not at once: if answers came too
//! late, more workers would make them later still. The interval between rounds grows with the
//! number of workers that receive them, and after late answers rounds ask fewer workers.
//!
//! Only workers of the round's job types are asked, and no other worker pays for its traffic.
//!
//! A group receives announcements from the leader alone. Workers that are not connected to the
//! leader are reached through the other coordinators, which pass an announcement on to everybody,
//! so each worker gets a copy from every coordinator. Where workers are many, that is done only for
//! jobs that found no bidder among the connected ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::wire;
use ciro_domain::{JobId, WorkerId};
use ciro_mesh::Audience;

/// Fewest workers that a round asks. Otherwise it asks one per job: each bids for at least sixteen jobs, which is
/// choice enough.
pub(super) const BIDDERS_MIN: usize = 32;

/// Factor on the number of asked workers for each time that a job has found no bidder.
const MORE_EACH_TIME: usize = 4;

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

    /// How many workers to ask about this many jobs.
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
    /// The groups that receive it, and their workers that could win. `None`: all workers receive it, from every
    /// coordinator.
    pub groups: Option<(Vec<u8>, BTreeSet<WorkerId>)>,
    /// How many in a thousand receivers must answer. 0: all of them.
    pub permille: u32,
    /// Groups with workers that run none of the round's job types. Their receivers are addressed one by one.
    mixed: BTreeSet<u8>,
    /// Each receiver gets a message of its own: see [`super::tailoring`].
    pub is_tailored: bool,
}

/// How many workers to ask in place of `bidders` if a job has found no bidder in this many rounds.
pub(super) fn widened(bidders: usize, rounds_without_bids: u32) -> usize {
    bidders.max(BIDDERS_MIN).saturating_mul(MORE_EACH_TIME.saturating_pow(rounds_without_bids))
}

impl Recipients {
    /// Picks groups, from `first` on, with about `bidders` of the `connected` workers; more if one of the jobs has
    /// found no bidder in `rounds_without_bids` rounds. `free_workers`: how many workers could win now, connected or
    /// not.
    pub fn among(
        free_workers: usize,
        connected: &[WorkerId],
        first: u8,
        bidders: usize,
        rounds_without_bids: u32,
    ) -> Self {
        let wanted = widened(bidders, rounds_without_bids);
        let all = wanted.saturating_mul(5) >= free_workers.saturating_mul(4) || wanted >= connected.len();
        let has_unconnected = connected.len() < free_workers;
        let through_others = has_unconnected && rounds_without_bids >= THROUGH_OTHERS;
        if all && (has_unconnected && free_workers <= BIDDERS_MIN || connected.is_empty() || through_others) {
            return Self::default();
        }
        let wanted = if all { connected.len() } else { wanted };
        let (mut groups, mut receivers) = (Vec::new(), BTreeSet::new());
        for group in (first..wire::GROUPS).chain(0..first) {
            let before = receivers.len();
            receivers.extend(connected.iter().filter(|worker| wire::group(**worker) == group));
            if receivers.len() > before {
                groups.push(group);
            }
            if receivers.len() >= wanted {
                break;
            }
        }
        let permille = if receivers.len() * 4 > wanted * 5 { (wanted * 1_000).div_ceil(receivers.len()) } else { 0 };
        Self { permille: u32::try_from(permille).unwrap_or(0), groups: Some((groups, receivers)), ..Self::default() }
    }

    pub fn each(receivers: BTreeSet<WorkerId>) -> Self {
        Self { groups: Some((vec![], receivers)), is_tailored: true, ..Self::default() }
    }

    /// Keeps the announcement from these workers, which could not bid.
    pub fn sparing(self, workers: impl Iterator<Item = WorkerId>) -> Self {
        Self { mixed: workers.map(wire::group).collect(), ..self }
    }

    /// Where the announcement is published.
    pub fn audiences(&self) -> Vec<Audience> {
        let Some((groups, receivers)) = &self.groups else { return vec![Audience::Everyone] };
        let whole = groups.iter().filter(|group| !self.mixed.contains(group)).map(|group| Audience::Group(*group));
        let single = receivers.iter().filter(|worker| self.mixed.contains(&wire::group(**worker)));
        whole.chain(single.map(|worker| Audience::Worker(*worker))).collect()
    }

    pub fn includes(&self, worker: WorkerId, term: u64, seq: u64) -> bool {
        let hears = self.groups.as_ref().is_none_or(|(_, receivers)| receivers.contains(&worker));
        hears && wire::is_asked(worker, term, seq, self.permille)
    }

    /// How many workers receive it, out of `all`.
    pub fn count(&self, all: usize) -> usize {
        self.groups.as_ref().map_or(all, |(_, receivers)| receivers.len())
    }

    /// The first group for the next round.
    pub fn next(&self, first: u8) -> u8 {
        let last = self.groups.as_ref().and_then(|(groups, _)| groups.last());
        last.map_or(first, |last| (last + 1) % wire::GROUPS)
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

    fn workers(count: u32) -> Vec<WorkerId> {
        (0..count).map(|n| PeerId(ciro_domain::Digest::of(&n.to_be_bytes()).0)).collect()
    }

    /// How many of `count` workers receive a round, and how many of these must answer.
    fn asked(count: u32, jobs: usize, rounds_without_bids: u32) -> (usize, usize) {
        let workers = workers(count);
        let asked = Recipients::among(workers.len(), &workers, 0, jobs, rounds_without_bids);
        let answering = workers.iter().filter(|worker| asked.includes(**worker, 3, 9)).count();
        (asked.count(workers.len()), answering)
    }

    #[test]
    fn few_workers_are_all_asked_and_of_many_a_few_groups() {
        assert_eq!([asked(0, 0, 0), asked(3, 1, 0)], [(0, 0), (3, 3)]);
        assert_eq!(asked(40, 1, 0), (40, 40), "nearly all anyway");
        assert_eq!(asked(500, 512, 0), (500, 500));
        for (jobs, wanted) in [(1, 32), (50, 50), (400, 400)] {
            let (receivers, answering) = asked(1_000, jobs, 0);
            assert!((wanted..wanted + 60).contains(&receivers), "{jobs} jobs: {receivers} receive it");
            assert!((wanted * 3 / 4..wanted * 3 / 2).contains(&answering), "{jobs} jobs: {answering} answer");
        }
        let (receivers, answering) = asked(20_000, 1, 0);
        assert!(receivers < 800 && (16..64).contains(&answering), "of {receivers} that receive it {answering} answer");
    }

    #[test]
    fn groups_take_turns_and_whom_the_leader_is_not_connected_to_is_asked_when_these_want_nothing() {
        let all = workers(1_000);
        let (mut first, mut heard) = (0, BTreeSet::new());
        for _ in 0..32 {
            let asked = Recipients::among(1_000, &all, first, 1, 0);
            first = asked.next(first);
            heard.extend(asked.groups.expect("a share").1);
        }
        assert_eq!(heard.len(), 1_000);
        let (near, far) = all.split_at(500);
        for (jobs, rounds_without_bids) in [(1, 0), (900, 0), (900, 1)] {
            let asked = Recipients::among(1_000, near, 0, jobs, rounds_without_bids);
            assert!(!far.iter().any(|worker| asked.includes(*worker, 1, 1)));
        }
        assert_eq!(Recipients::among(1_000, near, 0, 900, 2), Recipients::default());
        let (groups, receivers) = Recipients::among(1_000, &all, 9, 1, 9).groups.expect("one copy for each is enough");
        assert_eq!((groups.len(), receivers.len()), (usize::from(wire::GROUPS), 1_000));
    }

    #[test]
    fn a_worker_of_another_job_type_gets_no_announcement() {
        let [alone, beside, other] = [1, 2, 2 + wire::GROUPS].map(|n| ciro_domain::PeerId([n; 32]));
        let asked = Recipients::among(2, &[alone, beside], 0, 1, 0).sparing([other].into_iter());
        assert_eq!(asked.audiences(), [Audience::Group(1), Audience::Worker(beside)]);
        assert_eq!(Recipients::among(2, &[alone], 0, 1, 0).audiences(), [Audience::Everyone], "one is not connected");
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
    fn for_a_job_that_found_nobody_more_are_asked_until_it_is_everybody() {
        let receivers = [0, 1, 2, 3, u32::MAX].map(|times| asked(1_000, 1, times).0);
        assert!(receivers.windows(2).all(|pair| pair[0] < pair[1] || pair[0] == 1_000), "{receivers:?}");
        assert_eq!(receivers[3..], [1_000, 1_000]);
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
