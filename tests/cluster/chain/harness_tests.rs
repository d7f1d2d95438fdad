//! Tests of the tools that the settlement tests use, without any node of ours.
//!
//! If the proxy broke too little, or the checks saw nothing, every settlement test would pass.

use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::{Value, json};
use starknet_core::types::{Call, Felt};
use starknet_core::utils::cairo_short_string_to_felt;

use crate::chain::account::{AccountClient, call, u256};
use crate::chain::checks;
use crate::chain::devnet::{Devnet, Kind};
use crate::chain::fixture::{FUNDS, Fixture, Jobs, PRICE, PRICE_MAX, payout, settle_job};
use crate::chain::proxy::{Fault, Proxy, Rule};
use crate::secs;

const HEAD: &[&str] = &["starknet_blockNumber"];

/// Longer than an answer without a delay takes on a busy machine.
const LATE: Duration = secs(3);

/// Status, `retry-after` and body. `None`: the connection ended without an answer.
async fn ask(proxy: &Proxy, method: &str) -> Option<(u16, String, Value)> {
    let http = reqwest::Client::builder().timeout(secs(10)).no_proxy().build().unwrap();
    let body = json!({"jsonrpc": "2.0", "id": 7, "method": method, "params": []});
    let answer = http.post(&proxy.url).json(&body).send().await.ok()?;
    let wait = answer.headers().get("retry-after").map(|value| value.to_str().unwrap().to_owned());
    let status = answer.status().as_u16();
    Some((status, wait.unwrap_or_default(), answer.json().await.unwrap_or_default()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_proxy_causes_exactly_the_requested_faults() {
    let tasks = Tasks::new();
    // A devnet of its own: other tests add blocks to the shared one.
    let devnet = Devnet::start(Kind::Fleeting).await;
    let proxy = Proxy::start(&devnet.url, 1, &tasks).await;
    let head = devnet.head().await;
    let whole = async || {
        ask(&proxy, HEAD[0]).await.is_some_and(|(status, _, body)| (status, &body["result"]) == (200, &json!(head)))
    };
    assert!(whole().await, "the answer is not forwarded");

    for (fault, seen) in [
        (Fault::Refuse, None),
        (Fault::DropAnswer, None),
        (Fault::TooMany(3), Some((429, "3".to_owned(), Value::Null))),
        (Fault::Unavailable, Some((503, String::new(), Value::Null))),
    ] {
        proxy.rule(Rule::next(1, HEAD, fault));
        assert_eq!(ask(&proxy, HEAD[0]).await, seen);
        assert!(whole().await, "the fault hit a second request");
    }
    proxy.rule(Rule::all(HEAD, Fault::Delay(LATE)));
    let (start, other) = (clock::instant(), ask(&proxy, "starknet_chainId").await);
    assert!(other.is_some() && start.elapsed() < LATE, "the fault hit another method");
    assert!(whole().await && start.elapsed() >= LATE, "the answer is not delayed, or not complete");
    proxy.heal();

    let gate = proxy.first(Rule::hold_answer(HEAD));
    let waiting = tasks.spawn("ask", {
        let proxy = proxy.clone();
        async move { ask(&proxy, HEAD[0]).await }
    });
    gate.reached(secs(5), "an answer is held").await;
    gate.shut();
    assert_eq!(waiting.await.unwrap(), None, "the answer was forwarded");
    assert_eq!(proxy.seen(HEAD[0]), 11);
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_devnet_keeps_its_state_when_killed_and_can_abort_blocks() {
    let tasks = Tasks::new();
    let kept = Devnet::start(Kind::Kept).await;
    let fixture = Fixture::open(&kept, &tasks).await;
    let (head, nonce) = (kept.head().await, fixture.nonce().await);
    kept.kill();
    assert!(kept.try_rpc("starknet_blockNumber", json!([])).await.is_err());
    kept.start_again().await;
    assert_eq!(
        (kept.head().await, fixture.nonce().await, fixture.balance(fixture.coordinator.address).await),
        (head, nonce, FUNDS)
    );
    drop(kept);

    let archived = Devnet::start(Kind::Archived).await;
    let fixture = Fixture::open(&archived, &tasks).await;
    let head = archived.head().await;
    let hand = AccountClient::of(&archived, &fixture.coordinator).await;
    hand.invoke(vec![call(fixture.contract, "assert_epoch", vec![Felt::from(7_u8)])]).await;
    assert_eq!(fixture.epoch().await, 7);
    archived.abort_from(head + 1).await;
    assert_eq!((fixture.epoch().await, archived.head().await), (0, head));
    archived.set_balance(fixture.coordinator.address, 5).await;
    assert!(invoke_fails(&hand, fixture.contract).await.contains("balance"));
    archived.set_balance(fixture.coordinator.address, FUNDS * FUNDS).await;
    hand.invoke(vec![call(fixture.contract, "assert_epoch", vec![Felt::from(8_u8)])]).await;
    tasks.cancel();
}

async fn invoke_fails(hand: &AccountClient, contract: Felt) -> String {
    let failed = hand.try_invoke(vec![call(contract, "assert_epoch", vec![Felt::from(9_u8)])]).await;
    failed.expect_err("the account cannot pay the fee").to_lowercase()
}

/// A job is settled call by call. The checks and starknet.py must read the same about it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_checks_read_a_job_that_was_settled_call_by_call() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let hand = AccountClient::of(fixture.devnet, &fixture.coordinator).await;
    let id = uuid::Uuid::from_u128(rand::random::<u128>() | 1 << 64);
    let worker = Felt::from(0xC1_50_u32);
    let job = [Felt::from(id.as_u128()), Felt::ZERO];
    hand.invoke(register(&fixture, id.as_u128())).await;
    assert_eq!((fixture.escrow().await, fixture.balance(fixture.contract).await), (PRICE_MAX, PRICE_MAX));
    let known = call(fixture.contract, "register_worker", vec![worker, payout(1)]);
    let assign = call(fixture.contract, "assign_job_to_worker", [&job[..], &[worker]].concat());
    let sent = hand.invoke(vec![known, assign]).await;
    // A repeated registration causes no event.
    hand.invoke(register(&fixture, id.as_u128())).await;
    hand.invoke(vec![settle_job(fixture.contract, id.as_u128(), worker)]).await;

    let events = checks::events(&fixture).await;
    let names: Vec<&str> = events.iter().map(|event| event.name).collect();
    assert_eq!(names, ["JobSubmitted", "JobAssigned", "JobCompleted", "PaymentReleased"]);
    assert_eq!((events[1].hash, events[1].who, events[1].job), (sent, worker, id.as_u128()));
    let paid = PRICE - checks::fee(PRICE);
    assert_eq!(events[3].data, u256(paid), "the payment is not the price less the fee");
    assert_eq!((fixture.balance(payout(1)).await, fixture.balance(fixture.fee_recipient).await), (paid, PRICE - paid));
    assert_eq!((fixture.escrow().await, fixture.balance(fixture.coordinator.address).await), (0, FUNDS - PRICE));
    let mut jobs = Jobs::default();
    jobs.ids.insert("job-0".to_owned(), id.to_string());
    checks::compare_with_starknet_py(&fixture, &jobs).await;
    tasks.cancel();
}

fn register(fixture: &Fixture<'_>, id: u128) -> Vec<Call> {
    let mut felts = vec![Felt::ZERO; 6];
    felts.extend(u256(PRICE_MAX));
    let tag = cairo_short_string_to_felt("ciro.job.v1").unwrap();
    felts.extend([Felt::from(4_000_000_000_u64), Felt::ZERO, Felt::TWO, tag, Felt::from(id)]);
    felts.extend(u256(PRICE_MAX));
    felts.push(fixture.coordinator.address);
    vec![call(fixture.contract, "submit_ai_job", felts)]
}
