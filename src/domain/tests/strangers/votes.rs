//! Split votes get more attempts, and trusted votes outweigh others.

use proptest::prelude::*;

use super::*;
use crate::jobs::attempt::STALLED_MS;

fn with_redundancy(redundancy: u8) -> Market {
    let mut market = Market::new();
    market.submit(1, &JobSpec { redundancy, ..fixtures::spec() }).unwrap();
    market
}

#[test]
fn a_third_worker_decides_a_split_and_the_honest_vote_is_paid() {
    let mut market = with_redundancy(2);
    [(3, "junk"), (4, "right"), (5, "right")].into_iter().for_each(|(on, output)| market.run(job(1), on, output));
    assert_eq!((market.output(1), market.job(1).price()), (Some("right"), Some(Price(20))));
    assert_eq!([3, 4, 5].map(|n| market.worker(n).reputation), [400, 515, 515]);
}

#[test]
fn the_third_split_ends_the_round() {
    let mut market = with_redundancy(2);
    (3..=5).for_each(|on| market.run(job(1), on, &on.to_string()));
    assert_eq!((market.job(1).attempts.len(), market.job(1).failures), (3, 0));
    market.run(job(1), 6, "6");
    assert_eq!((market.job(1).attempts.len(), market.job(1).attempts_max(), market.job(1).failures), (0, 2, 2));
}

#[test]
fn a_majority_of_strangers_waits_for_a_trusted_run_and_loses_to_it() {
    let mut market = with_redundancy(3);
    market.award(job(1), 1).unwrap();
    (3..=4).for_each(|on| market.run(job(1), on, "junk"));
    assert_eq!(market.output(1), None);
    market.must(fixture::complete(job(1), 1, worker(1), b"right"));
    assert_eq!((market.output(1), market.job(1).price()), (Some("right"), Some(Price(10))));
}

#[test]
fn votes_wait_as_long_as_a_proven_worker_is_busy() {
    let mut market = with_redundancy(2);
    market.submit(2, &fixtures::spec()).unwrap();
    market.award(job(2), 1).unwrap();
    market.run(job(1), 3, "right");
    market.after(STALLED_MS, Command::PassDeadline { job: job(1) }).unwrap();
    assert_eq!(market.job(1).attempts.len(), 1);
    market.must(fixture::complete(job(2), 1, worker(1), b""));
    market.after(STALLED_MS, Command::PassDeadline { job: job(1) }).unwrap();
    assert_eq!(market.job(1).attempts.len(), 0);
}

proptest! {
    /// Every step also checks the invariants, among them that no more votes are paid than the escrow covers.
    #[test]
    fn no_result_wins_against_all_trusted_votes(
        redundancy in 2..=5_u8,
        order in Just(vec![1_u8, 2, 3, 4, 5, 6]).prop_shuffle(),
        outputs in prop::array::uniform6("[abc]"),
    ) {
        let mut market = with_redundancy(redundancy);
        for (on, output) in order.into_iter().zip(outputs) {
            if market.job(1).needs_attempt() {
                market.run(job(1), on, &output);
            }
        }
        let job = market.job(1);
        prop_assert!(job.state.is_final() || job.needs_attempt(), "the round is stuck");
        let trusted: Vec<_> = job.attempts.iter().filter(|it| job.was_trusted(it.number)).collect();
        prop_assert!(job.outcome.is_none() || trusted.is_empty() || trusted.iter().any(|it| job.counts(it)));
    }
}

pub(super) fn samples() -> Vec<State> {
    let mut market = with_redundancy(2);
    [(3, "junk"), (4, "right"), (1, "right")].into_iter().for_each(|(on, output)| market.run(job(1), on, output));
    vec![market.0]
}
