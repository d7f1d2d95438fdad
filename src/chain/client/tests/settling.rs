//! Settles jobs on chain, and reads them back.

use ciro_domain::Digest;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::{Confirmation, Stage};
use serde_json::json;

use crate::calls::{self, Outcome, Share};
use crate::deploy::deploy;
use crate::testing::devnet::{Devnet, Site, id, item, plan, worker};
use crate::testing::sample_job;
use crate::{EventKind, JobStatus, worker_felt};

const PAYEE: u64 = 0xbeef;

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn a_job_is_registered_assigned_settled_and_read_back() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    let (handle, contract, account) = (&target.handle, target.deployed.contract, target.options.account);
    let (job, chain_job) = (sample_job(id(1)), U256::of(id(1)));
    let outcome = Outcome { worker: worker(1), output: Digest([2; 32]), seconds: 3 };
    let items = vec![
        item(1, job.id, Stage::Register, vec![calls::submit_ai_job(contract, &job, 1_000, account)]),
        item(2, job.id, Stage::Assign, vec![calls::assign_job_to_worker(contract, chain_job, worker(1))]),
        item(
            3,
            job.id,
            Stage::Settle,
            vec![
                calls::register_worker(contract, worker(1), Felt::from(PAYEE)),
                calls::settle_job(contract, chain_job, &outcome, &[Share { worker: worker(1), amount: 600 }]),
            ],
        ),
    ];
    let before = handle.balance(target.deployed.token, account).await.unwrap();
    let (first, landed) = target.settle(4, items.clone()).await;
    assert_eq!((landed.hash, &landed.reverted, &landed.ids), (first.hash, &None, &vec![]));
    assert_eq!(landed.confirmation, Confirmation::AcceptedL2);
    let block = landed.block.expect("every transaction has a block");
    assert_eq!(handle.block_hash(block.number).await.unwrap(), Some(block.hash));
    assert_eq!(handle.block_hash(block.number + 1_000).await.unwrap(), None);
    assert!(landed.fee > 0);

    // The same calls again, as after a fail-over, change nothing. A completed job cannot be assigned.
    let again = items.into_iter().filter(|item| item.stage != Stage::Assign).collect();
    let (_, again) = target.settle(5, again).await;
    assert_eq!(again.reverted, None);
    let low = |number: U256| number.low;
    assert_eq!(low(handle.balance(target.deployed.token, Felt::from(PAYEE)).await.unwrap()), 594);
    assert_eq!(low(handle.balance(target.deployed.token, Felt::from(0xfeeu64)).await.unwrap()), 6);
    assert_eq!(low(before) - low(handle.balance(target.deployed.token, account).await.unwrap()), 600);
    assert_eq!(handle.escrow().await.unwrap(), U256::default());
    assert_eq!(handle.epoch().await.unwrap(), 5);
    assert_eq!(low(handle.paid(chain_job).await.unwrap()), 600);
    assert_eq!(handle.payee_of(worker(1)).await.unwrap(), Felt::from(PAYEE));

    let unknown = U256 { high: 0, low: 77 };
    let details = handle.details(&[unknown, chain_job]).await.unwrap();
    assert_eq!((details[0].created_at, details[0].job), (0, unknown));
    assert_eq!((details[1].state, details[1].payment.low), (JobStatus::Completed, 1_000));
    assert_eq!((details[1].result_hash, details[1].client), (calls::cut(outcome.output), account));

    let events = handle.events(0, handle.head().await.unwrap().number).await.unwrap();
    let names: Vec<&str> = events.iter().map(|event| event.what.name()).collect();
    let expected = [
        "EpochRaised",
        "JobSubmitted",
        "JobAssigned",
        "WorkerRegistered",
        "JobCompleted",
        "PaymentReleased",
        "EpochRaised",
    ];
    assert_eq!(names, expected);
    assert!(events[..6].iter().all(|event| event.transaction == first.hash && event.block == Some(block)));
    let payment = U256 { high: 0, low: 1_000 };
    assert_eq!(events[1].what, EventKind::Submitted { job: chain_job, client: account, payment });
    assert_eq!(events[2].what, EventKind::Assigned { job: chain_job, worker: worker_felt(worker(1)) });
    let amount = U256 { high: 0, low: 594 };
    assert_eq!(events[5].what, EventKind::Paid { job: chain_job, payee: Felt::from(PAYEE), amount });
    assert_eq!(
        handle.events(block.number + 1, block.number + 1).await.unwrap().len(),
        1,
        "only events of that block are returned"
    );
    assert_eq!(handle.events_of(chain_job, 0).await.unwrap().len(), 4);
    completed_and_paid_apart(&target).await;
}

