//! Jobs that must be registered on chain before they are distributed, and jobs that others submit on chain.

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_submission::json_format;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use starknet_core::types::Felt;
use starknet_core::utils::cairo_short_string_to_felt;

use crate::chain::account::{AccountClient, call, u256};
use crate::chain::checks;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{FUNDS, Fixture, Jobs, PRICE, PRICE_MAX, payout, settle_job, transfer};
use crate::chain::proxy::{Fault, Gate, Rule, SEND};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// A job type that no worker of these tests runs.
const IDLE: &str = "nobody_runs_it";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_registration_precedes_distribution_if_the_job_requires_it() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let mut jobs = Jobs::default();
    let policy = json!({"settlement": "register_before_distribution"});
    let gate = fixture.proxy.first(Rule::all(&[SEND], Fault::HoldRequest(Gate::default())));
    let waiting = jobs.submit(&cluster.client, 1, &policy).await.remove(0);
    let later = jobs.submit(&cluster.client, 1, &json!({})).await.remove(0);
    gate.reached(secs(20), "the registration is sent").await;
    // Meanwhile another job runs from start to end.
    cluster.client.ended(0, &later, secs(20)).await;
    for node in 0..3 {
        let job = cluster.client.get(node, &format!("/jobs/{waiting}")).await.expect("the node answers").body;
        assert_eq!(
            (&job["state"], &job["attempt"]),
            (&json!("pending"), &json!(0)),
            "the job was assigned before its registration: {job}"
        );
    }
    // A new leader does not offer the job either.
    let leader = cluster.leader().await;
    cluster.kill(leader);
    gate.shut();
    let sent = fixture.proxy.seen(SEND);
    until(secs(20), "the next leader tries the registration again, and fails", async || {
        (fixture.proxy.seen(SEND) > sent).then_some(())
    })
    .await;
    let job =
        cluster.client.get(cluster.running()[0], &format!("/jobs/{waiting}")).await.expect("the node answers").body;
    assert_eq!(job["state"], "pending", "{job}");
    fixture.proxy.heal();
    // Jobs that no worker runs are registered as well. One of these passes its deadline soon, the others are cancelled.
    let soon = json_format::time(clock::now().after_ms(5_000));
    jobs.submit(&cluster.client, 1, &json!({"type": IDLE, "deadline": soon})).await;
    let idle = jobs.submit(&cluster.client, 2, &json!({"type": IDLE})).await;
    let job = cluster.client.ended(0, &waiting, secs(40)).await;
    assert_eq!(job["state"], "completed", "{job}");
    cluster.heal().await;
    for id in &idle {
        until(secs(40), "the job without a worker is registered", async || {
            let job = cluster.client.get(1, &format!("/jobs/{id}")).await?.body;
            (job["settlement"]["state"] == "registered").then_some(())
        })
        .await;
        cluster.client.cancel(1, id).await;
    }
    let verdict = checks::check_all(&cluster.client, &fixture, &jobs).await;
    assert_eq!(verdict.refunded, 3, "{verdict:?}");
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_submissions_of_others_become_jobs() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    let mut cluster = fixture.cluster().await;
    let client = AccountClient::of(fixture.devnet, &fixture.devnet.account()).await;
    let approve = call(fixture.token, "approve", [vec![fixture.contract], u256(FUNDS).to_vec()].concat());
    fixture.admin.invoke(vec![transfer(fixture.token, client.address, FUNDS)]).await;
    let input = b"brought by the chain".to_vec();
    let uri = format!("file://{}", cluster.file("from-the-chain", &input));
    let submit = |kind: &str| call(fixture.contract, "submit_ai_job", submission(kind, &uri, &input, client.address));
    client.invoke(vec![approve, submit("noop")]).await;

    let ended = |job: &Value| matches!(job["state"].as_str(), Some("completed" | "failed"));
    let job = job_from_chain(&cluster, "noop", "has ended", ended).await;
    assert_eq!(job["state"], "completed", "{job}");
    // The contract numbers jobs that were submitted on chain from 1.
    until(secs(40), "the job is paid", async || {
        let details = checks::details(&fixture, &[1]).await.remove(0);
        (details.state == checks::COMPLETED).then_some(())
    })
    .await;
    assert_eq!(
        fixture.balance(client.address).await,
        FUNDS - PRICE,
        "the unspent part of the escrow is refunded to the client"
    );
    assert_eq!((fixture.escrow().await, fixture.balance(fixture.coordinator.address).await), (0, FUNDS));

    until(secs(40), "the status shows what the job cost and earned", async || {
        let status = cluster.client.get(2, "/blockchain/status").await?.body;
        let (theirs, fees) = (&status["contract_jobs"], &status["fees"]);
        let is_earned = theirs["jobs"] == 1 && theirs["fees_earned"] == checks::fee(PRICE).to_string();
        (is_earned && theirs["gas_paid"] == fees["total"] && fees["per_job"].is_string()).then_some(())
    })
    .await;

    // Another job is submitted while no node runs. The next leader must continue from the block in the log, because the
    // setting would begin far beyond the job.
    (0..3).for_each(|node| cluster.kill(node));
    client.invoke(vec![submit(IDLE)]).await;
    cluster.set("CIRO__BLOCKCHAIN__FOLLOW_FROM_BLOCK", "1000000000");
    cluster.heal().await;
    let reserved = |job: &Value| job["settlement"]["state"] == "registered";
    let job = job_from_chain(&cluster, IDLE, "is reserved", reserved).await;
    paid_by_another(&cluster, &fixture, job["id"].as_str().expect("a job has an id")).await;
    assert_eq!(fixture.balance(client.address).await, FUNDS - 2 * PRICE, "the client did not pay once for each job");
    assert_eq!((fixture.escrow().await, fixture.balance(fixture.coordinator.address).await), (0, FUNDS));
    cluster.finish().await;
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_submissions_that_the_operator_does_not_want_cost_no_gas() {
    let tasks = Tasks::new();
    let least = (PRICE_MAX + 1).to_string();
    for setting in [("ACCEPT_CONTRACT_JOBS", "false"), ("MIN_CONTRACT_JOB_PAYMENT", &least)] {
        let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
        let cluster = fixture.cluster_with(&[setting]).await;
        let client = AccountClient::of(fixture.devnet, &fixture.devnet.account()).await;
        fixture.admin.invoke(vec![transfer(fixture.token, client.address, FUNDS)]).await;
        let approve = call(fixture.token, "approve", [vec![fixture.contract], u256(FUNDS).to_vec()].concat());
        let order = submission("noop", &format!("file://{}", cluster.file("input", b"x")), b"x", client.address);
        client.invoke(vec![approve, call(fixture.contract, "submit_ai_job", order)]).await;
        until(secs(40), "the job is refused", async || {
            (cluster.client.get(0, "/blockchain/metrics").await?.body["jobs_refused"] == 1).then_some(())
        })
        .await;
        client.invoke(vec![call(fixture.contract, "cancel_job", u256(1).to_vec())]).await;
        assert_eq!((fixture.nonce().await, fixture.balance(client.address).await), (fixture.first_nonce, FUNDS));
    }
    tasks.cancel();
}

