//! Plans the market's rounds: which jobs a round names, which workers it asks, and who wins.
//!
//! Pure logic without a clock; [`crate::market`] does the waiting and sending. What is
//! remembered between rounds only avoids repetition: a new leader starts without it.
//!
//! A round names at most [`JOBS_PER_SLOT`] jobs per free slot and one per free waiting slot, in the order of the queue. A job that
//! was announced and got no valid bid is *unwanted*: it backs off for a moment, so that it does not occupy the
//! market; a worker that joins or returns ends this. A job whose bidders have no room left does not back off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::auction::{Bid, Win};
use ciro_domain::matching::Class;
use ciro_domain::queue::ScanCursor;
use ciro_domain::resources::Room;
use ciro_domain::worker::Worker;
use ciro_domain::{Job, JobId, Price, State, Timestamp, WorkerId};

use super::backfill::Backfill;
use super::bid_signatures::VerifiedBids;
use super::fanout::{CongestionWindow, Recipients, ResponseRate, widened};
use super::far_bids::{self, Reservations};
use super::holders::Holders;
use super::newcomers::NewcomerTrials;
use super::pending_awards::PendingAwards;
use super::redundancy::RedundancyGate;
use super::room::{FreeWorker, free_worker};
use super::round::{Round, able, kinds, runs_any};
use super::tailoring::Tailor;
use super::vetting::Vetting;
use super::waiting::{Awaited, Passes};
use super::waiting_slots::Offers;

/// Back-off of an unwanted job, doubled each time up to the longest.
const BACKOFF_FIRST: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Jobs that are announced per free slot; more choice makes better matches.
const JOBS_PER_SLOT: usize = 2;

/// Most pairs of class and worker, and most jobs, that one round checks. Classes that fit no worker and unwanted
/// jobs back off, so the next round sees others. If there are still more jobs, every other round continues
/// behind them.
const CHECKS_MAX: usize = 20_000;

/// Most classes whose back-off is remembered. Others are checked in every round.
const CLASSES_MAX: usize = 10_000;

/// Number of jobs in back-off above which a scan for others takes long.
const BACKOFFS_MANY: usize = 10_000;

/// Back-off of a class that fits no worker with room. A worker that gets room ends it.
const BACKOFF_UNFIT: Duration = Duration::from_secs(1);

/// Input of the planner besides the state.
pub(crate) struct PlannerInput<'a> {
    pub now: Instant,
    /// The log's clock.
    pub at: Timestamp,
    /// Workers with a recent heartbeat.
    pub fresh: &'a BTreeSet<WorkerId>,
    pub pending_awards: &'a PendingAwards,
    pub offline_after: Duration,
    pub announced_max: usize,
    /// Whether this leader has a connection to a worker.
    pub connected: &'a dyn Fn(WorkerId) -> bool,
    pub is_far: &'a dyn Fn(WorkerId) -> bool,
    /// Whether the process of an offline worker is known to have ended.
    pub has_ended: &'a dyn Fn(WorkerId) -> bool,
}

impl PlannerInput<'_> {
    /// Whether an award of the job is under way, or the job waits for a bid or for its offline worker.
    fn is_taken(&self, state: &State, job: &Job) -> bool {
        self.pending_awards.holds(state, job.id) || job.waits_for_worker(self.at, self.has_ended)
    }
}