/// Uses the two calls that `settle_job` combines: the worker gets the whole payment.
async fn completed_and_paid_apart(target: &Site) {
    let (contract, job, chain_job) = (target.deployed.contract, sample_job(id(2)), U256::of(id(2)));
    let outcome = Outcome { worker: worker(1), output: Digest([3; 32]), seconds: 4 };
    let life = vec![
        calls::submit_ai_job(contract, &job, 1_000, target.options.account),
        calls::assign_job_to_worker(contract, chain_job, worker(1)),
        calls::submit_job_result(contract, chain_job, &outcome),
        calls::distribute_rewards(contract, chain_job),
    ];
    let (_, landed) = target.settle(6, vec![item(4, job.id, Stage::Settle, life)]).await;
    assert_eq!(landed.reverted, None);
    let details = target.handle.details(&[chain_job]).await.unwrap();
    assert_eq!((details[0].state, details[0].result_hash), (JobStatus::Completed, calls::cut(outcome.output)));
    assert_eq!(target.handle.paid(chain_job).await.unwrap().low, 1_000);
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn deploying_twice_changes_nothing() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    let mut steps = vec![];
    let again = deploy(&target.handle, &plan(), &mut |step| steps.push(step.clone())).await.unwrap();
    assert_eq!((again.contract, again.block), (target.deployed.contract, None));
    assert!(steps.iter().all(|step| step.transaction.is_none()), "{steps:?}");
    let dear = crate::Options { max_fee: Some(1), ..target.options.clone() };
    let other = crate::deploy::Plan { salt: Felt::from(2u64), ..plan() };
    let refused = deploy(&devnet.handle(dear).await, &other, &mut |_| ()).await.unwrap_err().to_string();
    assert!(refused.contains("blockchain.max_fee is 1"), "{refused}");
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn events_are_read_in_pages() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    let contract = target.deployed.contract;
    for round in 0..4u128 {
        let register = |n| {
            let job = sample_job(id(round * 100 + n));
            let call = calls::submit_ai_job(contract, &job, 1, target.options.account);
            item(u64::try_from(n).unwrap() + 1, job.id, Stage::Register, vec![call])
        };
        let (_, landed) = target.settle(1, (0..100).map(register).collect()).await;
        assert_eq!(landed.reverted, None);
    }
    let head = target.handle.head().await.unwrap().number;
    let events = target.handle.events(0, head).await.unwrap();
    let jobs: Vec<U256> = events.iter().filter_map(|event| event.what.job()).collect();
    assert_eq!(jobs, (0..400).map(|n| U256::of(id(n))).collect::<Vec<_>>());
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn an_aborted_block_removes_its_transaction() {
    let devnet = Devnet::start(&["--state-archive-capacity", "full"]).await;
    let target = devnet.deploy().await;
    let job = sample_job(id(1));
    let call = calls::submit_ai_job(target.deployed.contract, &job, 1, target.options.account);
    let (transaction, landed) = target.settle(1, vec![item(1, job.id, Stage::Register, vec![call])]).await;
    let block = landed.block.unwrap();
    devnet.ask("devnet_abortBlocks", json!({ "starting_block_id": { "block_number": block.number } })).await;
    assert_eq!(target.handle.status(&transaction).await.unwrap(), None);
    assert_eq!(target.handle.nonce().await.unwrap(), transaction.nonce);
    assert_ne!(target.handle.block_hash(block.number).await.unwrap(), Some(block.hash));
    target.handle.send(&transaction).await.unwrap();
    let landed = crate::testing::devnet::landed(&target.handle, &transaction).await;
    assert_eq!(landed.reverted, None);
}
