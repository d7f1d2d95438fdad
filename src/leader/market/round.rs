//! One round of the market: the announced jobs, the workers that can win them, and their answers.
//!
//! Pure logic: [`crate::market`] does the waiting and sending.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::jobs::resources::Room;
use ciro_domain::market::auction::{self, Bid, Bidder, Win};
use ciro_domain::market::refusal::AwardRefusal;
use ciro_domain::market::unplaced::{GoingPrice, UnplacedRound, lost};
use ciro_domain::workers::matching::may_win;
use ciro_domain::workers::worker::Worker;
use ciro_domain::{Digest, Job, JobId, State, Timestamp, WorkerId};

use super::awards::{Awards, Dropped};
use super::fanout::Recipients;
use super::going_price::Groups;
use super::pauses::Idle;
use super::purses::Purses;
use super::resource_wins;
use super::room::FreeWorker;
use super::vetting::Vetting;
use super::waiting_slots;
use crate::BidMessage;

/// While awards are being committed, a round is opened only if one in `ROOM_MIN_SHARE` slots of the workers with room
/// is free, or `ROOM_ENOUGH` slots.
const ROOM_MIN_SHARE: u32 = 8;
const ROOM_ENOUGH: u32 = 64;

/// Most bytes of framing for one job in an announcement.
const FIELD_BYTES: usize = 8;

/// The jobs and workers of one round.
pub(crate) struct Round {
    /// The log's clock when the round was opened. The price that a job offers depends on it.
    pub at: Timestamp,
    pub jobs: Vec<Arc<Job>>,
    pub free_workers: BTreeMap<WorkerId, FreeWorker>,
    /// Workers that already run one of the jobs, or have returned a result for it.
    pub involved: Vec<Arc<Worker>>,
    pub asked: Recipients,
    pub vetting: Vetting,
    pub groups: Groups,
    pub purses: Purses,
}

/// The types of these jobs.
pub(super) fn kinds(jobs: &[Arc<Job>]) -> BTreeSet<&str> {
    jobs.iter().map(|job| job.spec.kind.as_str()).collect()
}

pub(super) fn runs_any(worker: &Worker, kinds: &BTreeSet<&str>) -> bool {
    worker.capabilities.job_types.iter().any(|kind| kinds.contains(kind.as_str()))
}

impl Round {
    /// The awards of waiting slots come last: the log would count them against the free slots.
    pub(crate) fn award(&self, bids: &[Bid]) -> Awards {
        let jobs: Vec<&Job> = self.jobs.iter().map(AsRef::as_ref).collect();
        let mut awards = Awards { wins: auction::award(&jobs, bids, &self.bidders()), dropped: Dropped::default() };
        resource_wins::keep_within_resources(&self.jobs, &self.free_workers, bids, self.at, &mut awards);
        awards.wins.extend(waiting_slots::award(&self.jobs, &self.free_workers, bids, &awards.wins));
        self.purses.limit(&self.free_workers, &mut awards);
        if self.vetting.earned.limits_any() {
            self.keep_within_earned_slots(&mut awards);
        }
        awards
    }

    fn keep_within_earned_slots(&self, awards: &mut Awards) {
        let (jobs, mut earned) = (self.jobs_by_id(), self.vetting.earned.clone());
        awards.drop_by(|win| {
            let Some((job, free)) = jobs.get(&win.job).zip(self.free_workers.get(&win.worker)) else {
                return Some(AwardRefusal::NoRoom);
            };
            let refusal = self.vetting.limits.get(&job.id).and_then(|limit| limit.refusal(job, &free.worker, &earned));
            if refusal.is_none() {
                earned.take(&free.worker, 1);
            }
            refusal
        });
    }

    /// Whether a tailored round tells the worker of the job.
    pub(super) fn offers(&self, job: &Job, worker: &Worker) -> bool {
        self.vetting.could_run(job, worker) && self.vetting.accepts(job, worker)
    }

    fn jobs_by_id(&self) -> BTreeMap<JobId, &Arc<Job>> {
        self.jobs.iter().map(|job| (job.id, job)).collect()
    }