/// Another coordinator settles the contract's second job. The nodes see that payment, so nothing is left to refund when
/// the job is cancelled.
async fn paid_by_another(cluster: &Cluster, fixture: &Fixture<'_>, id: &str) {
    let worker = Felt::from(0xC1_50_u32);
    let known = call(fixture.contract, "register_worker", vec![worker, payout(3)]);
    fixture.admin.invoke(vec![known, settle_job(fixture.contract, 2, worker)]).await;
    let paid = PRICE - checks::fee(PRICE);
    assert_eq!(fixture.balance(payout(3)).await, paid);
    let seen = |job: &Value| job["settlement"]["paid"] == paid.to_string();
    job_from_chain(cluster, IDLE, "is paid", seen).await;
    cluster.client.cancel(0, id).await;
    checks::until_nothing_pending(&cluster.client).await;
}

/// Waits until the job of this type that came from the chain fulfils `is`.
async fn job_from_chain(cluster: &Cluster, kind: &str, what: &str, is: impl Fn(&Value) -> bool) -> Value {
    until(secs(40), &format!("a job of the chain, {kind}, {what}"), async || {
        let page = cluster.client.get(1, "/jobs?state=all").await?.body;
        let job = page["jobs"].as_array()?.iter().find(|job| job["source"] == "chain" && job["type"] == kind)?;
        is(job).then(|| job.clone())
    })
    .await
}

/// Arguments of `submit_ai_job`.
fn submission(kind: &str, uri: &str, input: &[u8], client: Felt) -> Vec<Felt> {
    let text = |text: &str| cairo_short_string_to_felt(text).unwrap();
    let digest = Sha256::digest(input);
    let half = |part: &[u8]| Felt::from_bytes_be_slice(part);
    let parts: Vec<Felt> = uri.as_bytes().chunks(31).map(Felt::from_bytes_be_slice).collect();
    let mut metadata = vec![text("ciro.ref.v1"), text(kind), half(&digest[..16]), half(&digest[16..])];
    metadata.push(Felt::from(parts.len()));
    metadata.extend(parts);
    // In order: type inference, no model, hash of the input, any output format, no verification.
    let mut felts = vec![Felt::ZERO, Felt::ZERO, Felt::ZERO, half(&digest[..31]), Felt::ZERO, Felt::ZERO];
    felts.extend(u256(PRICE_MAX));
    felts.extend([Felt::from(4_000_000_000_u64), Felt::ZERO, Felt::from(metadata.len())]);
    felts.extend(metadata);
    felts.extend(u256(PRICE_MAX));
    felts.push(client);
    felts
}
