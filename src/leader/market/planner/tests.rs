//! Rounds of the planner, with answers that the tests make up.

use std::cmp::Ordering;

use ciro_base::clock;
use ciro_domain::apply::Position;
use ciro_domain::jobs::job::{Cause, Source, Transition};
use ciro_domain::jobs::messages::{Fail, Submit};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, JobId, JobSpec, LogEntry, PeerId, Price};

use super::*;
use crate::market::scan::CHECKS_MAX;
use crate::market::vetting::Limit;

mod backfill;
mod crowd;

const WORKER: WorkerId = PeerId([1; 32]);

/// The jobs of a round that ends without a bid.
fn unwanted(planner: &mut RoundPlanner, state: &State, response_rate: ResponseRate, now: Instant) -> Vec<JobId> {
    let mut round = plan(planner, state, now);
    planner.close(&mut round, vec![], &BTreeMap::new(), response_rate, now, &mut |_| {});
    round.jobs.iter().map(|job| job.id).collect()
}

fn plan(planner: &mut RoundPlanner, state: &State, now: Instant) -> Round {
    plan_among(planner, state, now, &Attendance::of(state.workers().map(|worker| worker.id).collect()))
}

fn plan_among(planner: &mut RoundPlanner, state: &State, now: Instant, fresh: &Attendance) -> Round {
    let pending_awards = PendingAwards::default();
    let input = PlannerInput {
        now,
        at: state.now(),
        fresh,
        pending_awards: &pending_awards,
        offline_after: Duration::from_secs(4),
        announced_max: 512,
        connected: &|_| true,
        is_far: &|_| false,
        has_ended: &|_| false,
        outage_waits: Default::default(),
    };
    planner.plan(state, &input)
}

#[test]
fn a_long_line_of_jobs_that_nobody_wants_does_not_keep_its_last_from_being_announced() {
    let (jobs, start, mut planner) = (300, clock::instant(), RoundPlanner::default());
    let state = fixtures::state(WORKER, 2, (0..jobs).map(|n: u128| JobId(n.to_be_bytes())), vec![]);
    let mut announced = BTreeSet::new();
    for turn in 0..300 {
        announced.extend(unwanted(
            &mut planner,
            &state,
            ResponseRate::InTime,
            start + Duration::from_millis(50) * turn,
        ));
    }
    assert_eq!(announced.len() as u128, jobs);
}

#[test]
fn more_jobs_than_one_round_checks_that_lack_workers_do_not_hide_others_behind_them() {
    let (last, now, mut planner) = (JobId([u8::MAX; 16]), clock::instant(), RoundPlanner::default());
    let lacking = |n: u128| {
        let spec = JobSpec { redundancy: 3, ..fixtures::spec() };
        let (id, payload, fingerprint) = (JobId(n.to_be_bytes()), Some(fixtures::INPUT.to_vec()), Digest::default());
        Command::Submit(Box::new(Submit { id, spec, payload, fingerprint, source: Source::Api }))
    };
    let state = fixtures::state(WORKER, 2, [last], (0..=CHECKS_MAX as u128).map(lacking).collect());
    let mut named = || unwanted(&mut planner, &state, ResponseRate::InTime, now);
    assert_eq!([named(), named()], [vec![], vec![last]]);
}

fn bid(job: JobId) -> Bid {
    Bid {
        job,
        attempt: 1,
        worker: WORKER,
        price: Price(0),
        hourly_part: Price(0),
        expected_ms: 0,
        load_permille: 0,
        rtt_us: None,
        bills: Default::default(),
    }
}

#[test]
fn a_job_that_a_worker_without_more_room_bid_for_is_wanted() {
    let (jobs, now, mut planner) = ([1, 2, 3, 4].map(|n| JobId([n; 16])), clock::instant(), RoundPlanner::default());
    let round = plan(&mut planner, &fixtures::state(WORKER, 2, jobs, vec![]), now);
    let bids = [jobs[0], jobs[1], jobs[2]].map(bid);
    planner.backoffs.update(&round, &planner.fleet, (&bids, &round.award(&bids).wins[..1]), ResponseRate::InTime, now);
    assert_eq!(jobs.map(|job| planner.backoffs.was_unwanted(job)), [false, false, false, true]);
}