    /// Why the round need not be announced, if so. `awarding`: awards of earlier rounds are being committed.
    pub(crate) fn obstacle(&self, awarding: bool) -> Option<Idle> {
        match (self.free_workers.is_empty(), self.jobs.is_empty()) {
            (true, _) => Some(Idle::NoRoom),
            (_, true) => Some(Idle::NoMatch),
            _ => (awarding && !self.is_worthwhile()).then_some(Idle::NoRoom),
        }
    }

    /// The number of free slots, if there are more jobs than that.
    pub(super) fn scarce_slots(&self) -> Option<u32> {
        let room = self.room();
        (self.jobs.len() > room as usize).then_some(room)
    }

    fn room(&self) -> u32 {
        self.free_workers.values().map(|free| free.room + free.free_waiting_slots()).fold(0, u32::saturating_add)
    }

    /// Whether a round is worth its cost while awards are being committed: after that more slots may be free.
    fn is_worthwhile(&self) -> bool {
        let slots = self.free_workers.values().map(|free| free.worker.capabilities.max_parallel_jobs);
        let all = slots.fold(0, u32::saturating_add);
        self.room() >= (all / ROOM_MIN_SHARE).min(ROOM_ENOUGH)
    }

    pub(super) fn bidders(&self) -> BTreeMap<WorkerId, Bidder<'_>> {
        let involved = self.involved.iter().map(|worker| (worker.id, Bidder { worker, room: 0 }));
        let free = self.free_workers.iter().map(|(id, free)| (*id, Bidder { worker: &free.worker, room: free.room }));
        // For a worker in both, the entry with room is kept.
        involved.chain(free).collect()
    }

    /// Removes the jobs that have changed since the announcement, and the room that was taken since. `taken`: the room
    /// of uncommitted awards.
    pub(super) fn update(&mut self, state: &State, taken: &BTreeMap<WorkerId, Room>) {
        self.jobs.retain(|job| state.job(job.id).is_some_and(|now| now.attempt == job.attempt && now.needs_attempt()));
        for (id, free) in &mut self.free_workers {
            let taken = taken.get(id).copied().unwrap_or_default();
            self.vetting.earned.catch_up(&free.worker, (state.held_count(&free.worker) + taken.slots).into());
            match state.worker(*id).map(|worker| FreeWorker::of(state, worker, taken)) {
                Some(now) => {
                    (free.room, free.waiting, free.resources) = (now.room.min(free.room), now.waiting, now.resources)
                }
                None => (free.room, free.waiting_slots) = (0, 0),
            }
        }
    }

    /// The jobs for which one of `bids` could win if its worker had a free slot.
    pub(super) fn with_valid_bids<'a>(&self, bids: impl Iterator<Item = &'a Bid>) -> BTreeSet<JobId> {
        let jobs = self.jobs_by_id();
        let is_valid = |bid: &&Bid| {
            let both = jobs.get(&bid.job).zip(self.free_workers.get(&bid.worker));
            both.is_some_and(|(job, free)| auction::is_valid(job, bid, &Bidder { worker: &free.worker, room: 1 }))
        };
        bids.filter(is_valid).map(|bid| bid.job).collect()
    }

    /// Whether one of these workers of the round meets the job's requirements.
    pub(super) fn fits_any(&self, job: &Job, workers: &BTreeSet<WorkerId>) -> bool {
        let mut workers = workers.iter().filter_map(|worker| self.free_workers.get(worker));
        workers.any(|free| !job.has_worker(free.worker.id) && may_win(&job.spec, &free.worker, None))
    }

    pub(crate) fn details(&self, state: &State) -> Vec<JobDetails> {
        self.jobs.iter().map(|job| JobDetails::of(state, job)).collect()
    }

    /// The jobs as announced, each with its details, in `room` bytes. Jobs that do not fit are removed from the round.
    /// Jobs that were `unwanted` before take at most half, so that a few with long texts do not keep others out.
    pub(crate) fn announced(
        &mut self,
        details: Vec<JobDetails>,
        mut room: usize,
        unwanted: impl Fn(JobId) -> bool,
    ) -> Vec<proto::OpenJob> {
        let (mut room_again, mut announced) = (room / 2, Vec::with_capacity(self.jobs.len()));
        for (job, details) in std::mem::take(&mut self.jobs).into_iter().zip(details) {
            let open = details.announced(&job, self.at);
            let size = prost::Message::encoded_len(&open) + FIELD_BYTES;
            let again = if unwanted(job.id) { size } else { 0 };
            if size <= room && again <= room_again {
                (room, room_again) = (room - size, room_again - again);
                announced.push(open);
                self.jobs.push(job);
            }
        }
        announced
    }

    /// The workers that will answer: those that are asked and run one of the job types.
    pub(crate) fn awaited(&self) -> BTreeSet<WorkerId> {
        let kinds = kinds(&self.jobs);
        let asked = |worker| self.asked.includes(worker);
        let hears_of_a_job = |worker: &Worker| match self.asked.is_tailored {
            true => self.jobs.iter().any(|job| self.offers(job, worker)),
            false => runs_any(worker, &kinds),
        };
        let awaited = self.free_workers.iter().filter(|(id, free)| asked(**id) && hears_of_a_job(&free.worker));
        awaited.map(|(id, _)| *id).collect()
    }

    /// Why the jobs that stayed open found no worker. `waits` has those that wait for a cheaper one.
    pub(crate) fn unplaced<'a>(
        &self,
        wins: &[Win],
        bids: impl Iterator<Item = (&'a Bid, AwardRefusal)>,
        waits: &BTreeMap<JobId, GoingPrice>,
        answers: usize,
    ) -> Vec<(JobId, UnplacedRound)> {
        let mut open: BTreeMap<JobId, Vec<_>> = self.jobs.iter().map(|job| (job.id, Vec::new())).collect();
        for win in wins {
            open.remove(&win.job);
        }
        for (bid, why) in bids {
            open.entry(bid.job).and_modify(|bids| bids.push((bid, why)));
        }
        let bidders = self.bidders();
        let noted = |job: &Arc<Job>| {
            let bids = open.remove(&job.id)?;
            let note = UnplacedRound {
                at: self.at,
                attempt: job.attempt.saturating_add(1),
                ceiling: job.ceiling(self.at),
                answers,
                bids: bids.len(),
                cheapest: lost(job, bids, &bidders),
                going_price: waits.get(&job.id).copied(),
            };
            Some((job.id, note))
        };
        self.jobs.iter().filter_map(noted).collect()
    }
}

