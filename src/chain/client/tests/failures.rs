//! Transactions that fail, and how the errors are reported.

use std::time::Duration;

use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::{Bounds, Stage};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::testing::devnet::{Devnet, Site, id, item, landed, worker};
use crate::testing::sample_job;
use crate::{EstimateError, Options, RejectionKind, SendError, Timing, calls};

fn refused(answer: Result<(), SendError>) -> RejectionKind {
    match answer {
        Err(SendError::Refused(refused)) => refused.kind,
        other => panic!("{other:?}"),
    }
}

/// Bounds that suffice for any call.
fn wide(bounds: Bounds) -> Bounds {
    Bounds { l2_gas: 100_000_000, l1_data_gas: 10_000, ..bounds }
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn estimate_and_receipt_report_why_a_call_reverts() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    let (handle, contract) = (&target.handle, target.deployed.contract);
    let nonce = handle.nonce().await.unwrap();
    let lead = vec![calls::assert_epoch(contract, 1)];
    let call = calls::assign_job_to_worker(contract, U256::of(id(9)), worker(1));
    let items = vec![item(1, id(9), Stage::Assign, vec![call])];
    match handle.estimate(nonce, &lead, &items).await {
        Err(EstimateError::Reverted { code, reason }) => {
            assert_eq!(code, "no_such_job");
            assert!(reason.ends_with(": 'NO_SUCH_JOB'"), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    // An estimate accepts a nonce that is not the next.
    handle.estimate(nonce + 3, &lead, &[]).await.unwrap();

    let transaction = handle.transaction(nonce, 1, lead, items, wide(target.bounds().await)).unwrap();
    handle.send(&transaction).await.unwrap();
    let landed = landed(handle, &transaction).await;
    let reason = landed.reverted.unwrap();
    assert!(reason.ends_with(": 'NO_SUCH_JOB'"), "{reason}");
    assert!(landed.fee > 0, "a reverted transaction costs its fee");
    assert_eq!(handle.nonce().await.unwrap(), nonce + 1);
    assert_eq!(handle.epoch().await.unwrap(), 0, "all of it was reverted");
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn a_transaction_with_a_stale_epoch_reverts() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    target.settle(7, vec![]).await;
    let nonce = target.handle.nonce().await.unwrap();
    let lead = vec![calls::assert_epoch(target.deployed.contract, 6)];
    match target.handle.estimate(nonce, &lead, &[]).await {
        Err(EstimateError::Reverted { code, .. }) => assert_eq!(code, "stale_epoch"),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn refusals_of_the_node_are_classified() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    let handle = &target.handle;
    let lead = || vec![calls::assert_epoch(target.deployed.contract, 1)];
    let estimated = target.bounds().await;
    let bounds = wide(estimated);
    let nonce = handle.nonce().await.unwrap();
    let make = |nonce, bounds| handle.transaction(nonce, 1, lead(), vec![], bounds).unwrap();
    let sent = make(nonce, bounds);
    assert_eq!(sent, make(nonce, bounds), "the hash is deterministic");
    handle.send(&sent).await.unwrap();
    assert_eq!(refused(handle.send(&sent).await), RejectionKind::Duplicate);
    let raised = crate::fees::raised(&bounds, &bounds);
    assert_eq!(refused(handle.send(&make(nonce, raised)).await), RejectionKind::NonceUsed);
    assert_eq!(refused(handle.send(&make(nonce + 9, bounds)).await), RejectionKind::NonceUsed);
    let next = nonce + 1;
    let dear = Bounds { l2_gas_price: u128::MAX >> 40, ..bounds };
    assert_eq!(refused(handle.send(&make(next, dear)).await), RejectionKind::InsufficientBalance);
    let little = Bounds { l2_gas: 1, ..bounds };
    assert_eq!(refused(handle.send(&make(next, little)).await), RejectionKind::InsufficientBounds);
    let tight = Bounds { l2_gas: estimated.l2_gas * 2 / 5, ..bounds };
    let cut_short = make(next, tight);
    handle.send(&cut_short).await.unwrap();
    let reason = landed(handle, &cut_short).await.reverted.unwrap();
    assert!(reason.ends_with("'OUT_OF_GAS'"), "{reason}");
    assert_eq!(handle.status(&make(next + 50, bounds)).await.unwrap(), None);
    let mut forged = make(next + 1, bounds);
    forged.hash = Felt::from(1u64);
    assert!(
        matches!(handle.send(&forged).await, Err(SendError::NotSent(_))),
        "a transaction whose hash differs from the logged one is not sent"
    );
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn signatures_are_deterministic() {
    use crate::client::account::prepared;
    let devnet = Devnet::start(&[]).await;
    let handle = devnet.handle(devnet.options(0)).await;
    let calls = [calls::assert_epoch(Felt::from(1u64), 1)];
    let owner = handle.owner().unwrap();
    let mut seen = vec![];
    for _ in 0..3 {
        let made = prepared(&owner, 3, calls.iter(), &Bounds::default()).unwrap();
        seen.push(made.get_invoke_request(false, false).await.unwrap().signature);
    }
    assert!(seen.windows(2).all(|pair| pair[0] == pair[1]) && seen[0].len() == 2);
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn a_transaction_with_unknown_outcome_is_resent_and_accepted_once() {
    let devnet = Devnet::start(&[]).await;
    let target = devnet.deploy().await;
    let quick = Options {
        timing: Timing { request: Duration::from_millis(700), ..Timing::default() },
        ..target.options.clone()
    };
    let handle = devnet.handle(quick).await;
    let (nonce, bounds) = (handle.nonce().await.unwrap(), wide(target.bounds().await));
    let lead = vec![calls::assert_epoch(target.deployed.contract, 1)];
    let transaction = handle.transaction(nonce, 1, lead, vec![], bounds).unwrap();
    devnet.signal(Signal::SIGSTOP);
    let begun = ciro_base::clock::instant();
    match handle.send(&transaction).await {
        Err(SendError::Unknown(text)) => assert!(text.contains("no answer within 700 ms"), "{text}"),
        other => panic!("{other:?}"),
    }
    assert!(handle.status(&transaction).await.unwrap_err().is_retryable());
    assert!(begun.elapsed() < Duration::from_secs(5));
    devnet.signal(Signal::SIGCONT);
    // The node may or may not have read the request before the timeout. Sending the same transaction again is harmless.
    match target.handle.send(&transaction).await {
        Ok(()) => {}
        answer => assert_eq!(refused(answer), RejectionKind::Duplicate),
    }
    let found = landed(&target.handle, &transaction).await;
    assert_eq!((found.hash, found.reverted), (transaction.hash, None));
    assert_eq!(target.handle.nonce().await.unwrap(), nonce + 1, "once");
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn an_account_without_balance_is_refused_until_it_has_some() {
    let devnet = Devnet::start(&["--initial-balance", "1"]).await;
    let handle = devnet.handle(devnet.options(1)).await;
    let call = calls::approve(crate::keys::fee_token(), Felt::from(5u64), U256 { high: 0, low: 1 });
    let bounds = Bounds {
        l1_gas_price: 1 << 60,
        l2_gas: 10_000_000,
        l2_gas_price: 1 << 40,
        l1_data_gas: 10_000,
        l1_data_gas_price: 1 << 40,
        ..Bounds::default()
    };
    let transaction = handle.transaction(0, 0, vec![call], vec![], bounds).unwrap();
    assert_eq!(refused(handle.send(&transaction).await), RejectionKind::InsufficientBalance);
    let mint = json!({ "address": devnet.accounts[1].0, "amount": 10_u64.pow(19), "unit": "FRI" });
    for _ in 0..3 {
        devnet.ask("devnet_mint", mint.clone()).await;
    }
    handle.send(&transaction).await.unwrap();
    assert_eq!(landed(&handle, &transaction).await.reverted, None);
}

#[tokio::test]
#[ignore = "needs starknet-devnet"]
async fn calls_to_a_paused_contract_revert() {
    let devnet = Devnet::start(&[]).await;
    let target: Site = devnet.deploy().await;
    let contract = target.deployed.contract;
    let pause = item(1, id(1), Stage::Assign, vec![calls::pause(contract, true)]);
    assert_eq!(target.settle(1, vec![pause]).await.1.reverted, None);
    let call = calls::submit_ai_job(contract, &sample_job(id(1)), 1, target.options.account);
    let nonce = target.handle.nonce().await.unwrap();
    match target.handle.estimate(nonce, &[], &[item(1, id(1), Stage::Register, vec![call])]).await {
        Err(EstimateError::Reverted { code, .. }) => assert_eq!(code, "paused"),
        other => panic!("{other:?}"),
    }
}
