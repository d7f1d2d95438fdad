//! Tests of jobs with redundancy: the choice of workers, and when a result is late.

use std::collections::BTreeMap;

use super::fixture::{check, complete, job, register, spec, submit, worker};
use crate::apply::Position;
use crate::basics::felt::Felt;
use crate::basics::ids::{Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry};
use crate::jobs::job::{Job, JobSpec};
use crate::market::auction::{Bid, Bidder, Fate, PackedEvidence, Win, award, verify};
use crate::market::score::{Nearness, Policy};
use crate::state::State;

fn apply(state: &mut State, at: u64, commands: Vec<Command>) {
    let index = state.applied() + 1;
    let replies = state.apply(Position { index, term: 1 }, &LogEntry { at: Timestamp(at), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    check(state);
}

fn register_in(n: u8, region: &str, country: &str) -> Command {
    let mut command = register(worker(n), 4);
    let Command::RegisterWorker { location, .. } = &mut command else { unreachable!() };
    (location.region, location.country) = (region.to_owned(), country.to_owned());
    command
}

/// One round for job 1: the winner, if any.
fn round(state: &State, bids: &[(u8, u128)], expected_ms: u32) -> Option<Win> {
    let job: &Job = state.job(job(1)).unwrap();
    let bid = |(n, price): &(u8, u128)| Bid {
        job: job.id,
        attempt: job.attempt + 1,
        worker: worker(*n),
        price: Price(*price),
        hourly_part: Price(0),
        expected_ms,
        load_permille: 0,
        rtt_us: None,
        bills: Default::default(),
    };
    let bidders: BTreeMap<WorkerId, Bidder<'_>> =
        state.workers().map(|worker| (worker.id, Bidder { worker, room: state.free_slots(worker) })).collect();
    award(&[job], &bids.iter().map(bid).collect::<Vec<_>>(), &bidders).pop()
}

fn assign(win: &Win) -> Command {
    let (job, attempt, worker, price) = (win.job, win.attempt, win.worker, win.price);
    Command::Assign {
        job,
        attempt,
        worker,
        price,
        lease_ms: 120_000,
        evidence: PackedEvidence::of(win.evidence.clone()),
    }
}

fn market(redundancy: u8, workers: Vec<Command>) -> State {
    let mut state = State::default();
    let spec = JobSpec { redundancy, max_price: Some(Price(100)), ..spec(b"x") };
    apply(&mut state, 1_000, workers.into_iter().chain([submit(job(1), spec, b"x")]).collect());
    state
}

#[test]
fn a_further_run_prefers_another_country_and_region() {
    let places = [("north", "SE"), ("north", "SE"), ("south", "SE"), ("west", "US"), ("", "")];
    let workers = (1..).zip(places).map(|(n, (region, country))| register_in(n, region, country));
    let mut state = market(5, workers.collect());
    let bids = [(1, 10), (2, 11), (3, 12), (4, 13), (5, 22)];
    let (mut winners, mut nearness) = (vec![], vec![]);
    while let Some(win) = round(&state, &bids, 100) {
        verify(Some(Price(100)), &Policy::Balanced.weights(), win.worker, win.price, &win.evidence).unwrap();
        let won = &win.evidence.offers[0];
        assert_eq!((won.worker, won.fate), (win.worker, Fate::Won));
        winners.push(win.worker.0[0]);
        nearness.push(won.terms.near);
        let mut forged = win.evidence.clone();
        forged.offers[0].terms.near =
            if won.terms.near == Nearness::Apart { Nearness::Region } else { Nearness::Apart };
        assert!(
            verify(None, &Policy::Balanced.weights(), win.worker, win.price, &forged).is_err(),
            "evidence with another distance"
        );
        apply(&mut state, 2_000, vec![assign(&win)]);
    }
    assert_eq!(
        winners,
        [1, 4, 3, 5, 2],
        "the same country costs less than the same region; a worker without a location counts as distant"
    );
    use Nearness::{Apart, Country, Region};
    assert_eq!(nearness, [Apart, Apart, Country, Apart, Region]);
}

#[test]
fn a_further_run_prefers_another_operator() {
    let paid_at = |n: u8, region: &str, account: u64| {
        let mut command = register_in(n, region, "SE");
        let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
        capabilities.payout_address = Some(Felt::from(account));
        command
    };
    let workers = vec![paid_at(1, "north", 7), paid_at(2, "south", 7), paid_at(3, "north", 8)];
    let mut state = market(3, workers);
    let first = round(&state, &[(1, 1), (2, 50), (3, 50)], 0).unwrap();
    assert_eq!(first.worker, worker(1));
    apply(&mut state, 2_000, vec![assign(&first)]);
    let second = round(&state, &[(2, 50), (3, 50)], 0).unwrap();
    assert_eq!(second.worker, worker(3), "the same operator is avoided more than the same region");
    let nearness: Vec<Nearness> = second.evidence.offers.iter().map(|offer| offer.terms.near).collect();
    assert_eq!(nearness, [Nearness::Region, Nearness::Operator]);
    assert_eq!(round(&state, &[(2, 50)], 0).unwrap().worker, worker(2), "without other bids the same operator wins");
}

#[test]
fn a_worker_gets_a_second_run_of_a_job_only_in_another_round() {
    let mut state = market(2, vec![register(worker(1), 4), register(worker(2), 4)]);
    let first = round(&state, &[(1, 1), (2, 50)], 0).unwrap();
    apply(&mut state, 2_000, vec![assign(&first)]);
    assert_eq!(round(&state, &[(1, 1)], 0), None, "worker 1 already runs the job");
    let second = round(&state, &[(1, 1), (2, 50)], 0).unwrap();
    assert_eq!(second.worker, worker(2));
    apply(&mut state, 3_000, vec![assign(&second)]);
    let votes = vec![complete(job(1), 1, worker(1), b"a"), complete(job(1), 2, worker(2), b"b")];
    apply(&mut state, 4_000, votes);
    let later = state.job(job(1)).unwrap().next_attempt_at;
    apply(&mut state, later.0, vec![register(worker(3), 4)]);
    assert_eq!(round(&state, &[(1, 1), (2, 1), (3, 99)], 0).unwrap().worker, worker(3), "other workers are preferred");
    assert!(round(&state, &[(1, 1)], 0).is_some(), "without other bids the same worker wins");
}

#[test]
fn a_result_that_exceeds_the_time_of_its_bid_is_late() {
    for (redundancy, took, fact) in
        [(1, 33_000, "completed"), (1, 33_001, "late"), (2, 33_000, "completed"), (2, 33_001, "late")]
    {
        let mut state = market(redundancy, vec![register(worker(1), 4), register(worker(2), 4)]);
        for _ in 0..redundancy {
            let win = round(&state, &[(1, 1), (2, 1)], 1_000).unwrap();
            apply(&mut state, 2_000, vec![assign(&win)]);
        }
        let first = state.job(job(1)).unwrap().attempts[0].award.worker;
        apply(&mut state, 2_000 + took, vec![complete(job(1), 1, first, b"a")]);
        if redundancy == 2 {
            // The time of this worker's vote counts, not that of the other one.
            let second = state.job(job(1)).unwrap().attempts[1].award.worker;
            apply(&mut state, 90_000, vec![complete(job(1), 2, second, b"a")]);
        }
        let change = state.worker(first).unwrap().changes.last().copied().unwrap();
        assert_eq!(change.fact.as_str(), fact, "{redundancy} runs, after {took} ms");
    }
}