/// The parts of a job's announcement that are read from the state.
#[derive(Clone, Default)]
pub(crate) struct JobDetails {
    /// The module that the payload names but does not contain.
    module: Option<Digest>,
    payment: proto::Payment,
}

impl JobDetails {
    pub(super) fn of(state: &State, job: &Job) -> Self {
        let module = state.payload(job.id).and_then(|payload| wire::wasm::named(payload));
        Self { module, payment: wire::payment(state, job) }
    }

    pub(super) fn announced(self, job: &Job, at: Timestamp) -> proto::OpenJob {
        let module = self.module.map(|digest| bytes::Bytes::copy_from_slice(&digest.0)).unwrap_or_default();
        proto::OpenJob { module, payment: Some(self.payment), ..wire::open_job(job, at) }
    }
}

/// Reason for ignoring an answer to a round that this leader never announced. Honest workers never send one.
pub(super) const INVENTED: &str = "never_announced";

/// Reason for ignoring an answer to an earlier round, unless that round waits for it.
pub(super) const LATE: &str = "late";

/// Whether an answer belongs to the last announced round, `seq` in `term`; else why not.
pub(crate) fn check_round(answer: &proto::Bids, term: u64, seq: u64) -> Result<(), &'static str> {
    match answer.seq.cmp(&seq) {
        _ if answer.term != term => Err("other_term"),
        Ordering::Less => Err(LATE),
        Ordering::Equal => Ok(()),
        Ordering::Greater => Err(INVENTED),
    }
}

