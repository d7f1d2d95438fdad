//! Settlement with a chain that behaves like a public network, unlike development nodes.

use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::telemetry::alarms;
use ciro_chain::Handle;
use ciro_chain::testing::gateway::Gateway;
use ciro_consensus::Raft;
use ciro_domain::Command;
use ciro_domain::basics::felt::Felt;
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{Block, ChainCommand, ChainState, Policy, TAIL_MAX};

use super::bench::until;
use super::fixture::{address, job, life, register, submit, submit_for, worker};
use crate::settle::run;
use crate::{TermContext, test_leader};

struct World {
    tasks: Tasks,
    gateway: Gateway,
    chain: Handle,
    term: TermContext,
    _raft: Raft,
    _dir: tempfile::TempDir,
}

impl World {
    async fn new() -> Self {
        let tasks = Tasks::new();
        let (gateway, chain) = Gateway::start(&tasks, |options| options.watch_blocks = 2_000).await;
        let dir = tempfile::tempdir().unwrap();
        let (mut term, raft) = test_leader::start(dir.path(), &tasks).await;
        term.context.chain = Some(chain.clone());
        Self { tasks, gateway, chain, term, _raft: raft, _dir: dir }
    }

    async fn submit(&self, commands: impl IntoIterator<Item = Command>) {
        let replies = self.term.record("test", commands.into_iter().collect()).await.unwrap();
        assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    }

    fn read_chain<R>(&self, look: impl FnOnce(&ChainState) -> R) -> R {
        self.term.context.client.read(|state| look(state.chain()))
    }

    fn is_settled(&self) -> bool {
        self.term.context.client.read(|state| {
            let planned = state.journal().cursor(Sink::Chain) == Some(state.journal().last_seq());
            planned && state.chain().pending().next().is_none() && state.chain().retries_len() == 0
        })
    }

