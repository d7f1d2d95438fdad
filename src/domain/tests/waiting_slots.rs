//! Awards beyond a worker's slots, and what their loss costs.

use super::resources::{WORKER, apply, submit};
use crate::jobs::job::{Requirements, Retry};
use crate::market::auction::{Bid, Bidder, PackedEvidence, award};
use crate::testing::fixtures;
use crate::workers::worker::{Liveness, REPUTATION_START};
use crate::{Command, JobId, JobSpec, Price, State, Timestamp};

/// Submits the next job, and awards it for a bid of `expected_ms` at this distance. False if the log refuses that.
fn give(state: &mut State, spec: JobSpec, expected_ms: u32, rtt_ms: u32) -> bool {
    let number = u8::try_from(state.submitted_total()).unwrap();
    submit(state, number, spec).unwrap();
    let (job, price, rtt_us) = (JobId([number; 16]), Price(1), Some(rtt_ms * 1_000));
    let bid = Bid {
        job,
        attempt: 1,
        worker: WORKER,
        price,
        hourly_part: Price(0),
        expected_ms,
        load_permille: 0,
        rtt_us,
        bills: Default::default(),
    };
    let bidders = [(WORKER, Bidder { worker: state.worker(WORKER).unwrap(), room: 1 })].into();
    let evidence = PackedEvidence::of(award(&[state.job(job).unwrap()], &[bid], &bidders).remove(0).evidence);
    apply(state, Command::Assign { job, attempt: 1, worker: WORKER, price, lease_ms: 9_000, evidence }).is_ok()
}

fn busy_worker(waiting_slots: u32) -> State {
    let mut state = fixtures::state_with_waiting_slots(WORKER, 1, waiting_slots);
    assert!(give(&mut state, fixtures::spec(), 60_000, 0));
    state
}

#[test]
fn only_short_jobs_take_waiting_slots_and_no_more_than_there_are() {
    let mut state = busy_worker(2);
    let bids = [(0, 0), (101, 0), (1_201, 300), (100, 0), (1_200, 300), (1, 0)];
    let given = bids.map(|(expected_ms, rtt_ms)| give(&mut state, fixtures::spec(), expected_ms, rtt_ms));
    assert_eq!(given, [false, false, false, true, true, false]);
}

#[test]
fn jobs_that_a_wait_could_harm_need_a_free_slot() {
    let (mut state, spec) = (busy_worker(8), fixtures::spec);
    let calm = Requirements { max_worker_load_permille: 500, ..Requirements::default() };
    for spec in [
        JobSpec { deadline: Some(Timestamp(1 << 40)), ..spec() },
        JobSpec { retry: Retry { max_attempts: 1, ..Retry::default() }.into(), ..spec() },
        JobSpec { requirements: calm.into(), ..spec() },
    ] {
        assert!(!give(&mut state, spec.clone(), 1, 0), "{spec:?}");
    }
    assert!(give(&mut state, spec(), 1, 0));
}

#[test]
fn a_crash_with_full_waiting_slots_bans_no_worker() {
    let mut state = busy_worker(64);
    assert!((0..64).all(|_| give(&mut state, fixtures::spec(), 1, 0)));
    apply(&mut state, Command::SetLiveness { worker: WORKER, liveness: Liveness::Offline }).unwrap();
    let worker = state.worker(WORKER).unwrap();
    assert_eq!((worker.lost, worker.reputation), (65, REPUTATION_START - 25));
}