/// The bids of one message. `None` if one names a job or attempt that was not announced, or a job twice.
pub(crate) fn parse(message: &BidMessage, announced: &BTreeMap<JobId, u32>, rtt_us: Option<u32>) -> Option<Vec<Bid>> {
    let mut named = BTreeSet::new();
    let bids = message.bids.bids.iter().map(|bid| {
        let bid = parse_bid(bid, message.worker, message.bids.load_permille, rtt_us)?;
        (announced.get(&bid.job) == Some(&bid.attempt) && named.insert(bid.job)).then_some(bid)
    });
    bids.collect()
}

pub(super) fn parse_bid(bid: &proto::Bid, worker: WorkerId, load_permille: u32, rtt_us: Option<u32>) -> Option<Bid> {
    let job = wire::job_id(&bid.job)?;
    let price = wire::price_from_bytes(&bid.price)?;
    let hourly_part = wire::price_from_bytes(&bid.hourly_part).filter(|part| *part <= price)?;
    let (attempt, expected_ms, bills) = (bid.attempt, bid.expected_ms, Default::default());
    Some(Bid { job, attempt, worker, price, hourly_part, expected_ms, load_permille, rtt_us, bills })
}

#[cfg(test)]
mod tests {
    use ciro_domain::Command;
    use ciro_domain::access::AccessCommand;
    use ciro_domain::testing::fixtures;

    use super::*;
    use crate::market::room::free_worker;

    const OPEN: JobId = JobId([1; 16]);

    fn message(bids: &[(JobId, u32)]) -> BidMessage {
        let bids = bids.iter().map(|(job, attempt)| proto::Bid {
            job: bytes::Bytes::copy_from_slice(&job.0),
            attempt: *attempt,
            price: bytes::Bytes::from_static(&[9]),
            ..Default::default()
        });
        BidMessage {
            worker: WorkerId::default(),
            bids: proto::Bids { room: 4, bids: bids.collect(), ..Default::default() },
        }
    }

    #[test]
    fn a_bid_for_an_announced_attempt_counts() {
        let bids = parse(&message(&[(OPEN, 3)]), &BTreeMap::from([(OPEN, 3)]), None).expect("valid bids");
        assert_eq!(bids.len(), 1);
        assert_eq!((bids[0].job, bids[0].attempt, bids[0].price.0), (OPEN, 3, 9));
    }

    #[test]
    fn an_answer_that_names_what_was_not_announced_is_refused() {
        let announced = BTreeMap::from([(OPEN, 3)]);
        assert_eq!(parse(&message(&[(OPEN, 2)]), &announced, None), None, "an attempt of long ago");
        assert_eq!(parse(&message(&[(JobId([2; 16]), 3)]), &announced, None), None, "a job nobody knows");
        assert_eq!(parse(&message(&[(OPEN, 3), (OPEN, 3)]), &announced, None), None, "twice the same job");
        let mut broken = message(&[(OPEN, 3)]);
        broken.bids.bids[0].price = bytes::Bytes::from_static(&[1; 17]);
        assert_eq!(parse(&broken, &announced, None), None, "a price that is no amount");
        (broken.bids.bids[0].price, broken.bids.bids[0].hourly_part) = (vec![8].into(), vec![9].into());
        assert_eq!(parse(&broken, &announced, None), None, "an hourly part above the price");
    }

    #[test]
    fn only_a_round_that_was_never_announced_is_held_against_who_answers_it() {
        let answer = |term, seq| check_round(&proto::Bids { term, seq, ..Default::default() }, 3, 70);
        assert_eq!(answer(3, 70), Ok(()));
        assert_eq!(answer(3, 69), Err("late"));
        assert_eq!(answer(3, 71), Err(INVENTED));
        // Rounds of other leaders, earlier or later, are unknown here.
        assert_eq!([answer(2, 99), answer(4, 1)], [Err("other_term"); 2]);
    }

