//! Jobs that can not be paid for do not delay others, with a real chain node.
//! `CIRO_TEST_DEVNET=PATH cargo unit ciro-leader settle:: -- --ignored`

use ciro_chain::calls;
use ciro_chain::testing::devnet::item;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::jobs::job::Source;
use ciro_domain::money::chain::{Call, ChainCommand, ESCROW_LOW, ParkedStage, Policy, Stage};
use ciro_domain::{Command, JobId, JobSpec, Price};

use super::bench::Bench;
use super::fixture::{address, assign, complete, job, life, register, spec, submit, submit_as, submit_for, terms};
use super::stories::PRICE;

/// Selector of `set_charge_limit`.
const SET_CHARGE_LIMIT: &str = "0x8e91b0b966ffbc980033d94728015564ee9cdb574a5a97d09852bab9972507";

impl Bench {
    /// Sets how much the contract may take from our account.
    async fn allow(&self, amount: u128) {
        let contract = self.chain.options().contract;
        self.send(None, vec![calls::approve(self.token, contract, U256 { high: 0, low: amount })]).await;
    }

    fn parked(&self) -> Vec<(JobId, String)> {
        let shown = |parked: &ParkedStage| (parked.item.job, parked.code.to_string());
        self.read_chain(|chain| chain.parked_after(None).map(|parked| shown(parked)).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_job_that_is_too_dear_stops_nobody_and_goes_on_when_there_is_enough() {
    let bench = Bench::new().await;
    bench.allow(1_000).await;
    bench.submit(vec![submit_for(1, 5_000, Policy::RegisterBeforeDistribution)]).await;
    bench.lives(2..6).await;
    let others = async || bench.is_settled() && bench.count("JobCompleted").await == 4;
    bench.run_until("the others", others).await;
    assert_eq!(bench.parked(), [(job(1), ESCROW_LOW.to_owned())]);
    assert!(bench.read(|state| state.job(job(1)).is_some_and(|job| job.awaits_chain && !job.state.is_final())));
    bench.run_until("an alarm", async || bench.alarms().contains("the contract's allowance is 600")).await;
    bench.allow(5_000).await;
    let registered = async || bench.is_settled() && bench.read(|state| !state.job(job(1)).unwrap().awaits_chain);
    bench.run_until("its registration", registered).await;
    assert_eq!((bench.parked().len(), bench.count("JobSubmitted").await), (0, 5));
    assert_eq!(bench.read_chain(|chain| chain.totals().reverted), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_job_that_is_paid_in_the_fee_token_leaves_enough_for_fees() {
    let bench = Bench::paid_in_the_fee_token().await;
    let account = bench.chain.options().account;
    // The rest would not pay for another transaction, so no other job could be paid.
    let dear = bench.balance(account).await - 10u128.pow(15);
    bench.submit(vec![submit_for(1, dear, Policy::RegisterBeforeDistribution)]).await;
    bench.lives(2..6).await;
    let others = async || bench.is_settled() && bench.count("PaymentReleased").await == 4;
    bench.run_until("the others", others).await;
    assert_eq!(bench.parked(), [(job(1), ESCROW_LOW.to_owned())]);
    bench.run_until("an alarm", async || bench.alarms().contains("are reserved for fees")).await;
    bench.mint(account, 10u128.pow(19)).await;
    let registered = async || bench.is_settled() && bench.read(|state| !state.job(job(1)).unwrap().awaits_chain);
    bench.run_until("its registration", registered).await;
    assert_eq!(bench.read_chain(|chain| chain.totals().reverted), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn as_many_jobs_are_settled_as_can_be_paid_for_and_the_rest_later() {
    let bench = Bench::new().await;
    bench.allow(1_250).await;
    bench.lives(1..31).await;
    let some = async || bench.is_settled() && bench.count("JobCompleted").await == 12;
    bench.run_until("as many as there is for", some).await;
    let waiting: Vec<JobId> =
        bench.parked().into_iter().filter(|(_, code)| code == ESCROW_LOW).map(|(job, _)| job).collect();
    assert_eq!(waiting, (13..31).map(job).collect::<Vec<_>>(), "in order");
    bench.allow(10_000).await;
    let rest = async || bench.is_settled() && bench.count("PaymentReleased").await == 30;
    bench.run_until("the rest", rest).await;
    assert_eq!((bench.parked().len(), bench.read_chain(|chain| chain.totals().reverted)), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn clients_that_set_a_limit_and_do_not_pay_are_parked_and_cost_nobody_else_anything() {
    let bench = Bench::new().await;
    let contract = bench.chain.options().contract;
    let client = bench.client().await;
    let limit = vec![Felt::from(1_000_000u64), Felt::ZERO];
    client
        .send(vec![
            calls::approve(bench.token, contract, U256::default()),
            Call { to: contract, selector: SET_CHARGE_LIMIT.parse().unwrap(), calldata: limit },
        ])
        .await;
    // Less than the jobs of the client need. That does not matter, since the client pays for them.
    bench.allow(90_000).await;
    let charged = |n: u64, most: u128| {
        let mut spec = spec(terms(Policy::SettleLater));
        (spec.client_address, spec.max_price) = (Some(client.address.to_string().into()), Some(Price(most)));
        [submit_as(n, spec, Source::Api), assign(n, 1, 1), complete(n, 1, 1)]
    };
    // Some jobs arrive while transactions are in flight, when estimates say little.
    let is_charged = |n: u64| n % 100 == 75 || (n > 300 && n.is_multiple_of(20));
    let lives = |n: u64| if is_charged(n) { charged(n, 100_000) } else { life(n, 1) };
    let first: Vec<Command> = [register(1, Some(address(1)))].into_iter().chain((1..401).flat_map(lives)).collect();
    bench.submit(first).await;
    bench.run_until_settled().await;
    let parked = bench.parked();
    let named = |code: &str| parked.iter().filter(|(_, known)| known == code).map(|(job, _)| *job).collect::<Vec<_>>();
    let culprits: Vec<JobId> = (1..401).filter(|n| is_charged(*n)).map(job).collect();
    assert_eq!(named("allowance_too_low"), culprits);
    assert_eq!((culprits.len(), named("behind").len(), parked.len()), (9, 18, 27));
    let totals = bench.read_chain(|chain| chain.totals().clone());
    println!("391 jobs settled and 9 parked in {} transactions", totals.succeeded);
    assert_eq!((totals.reverted, bench.count("PaymentReleased").await), (0, 391), "{totals:?}");

    // A client that has allowed the charge, but has too little money.
    let allow = calls::approve(bench.token, contract, U256 { high: 0, low: u128::MAX });
    client.send(vec![allow]).await;
    assert!(bench.balance(client.address).await < 100_000, "it still cannot pay");
    let first = bench.read_chain(|chain| chain.parked_after(None).next().map(|parked| parked.item.seq).unwrap());
    bench.act(ChainCommand::Retry { seq: first }).await;
    bench.run_until_settled().await;
    assert_eq!(bench.parked().first().unwrap().1, "balance_too_low");

    // The client pays for the jobs that it can pay for, and our account pays nothing.
    let (account, worker) = (bench.chain.options().account, address(1));
    let balances =
        async || [bench.balance(client.address).await, bench.balance(account).await, bench.balance(worker).await];
    let [theirs, ours, paid] = balances().await;
    bench.submit(charged(401, 1_000).to_vec()).await;
    bench.run_until_settled().await;
    assert_eq!(balances().await, [theirs - PRICE, ours, paid + PRICE - PRICE / 100]);
    assert_eq!(bench.parked().len(), parked.len());
}

fn charged_to(client: Felt, n: u64) -> Command {
    let spec = JobSpec { client_address: Some(client.to_string().into()), ..spec(terms(Policy::SettleLater)) };
    submit_as(n, spec, Source::Api)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_registration_that_used_up_the_limit_can_be_repeated() {
    let bench = Bench::new().await;
    let (contract, client) = (bench.chain.options().contract, bench.client().await);
    let limit = vec![Felt::from(100u64), Felt::ZERO];
    client.send(vec![Call { to: contract, selector: SET_CHARGE_LIMIT.parse().unwrap(), calldata: limit }]).await;
    bench.submit(vec![charged_to(client.address, 1), charged_to(client.address, 2)]).await;
    // As the cluster did whose backup this one was restored from.
    let first = bench.read(|state| calls::submit_ai_job(contract, state.job(job(1)).unwrap(), 100, client.address));
    bench.send(None, vec![first]).await;
    bench.run_until_settled().await;
    assert_eq!(bench.parked(), [(job(2), "limit_too_low".to_owned())]);
    assert_eq!(bench.balance(client.address).await, 9_900);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_job_that_was_planned_for_the_former_account_is_paid_by_the_present_one() {
    let bench = Bench::new().await;
    let (contract, account) = (bench.chain.options().contract, bench.chain.options().account);
    bench.chain.head().await.unwrap();
    bench.act(ChainCommand::RaiseEpoch { target: bench.chain.target().unwrap(), least: 1 }).await;
    bench.submit(vec![submit(1)]).await;
    let seq = bench.read(|state| state.journal().last_seq());
    let call = bench.read(|state| calls::submit_ai_job(contract, state.job(job(1)).unwrap(), 100, address(9)));
    let parked = vec![item(seq, job(1), Stage::Register, vec![call]).parking(ESCROW_LOW, "no funds")];
    bench.act(ChainCommand::Park { parked, through: seq }).await;
    let before = bench.balance(account).await;
    let is_over = async || bench.is_settled() && bench.parked().iter().all(|(_, code)| code != ESCROW_LOW);
    bench.run_until("its registration", is_over).await;
    assert_eq!((bench.parked().len(), bench.balance(account).await), (0, before - 100));
}
