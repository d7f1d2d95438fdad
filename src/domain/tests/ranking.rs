//! Awards by expected bills, and what can be verified of them.

use proptest::prelude::{Strategy, any, prop, prop_assert, prop_assert_eq, proptest};

use super::fixture::worker;
use super::market::{bid, clear, market};
use crate::apply::Position;
use crate::basics::ids::Price;
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry};
use crate::market::auction::{Bid, Evidence, Fate, PackedEvidence, Win};
use crate::market::ranking::{BillScale, Bills, MILLIONTHS, Ranking};
use crate::market::refusal::AwardRefusal;
use crate::market::score::{Policy, Weights};

fn billed(worker: u8, price: u128, bill: u128) -> Bid {
    Bid { bills: Bills { expected: bill * MILLIONTHS, scored: bill * MILLIONTHS }, ..bid(0, worker, price, 0) }
}

fn award(bids: &[Bid]) -> Win {
    clear(&market(1, &[1; 3]), bids).remove(0)
}

fn verify(evidence: &Evidence) -> Result<(), String> {
    evidence.ranking.as_ref().unwrap().verify(&Policy::Balanced.weights(), evidence)
}

#[test]
fn the_lowest_bill_wins_and_the_offers_leave_out_the_lower_bid() {
    let win = award(&[billed(1, 3_600_000, 2_000), billed(2, 2_800, 2_800), billed(3, 7_200_000, 4_000)]);
    let evidence = &win.evidence;
    assert_eq!(Vec::from_iter(evidence.offers.iter().map(|offer| offer.worker)), [worker(1), worker(3)]);
    assert_eq!((evidence.bids, evidence.left_out, evidence.left_out_for), (2, 1, Some(AwardRefusal::DearerBill)));
    let ranked = &evidence.ranking.as_ref().unwrap().bids;
    assert_eq!(Vec::from_iter(ranked.iter().map(|bid| bid.worker)), [1, 2, 3].map(worker));
    assert_eq!(ranked[2].cost - ranked[0].cost, 700_000, "twice the bill counts as two price weights");
    let prices = evidence.winning_prices(&Policy::Balanced.weights());
    assert!(matches!(prices[..], [(_, Price(1_995..2_000)), (_, Price(3_590_000..3_600_000))]), "{prices:?}");
}

#[test]
fn a_bid_that_has_lost_to_a_trial_is_left_out_as_a_comparison() {
    let mut tried = billed(1, 200, 200);
    tried.bills.scored /= 4;
    let win = award(&[tried, billed(2, 100, 100)]);
    assert_eq!((win.worker, win.evidence.left_out_for), (worker(1), Some(AwardRefusal::Comparison)));
}

#[test]
fn a_free_bid_beats_the_lowest_bill_and_free_bids_alone_have_no_ranking() {
    assert_eq!(award(&[billed(1, 1, 1), billed(2, 0, 0)]).worker, worker(2));
    assert_eq!(award(&[billed(1, 0, 0), billed(2, 0, 0)]).evidence.ranking, None);
}

#[test]
fn a_ranking_that_was_changed_is_refused() {
    let win = award(&[billed(1, 100, 100), billed(2, 200, 200)]);
    let refusal = |change: fn(&mut Ranking)| {
        let mut evidence = win.evidence.clone();
        change(evidence.ranking.as_mut().unwrap());
        verify(&evidence).unwrap_err()
    };
    assert!(refusal(|it| it.bids.swap(0, 1)).contains("does not begin with the winner's"));
    assert!(refusal(|it| it.bids[1].bills.scored *= 2).contains("has the rank cost"));
    assert!(refusal(|it| it.bids[1].bills.scored = 0).contains("does not fit its price"));
    assert!(refusal(|it| it.bids[1].terms.reputation = 0).contains("other terms"));
    let swap_bills = |it: &mut Ranking| {
        let [first, second] = &mut it.bids[..] else { unreachable!() };
        std::mem::swap(&mut first.bills, &mut second.bills);
        std::mem::swap(&mut first.cost, &mut second.cost);
    };
    assert!(refusal(swap_bills).contains("ranked better and lost"));
}

/// Of any order of magnitude, and often 0.
fn any_amount() -> impl Strategy<Value = u128> {
    (any::<u128>(), 0..150_u32).prop_map(|(bits, shift)| bits.checked_shr(shift).unwrap_or(0))
}

proptest! {
    #[test]
    fn the_price_part_is_twice_the_logarithm(lowest in 1..u64::MAX, times in 1..u64::MAX, shift in 0..64_u32) {
        let (lowest, times) = (u128::from(lowest), u128::from(times >> shift).max(1));
        let scale = BillScale { lowest, has_free_bid: false };
        let weights = Weights { price: 1, time: 0, reputation: 0, load: 0, distance: 0 };
        let terms = award(&[billed(1, 1, 1)]).evidence.offers[0].terms;
        let cost = f64::from(scale.cost(&weights, 0, &terms, lowest * times));
        prop_assert!((cost - 2e6 * (times as f64).log2()).abs() <= 1_100.0);
    }

    #[test]
    fn every_award_by_bills_is_applied_and_verified(
        rooms in prop::collection::vec(1..3_u32, 8),
        drawn in prop::collection::vec((0..4_u8, 1..=8_u8, any_amount(), any_amount(), 0..1_000_u32), 1..40),
    ) {
        let bids = drawn.into_iter().map(|(job, worker, price, bill, load)| {
            let scored = if price == 0 { 0 } else { bill.max(1) };
            Bid { bills: Bills { expected: scored, scored }, ..bid(job, worker, price, load) }
        });
        let mut state = market(4, &rooms);
        let wins = clear(&state, &Vec::from_iter(bids));
        for (index, Win { job, attempt, worker, price, evidence, .. }) in (2..).zip(wins) {
            let packed = PackedEvidence::of(evidence.clone()).unwrap();
            prop_assert_eq!(&packed.open(worker, price).unwrap(), &evidence);
            prop_assert!(evidence.ranking.is_none() || verify(&evidence).is_ok());
            prop_assert!(evidence.offers.iter().skip(1).all(|offer| offer.fate != Fate::Won));
            let assign = Command::Assign { job, attempt, worker, price, lease_ms: 1_000, evidence: Some(packed) };
            let record = LogEntry { at: Timestamp(2_000), commands: vec![assign] };
            let replies = state.apply(Position { index, term: 1 }, &record);
            prop_assert!(replies[0].is_ok());
        }
    }
}