#[derive(Default)]
pub(crate) struct RoundPlanner {
    /// Unwanted jobs.
    backoffs: BTreeMap<JobId, Backoff>,
    /// Classes of jobs that fitted no worker with room, and until when they back off. Jobs of one class have the same
    /// requirements.
    unfit: BTreeMap<Class, Instant>,
    /// The worker that last fitted a class. It is checked first, so that a class that fits costs a single check.
    fitted: BTreeMap<Class, WorkerId>,
    /// Workers that got room since all classes were checked: classes in back-off are tested against these alone.
    with_new_room: BTreeSet<WorkerId>,
    /// The class at which the next scan begins: above 0 if the last scan used up its checks before it saw all classes.
    first_class: Class,
    /// Where a scan of the jobs was cut short. Every other round continues there, so that the jobs at the head of the
    /// queue have their turn as well. `continued`: the last round did.
    cut_at: ScanCursor,
    continued: bool,
    /// Workers that accepted jobs recently, with or without room, and when they last did.
    seen: BTreeMap<WorkerId, Instant>,
    /// The room of the workers that had any in the last scan, and whether they were set aside.
    with_room: BTreeMap<WorkerId, (Room, bool)>,
    /// Whether the last scan saw a job that needs more than a slot.
    has_large: bool,
    pub backfill: Backfill,
    pub offers: Offers,
    slots: u32,
    trials: NewcomerTrials,
    holders: Holders,
    passes: Passes,
    pub(super) tailor: Tailor,
    /// The first group of workers for the next round.
    first_group: u8,
    congestion_window: CongestionWindow,
}

/// Outcome of a round.
pub(crate) struct RoundResult {
    pub wins: Vec<Win>,
    /// All bids but those above what their jobs offer, which are in `overpriced`.
    pub bids: Vec<Bid>,
    pub overpriced: Vec<Bid>,
}

/// The back-off of an unwanted job.
struct Backoff {
    until: Instant,
    /// Length of this back-off; the next one is twice as long.
    length: Duration,
    /// Rounds that found no bidder for the job. Only rounds that most workers answered in time count: others say too
    /// little to justify asking more workers.
    rounds_without_bids: u32,
    /// The price that the job offered at most. When it offers more, the back-off ends.
    ceiling: Option<Price>,
}

impl Backoff {
    fn is_over(&self, job: &Job, now: Instant, at: Timestamp) -> bool {
        self.until <= now || job.ceiling(at) > self.ceiling
    }
}

impl RoundPlanner {
    /// Plans the next round.
    pub fn plan(&mut self, state: &State, input: &PlannerInput<'_>) -> Round {
        let (now, at) = (input.now, input.at);
        let able: Vec<&Arc<Worker>> = able(state, input.fresh).collect();
        let near = able.iter().filter(|worker| !(input.is_far)(worker.id));
        self.slots = near.map(|worker| worker.capabilities.max_parallel_jobs).fold(0, u32::saturating_add);
        self.notice_joined(able.iter().map(|worker| worker.id), now, input.offline_after);
        self.forget(state, now);
        let taken = input.pending_awards.taken_or_reserved(state);
        self.offers.retain(input.fresh);
        let free = |it: &Arc<Worker>| {
            let taken = taken.get(&it.id).copied().unwrap_or_default();
            Some((it.id, free_worker(state, it, taken, self.offers.of(it))?))
        };
        let mut free_workers: BTreeMap<WorkerId, FreeWorker> = able.iter().copied().filter_map(free).collect();
        self.backfill.review(state, &able, &mut free_workers, (now, at));
        self.notice_new_room(&free_workers);
        let mut vetting = Vetting::of(state, &able, &taken);
        let passes = std::mem::take(&mut self.passes);
        let awaited = Awaited::new(state, &able, &vetting, &passes);
        let jobs = self.pick(state, &awaited, &free_workers, input);
        vetting.limits = jobs.iter().filter_map(|job| Some((job.id, awaited.limit(job)?))).collect();
        self.passes = passes;
        if std::mem::take(&mut self.has_large) && !jobs.is_empty() {
            let mut gate = RedundancyGate::among(&able);
            let is_open = |job: &Job| !input.is_taken(state, job) && gate.may_go_on(job);
            self.backfill.protect(state, &jobs, &mut free_workers, (now, at), is_open);
        }
        let times = |job: &Arc<Job>| self.backoffs.get(&job.id).map_or(0, |backoff| backoff.rounds_without_bids);
        let rounds_without_bids = jobs.iter().map(times).max().unwrap_or(0);
        let kinds = kinds(&jobs);
        let (bidders, others): (Vec<&Arc<Worker>>, Vec<_>) = able.iter().partition(|worker| runs_any(worker, &kinds));
        let mut bidders: Vec<WorkerId> =
            bidders.iter().map(|it| it.id).filter(|id| free_workers.contains_key(id)).collect();
        let (all, wanted) = (bidders.len(), self.congestion_window.bidders(jobs.len()));
        bidders.retain(|worker| (input.connected)(*worker));
        let asked = Recipients::among(all, &bidders, self.first_group, wanted, rounds_without_bids)
            .sparing(others.iter().map(|worker| worker.id));
        let compared = jobs.iter().filter(|job| job.redundancy() > 1).flat_map(|job| &job.runs);
        let involved = compared.filter_map(|run| state.worker(run.award.worker).cloned()).collect();
        let mut round = Round { at, jobs, free_workers, involved, asked, vetting };
        self.tailor.tailor(&mut round, state, widened(wanted, rounds_without_bids), input.connected);
        round
    }

