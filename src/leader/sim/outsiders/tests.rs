//! Each client's bill and time, compared with those of a cluster without outsiders.

use ciro_domain::market::score::Policy;

use super::*;
use crate::sim::tests::number;
use crate::sim_duties::Market;

fn seed() -> u64 {
    number("CIRO_SIM_SEED").unwrap_or(1)
}

/// Three trusted workers, and one other.
fn beside(conduct: Conduct) -> Cluster {
    let mut cluster = Cluster::new(seed(), true);
    cluster.join(conduct, 1);
    cluster
}

fn alone() -> Figures {
    Cluster::new(seed(), true).run(plain)
}

/// Whether `value` is at most this many percent of `base`. The times of jobs differ a little between attempts.
fn is_within(value: u128, percent: u128, base: u128) -> bool {
    value * 100 <= base * (percent + 2)
}

#[test]
fn a_job_pays_for_its_time_and_not_for_its_timeout() {
    assert!(alone().bill.abs_diff(u128::from(JOBS) * u128::from(RUN_MS)) < 5_000);
}

#[test]
fn a_bid_for_the_whole_timeout_loses_before_the_time_of_the_jobs_is_known() {
    for price_percent in [95, 100] {
        assert_eq!(beside(Conduct { price_percent, charges_time_used: false, ..Conduct::HONEST }).run(plain).won, 0);
    }
}

#[test]
fn a_hundred_times_the_price_wins_nothing_until_the_others_leave() {
    assert_eq!(beside(Conduct::EXPENSIVE).run(plain).won, 0);

    let mut cluster = beside(Conduct::EXPENSIVE);
    cluster.submit(plain);
    cluster.pass(10_000);
    cluster.remove(true);
    let figures = cluster.finish();
    assert!(figures.failed == 0 && figures.won > 60, "{figures:?}");
}

#[test]
fn twice_the_price_takes_the_overflow_unless_the_job_says_otherwise() {
    let won = |conduct, options: fn(&mut JobSpec)| beside(conduct).run(options).won;
    let twice = Conduct { price_percent: 200, ..Conduct::HONEST };
    assert!(won(twice, plain) >= 20);
    assert!(won(twice, |spec| spec.policy = Policy::LowestCost) <= 3, "only trials");
    assert_eq!(won(twice, |spec| spec.set_extension(JobExtension::MaxPriceFactor(1_900))), 0);
    assert!(won(Conduct::EXPENSIVE, |spec| spec.set_extension(JobExtension::MaxPriceFactor(0))) >= 20);
}

#[test]
fn a_job_waits_for_a_cheaper_worker_for_half_of_the_time_to_its_deadline() {
    let mut cluster = beside(Conduct::EXPENSIVE);
    let deadline = cluster.rounds.at().after_ms(40_000);
    cluster.submit(|spec| spec.deadline = Some(deadline));
    cluster.pass(19_000);
    assert_eq!(cluster.won, 0);
    cluster.pass(2_000);
    assert!(cluster.won > 0);
}

#[test]
fn a_new_leader_knows_the_going_price_although_all_cheap_workers_are_busy() {
    let mut cluster = beside(Conduct::EXPENSIVE);
    cluster.submit(plain);
    for _ in 0..10 {
        cluster.pass(1_100);
        cluster.rounds.market = Market::new(1);
    }
    assert_eq!(cluster.finish().won, 0);
}

#[test]
fn a_cheap_and_slow_worker_delays_a_batch_by_at_most_one_of_its_runs() {
    let (alone, figures) = (alone(), beside(Conduct::CHEAP_AND_SLOW).run(plain));
    assert!(is_within(figures.bill, 100, alone.bill), "{figures:?}");
    assert!(figures.ms <= alone.ms + 100 * RUN_MS, "{figures:?}");
}

#[test]
fn a_broken_worker_ends_no_job_and_is_owed_nothing() {
    for options in [metered, saving] {
        let figures = beside(Conduct::BROKEN).run(options);
        assert!((figures.failed, figures.owed) == (0, 0) && figures.won <= 8, "{figures:?}");
    }
}

