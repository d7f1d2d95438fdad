//! A call that reverts is found in its batch and parked, the others are settled, and an operator retries it. Jobs that
//! the contract would certainly refuse are refused at submission. Parked calls that an operator drops never reach the
//! chain.

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};
use starknet_core::types::Felt;
use starknet_core::utils::cairo_short_string_to_felt;

use crate::chain::account::call;
use crate::chain::checks;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{FUNDS, Fixture, Jobs, PAYMENT_MIN, PRICE};
use crate::chain::proxy::{Fault, Rule};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// Enough for a worker, below the contract's minimum.
const CHEAP: u128 = PAYMENT_MIN - 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_call_that_reverts_is_parked_and_others_are_settled() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    const { assert!(CHEAP > PRICE) };
    until_minimum_known(&cluster, PAYMENT_MIN).await;
    refused(&cluster).await;

    // The minimum is lowered, and raised again while no node can read it.
    set_minimum(&fixture, CHEAP).await;
    until_minimum_known(&cluster, CHEAP).await;
    fixture.proxy.rule(Rule::all(&[], Fault::Refuse));
    set_minimum(&fixture, PAYMENT_MIN).await;
    jobs.submit(&cluster.client, 20, &json!({})).await;
    let cheap = jobs.submit(&cluster.client, 1, &json!({"max_price": CHEAP.to_string()})).await.remove(0);
    jobs.submit(&cluster.client, 20, &json!({})).await;
    jobs.ended(&cluster.client).await;
    fixture.proxy.heal();
    let mut good = checks::reported_jobs(&cluster.client).await;
    good.remove(&cheap).expect("the nodes have the cheap job");
    checks::settled(&fixture, &good).await;

    let parked = until(secs(40), "all stages of the cheap job are parked", async || {
        let parked = listed(&cluster, 0);
        (parked.len() == 3).then_some(parked)
    })
    .await;
    let parked_fields =
        |field: &str| parked.iter().map(|it| it[field].as_str().unwrap_or_default()).collect::<Vec<_>>();
    println!("parked: {parked:?}");
    assert_eq!(parked_fields("job_id"), [&cheap; 3], "stages of another job are parked");
    assert_eq!(parked_fields("stage"), ["register", "assign", "settle"]);
    assert_eq!(parked_fields("code")[0], "payment_too_low");

    // The contract accepts the payment from now on. The retry goes to a new leader, which did not park the job itself.
    set_minimum(&fixture, 1).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    cluster.restart(leader).await;
    let node = cluster.follower().await;
    cluster.cli(node, &["blockchain", "dlq", "retry", parked_fields("id")[0]]);
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    assert_eq!(listed(&cluster, 0), Vec::<Value>::new());
    dropped(&fixture, &cluster, &mut jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

/// A job needs more escrow than there is. When its registration is dropped, the job fails and never reaches the chain.
async fn dropped(fixture: &Fixture<'_>, cluster: &Cluster, jobs: &mut Jobs) {
    let expensive = json!({"max_price": (FUNDS + 1).to_string(), "settlement": "register_before_distribution"});
    let id = jobs.submit(&cluster.client, 1, &expensive).await.remove(0);
    let parked = until(secs(40), "the registration of the dear job is parked", async || listed(cluster, 0).pop()).await;
    assert_eq!((&parked["job_id"], &parked["code"]), (&json!(id), &json!("escrow_low")), "{parked}");
    cluster.cli(1, &["blockchain", "dlq", "drop", parked["id"].as_str().unwrap()]);
    let job = cluster.client.ended(2, &id, secs(20)).await;
    assert_eq!((&job["state"], &job["error"]["code"]), (&json!("failed"), &json!("registration_failed")), "{job}");
    assert_eq!(listed(cluster, 2), Vec::<Value>::new());
    let there = checks::details(fixture, &[checks::number_of(&id)]).await;
    assert_eq!(there[0].created_at, 0, "the dropped job is on chain: {there:?}");
}

/// Sets the contract's minimum payment.
async fn set_minimum(fixture: &Fixture<'_>, payment: u128) {
    let minimum = cairo_short_string_to_felt("min_payment").unwrap();
    fixture.admin.invoke(vec![call(fixture.contract, "update_config", vec![minimum, Felt::from(payment)])]).await;
}

async fn until_minimum_known(cluster: &Cluster, payment: u128) {
    for node in 0..3 {
        until(secs(60), &format!("node {node} knows the contract's minimum payment"), async || {
            let status = cluster.client.get(node, "/blockchain/status").await?.body;
            (status["contract"]["min_payment"] == payment.to_string()).then_some(())
        })
        .await;
    }
}

/// Checks that every node refuses the cheap job, alone and in a batch.
async fn refused(cluster: &Cluster) {
    let body = json!({"type": "noop", "payload": "", "max_price": CHEAP.to_string()});
    for node in 0..3 {
        let answer = cluster.client.post(node, "/jobs", "too-cheap", &body).await.expect("the node answers");
        assert_eq!((answer.status, answer.code()), (422, "invalid_field"), "{answer:?}");
        assert_eq!(answer.body["field"], "max_price", "{answer:?}");
        assert!(answer.body["detail"].as_str().unwrap().contains(&format!("at least {PAYMENT_MIN}")), "{answer:?}");
        assert!(answer.body["hint"].is_string(), "{answer:?}");
    }
    let answer = cluster.client.post(0, "/jobs/batch", "cheap", &json!([body, body])).await.expect("an answer").body;
    assert_eq!((&answer["accepted"], &answer["refused"]), (&json!(0), &json!(2)), "{answer}");
    assert_eq!(answer["results"][1]["problem"]["field"], "max_price", "{answer}");
}

/// The parked stages, oldest first.
fn listed(cluster: &Cluster, node: usize) -> Vec<Value> {
    let text = cluster.cli(node, &["--json", "blockchain", "dlq", "list"]);
    let answer: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
    answer["entries"].as_array().unwrap_or_else(|| panic!("no list: {answer}")).clone()
}
