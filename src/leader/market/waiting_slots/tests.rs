//! Rounds with free slots and waiting slots.

use ciro_domain::jobs::resources::Room;
use ciro_domain::testing::fixtures;
use ciro_domain::{PeerId, Price};

use super::*;
use crate::market::fanout::Recipients;
use crate::market::room::free_worker;
use crate::market::round::Round;

const SHORT: u32 = 5;
const LONG: u32 = 60_000;

/// The worker of each job that takes this long. Each worker has these free and waiting slots, and is dearer than
/// the one before.
fn winners(workers: &[(u32, u32)], expected_ms: &[u32]) -> Vec<Option<u8>> {
    let state = fixtures::state(WorkerId::default(), 1, (0..).map(|n| JobId([n; 16])).take(expected_ms.len()), vec![]);
    let jobs: Vec<Arc<Job>> =
        (0..).zip(expected_ms).map(|(n, _)| Arc::clone(state.job(JobId([n; 16])).unwrap())).collect();
    let free = |(number, &(room, waiting_slots)): (u8, &(u32, u32))| {
        let worker = Worker { id: PeerId([number; 32]), ..Worker::clone(state.workers().next().unwrap()) };
        (worker.id, FreeWorker { room, waiting_slots, ..FreeWorker::of(&state, &Arc::new(worker), Room::default()) })
    };
    let free_workers: BTreeMap<_, _> = (0..).zip(workers).map(free).collect();
    let mut bids = Vec::new();
    for (job, &expected_ms) in jobs.iter().map(|job| job.id).zip(expected_ms) {
        for &worker in free_workers.keys() {
            let price = Price(1 + 100 * u128::from(worker.0[0]));
            bids.push(Bid {
                job,
                attempt: 1,
                worker,
                price,
                hourly_part: Price(0),
                expected_ms,
                load_permille: 0,
                rtt_us: None,
                bills: Default::default(),
            });
        }
    }
    let (involved, asked, vetting) = (vec![], Recipients::default(), Default::default());
    let round = Round {
        at: state.now(),
        jobs,
        free_workers,
        involved,
        asked,
        vetting,
        groups: Default::default(),
        purses: Default::default(),
    };
    let wins = round.award(&bids).wins;
    round.jobs.iter().map(|job| wins.iter().find(|win| win.job == job.id).map(|win| win.worker.0[0])).collect()
}

#[test]
fn a_dear_free_slot_comes_before_a_cheap_waiting_one() {
    assert_eq!(winners(&[(0, 2), (1, 0)], &[SHORT; 4]), [Some(1), Some(0), Some(0), None]);
}

#[test]
fn no_short_job_overtakes_a_long_one_or_waits_behind_it() {
    assert_eq!(winners(&[(0, 9)], &[SHORT, LONG, SHORT]), [Some(0), None, None]);
    assert_eq!(winners(&[(1, 9)], &[LONG, SHORT]), [Some(0), None]);
    assert_eq!(winners(&[(0, 9), (1, 0)], &[LONG, SHORT]), [Some(1), Some(0)]);
}

#[test]
fn a_full_worker_is_asked_when_half_of_its_offer_is_free() {
    let state = fixtures::state_with_waiting_slots(WorkerId::default(), 2, 64);
    let worker = state.workers().next().unwrap();
    let free = |slots, offered| free_worker(&state, worker, Room { slots, ..Room::default() }, offered);
    let waiting_slots = |(held, offered)| free(held, offered).map(|free| free.free_waiting_slots());
    let cases = [(1, 0), (2, 0), (34, 64), (35, 64), (2, 1), (3, 1), (3, 2)];
    assert_eq!(cases.map(waiting_slots), [Some(0), None, Some(32), None, Some(1), None, Some(1)]);
}
