//! The settlement duty with a real chain node.
//! `CIRO_TEST_DEVNET=PATH cargo unit ciro-leader settle:: -- --ignored`

use std::time::Duration;

use ciro_base::clock;
use ciro_chain::{Handle, JobStatus, Options, calls, fees};
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::jobs::job::{JobState, Source};
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{Call, ChainCommand, ChainState, Confirmation, Policy, SettlementTerms, Transaction};
use ciro_domain::{JobId, Price};
use serde_json::json;

use super::bench::{Bench, Client, TRANSFER, until};
use super::fixture::{ROOMY, address, assign, complete, context, job, life, register, spec, submit, submit_as, terms};
use crate::settle::plan::Plan;
use crate::settle::stage_calls::SettlementContext;

/// The fee token.
const STRK: &str = "0x4718f5a0fc34cc1af16a1cdee98ffb20c31f5cd61d6ab07201858f4287c938d";

/// The payment for one of the fixture's jobs, and the worker's part: the contract keeps 1 %.
pub const PRICE: u128 = 70;

impl Bench {
    /// A plan of everything that is left.
    fn plan(&self) -> Plan {
        let options = self.chain.options();
        let context = SettlementContext { contract: options.contract, account: options.account, ..context() };
        let mut plan = Plan::after(self.read(|state| state.journal().cursor(Sink::Chain).unwrap()));
        while self.read(|state| plan.extend(state, &context, ROOMY)) {}
        plan
    }

    /// Reads the chain's events until a job from there is known. Nothing is settled meanwhile.
    async fn follow_until_known(&self, id: JobId) {
        tokio::select! {
            () = crate::chain_events::run(self.term.clone()) => panic!("the duty ended"),
            () = until("a job from the chain", async || self.read(|state| state.job(id).is_some())) => {}
        }
    }

    async fn raise_epoch(&self) {
        until("a look at the chain", async || self.chain.target().is_some()).await;
        self.act(ChainCommand::RaiseEpoch { target: self.chain.target().unwrap(), least: 1 }).await;
    }