    #[test]
    fn a_round_that_is_not_announced_says_what_it_lacks() {
        let state = fixtures::state(WorkerId::default(), 16, [OPEN], vec![]);
        let open = vec![Arc::clone(state.job(OPEN).expect("the sample's job"))];
        let obstacle = |jobs: &[Arc<Job>], slots, awarding| {
            let taken = Room { slots, ..Room::default() };
            let free = |worker: &Arc<Worker>| Some((worker.id, free_worker(&state, worker, taken, 0)?));
            let free_workers = state.workers().filter_map(free).collect();
            let round = Round {
                at: state.now(),
                jobs: jobs.to_vec(),
                free_workers,
                involved: vec![],
                asked: Recipients::default(),
                vetting: Vetting::default(),
                groups: Groups::default(),
                purses: Purses::default(),
            };
            round.obstacle(awarding)
        };
        assert_eq!(obstacle(&open, 16, false), Some(Idle::NoRoom));
        assert_eq!(obstacle(&[], 0, false), Some(Idle::NoMatch));
        assert_eq!([obstacle(&open, 15, false), obstacle(&open, 14, true)], [None; 2]);
        assert_eq!(obstacle(&open, 15, true), Some(Idle::NoRoom), "more slots may be free in a moment");
    }

    #[test]
    fn a_worker_that_is_no_longer_admitted_gets_no_new_jobs() {
        let worker = WorkerId::default();
        let [close, dismiss] =
            [AccessCommand::CloseAdmission, AccessCommand::DismissWorker { worker }].map(Command::Access);
        let able = |after| {
            let state = fixtures::state(worker, 1, [OPEN], after);
            state.workers().filter(|worker| crate::market::fleet::accepts_jobs(&state, worker)).count()
        };
        assert_eq!(able(vec![close.clone()]), 1, "closing a cluster admits the present workers");
        assert_eq!(able(vec![close, dismiss]), 0);
    }

    #[test]
    fn a_worker_before_the_floor_gets_no_new_jobs_until_it_is_upgraded() {
        let worker = WorkerId::default();
        let known = fixtures::state(worker, 1, [], vec![]).worker(worker).cloned().unwrap();
        for (version, is_able) in [("0.6.0", false), ("0.7.0", true)] {
            let (capabilities, location) = (known.capabilities.clone().into(), known.location.clone());
            let register = Command::RegisterWorker { worker, capabilities, location, version: version.to_owned() };
            let state = fixtures::state(worker, 1, [OPEN], vec![register]);
            assert_eq!(crate::market::fleet::accepts_jobs(&state, state.worker(worker).unwrap()), is_able);
        }
    }

    #[test]
    fn an_answer_without_bids_is_an_answer() {
        assert_eq!(parse(&message(&[]), &BTreeMap::new(), None), Some(vec![]));
    }

    #[test]
    fn long_jobs_that_nobody_wants_leave_half_of_an_announcement_to_others() {
        let ids = || (0..20).map(|n| JobId([n; 16]));
        let state = fixtures::state(WorkerId::default(), 1, ids(), vec![]);
        let long = |id| {
            let mut job = Job::clone(state.job(id).expect("the sample's job"));
            job.spec.requirements.required_frameworks = vec!["x".repeat(1_000)];
            // Workers do not read these, so they are not announced.
            job.spec.requirements.preferred_regions = vec!["y".repeat(1_000)];
            Arc::new(job)
        };
        let (jobs, free_workers, involved) = (ids().map(long).collect(), BTreeMap::new(), vec![]);
        let mut round = Round {
            at: state.now(),
            jobs,
            free_workers,
            involved,
            asked: Recipients::default(),
            vetting: Vetting::default(),
            groups: Groups::default(),
            purses: Purses::default(),
        };
        let told = round.announced(vec![JobDetails::default(); 20], 9_000, |job| job.0[0] < 10);
        let named: Vec<u8> = round.jobs.iter().map(|job| job.id.0[0]).collect();
        assert_eq!(named, [0, 1, 2, 3, 10, 11, 12, 13]);
        assert!(told.iter().map(|open| open.id[0]).eq(named), "the round is what was announced");
    }
}