#[test]
fn a_round_that_next_to_nobody_answered_says_nothing_about_its_jobs() {
    let (now, mut planner) = (clock::instant(), RoundPlanner::default());
    let state = fixtures::state(WORKER, 2, [JobId([1; 16])], vec![]);
    let mut named = |response_rate| unwanted(&mut planner, &state, response_rate, now).len();
    assert_eq!(
        [ResponseRate::Hardly, ResponseRate::Hardly, ResponseRate::Late, ResponseRate::Late].map(&mut named),
        [1, 1, 1, 0]
    );
}

#[test]
fn more_are_asked_only_after_a_round_that_most_have_answered() {
    let (now, mut planner) = (clock::instant(), RoundPlanner::default());
    let state = fixtures::state(WORKER, 2, [JobId([1; 16])], vec![]);
    let mut rounds_without_bids = |(turn, response_rate)| {
        // Longer than the longest back-off.
        unwanted(&mut planner, &state, response_rate, now + Duration::from_secs(3) * turn);
        planner.backoffs.by_job.values().map(|backoff| backoff.rounds_without_bids).sum::<u32>()
    };
    let rounds =
        [ResponseRate::Late, ResponseRate::InTime, ResponseRate::Hardly, ResponseRate::Late, ResponseRate::InTime];
    assert_eq!((0..).zip(rounds).map(&mut rounds_without_bids).collect::<Vec<_>>(), [0, 1, 1, 1, 2]);
}

const GOOD: WorkerId = PeerId([2; 32]);
const RETRIED: JobId = JobId([1; 16]);

/// A job has failed on `WORKER`, and its retry is due. `GOOD` has one slot.
fn after_a_failure(is_good_busy: bool) -> State {
    let assign =
        |job, worker| Command::Assign { job, attempt: 1, worker, price: Price(0), lease_ms: 9, evidence: None };
    let (code, other) = ("exit_code".to_owned(), JobId([2; 16]));
    let fail = Fail { job: RETRIED, attempt: 1, worker: WORKER, code, detail: String::new(), retryable: true };
    let mut state =
        fixtures::state(WORKER, 1, [RETRIED, other], vec![assign(RETRIED, WORKER), Command::Fail(fail.into())]);
    let capabilities = Box::new(state.worker(WORKER).unwrap().capabilities.clone());
    let register =
        Command::RegisterWorker { worker: GOOD, capabilities, location: Default::default(), version: String::new() };
    let then = if is_good_busy { assign(other, GOOD) } else { Command::Cancel { job: other, reason: String::new() } };
    let entry = LogEntry { at: Timestamp(60_000), commands: vec![register, then] };
    assert!(state.apply(Position { index: 2, term: 1 }, &entry).iter().all(Result::is_ok));
    state
}

#[test]
fn a_job_that_has_failed_waits_for_a_busy_worker_that_has_not_failed_it() {
    let round = plan(&mut RoundPlanner::default(), &after_a_failure(true), clock::instant());
    assert!(round.jobs.is_empty() && round.free_workers.contains_key(&WORKER));
}

#[test]
fn a_worker_that_keeps_letting_the_lease_expire_is_not_preferred_to_one_that_failed_once() {
    let state = after_a_failure(false);
    let mut job = Job::clone(state.job(RETRIED).unwrap());
    let limit = Limit::strictest(&state, &job);
    let expiry = Transition { cause: Cause::LeaseExpired, worker: Some(GOOD), ..job.history[0] };
    for expected in [Ordering::Less, Ordering::Equal, Ordering::Greater] {
        job.history.push(expiry.clone());
        let [silent, failed] =
            [GOOD, WORKER].map(|id| limit.doubt_to_await(&job, state.worker(id).unwrap(), &Default::default()));
        assert_eq!(silent.cmp(&failed), expected);
    }
}

#[test]
fn a_job_goes_back_to_the_worker_that_failed_it_if_the_others_do_not_take_it() {
    let (state, start, mut planner) = (after_a_failure(false), clock::instant(), RoundPlanner::default());
    let bid = Bid { attempt: 2, ..bid(RETRIED) };
    let answers = [WORKER, GOOD].map(|worker| (worker, proto::Bids::default())).into();
    let is_bid_counted = |turn| {
        // Longer than the longest back-off.
        let now = start + Duration::from_secs(3) * turn;
        let (mut round, mut counted) = (plan(&mut planner, &state, now), false);
        // The bid has no signature, so its worker is blamed if it wins.
        planner.close(&mut round, vec![bid.clone()], &answers, ResponseRate::InTime, now, &mut |_| counted = true);
        counted
    };
    assert_eq!([0, 1, 2, 3, 4].map(is_bid_counted), [false, false, false, false, true]);
}