    async fn run_until(&self, what: &str, done: impl AsyncFnMut() -> bool) {
        tokio::select! {
            () = run(self.term.clone()) => panic!("the duty ended"),
            () = crate::chain_events::run(self.term.clone()) => panic!("the duty ended"),
            () = until(what, done) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_refused_for_its_price_is_sent_with_a_higher_one() {
    let world = World::new().await;
    world.submit(std::iter::once(register(1, Some(address(1)))).chain(life(1, 1))).await;
    // The price that nodes report rises one block later.
    world.gateway.network().gateway_price = 50_000;
    world.run_until("a refusal", async || !world.gateway.network().refused.is_empty()).await;
    world.gateway.network().price = 50_000;
    world.run_until("settlement", async || world.is_settled()).await;
    let landed = world.gateway.network().landed.len();
    assert_eq!(world.read_chain(|chain| (chain.totals().succeeded, chain.totals().abandoned)), (landed as u64, 0));
    assert!(!alarms::text(&world.chain.view().alarms).contains("signature"));
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_refused_for_its_l2_price_is_replaced_and_not_given_up() {
    let world = World::new().await;
    world.gateway.network().gateway_l2_price = 20;
    world.submit(std::iter::once(register(1, Some(address(1)))).chain(life(1, 1))).await;
    let abandoned = || world.read_chain(|chain| chain.totals().abandoned);
    world.run_until("settlement", async || world.is_settled() || abandoned() > 0).await;
    assert!(abandoned() == 0 && !world.gateway.network().refused.is_empty());
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_token_parks_nothing_and_payments_go_on_afterwards() {
    for word in ["Contract is paused", "Pausable: paused"] {
        let world = World::new().await;
        world.gateway.network().token_paused = Some(word);
        world.submit(std::iter::once(register(1, Some(address(1)))).chain(life(1, 1))).await;
        let parked = || world.read_chain(ChainState::parked_len);
        let alarmed = || alarms::text(&world.chain.view().alarms).contains("its token all transfers");
        world.run_until("an alarm", async || alarmed() || parked() > 0).await;
        world.gateway.network().token_paused = None;
        world.run_until("settlement", async || world.is_settled()).await;
        assert!(parked() == 0 && !world.gateway.network().landed.is_empty(), "{word}");
        world.tasks.cancel();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pay_for_an_address_on_ethereum_waits_until_the_worker_names_another() {
    let world = World::new().await;
    world.submit(std::iter::once(register(1, Felt::short(&[0xee; 20]))).chain(life(1, 1))).await;
    world.run_until("settlement", async || world.is_settled()).await;
    let parked = || world.read_chain(|chain| chain.parked_after(None).next().map(|parked| parked.code.to_string()));
    assert_eq!(parked().as_deref(), Some("no_payout_address"));
    world.submit([register(1, Some(address(1)))]).await;
    world.run_until("payment", async || parked().is_none() && world.is_settled()).await;
    assert_eq!(world.read_chain(|chain| chain.payee(worker(1))), Some(address(1)));
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_with_too_little_for_fees_is_called_that_and_goes_on_when_it_has_more() {
    let world = World::new().await;
    world.run_until("the chain", async || world.read_chain(|chain| chain.next_block().is_some())).await;
    world.submit(std::iter::once(register(1, Some(address(1)))).chain(life(1, 1))).await;
    // Nodes still report the old balance.
    let before = std::mem::replace(&mut world.gateway.network().gateway_balance, 1_000);
    let alarms = || alarms::text(&world.chain.view().alarms);
    world.run_until("an alarm", async || alarms().contains("Send STRK to")).await;
    assert!(!alarms().contains("signature"), "{}", alarms());
    world.gateway.network().gateway_balance = before;
    world.run_until("settlement", async || world.is_settled()).await;
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_goes_into_escrow_that_the_token_would_not_pay_out() {
    let world = World::new().await;
    world.gateway.network().transfer_limit = 10_000;
    let jobs = [submit(1), submit_for(2, 10_000, Policy::SettleLater), submit_for(3, 9_999, Policy::SettleLater)];
    world.submit(jobs).await;
    world.run_until("settlement", async || world.is_settled() && world.read_chain(ChainState::parked_len) == 1).await;
    let parked = world.read_chain(|chain| chain.parked_after(None).next().cloned()).unwrap();
    assert_eq!((parked.item.job, &*parked.code), (job(2), "payout_refused"), "{}", parked.reason);
    assert!(parked.reason.ends_with("use_initiate_large_transfer"), "{}", parked.reason);
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_event_is_missed_when_the_node_that_answers_lags() {
    let world = World::new().await;
    world.run_until("the chain", async || world.read_chain(|chain| chain.next_block().is_some())).await;
    for (seen, (late, open)) in [(1, (2, 0)), (2, (0, 2)), (3, (1, 1))] {
        {
            let mut network = world.gateway.network();
            let block = network.blocks.len();
            network.blocks.push(100 + block as u64);
            network.submitted.push(block);
            (network.late, network.open) = (late, open);
        }
        // The client has taken the jobs back, so none is run.
        world.run_until("the event", async || world.read_chain(|chain| chain.totals().refused) == seen).await;
    }
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_is_paid_although_the_chain_gives_up_the_blocks_of_an_hour() {
    let world = World::new().await;
    world.submit(std::iter::once(register(1, Some(address(1)))).chain(life(1, 1))).await;
    world.run_until("settlement", async || world.is_settled() && !world.gateway.network().landed.is_empty()).await;
    let paid = world.gateway.network().landed.clone();
    world.gateway.network().blocks.extend(5_000..6_200);
    tokio::time::sleep(Duration::from_millis(100)).await;
    world.run_until("a look", async || world.chain.view().block.is_some_and(|block| block.number > 1_200)).await;
    world.run_until("more looks", async || world.gateway.endpoint.count("starknet_getBlockWithTxHashes") > 20).await;
    world.gateway.network().reorganise(5, 8);
    let hashes = |landed: &[(String, usize)]| landed.iter().map(|(hash, _)| hash.clone()).collect::<Vec<_>>();
    world.run_until("payment", async || hashes(&world.gateway.network().landed) == hashes(&paid)).await;
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_read_again_from_before_the_oldest_block_that_is_kept() {
    let world = World::new().await;
    world.gateway.network().blocks = (100..1_100).collect();
    let claim = ChainCommand::RaiseEpoch { target: world.chain.target().unwrap(), least: 1 };
    let read = (1_000 - 2 * TAIL_MAX as u64..1_000).map(|number| {
        let to = Block { number, hash: (100 + number).into() };
        ChainCommand::EventsRead { from: number, to, jobs: vec![], payments: vec![] }
    });
    world.submit(std::iter::once(claim).chain(read).map(Command::Chain)).await;
    world.gateway.network().reorganise(500, 900);
    world.gateway.network().submitted.push(600);
    world.run_until("the event", async || world.read_chain(|chain| chain.totals().refused) == 1).await;
    world.tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_too_much_gas_is_split() {
    let world = World::new().await;
    world.submit(std::iter::once(register(1, Some(address(1)))).chain((1..=6).flat_map(|job| life(job, 1)))).await;
    world.gateway.network().gas_max = Some(0);
    world.run_until("settlement", async || world.is_settled()).await;
    assert!(world.gateway.network().refused[0].contains("too high"));
    assert!(world.gateway.network().landed.len() > 1);
    world.tasks.cancel();
}