#[test]
fn a_sleeper_gets_one_more_job_after_its_first_ones() {
    let (alone, mut cluster) = (alone(), beside(Conduct::SLEEPING));
    let [first, second, third] = [(); 3].map(|()| cluster.run(metered));
    assert!(is_within(first.bill, 150, alone.bill), "{first:?}");
    assert_eq!((second.won, third.won), (1, 0));
}

/// How many keys the outsiders have, and whether they take new ones for each batch.
#[derive(Clone, Copy, Debug)]
struct Keys {
    count: usize,
    change: bool,
}

/// Four batches with outsiders, as percentages of the bill and of the time of the batch before they came. No job fails.
fn four_batches(conduct: Conduct, keys: Keys, trusts_the_honest: bool) -> [(u128, u64); 4] {
    let mut cluster = Cluster::new(seed(), trusts_the_honest);
    let alone = cluster.run(metered);
    let batches = [true, false, false, false].map(|is_first| {
        if is_first || keys.change {
            cluster.remove(false);
            cluster.join(conduct, keys.count);
        }
        let figures = cluster.run(metered);
        assert_eq!(figures.failed, 0, "{conduct:?}, {keys:?}");
        (figures.bill * 100 / alone.bill, figures.ms * 100 / alone.ms)
    });
    println!("{conduct:?}, {keys:?}, trusted workers: {trusts_the_honest}; bills and times in %: {batches:?}");
    batches
}

#[test]
fn sleepers_gain_only_once_with_new_keys() {
    let [_, later @ ..] = four_batches(Conduct::SLEEPING, Keys { count: 5, change: true }, false);
    assert!(later.iter().all(|(bill, _)| *bill <= 105), "{later:?}");
}

#[test]
#[ignore = "scripts/test.sh --all: beside sleepers_gain_only_once_with_new_keys"]
fn outsiders_cost_little_with_any_keys() {
    let all_keys = [(1, false), (1, true), (20, false), (20, true)].map(|(count, change)| Keys { count, change });
    for conduct in Conduct::OUTSIDERS {
        for (keys, trusts_the_honest) in all_keys.into_iter().flat_map(|keys| [(keys, true), (keys, false)]) {
            let batches = four_batches(conduct, keys, trusts_the_honest);
            let (most, most_at_last) = match (conduct == Conduct::SLEEPING, keys.count, keys.change) {
                (false, ..) => (105, 105),
                (true, 1, true) => (155, 155),
                (true, 1, false) => (155, 105),
                // Without trusted workers, the record of one of the keys may have faded enough for another attempt.
                (true, ..) => (370, if trusts_the_honest { 105 } else { 130 }),
            };
            assert!(batches.iter().all(|(bill, _)| *bill <= most) && batches[3].0 <= most_at_last);
            // One attempt of the outsider, in percent of a batch of 34 s.
            assert!(batches.iter().all(|(_, time)| *time <= 120 + conduct.time_percent * 2 / 34));
        }
    }
}

/// Nobody is trusted, and nobody has completed a job.
#[test]
fn a_cheap_and_slow_worker_does_not_starve_the_first_batch_of_a_cluster() {
    let mut cluster = Cluster::new(seed(), false);
    cluster.join(Conduct::CHEAP_AND_SLOW, 1);
    let (alone, figures) = (alone(), cluster.run(plain));
    assert!(figures.ms <= alone.ms + 2 * 110 * RUN_MS, "{figures:?}");
}

#[test]
fn expensive_keys_do_not_set_the_price_of_the_first_batch_of_a_cluster() {
    let mut cluster = Cluster::new(seed(), false);
    cluster.join(Conduct::EXPENSIVE, 10);
    assert_eq!(cluster.run(plain).won, 0);
}

/// One trusted worker with four slots, and strangers that have earned theirs.
fn with_proven(trusted: Conduct, strangers: Conduct, keys: usize) -> Cluster {
    println!("seed {}", seed());
    let mut cluster = Cluster::of(seed(), &[Conduct { slots: 4, ..trusted }], true);
    cluster.join(strangers, keys);
    cluster.prove_all();
    cluster
}

fn lowest_cost(spec: &mut JobSpec) {
    spec.policy = Policy::LowestCost;
}