    /// Ends all back-offs if a worker joined or returned, since it may want jobs that the others did not.
    fn notice_joined(&mut self, able: impl Iterator<Item = WorkerId>, now: Instant, forgotten: Duration) {
        self.seen.retain(|_, at| now.saturating_duration_since(*at) <= forgotten);
        for worker in able {
            if self.seen.insert(worker, now).is_none() {
                self.backoffs.clear();
            }
        }
    }

    /// Notes workers that have more room than before: they may fit classes that the others do not.
    fn notice_new_room(&mut self, free_workers: &BTreeMap<WorkerId, FreeWorker>) {
        let has_grown = |free: &&FreeWorker| {
            let before = self.with_room.get(&free.worker.id);
            before.is_none_or(|(room, aside)| !room.covers(free.free()) || *aside != free.set_aside.is_some())
        };
        self.with_new_room.extend(free_workers.values().filter(has_grown).map(|free| free.worker.id));
        self.with_room = free_workers.iter().map(|(id, free)| (*id, (free.free(), free.set_aside.is_some()))).collect();
    }

    /// Forgets back-offs that ended long ago. While there are few, those of waiting jobs are kept: in a long queue of
    /// unwanted jobs the first would otherwise count as new before the last had its turn.
    fn forget(&mut self, state: &State, now: Instant) {
        self.passes.forget(state);
        let few = self.backoffs.len() <= CHECKS_MAX;
        let waits = |id| state.job(id).is_some_and(|job| job.needs_run());
        self.backoffs.retain(|id, backoff| backoff.until + backoff.length > now || (few && waits(*id)));
    }

