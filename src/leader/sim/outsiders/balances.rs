//! Batches that are paid from a balance.

use ciro_domain::access::ClientId;
use ciro_domain::market::unplaced::Why;
use ciro_domain::money::ledger::Balance;
use ciro_domain::testing::invariants;

use super::hands::HONEST_PER_HOUR;
use super::*;
use crate::sim::prepaid::{PAYER, credit};

/// An honest bid.
const BID: u128 = HONEST_PER_HOUR;

fn prepaid(spec: &mut JobSpec) {
    spec.make_prepaid(ClientId::of(PAYER), Some(Price(2 * BID)));
}

impl Cluster {
    fn credit(&mut self, amount: u128) {
        self.rounds.commit(credit(amount, self.rounds.now));
    }

    fn balance(&self) -> Balance {
        invariants::check(&self.rounds.state);
        self.rounds.state.balance(ClientId::of(PAYER))
    }

    fn count(&self, state: JobState) -> usize {
        self.jobs.iter().filter(|id| self.rounds.state.job(**id).unwrap().state == state).count()
    }
}

#[test]
fn a_batch_runs_as_far_as_the_money_goes_and_continues_after_a_credit() {
    let mut cluster = Cluster::new(1, true);
    cluster.credit(BID + 20_000);
    cluster.submit(prepaid);
    cluster.pass(60_000);
    let balance = cluster.balance();
    assert!((10..=12).contains(&cluster.count(JobState::Completed)), "{balance:?}");
    assert!(balance.reserved.0 == 0 && balance.available.0 < BID, "{balance:?}");
    let waiting =
        cluster.jobs.iter().map(|id| cluster.rounds.state.job(*id).unwrap()).filter(|job| job.needs_attempt());
    assert!(waiting.map(|job| cluster.rounds.state.shortage(job)).all(|it| it.unwrap().0.needed.0 == BID));

    cluster.credit(10 * BID);
    let figures = cluster.finish();
    assert_eq!((figures.failed, cluster.balance().spent.0), (0, figures.bill));
}

#[test]
fn a_winner_that_is_dropped_has_its_reason_and_the_other_bids_are_outbid() {
    let reasons = |mut cluster: Cluster, options: fn(&mut JobSpec)| {
        cluster.credit(BID + 20_000);
        cluster.submit_some(6, options);
        cluster.step();
        let name = |why: &Why| if let Why::Refused(why) = why { why.as_str() } else { "unfit" };
        std::collections::BTreeSet::from_iter(cluster.rounds.market.reasons.iter().map(name))
    };
    assert_eq!(reasons(Cluster::new(1, true), prepaid), ["cannot_be_paid", "outbid"].into());
    let mut with_new_worker = Cluster::of(1, &[Conduct::HONEST], true);
    with_new_worker.join(Conduct { slots: 8, ..Conduct::HONEST }, 1);
    assert_eq!(reasons(with_new_worker, plain), ["outbid", "unearned"].into());
}

#[test]
fn a_client_without_money_delays_nobody_and_hardly_writes_to_the_log() {
    let alone = Cluster::new(1, true).run(plain);
    let mut cluster = Cluster::new(1, true);
    (0..20).for_each(|_| cluster.submit(prepaid));
    let (mut refusals, unpaid) = (std::collections::BTreeSet::new(), cluster.jobs[0]);
    cluster.submit(plain);
    while cluster.count(JobState::Completed) < JOBS as usize {
        cluster.step();
        let state = &cluster.rounds.state;
        refusals.extend(state.shortage(state.job(unpaid).unwrap()).map(|(shortage, _)| shortage.at));
        assert!(cluster.rounds.now <= alone.ms * 105 / 100, "the other client is delayed");
    }
    assert!((1..=4).contains(&refusals.len()), "{refusals:?}");
}

#[test]
fn a_bid_that_can_be_paid_wins_over_a_better_one_that_cannot() {
    let mut cluster = Cluster::new(1, true);
    cluster.join(Conduct { price_percent: 90, ..Conduct::HONEST }, 1);
    cluster.credit(BID * 99 / 100);
    let figures = cluster.run(prepaid);
    assert_eq!((figures.failed, figures.won), (0, JOBS as usize));
}

#[test]
fn votes_do_not_wait_for_each_others_money() {
    let mut cluster = Cluster::new(1, true);
    cluster.credit(7 * BID);
    let figures = cluster.run(|spec| {
        prepaid(spec);
        spec.redundancy = 3;
    });
    assert!(figures.failed == 0 && figures.ms < 300_000, "{figures:?}");
    assert_eq!(cluster.balance().spent.0, figures.bill);
}

#[test]
fn a_free_worker_that_cannot_be_paid_does_not_delay_a_client_that_can_pay_the_busy_ones() {
    let time_beside = |dear_keys| {
        let mut cluster = Cluster::of(1, &[Conduct::HONEST], true);
        cluster.join(Conduct { price_percent: 500, ..Conduct::HONEST }, dear_keys);
        cluster.prove_all();
        cluster.credit(BID * 28 / 10);
        cluster.run(|spec| spec.make_prepaid(ClientId::of(PAYER), Some(Price(6 * BID)))).ms
    };
    let (alone, beside) = (time_beside(0), time_beside(1));
    assert!(beside <= alone * 105 / 100, "{beside} ms instead of {alone}");
}

#[test]
fn a_paying_client_is_served_at_once_behind_three_thousand_without_money() {
    let mut cluster = Cluster::of(1, &[Conduct { slots: 1, ..Conduct::HONEST }], true);
    let unpaid = |n: u32| {
        let mut spec = JobSpec { timeout_secs: [60, 600, 3_600][n as usize % 3], ..fixtures::spec() };
        spec.client_address = Some((n / 3).to_string().into());
        spec.make_prepaid(ClientId::of(&(n / 3).to_string()), Some(Price(2 * BID)));
        submission(JobId::from_key("unpaid", &n.to_string()), spec)
    };
    cluster.rounds.commit((0..9_000).map(unpaid).collect());
    assert_eq!(cluster.rounds.state.open_count(), 8_192);
    cluster.credit(2 * BID);
    cluster.submit_some(1, prepaid);
    cluster.step();
    assert_eq!(cluster.count(JobState::Running), 1);
    let state = &cluster.rounds.state;
    assert_eq!(
        state.jobs_after(None).filter(|job| state.shortage(job).is_some()).count(),
        8,
        "the first learn why they wait"
    );
}
