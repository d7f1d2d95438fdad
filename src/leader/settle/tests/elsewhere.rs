//! A leader that is configured for another contract than the log belongs to, with a second chain.
//! `CIRO_TEST_DEVNET=PATH cargo unit ciro-leader settle:: -- --ignored`

use ciro_base::clock;
use ciro_chain::deploy::Plan;
use ciro_chain::testing::devnet::{self, Devnet};
use ciro_chain::{ContractVersion, Handle, Options};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::ChainCommand;

use super::bench::Bench;
use super::fixture::{assign, complete, submit};
use crate::TermContext;
use crate::settle::confirmations::RULES;

struct Elsewhere {
    term: TermContext,
    chain: Handle,
    _devnet: Devnet,
}

impl Elsewhere {
    async fn of(bench: &Bench) -> Self {
        let devnet = Devnet::start(&[]).await;
        let target = devnet.deploy_as(&Plan { salt: Felt::from(2u64), ..devnet::plan() }).await;
        // The chosen version must not matter: it says nothing about the contract that the log belongs to.
        let options = Options { generation: ContractVersion::SubmissionOnly, ..target.options };
        let chain = Handle::start(options, &devnet.tasks).unwrap();
        let mut term = bench.term.clone();
        term.context.chain = Some(chain.clone());
        Self { term, chain, _devnet: devnet }
    }

    /// Leads for longer than it takes to give up transactions that a chain does not know.
    async fn lead(&self, bench: &Bench) {
        let begun = clock::instant();
        let told =
            || ciro_base::telemetry::alarms::text(&self.chain.view().alarms).contains("the cluster has settled with");
        bench.run_as(&self.term, "a word", async || begun.elapsed() > RULES.patience * 2 && told()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn what_ends_while_a_leader_is_set_up_for_another_contract_is_paid_afterwards() {
    let bench = Bench::new().await;
    bench.lives(1..6).await;
    bench.submit((6..11).map(submit).collect()).await;
    bench.run_until_settled().await;
    let elsewhere = Elsewhere::of(&bench).await;
    bench.submit((6..11).flat_map(|n| [assign(n, 1, 1), complete(n, 1, 1)]).collect()).await;
    elsewhere.lead(&bench).await;
    bench.run_until_settled().await;
    bench.check_settled(1..11).await;
    assert_eq!(bench.read_chain(|chain| chain.totals().abandoned), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn what_was_paid_is_not_paid_again_at_another_contract() {
    let bench = Bench::new().await;
    bench.lives(1..11).await;
    bench.run_until_settled().await;
    let elsewhere = Elsewhere::of(&bench).await;
    elsewhere.lead(&bench).await;
    bench.act(ChainCommand::Reset { target: elsewhere.chain.target().unwrap() }).await;
    bench.lives(11..12).await;
    bench.run_as(&elsewhere.term, "the next job", async || bench.is_settled()).await;
    let head = elsewhere.chain.head().await.unwrap();
    let events = elsewhere.chain.events(0, head.number).await.unwrap();
    let registered = events.iter().filter(|event| event.what.name() == "JobSubmitted").count();
    assert_eq!(registered, 1, "{events:?}");
}