    /// The first jobs in the queue that fit a worker with room. Classes that fit none back off.
    fn pick(
        &mut self,
        state: &State,
        awaited: &Awaited<'_>,
        free_workers: &BTreeMap<WorkerId, FreeWorker>,
        input: &PlannerInput<'_>,
    ) -> Vec<Arc<Job>> {
        let (now, at, has_large) = (input.now, input.at, &mut self.has_large);
        let jobs_for = |free: &FreeWorker| free.room as usize * JOBS_PER_SLOT + free.free_waiting_slots() as usize;
        let limit = free_workers
            .values()
            .map(jobs_for)
            .sum::<usize>()
            .min(input.announced_max)
            .min(self.congestion_window.jobs());
        if limit == 0 {
            return Vec::new();
        }
        let (backoffs, mut gate) = (&self.backoffs, RedundancyGate::among(awaited.able));
        let (unfit, fitted, with_new_room) = (&mut self.unfit, &mut self.fitted, &self.with_new_room);
        let (mut checks_left, first_class, mut first_unchecked) = (CHECKS_MAX, self.first_class, None);
        let class_fits = |class, example: &Job| {
            *has_large |= example.spec.needs_more_than_a_slot();
            let suits = |free: &FreeWorker| free.suits(example, at) && awaited.accepts_for_class(example, &free.worker);
            if fitted.get(&class).and_then(|worker| free_workers.get(worker)).is_some_and(suits) {
                checks_left = checks_left.saturating_sub(1);
                return true;
            }
            let backs_off = unfit.get(&class).is_some_and(|until| *until > now);
            if class < first_class || (backs_off && with_new_room.is_empty()) {
                return false;
            }
            if checks_left == 0 {
                first_unchecked.get_or_insert(class);
                return false;
            }
            let candidates = free_workers.iter().filter(|(worker, _)| !backs_off || with_new_room.contains(worker));
            let mut tried = 0;
            let found = candidates.inspect(|_| tried += 1).find(|(_, free)| suits(free)).map(|(worker, _)| *worker);
            checks_left = checks_left.saturating_sub(tried);
            if let Some(worker) = found {
                unfit.remove(&class);
                if fitted.len() < CLASSES_MAX || fitted.contains_key(&class) {
                    fitted.insert(class, worker);
                }
            } else if !backs_off && unfit.len() < CLASSES_MAX {
                unfit.insert(class, now + BACKOFF_UNFIT);
            }
            found.is_some()
        };
        let is_due = |job: &Job| backoffs.get(&job.id).is_none_or(|backoff| backoff.is_over(job, now, at));
        let has_bidder = |job: &Job| has_uninvolved(job, free_workers) && awaited.has_room(job, free_workers);
        let wanted = |job: &Job| is_due(job) && has_bidder(job) && !input.is_taken(state, job) && gate.may_go_on(job);
        self.continued = !self.continued && !self.cut_at.is_empty();
        let cut_at = if self.continued { std::mem::take(&mut self.cut_at) } else { ScanCursor::default() };
        let mut serving = state.serving(at, class_fits, wanted).within(CHECKS_MAX).since(cut_at);
        // Unwanted jobs stay at the head of their clients' queues: they get at most half of the round.
        let mut unwanted_left = limit.div_ceil(2);
        let has_share = |job: &&Arc<Job>| {
            let is_unwanted = backoffs.contains_key(&job.id);
            let takes = !is_unwanted || unwanted_left > 0;
            unwanted_left -= usize::from(is_unwanted && takes);
            takes
        };
        let jobs = serving.by_ref().filter(has_share).take(limit).cloned().collect();
        let cut_at = serving.cursor();
        if self.cut_at.is_empty() {
            self.cut_at = cut_at;
        }
        if first_unchecked.is_none() && first_class == 0 {
            self.with_new_room.clear();
        }
        if self.fitted.len() >= CLASSES_MAX {
            self.fitted.clear();
        }
        self.first_class = first_unchecked.unwrap_or_default();
        self.unfit.retain(|_, until| *until > now);
        jobs
    }

    /// Records that a round was announced. Returns how many workers receive it.
    pub fn announced(&mut self, asked: &Recipients) -> usize {
        self.first_group = asked.next(self.first_group);
        asked.count(self.seen.len())
    }

    /// The jobs that wait for one of the `awaited` workers. `bids` include their expected ones.
    pub fn reserve(
        &self,
        round: &Round,
        mut bids: Vec<Bid>,
        awaited: &BTreeSet<WorkerId>,
        now: Instant,
    ) -> Reservations {
        round.split_overpriced(&mut bids);
        round.drop_unusable_bids(&mut bids);
        self.holders.prefer(round, &mut bids, now);
        self.trials.clone().hold_trial(round, &mut bids, now);
        far_bids::reserve(round, &bids, awaited)
    }

    /// Records how well a round with this many jobs was answered.
    pub fn learn(&mut self, jobs: usize, response_rate: ResponseRate) {
        self.congestion_window.learn(jobs, response_rate);
    }

