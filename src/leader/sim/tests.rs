//! Tests that the invariants hold for hundreds of seeds, that seeds are deterministic, and that injected defects are
//! found.

use std::ops::Range;

use ciro_base::clock;

use super::cheats::FIRST_SEED;
use super::faults::Defect;
use super::{Report, play};

/// Numbers of the fixed seeds: plain ones, and those that combine the features. `scripts/test.sh --all` adds new ones.
const SEEDS: u64 = 300;
const COMBINED_SEEDS: u64 = 320;

pub(super) fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Runs a failed seed again, and returns its trace.
fn tell(seed: u64, defect: Option<Defect>) -> String {
    let Report { lines, broken, .. } = play(seed, defect, true);
    let replay = format!("CIRO_SIM_SEED={seed} cargo unit ciro-leader sim::tests::seeds -- --nocapture");
    let last = lines[lines.len().saturating_sub(400)..].join("\n");
    format!("{last}\nseed {seed}: {}\nreplay: {replay}", broken.unwrap_or_else(|| "holds".to_owned()))
}

/// The second half of the seeds, so that two cores can work in parallel.
#[test]
fn more_seeds() {
    if number("CIRO_SIM_SEED").is_none() && number("CIRO_SIM_SEEDS").is_none() {
        hold(SEEDS / 2, SEEDS / 2);
    }
}

#[test]
fn combined_seeds() {
    hold_combined(FIRST_SEED..FIRST_SEED + COMBINED_SEEDS / 2);
}

#[test]
fn more_combined_seeds() {
    hold_combined(FIRST_SEED + COMBINED_SEEDS / 2..FIRST_SEED + COMBINED_SEEDS);
}

/// Also checks that the seeds had every kind of bill, payments from deposits, and rounds with a shortlist.
fn hold_combined(seeds: Range<u64>) {
    let (mut delivered, mut rejected, mut metered) = (0, 0, 0);
    let (mut backed, mut shortlists) = (0, 0);
    let mut bases = std::collections::BTreeSet::new();
    for seed in seeds {
        let Report { broken, seen, bills, .. } = play(seed, None, false);
        assert!(broken.is_none(), "{}", tell(seed, None));
        delivered += seen.delivered;
        metered += bills.settled_without_result();
        rejected += seen.rejected;
        backed += bills.backed_shares().count();
        shortlists += seen.shortlists;
        bases.extend(bills.bases());
    }
    println!("of the held results, {delivered} were delivered and {rejected} rejected");
    println!("{metered} metered jobs were settled without a result");
    println!("deposits paid {backed} shares of bills, and {shortlists} rounds asked a shortlist");
    assert!(delivered > 0 && rejected > 0 && metered > 0 && backed > 0 && shortlists > 0);
    assert_eq!(
        Vec::from_iter(bases),
        ["closed stream", "hourly parts", "saved time", "time used", "tokens", "whole bid"]
    );
}

#[test]
fn a_result_that_skips_its_check_is_found() {
    found(Defect::StrangersUnchecked, FIRST_SEED..FIRST_SEED + 20, "was never held");
}

#[test]
fn seeds() {
    if let Some(seed) = number("CIRO_SIM_SEED") {
        let Report { lines, broken, hash, events, end, seen, .. } = play(seed, None, true);
        println!("{}", lines.join("\n"));
        println!("seed {seed}: {events} events, {end} ms, hash {hash:016x}\n{seen:?}");
        assert!(broken.is_none(), "seed {seed}: {}", broken.unwrap_or_default());
        return;
    }
    hold(number("CIRO_SIM_FROM").unwrap_or(0), number("CIRO_SIM_SEEDS").unwrap_or(SEEDS / 2));
}