    /// Checks that each job was registered, assigned, completed and paid once, and that no escrow is left.
    pub async fn check_settled(&self, jobs: std::ops::Range<u64>) {
        let count = usize::try_from(jobs.end - jobs.start).unwrap();
        for name in ["JobSubmitted", "JobAssigned", "JobCompleted", "PaymentReleased"] {
            assert_eq!(self.count(name).await, count, "{name}");
        }
        let ids: Vec<JobId> = jobs.map(job).collect();
        for chunk in ids.chunks(100) {
            assert!(self.details(chunk).await.iter().all(|details| details.state == JobStatus::Completed));
        }
        assert_eq!(self.chain.escrow().await.unwrap(), U256::default());
        let fee = PRICE / 100;
        assert_eq!(self.balance(address(1)).await, (PRICE - fee) * count as u128);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn many_jobs_are_settled_once_in_few_transactions() {
    let bench = Bench::new().await;
    bench.lives(1..401).await;
    let begun = clock::instant();
    bench.run_until_settled().await;
    let took = begun.elapsed();
    bench.check_settled(1..401).await;
    let totals = bench.read_chain(|chain| chain.totals().clone());
    println!("1600 calls in {} transactions and {took:?}: {:?}", totals.succeeded, totals);
    assert_eq!(totals.reverted, 0);
    assert!(totals.succeeded <= 20, "{totals:?}");
    let paid = bench.read_chain(|chain| chain.settlement(job(1)).unwrap().links.len());
    assert_eq!(paid, 3);
    bench
        .run_until("payments to be seen", async || {
            (1..401).all(|n| bench.read_chain(|chain| chain.settlement(job(n)).unwrap().paid()) > 0)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_leader_that_dies_at_any_point_pays_once() {
    for point in ["before it sent", "after it sent", "after it landed"] {
        // Blocks are closed by hand, so the transaction is in none.
        let bench = Bench::with(&["--block-generation-on", "demand"], |_| {}).await;
        bench.lives(1..11).await;
        bench.raise_epoch().await;
        let plan = bench.plan();
        let transaction = bench.prepare(plan.items, plan.through).await;
        if point != "before it sent" {
            bench.chain.send(&transaction).await.unwrap();
        }
        if point == "after it landed" {
            bench.devnet("devnet_createBlock", json!({})).await;
        }
        bench.run_until(point, async || bench.is_settled()).await;
        let tracked_nonce =
            bench.read_chain(|chain| chain.tracked_nonce(transaction.nonce).unwrap().landed.clone().unwrap());
        assert_eq!(tracked_nonce.hash, transaction.hash, "{point}: the very same");
        bench.devnet("devnet_createBlock", json!({})).await;
        bench.check_settled(1..11).await;
        let epoch = bench.read_chain(ChainState::epoch);
        bench.lives(11..12).await;
        bench.run_until("the next", async || bench.is_settled()).await;
        assert!(bench.read_chain(ChainState::epoch) > epoch);
        assert_eq!(bench.chain.epoch().await.unwrap(), bench.read_chain(ChainState::epoch));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn what_a_leader_prepared_ahead_before_it_died_is_settled_once() {
    for taken in [false, true] {
        let bench = Bench::new().await;
        bench.lives(1..61).await;
        bench.raise_epoch().await;
        let plan = bench.plan();
        let first = bench.prepare(plan.items, plan.through).await;
        let plan = bench.plan();
        let second = bench.prepare_behind(&first, plan.items, plan.through).await;
        if taken {
            // Another sender uses the first nonce, so the later transactions come too early and revert.
            bench.send(None, vec![calls::approve(bench.token, Felt::from(9u64), U256::default())]).await;
        }
        bench.run_until_settled().await;
        bench.check_settled(1..61).await;
        let landed = |transaction: &Transaction| {
            bench.read_chain(|chain| chain.tracked_nonce(transaction.nonce)?.landed.as_ref().map(|landed| landed.hash))
        };
        assert_eq!(landed(&second), Some(second.hash), "the very same");
        assert_eq!(landed(&first) == Some(first.hash), !taken);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_deposed_leader_sends_nothing_and_what_it_would_send_reverts() {
    let bench = Bench::new().await;
    bench.lives(1..4).await;
    bench.raise_epoch().await;
    let nonce = bench.chain.nonce().await.unwrap();
    let begun = clock::instant();
    bench.run_as(&bench.deposed(), "a while", async || begun.elapsed() > Duration::from_secs(2)).await;
    assert_eq!(bench.chain.nonce().await.unwrap(), nonce);

    bench.run_until_settled().await;
    // The deposed leader has the same key, so the node accepts the transaction, but the contract does not.
    let contract = bench.chain.options().contract;
    let stale = bench.send(Some(1), vec![calls::cancel_job(contract, U256::of(job(1)))]).await;
    let landed = bench.chain.status(&stale).await.unwrap().unwrap();
    assert!(landed.reverted.unwrap().contains("STALE_EPOCH"));
    // The refused transaction has used a nonce.
    bench.lives(4..8).await;
    bench.run_until_settled().await;
    bench.check_settled(1..8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_nonce_that_somebody_else_used_is_given_up() {
    let bench = Bench::new().await;
    bench.lives(1..4).await;
    bench.raise_epoch().await;
    let plan = bench.plan();
    let lost = bench.prepare(plan.items, plan.through).await;
    let other = bench.send(None, vec![calls::approve(bench.token, Felt::from(9u64), U256::default())]).await;
    assert_eq!(lost.nonce, other.nonce);
    bench.run_until_settled().await;
    bench.check_settled(1..4).await;
    assert_eq!(bench.read_chain(|chain| chain.totals().abandoned), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn poisoned_calls_are_parked_and_the_others_go_on() {
    let bench = Bench::new().await;
    bench.lives(1..31).await;
    // Jobs of this cluster, with other terms.
    let contract = bench.chain.options().contract;
    for n in [7, 20] {
        let record = bench.read(|state| state.job(job(n)).unwrap().clone());
        bench.send(None, vec![calls::submit_ai_job(contract, &record, 5, bench.chain.options().account)]).await;
    }
    bench.run_until_settled().await;
    let parked: Vec<(JobId, String)> = bench.read_chain(|chain| {
        chain.parked_after(None).map(|parked| (parked.item.job, parked.code.to_string())).collect()
    });
    let first: Vec<_> = parked.iter().filter(|(_, code)| code == "spec_mismatch").map(|(job, _)| *job).collect();
    assert_eq!(first, [job(7), job(20)]);
    assert_eq!(parked.len(), 6, "and what is behind them: {parked:?}");
    assert_eq!(bench.read_chain(|chain| chain.totals().reverted), 0, "found by estimates, at no cost");
    assert_eq!(bench.count("JobCompleted").await, 28);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn what_reverts_on_chain_is_taken_apart() {
    let bench = Bench::new().await;
    bench.lives(1..11).await;
    bench.raise_epoch().await;
    let plan = bench.plan();
    // Too little gas, as if the calls had become more expensive since the last estimate.
    let transaction =
        bench.prepare_with(plan.items, plan.through, |bounds| bounds.l2_gas = bounds.l2_gas / 9 * 4).await;
    bench.run_until_settled().await;
    bench.check_settled(1..11).await;
    let (totals, nonce) = (bench.read_chain(|chain| chain.totals().clone()), transaction.nonce);
    assert_eq!((totals.reverted, totals.succeeded), (1, 1), "{totals:?}");
    assert!(bench.read_chain(|chain| chain.tracked_nonce(nonce).unwrap().given_back));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn an_empty_account_pauses_and_goes_on_when_it_is_funded() {
    let bench = Bench::new().await;
    let account = bench.chain.options().account;
    let strk: Felt = STRK.parse().unwrap();
    let balance = bench.chain.balance(strk, account).await.unwrap();
    let amount = Felt::from(balance.low - 50_000_000_000_000_000);
    let calldata = vec![Felt::from(9u64), amount, Felt::ZERO];
    bench.send(None, vec![Call { to: strk, selector: TRANSFER.parse().unwrap(), calldata }]).await;
    bench.lives(1..4).await;
    bench.run_until("an alarm", async || bench.alarms().contains("Send STRK")).await;
    assert_eq!(bench.alarms(), "", "a duty that ended complains of nothing");
    let funded = async || {
        if bench.alarms().contains("Send STRK") {
            bench.mint(account, 1_000_000_000_000_000_000).await;
        }
        bench.is_settled()
    };
    bench.run_until("settlement", funded).await;
    bench.check_settled(1..4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn nothing_is_sent_above_the_ceiling_and_no_more_at_once_than_fits_below_it() {
    let bench = Bench::with(&[], |options| options.max_fee = Some(1)).await;
    bench.submit((1..101).map(submit).collect()).await;
    bench.run_until("an alarm", async || bench.alarms().contains("max_fee is 1")).await;
    assert_eq!(bench.count("JobSubmitted").await, 0);

    // The next leader can pay for only ten calls at once.
    let lead = [calls::assert_epoch(bench.chain.options().contract, bench.read_chain(ChainState::epoch))];
    let nonce = bench.chain.nonce().await.unwrap();
    let ten = bench.chain.estimate(nonce, &lead, &bench.plan().items[..10]).await.unwrap();
    let options = Options { max_fee: Some(fees::max_cost(&ten.bounds)), ..bench.chain.options().clone() };
    let mut term = bench.term.clone();
    term.context.chain = Some(Handle::start(options, &bench.devnet.tasks).unwrap());
    bench.run_as(&term, "settlement", async || bench.is_settled()).await;
    assert_eq!((bench.count("JobSubmitted").await, bench.read_chain(ChainState::parked_len)), (100, 0));
    let totals = bench.read_chain(|chain| chain.totals().clone());
    println!("100 calls in {} transactions", totals.succeeded);
    assert!(totals.succeeded >= 10 && totals.reverted == 0, "{totals:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn blocks_that_are_given_up_are_settled_again() {
    let bench = Bench::with(&["--state-archive-capacity", "full"], |options| options.follow_from = Some(0)).await;
    bench.lives(1..6).await;
    let head = bench.chain.head().await.unwrap();
    let paid = || bench.read_chain(|chain| chain.settlement(job(1)).map_or(0, |known| known.paid()));
    bench.run_until("payments", async || bench.is_settled() && paid() == PRICE - PRICE / 100).await;
    bench.devnet("devnet_abortBlocks", json!({"starting_block_id": {"block_number": head.number + 1}})).await;
    assert_eq!(bench.count("JobSubmitted").await, 0);
    let back = async || bench.is_settled() && bench.count("PaymentReleased").await == 5;
    bench.run_until("settlement", back).await;
    bench.check_settled(1..6).await;
    // Events that are read again count once.
    let newest = bench.chain.head().await.unwrap().number;
    let read = async || bench.read_chain(ChainState::next_block).is_some_and(|next| next > newest) && paid() > 0;
    bench.run_until("its events", read).await;
    assert_eq!(paid(), PRICE - PRICE / 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn while_the_node_is_frozen_what_has_nothing_to_settle_is_passed_over() {
    use nix::sys::signal::Signal;
    let bench = Bench::with(&[], |options| options.timing.request = Duration::from_secs(3)).await;
    bench.lives(1..3).await;
    bench.run_until_settled().await;
    bench.devnet.signal(Signal::SIGSTOP);
    bench.submit((100..110).map(super::fixture::unsettled).collect()).await;
    bench
        .run_until("the journal to go on", async || {
            bench.read(|state| state.journal().cursor(Sink::Chain) == Some(state.journal().last_seq()))
        })
        .await;
    bench.lives(3..6).await;
    bench.run_until("an alarm", async || bench.alarms().contains("Jobs continue")).await;
    bench.devnet.signal(Signal::SIGCONT);
    bench.run_until_settled().await;
    bench.check_settled(1..6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_job_that_waits_for_its_registration_waits_not_long() {
    let bench = Bench::with(&[], |options| options.batch_wait = Duration::from_secs(30)).await;
    bench.lives(1..2).await;
    let mut first = spec(terms(Policy::RegisterBeforeDistribution));
    first.max_price = Some(Price(100));
    bench
        .run_until("a first look", async || {
            bench.read_chain(|chain| chain.target().is_some()) && !bench.alarms().contains("not")
        })
        .await;
    let mut begun = None;
    let runs = async || {
        let now = clock::instant();
        if begun.is_none() {
            bench.submit(vec![submit_as(50, first.clone(), Source::Api)]).await;
            begun = Some(now);
        }
        bench.read(|state| !state.job(job(50)).unwrap().awaits_chain)
    };
    bench.run_until("its registration", runs).await;
    let took = begun.unwrap().elapsed();
    println!("registered after {took:?}");
    assert!(took < Duration::from_secs(20), "{took:?}");
    assert!(bench.read_chain(|chain| chain.settlement(job(50)).unwrap().links[0].confirmation.is_some()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_job_that_waits_for_l1_runs_when_its_block_is_accepted_there_though_nobody_watches_it_any_more() {
    let bench = Bench::with(&[], |options| options.watch_blocks = 2).await;
    let terms = SettlementTerms { policy: Policy::RegisterBeforeDistribution, confirmation: Confirmation::AcceptedL1 };
    bench.submit(vec![submit_as(1, spec(Some(terms)), Source::Api)]).await;
    let closed = async || {
        bench.devnet("devnet_createBlock", json!({})).await;
        bench.read_chain(|chain| chain.recent_after(None).count() == 1)
    };
    bench.run_until("the end of the watch", closed).await;
    let waits = || bench.read(|state| state.job(job(1)).unwrap().awaits_chain);
    let link = || bench.read_chain(|chain| chain.settlement(job(1)).unwrap().links[0].clone());
    assert!(waits(), "accepted on L2 is not enough: {:?}", link());
    assert_eq!(bench.chain.accepted_on_l1().await.unwrap(), None);

    let block = link().block.unwrap();
    bench.devnet("devnet_acceptOnL1", json!({"starting_block_id": {"block_number": block.number}})).await;
    assert_eq!(bench.chain.accepted_on_l1().await.unwrap(), Some(block));
    bench.run_until("its run", async || !waits()).await;
    assert_eq!(link().confirmation, Some(Confirmation::AcceptedL1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn a_payment_waits_for_its_worker_to_say_where() {
    let bench = Bench::new().await;
    bench.submit([vec![register(1, None)], life(1, 1).to_vec()].concat()).await;
    bench.run_until("a parked payment", async || bench.read_chain(|chain| chain.parked_len() == 1)).await;
    bench.submit(vec![register(1, Some(address(1)))]).await;
    bench
        .run_until("settlement", async || bench.read_chain(|chain| chain.parked_len() == 0) && bench.is_settled())
        .await;
    bench.check_settled(1..2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn jobs_that_others_submit_on_chain_are_taken_run_and_paid() {
    let bench = Bench::with(&["--state-archive-capacity", "full"], |options| options.follow_from = Some(0)).await;
    let contract = bench.chain.options().contract;
    let client = bench.client().await;
    let (submitted, id) = client.submit(b"https://files.example/input.bin").await;
    client.submit(b"gopher://files.example/").await;
    let reserved = async || {
        let runs = bench.read(|state| state.job(id).is_some_and(|job| !job.awaits_chain));
        runs && bench.read_chain(|chain| chain.totals().refused) == 1
    };
    bench.run_until("a job from the chain", reserved).await;
    let job = bench.read(|state| state.job(id).unwrap().clone());
    assert_eq!((job.source, job.spec.max_price), (Source::Chain, Some(Price(500))));
    // A client can not take back a job that is being run.
    assert_eq!(client.refused(vec![calls::cancel_job(contract, submitted)]).await, "not_queued");

    bench.submit(vec![register(1, Some(address(1)))]).await;
    let mut award = assign(1, 1, 1);
    let mut result = complete(1, 1, 1);
    if let ciro_domain::Command::Assign { job, .. } = &mut award {
        *job = id;
    }
    if let ciro_domain::Command::Complete(complete) = &mut result {
        complete.job = id;
    }
    bench.submit(vec![award, result]).await;
    let paid = || bench.read_chain(|chain| chain.settlement(id).map_or(0, |known| known.paid()));
    bench.run_until("its payment", async || bench.is_settled() && paid() > 0).await;
    assert_eq!(paid(), PRICE - PRICE / 100);
    assert_eq!(bench.balance(address(1)).await, PRICE - PRICE / 100);
    assert_eq!(bench.balance(client.address).await, 10_000 - 500 - PRICE, "what was not needed came back");

    // A job that its client takes back is not run.
    let (other, id) = client.submit(b"https://files.example/other.bin").await;
    bench.follow_until_known(id).await;
    client.send(vec![calls::cancel_job(contract, other)]).await;
    bench
        .run_until("its end", async || {
            bench.read(|state| state.job(id).unwrap().state.is_final()) && bench.is_settled()
        })
        .await;
    another_takes_its_id(&bench, &client).await;
    assert_eq!(bench.read_chain(|chain| (chain.parked_len(), chain.totals().refused)), (0, 1));
}

/// The job's block is reorganised. The contract then has another job under its id, which is reserved before anybody
/// notices.
async fn another_takes_its_id(bench: &Bench, client: &Client<'_>) {
    let head = bench.chain.head().await.unwrap().number;
    let (taken, ghost) = client.submit(b"https://files.example/ghost.bin").await;
    bench.follow_until_known(ghost).await;
    bench.devnet("devnet_abortBlocks", json!({"starting_block_id": {"block_number": head + 1}})).await;
    // The node's block hash depends only on the number of transactions in the block.
    bench.devnet("devnet_createBlock", json!({})).await;
    let (again, id) = client.submit(b"https://files.example/next.bin").await;
    assert_eq!(again, taken);
    tokio::select! {
        () = crate::settle::run(bench.term.clone()) => panic!("the duty ended"),
        () = until("a reservation", async || bench.read(|state| !state.job(ghost).unwrap().awaits_chain)) => {}
    }
    let runs = async || bench.read(|state| state.job(id).is_some_and(|job| !job.awaits_chain)) && bench.is_settled();
    bench.run_until("the other job", runs).await;
    assert_eq!(bench.read(|state| state.job(ghost).unwrap().state), JobState::Cancelled);
}