    /// Decides a round's jobs: picks the winners and starts back-offs. `blame` is called with workers that did not sign their
    /// bids.
    pub fn close(
        &mut self,
        round: &Round,
        mut bids: Vec<Bid>,
        answers: &BTreeMap<WorkerId, proto::Bids>,
        response_rate: ResponseRate,
        now: Instant,
        blame: &mut dyn FnMut(WorkerId),
    ) -> RoundResult {
        let overpriced = round.split_overpriced(&mut bids);
        round.drop_unusable_bids(&mut bids);
        let left_out = self.holders.prefer(round, &mut bids, now);
        self.trials.hold_trial(round, &mut bids, now);
        let mut wins = award(round, &mut bids, answers, blame);
        for win in &mut wins {
            win.evidence.left_out = left_out.get(&win.job).map_or(0, |count| u8::try_from(*count).unwrap_or(u8::MAX));
        }
        self.holders.note(round, &wins, now);
        self.passes.count(round, answers, &bids, &wins);
        self.update_backoffs(round, &bids, &wins, response_rate, now);
        RoundResult { wins, bids, overpriced }
    }

    /// Starts or extends the back-offs of unwanted jobs, and ends those of the others.
    fn update_backoffs(
        &mut self,
        round: &Round,
        bids: &[Bid],
        wins: &[Win],
        response_rate: ResponseRate,
        now: Instant,
    ) {
        // A job with a valid bid has won, or the room went to other jobs.
        let wanted = round.with_valid_bids(bids.iter());
        let is_usable = |free: &&FreeWorker| round.jobs.iter().any(|job| round.vetting.accepts(job, &free.worker));
        let room_left =
            round.free_workers.values().filter(is_usable).map(|free| free.room as usize).sum::<usize>() > wins.len();
        for job in &round.jobs {
            if wanted.contains(&job.id) || !room_left {
                self.backoffs.remove(&job.id);
                continue;
            }
            if response_rate == ResponseRate::Hardly {
                continue;
            }
            let last = self.backoffs.get(&job.id);
            let length = last.map_or(BACKOFF_FIRST, |backoff| (backoff.length * 2).min(BACKOFF_MAX));
            let rounds_without_bids = last.map_or(0, |backoff| backoff.rounds_without_bids)
                + u32::from(response_rate == ResponseRate::InTime);
            let backoff = Backoff { until: now + length, length, rounds_without_bids, ceiling: job.ceiling(round.at) };
            self.backoffs.insert(job.id, backoff);
        }
    }

    /// Whether so many jobs back off that a scan for others takes long.
    pub fn takes_long(&self) -> bool {
        self.backoffs.len() > BACKOFFS_MANY
    }

    /// Slots, free or taken, of all near workers that accept jobs.
    pub fn slots(&self) -> u32 {
        self.slots
    }

    /// Whether a job got no valid bid when it was last announced.
    pub fn was_unwanted(&self, job: JobId) -> bool {
        self.backoffs.contains_key(&job)
    }
}

/// Whether one of the workers has no run of the job.
fn has_uninvolved(job: &Job, free_workers: &BTreeMap<WorkerId, FreeWorker>) -> bool {
    job.spec.redundancy <= 1 || free_workers.keys().any(|worker| !job.has_worker(*worker))
}

/// Awards the jobs, and attaches to each award the winner's signature of its bid. Only winners' signatures are checked;
/// a worker without a valid one is excluded, and the round is awarded again.
fn award(
    round: &Round,
    bids: &mut Vec<Bid>,
    answers: &BTreeMap<WorkerId, proto::Bids>,
    blame: &mut dyn FnMut(WorkerId),
) -> Vec<Win> {
    let mut signed = BTreeMap::new();
    loop {
        let mut wins = round.award(bids);
        let mut forgers = BTreeSet::new();
        for win in &mut wins {
            let answer = signed.entry(win.worker).or_insert_with(|| VerifiedBids::check(win.worker, answers));
            win.evidence.proof = answer.as_ref().and_then(|answer| answer.proof(win)).map(Box::new);
            if win.evidence.proof.is_none() {
                forgers.insert(win.worker);
            }
        }
        if forgers.is_empty() {
            return wins;
        }
        bids.retain(|bid| !forgers.contains(&bid.worker));
        forgers.into_iter().for_each(&mut *blame);
    }
}

#[cfg(test)]
mod tests;
