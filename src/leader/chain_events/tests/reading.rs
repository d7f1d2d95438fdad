//! When blocks are read, and which of their events enter the log.

use ciro_base::tasks::Tasks;
use ciro_chain::testing::endpoint::{Answer, Endpoint, SEPOLIA, options};
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::state::LIMITS;
use ciro_domain::testing::fixtures;
use ciro_domain::{Digest, JobSpec};
use serde_json::json;

use super::*;
use crate::test_leader;

/// An endpoint may fail after its first answers, so the contract may be examined minutes after the first block is
/// known.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_block_is_read_before_the_version_of_the_contract_is_known() {
    let tasks = Tasks::new();
    let endpoint = Endpoint::start(&tasks, |method: &str| match method {
        "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
        "starknet_blockHashAndNumber" => Answer::Result(json!({ "block_hash": "0x7", "block_number": 9 })),
        "starknet_getEvents" => Answer::Result(json!({ "events": [] })),
        _ => Answer::Status(503, &[]),
    })
    .await;
    let chain = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    chain.head().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (term, _raft) = test_leader::start(dir.path(), &tasks).await;
    let claim = ChainCommand::RaiseEpoch { target: chain.target().unwrap(), least: 1 };
    term.record("test", vec![Command::Chain(claim)]).await.unwrap().remove(0).unwrap();
    let mut follower = ChainEvents::new(term, chain);
    for _ in 0..3 {
        assert!(!follower.step().await.unwrap());
    }
    assert_eq!(endpoint.count("starknet_getEvents"), 0);
    assert_eq!(follower.chain_state(ChainState::next_block), None, "the block must still be read");
    tasks.cancel();
}

/// Job `n`, with a job type of its own.
fn submit(n: usize, client: &str, source: Source) -> Submit {
    let (kind, client_address) = (format!("kind_{n}"), Some(client.into()));
    let spec = JobSpec { kind, client_address, ..fixtures::spec() };
    let (id, fingerprint) = (JobId::from_key("test", &n.to_string()), Digest::of(&n.to_be_bytes()));
    Submit { id, spec, payload: Some(fixtures::INPUT.to_vec()), fingerprint, source }
}

/// The client's jobs may never run, because no worker has their types.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_over_its_share_does_not_block_the_chain_events_of_others() {
    let tasks = Tasks::new();
    let endpoint = Endpoint::start(&tasks, |_: &str| Answer::Status(503, &[])).await;
    let chain = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (term, _raft) = test_leader::start(dir.path(), &tasks).await;
    let greedy = (0..LIMITS.classes).map(|n| Command::Submit(Box::new(submit(n, "0xa", Source::Api))));
    assert!(term.record("test", greedy.collect()).await.unwrap().iter().all(Result::is_ok));
    let arrival = |n: usize, client: &str| SubmittedJob {
        job: U256 { high: 0, low: n as u128 },
        submit: Some(Box::new(submit(n, client, Source::Chain))),
    };
    let (theirs, ours) = (arrival(5_000, "0xa"), arrival(5_001, "0xb"));
    let taken = ours.submit.as_ref().unwrap().id;
    let mut follower = ChainEvents::new(term, chain);
    let to = Block { number: 7, hash: Default::default() };
    follower.record_events((7, to), vec![theirs, ours], &[], &[]).await.unwrap();
    let told = follower.chain_state(|chain| (chain.totals().arrived, chain.totals().refused, chain.next_block()));
    assert_eq!(told, (1, 1, Some(8)));
    assert!(follower.term.context.client.read(|state| state.job(taken).is_some()));
    tasks.cancel();
}

/// A thousand jobs with long input addresses, in the blocks of some hours without a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_with_more_events_than_a_log_entry_holds_are_read_in_parts() {
    let tasks = Tasks::new();
    let endpoint = Endpoint::start(&tasks, |_: &str| Answer::Status(503, &[])).await;
    let chain = Handle::for_one_use(options(&[&endpoint]), &tasks).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (term, _raft) = test_leader::start(dir.path(), &tasks).await;
    let jobs = (0..1_100).map(|n| {
        let mut submit = submit(n, "0xa", Source::Chain);
        submit.spec.input.uri = Some(format!("https://files.example/{}", "x".repeat(1_970)).into());
        submit.payload = None;
        SubmittedJob { job: U256 { high: 0, low: n as u128 }, submit: Some(Box::new(submit)) }
    });
    let mut follower = ChainEvents::new(term, chain);
    let to = Block { number: 511, hash: Default::default() };
    let told = follower.record_events((0, to), jobs.collect(), &[], &[]).await;
    assert!(matches!(told, Err(Error::Log(consensus::Error::TooLarge { .. }))), "{told:?}");
    assert!(follower.span < SPAN / 2, "{}", follower.span);
    tasks.cancel();
}
