//! A lab trusts its expensive server, and admits cheap PCs to its closed cluster.

use ciro_domain::market::score::Policy;

use super::hands::End;
use super::*;
use crate::sim::tests::number;
use crate::sim_duties::Market;

const BATCH: u32 = 24;

/// The bill of a batch that only the PCs run.
const BEST_BILL: u128 = BATCH as u128 * RUN_MS as u128;

/// The server asks this many times as much as the first PC. Nobody has completed a job.
fn lab(pcs: &[Conduct], server_times: u128) -> Cluster {
    let seed = number("CIRO_SIM_SEED").unwrap_or(1);
    println!("seed {seed}");
    let mut cluster = Cluster::of(seed, pcs, false);
    cluster.close();
    cluster.add_server(server_times);
    cluster
}

fn lowest_cost(spec: &mut JobSpec) {
    spec.policy = Policy::LowestCost;
}

fn run(cluster: &mut Cluster, options: impl Fn(&mut JobSpec)) -> Figures {
    cluster.submit_some(BATCH, options);
    let figures = cluster.finish();
    println!("{:.2} times the best bill: {figures:?}", figures.bill as f64 / BEST_BILL as f64);
    assert_eq!(figures.failed, 0);
    figures
}

fn attempts_of_server(cluster: &Cluster) -> u32 {
    let server = cluster.rounds.state.trusted_workers().next().unwrap().id;
    cluster.hands.iter().find(|hand| hand.identity.id() == server).unwrap().attempts
}

#[test]
fn a_batch_waits_for_admitted_workers_rather_than_pay_an_expensive_trusted_one() {
    for (times, options) in [(3, lowest_cost as fn(&mut JobSpec)), (20, lowest_cost), (20, plain)] {
        let mut cluster = lab(&[Conduct::HONEST; 2], times);
        for _ in 0..2 {
            assert!(run(&mut cluster, options).bill <= BEST_BILL * 3 / 2, "{times} times the price");
        }
    }
}

#[test]
fn the_jobs_that_the_server_has_completed_do_not_count_in_the_median() {
    let mut cluster = lab(&[Conduct::HONEST; 2], 20);
    run(&mut cluster, |spec| spec.set_extension(JobExtension::MaxPriceFactor(0)));
    run(&mut cluster, |spec| spec.retry.max_attempts = 1);
    assert!(attempts_of_server(&cluster) > BATCH);
    assert!(run(&mut cluster, lowest_cost).bill <= BEST_BILL * 11 / 10);
}

#[test]
fn a_new_leader_knows_the_price_of_busy_admitted_workers() {
    let mut cluster = lab(&[Conduct::HONEST; 2], 20);
    cluster.submit_some(BATCH, lowest_cost);
    for _ in 0..8 {
        cluster.pass(1_100);
        cluster.rounds.market = Market::new(1);
    }
    cluster.finish();
    assert_eq!(attempts_of_server(&cluster), 0);
}

#[test]
fn admitted_workers_do_not_lower_the_price_once_the_cluster_is_open() {
    let mut cluster = lab(&[Conduct::HONEST; 2], 20);
    cluster.rounds.commit(vec![Command::Access(AccessCommand::OpenAdmission)]);
    assert!(run(&mut cluster, lowest_cost).bill >= BEST_BILL * 5);
}

#[test]
fn a_last_attempt_still_goes_to_the_server_at_once() {
    let mut cluster = lab(&[Conduct::HONEST; 2], 20);
    let figures = run(&mut cluster, |spec| (spec.policy, spec.retry.max_attempts) = (Policy::LowestCost, 1));
    assert!(attempts_of_server(&cluster) == BATCH && figures.ms < 30_000);
}

#[test]
fn a_job_does_not_wait_for_the_price_of_a_worker_that_has_failed_or_returned_it() {
    for end in [End::Breaks, End::HandsBack] {
        let mut cluster = lab(&[Conduct::HONEST], 20);
        cluster.change(0, Conduct { end, ..Conduct::HONEST });
        cluster.prove_all();
        cluster.submit_some(1, lowest_cost);
        let figures = cluster.finish();
        assert!(figures.failed == 0 && figures.ms < 30_000, "{end:?}: {figures:?}");
    }
}

#[test]
fn a_returned_job_waits_for_another_admitted_worker() {
    let mut cluster = lab(&[Conduct::HONEST; 2], 20);
    cluster.change(0, Conduct { end: End::HandsBack, honest_attempts: 4, ..Conduct::HONEST });
    cluster.submit_some(BATCH, lowest_cost);
    cluster.pass(7_000);
    cluster.change(0, Conduct::HONEST);
    cluster.finish();
    assert!(cluster.hands.iter().map(|hand| hand.attempts).sum::<u32>() > BATCH, "a job was returned");
    assert_eq!(attempts_of_server(&cluster), 0);
}

#[test]
fn the_second_run_of_a_redundant_job_does_not_wait_for_a_worker_that_may_not_vote() {
    let mut cluster = lab(&[Conduct { slots: 1, ..Conduct::HONEST }; 2], 20);
    cluster.run_ms = (100_000, 100_000);
    cluster.submit_some(1, |spec| (spec.policy, spec.redundancy) = (Policy::LowestCost, 2));
    assert!(cluster.finish().ms < 110_000);
}

#[test]
fn a_low_bid_that_never_takes_a_job_delays_only_one_batch() {
    let mut cluster = lab(&[Conduct::HONEST], 20);
    cluster.hands[0].denies_room = true;
    let tight = |spec: &mut JobSpec| (spec.policy, spec.timeout_secs) = (Policy::LowestCost, 20);
    let [first, second] = [(); 2].map(|()| run(&mut cluster, tight).ms);
    assert!((30_000..90_000).contains(&first) && second < 30_000, "{first} and {second} ms");

    cluster.hands[0].denies_room = false;
    assert!(run(&mut cluster, tight).bill <= BEST_BILL * 3);
}