fn hold(first: u64, count: u64) {
    let begun = clock::instant();
    let (mut completed, mut records, mut events) = (0, 0, 0);
    let broken = (first..first + count).find(|seed| {
        let report = play(*seed, None, false);
        completed += report.seen.completed;
        records += report.seen.records;
        events += report.events;
        report.broken.is_some()
    });
    if let Some(path) = std::env::var_os("CIRO_PROOF_FILE") {
        let (seeds, violations) = (broken.map_or(count, |seed| seed - first + 1), u32::from(broken.is_some()));
        let told = format!(r#"{{"seeds": {seeds}, "records": {records}, "violations": {violations}}}"#);
        std::fs::write(path, told).unwrap();
    }
    assert!(broken.is_none(), "{}", tell(broken.unwrap_or_default(), None));
    let took = begun.elapsed().as_secs_f64();
    println!("{count} seeds from {first}: {records} records, {events} events, {completed} jobs completed");
    println!("{took:.1} s, {:.1} seeds/s", count as f64 / took);
}

/// 342: an entry leaves segments for the next one to seal. 752: the leader changes between two transactions that one
/// reorganisation removed.
#[test]
fn rare_histories_hold() {
    for seed in [342, 752] {
        assert!(play(seed, None, false).broken.is_none(), "{}", tell(seed, None));
    }
}

#[test]
fn the_same_seed_is_the_same_history() {
    for seed in [1, 2, 3] {
        let (one, other) = (play(seed, None, false), play(seed, None, true));
        assert_eq!((one.hash, one.events, one.end), (other.hash, other.events, other.end), "seed {seed}");
    }
    assert_ne!(play(1, None, false).hash, play(2, None, false).hash);
}

/// Checks that the simulation covers the intended events, some of which are rare.
#[test]
fn a_few_seeds_meet_most_of_what_can_happen() {
    let mut sum = super::Seen::default();
    let met = (0..400).find(|seed| {
        let seen = play(*seed, None, false).seen;
        sum.expired += seen.expired;
        sum.lost += seen.lost;
        sum.regained += seen.regained;
        sum.stale += seen.stale;
        sum.voted += seen.voted;
        sum.repeats += seen.repeats;
        sum.reopened += seen.reopened;
        sum.waited += seen.waited;
        sum.given_back += seen.given_back;
        let counts = [sum.expired, sum.lost, sum.regained, sum.stale, sum.voted, sum.repeats, sum.reopened];
        counts.iter().chain(&[sum.waited, sum.given_back]).all(|count| *count > 0)
    });
    println!("{met:?}: {sum:?}");
    assert!(met.is_some(), "{sum:?}");
}

/// Finds the first seed that reveals an injected defect, and checks the message.
fn found(defect: Defect, seeds: Range<u64>, word: &str) {
    let shown = seeds.clone().map(|seed| (seed, play(seed, Some(defect), false).broken));
    let Some((seed, Some(broken))) = shown.into_iter().find(|(_, broken)| broken.is_some()) else {
        panic!("{defect:?} was not found in the seeds {seeds:?}");
    };
    println!("{defect:?}: seed {seed}: {broken}");
    assert!(broken.contains(word), "{defect:?} was found by something else: {}", tell(seed, Some(defect)));
}

#[test]
fn an_attempt_that_is_not_checked_is_found() {
    found(Defect::AttemptUnchecked, 0..60, "is of another");
}

#[test]
fn a_cursor_that_moves_before_the_acknowledgement_is_found() {
    found(Defect::CursorEarly, 0..20, "Kafka lacks it");
}

#[test]
fn a_payment_that_is_made_twice_is_found() {
    found(Defect::PaidTwice, 0..20, "came about 2 times");
}

#[test]
fn totals_of_the_vault_that_pay_twice_are_found() {
    found(Defect::TotalsDoubled, FIRST_SEED..FIRST_SEED + 40, "the vault has charged");
}

#[test]
fn a_payment_of_twice_the_bill_is_found() {
    found(Defect::BillDoubled, FIRST_SEED..FIRST_SEED + 20, "paid another amount");
}

#[test]
fn an_acknowledgement_before_a_majority_is_found() {
    found(Defect::AcknowledgedEarly, 0..20, "no record has it");
}

#[test]
fn what_a_deposed_leader_proposes_is_found_if_it_is_committed() {
    found(Defect::TermUnchecked, 0..60, "was committed in term");
}

#[test]
fn a_record_that_a_node_leaves_out_is_found() {
    found(Defect::RecordSkipped, 0..20, "differs at index");
}

#[test]
fn a_node_that_applies_by_its_own_clock_is_found() {
    found(Defect::OwnClock, 0..5, "differs at index");
}

#[test]
fn a_market_that_gives_more_than_there_is_room_for_is_found() {
    found(Defect::Overcommitted, 0..20, "it has room for");
}

/// Other rules end most of these attempts too, so few seeds reveal the defect. The search starts at the first that
/// does.
#[test]
fn leases_that_never_end_are_found() {
    found(Defect::LeasesForgotten, 735..2_000, "not everything has come to its end");
}