/// Returns the sums of the bills and of the outsiders' awards.
fn batches(cluster: &mut Cluster, count: u32, jobs: u32, options: impl Fn(&mut JobSpec)) -> (u128, usize) {
    let mut sums = (0, 0);
    for _ in 0..count {
        cluster.submit_some(jobs, &options);
        let figures = cluster.finish();
        sums = (sums.0 + figures.bill, sums.1 + figures.won);
    }
    sums
}

#[test]
fn a_limit_that_no_bid_reaches_does_not_change_the_winner() {
    let asking = |fixed| Conduct { fixed, price_percent: 0, ..Conduct::HONEST };
    for (policy, dear) in Policy::ALL.into_iter().flat_map(|policy| [(policy, 90), (policy, 14)]) {
        let won = [None, Some(Price(100)), Some(Price(10_000))].map(|max_price| {
            let mut cluster = with_proven(asking(dear), asking(10), 1);
            batches(&mut cluster, 12, 1, |spec| (spec.policy, spec.max_price) = (policy, max_price)).1
        });
        assert!(won == [won[0]; 3] && (dear == 14 || won[0] == 12), "{policy:?}, 10 against {dear}: {won:?}");
    }
}

#[test]
fn a_sleeper_and_a_worker_that_hands_back_lose_small_batches() {
    let sleeper = Conduct { price_percent: 28, slots: 8, time_percent: 2_000, ..Conduct::HONEST };
    let won = [(sleeper, plain as fn(&mut JobSpec)), (Conduct { end: hands::End::HandsBack, ..sleeper }, saving)].map(
        |(cheat, kind)| {
            batches(&mut with_proven(Conduct::HONEST, cheat, 1), 10, 4, |spec| {
                [kind, lowest_cost].iter().for_each(|it| it(spec))
            })
            .1
        },
    );
    assert!(won.iter().all(|won| (1..=6).contains(won)), "{won:?}");
}

#[test]
fn a_cheaper_newcomer_with_a_cold_start_gets_its_share() {
    let mut cluster = Cluster::of(seed(), &[Conduct::HONEST], true);
    cluster.join(Conduct { price_percent: 83, cold_ms: 60_000, ..Conduct::HONEST }, 1);
    let (_, won) = batches(&mut cluster, 4, 50, plain);
    assert!(won >= 67, "{won}");
}

#[test]
fn comparing_with_a_trusted_worker_at_four_times_the_price_costs_at_most_a_tenth() {
    for (count, jobs) in [(200, 1), (50, 4), (1, 200)] {
        let mut cluster = with_proven(
            Conduct { price_percent: 400, ..Conduct::HONEST },
            Conduct { slots: 16, ..Conduct::HONEST },
            13,
        );
        let (bill, won) = batches(&mut cluster, count, jobs, lowest_cost);
        println!("batches of {jobs}: {} comparisons, and a bill of {bill}", 200 - won);
        assert!(won < 200 && is_within(bill, 110, 200 * u128::from(RUN_MS)));
    }
}

#[test]
fn a_job_waits_for_a_trusted_worker_s_long_run_of_another_client_for_an_hour() {
    let mut cluster = Cluster::of(seed(), &[Conduct { slots: 1, ..Conduct::HONEST }], true);
    cluster.run_ms = (7_200_000, 7_200_000);
    cluster.submit_some(1, |spec| (spec.timeout_secs, spec.client_address) = (86_400, Some("another".into())));
    cluster.pass(40_000);
    cluster.join(Conduct::EXPENSIVE, 1);
    cluster.run_ms = (RUN_MS, RUN_MS);
    cluster.submit_some(4, |spec| spec.timeout_secs = 60);
    let figures = cluster.finish();
    assert!(figures.won == 4 && (3_600_000..3_700_000).contains(&figures.ms), "{figures:?}");
}

#[test]
fn cheap_keys_that_fail_or_return_every_job_end_none() {
    for end in [hands::End::Breaks, hands::End::HandsBack] {
        let mut cluster = with_proven(Conduct::HONEST, Conduct { end, ..Conduct::CHEAP }, 20);
        cluster.submit_some(8, lowest_cost);
        assert_eq!(cluster.finish().failed, 0, "{end:?}");
    }
}
