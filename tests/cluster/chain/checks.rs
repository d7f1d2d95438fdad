//! Checks on the chain itself, and compares with the nodes' reports:
//!
//! * Each job is registered once, with its maximum price in escrow. No other job is registered.
//! * A job is assigned to the workers of its awards, in their order. It is completed once with the result of the log
//!   and paid once at the agreed price, or refunded completely.
//! * The escrow holds nothing for jobs that have ended, and every balance follows from the payments, to the last unit.
//! * No nonce is skipped, and each belongs to the transaction that the nodes name for it.
//! * The transactions that a node and a receipt name for a job are the ones that changed it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use starknet_core::types::Felt;
use starknet_core::utils::get_selector_from_name;

use crate::chain::account::view;
use crate::chain::devnet::{felt, hex, number, u128_of};
use crate::chain::fixture::{FEE_BPS, FUNDS, Fixture, Jobs, amount, payout};
use crate::harness::client::Client;
use crate::{secs, until};

/// Jobs per call of `get_job_details_many`.
const MANY: usize = 100;
/// The number of felts in the details of one job.
const DETAILS: usize = 12;

pub const COMPLETED: u64 = 2;
const CANCELLED: u64 = 4;

/// A job's details in the contract.
#[derive(Clone, Debug)]
pub struct Details {
    pub id: u128,
    pub state: u64,
    pub payment: u128,
    /// 0: the job does not exist.
    pub created_at: u64,
    pub result_hash: Felt,
}

#[derive(Clone, Debug)]
pub struct Event {
    pub name: &'static str,
    pub job: u128,
    /// The event's last key: the client, a worker, the payee or the payer.
    pub who: Felt,
    pub data: Vec<Felt>,
    pub hash: Felt,
    pub block: u64,
}

/// The number of finished transactions that nodes keep.
const RECENT: usize = 1_000;

const EVENTS: [&str; 6] =
    ["JobSubmitted", "JobAssigned", "JobCompleted", "PaymentReleased", "JobCancelled", "JobExpired"];

/// The totals of a test.
#[derive(Debug, Default)]
pub struct Verdict {
    pub jobs: usize,
    /// The account's transactions.
    pub transactions: u64,
    /// Those of them that changed a job.
    pub effective: usize,
    pub paid: u128,
    pub refunded: usize,
    pub epoch: u128,
}

/// Waits until all jobs are settled, then checks everything. All nodes must run.
pub async fn check_all(client: &Client, fixture: &Fixture<'_>, jobs: &Jobs) -> Verdict {
    check_all_funded(client, fixture, jobs, 0).await
}

/// Like [`check`], after the coordinator was given `more` tokens.
pub async fn check_all_funded(client: &Client, fixture: &Fixture<'_>, jobs: &Jobs, more: u128) -> Verdict {
    jobs.ended(client).await;
    let reported = reported_jobs(client).await;
    let names: BTreeSet<&String> = jobs.ids.values().collect();
    assert_eq!(reported.keys().collect::<BTreeSet<_>>(), names, "the nodes do not have exactly the accepted jobs");
    settled(fixture, &reported).await;
    until_nothing_pending(client).await;
    let mut verdict = Verdict { jobs: reported.len(), epoch: fixture.epoch().await, ..Verdict::default() };
    let events = events(fixture).await;
    let by_job = by_job(&events);
    let ours: BTreeSet<u128> = reported.keys().map(|id| number_of(id)).collect();
    assert_eq!(by_job.keys().copied().collect::<BTreeSet<_>>(), ours, "jobs on chain");
    let mut payees: BTreeMap<Felt, u128> = BTreeMap::new();
    for (id, job) in &reported {
        let happened = &by_job[&number_of(id)];
        let paid = check_job(client, id, job, happened, &mut payees).await;
        verdict.paid += paid;
        verdict.refunded += usize::from(paid == 0);
    }
    balances(fixture, &payees, verdict.paid, more).await;
    nonces(client, fixture).await;
    verdict.transactions = fixture.nonce().await - fixture.first_nonce;
    verdict.effective = events.iter().map(|event| event.hash).collect::<BTreeSet<_>>().len();
    println!("chain checks: {verdict:?}");
    verdict
}

/// All jobs by id, as the nodes report them.
pub async fn reported_jobs(client: &Client) -> BTreeMap<String, Value> {
    let mut jobs = BTreeMap::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/jobs?state=all&limit=1000&consistency=linearizable{cursor}");
        let page = client.get(0, &path).await.expect("a healed node lists").body;
        for job in page["jobs"].as_array().expect("a list of jobs") {
            jobs.insert(job["id"].as_str().expect("a job has an id").to_owned(), job.clone());
        }
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return jobs,
        }
    }
}

/// Waits until the contract shows every job as completed or cancelled.
pub async fn settled(fixture: &Fixture<'_>, reported: &BTreeMap<String, Value>) {
    let ids: Vec<u128> = reported.keys().map(|id| number_of(id)).collect();
    let mut open = 0;
    let start = ciro_base::clock::instant();
    loop {
        let found = details(fixture, &ids).await;
        let ended = |it: &&Details| it.created_at > 0 && (it.state == COMPLETED || it.state == CANCELLED);
        let now = found.len() - found.iter().filter(ended).count();
        if now == 0 {
            return;
        }
        if now != open {
            println!("{now} of {} jobs are not settled after {:?}", found.len(), start.elapsed());
            open = now;
        }
        assert!(
            start.elapsed() < secs(120),
            "{open} jobs are never settled, such as {:?}",
            found.iter().find(|it| !ended(it))
        );
        tokio::time::sleep(std::time::Duration::from_millis(250)).await;
    }
}

/// Waits until no node has anything left to settle.
pub async fn until_nothing_pending(client: &Client) {
    for node in 0..client.nodes() {
        until(secs(60), &format!("node {node} has nothing left to settle"), async || {
            let status = client.get(node, "/blockchain/status").await?.body;
            let left = ["pending_transactions", "again", "unsettled"].map(|what| status[what].as_u64());
            (left == [Some(0); 3]).then_some(())
        })
        .await;
    }
}

// ------------------------------------------------------------------- one job

/// Returns what was paid for the job.
async fn check_job(
    client: &Client,
    id: &str,
    job: &Value,
    events: &[Event],
    payees: &mut BTreeMap<Felt, u128>,
) -> u128 {
    let named = |name: &str| -> Vec<&Event> { events.iter().filter(|event| event.name == name).collect() };
    let submitted = named("JobSubmitted");
    assert_eq!(submitted.len(), 1, "job {id} is registered {} times: {events:?}", submitted.len());
    let redundancy = job["redundancy"].as_u64().map_or(1, u128::from);
    let most: u128 =
        job["max_price"].as_str().and_then(|price| price.parse().ok()).expect("a settled job has a max_price");
    assert_eq!(amount(&submitted[0].data), most * redundancy, "escrow of job {id}");
    let assigned: Vec<Felt> = named("JobAssigned").iter().map(|event| event.who).collect();
    let awarded = awarded(client, id).await;
    assert_eq!(assigned, awarded, "workers of job {id}, on chain and in the log");
    let completed = named("JobCompleted");
    if job["state"] != "completed" {
        assert_eq!((completed.len(), named("JobCancelled").len()), (0, 1), "job {id}: {events:?}");
        linked(client, id, &[("registered", submitted[0]), ("refunded", named("JobCancelled")[0])]).await;
        return 0;
    }
    assert_eq!((completed.len(), named("JobCancelled").len()), (1, 0), "job {id}: {events:?}");
    let released = named("PaymentReleased");
    let agreed: u128 = job["price"].as_str().and_then(|price| price.parse().ok()).expect("a completed job has a price");
    assert_eq!(released.len(), usize::from(agreed > 0), "job {id} is paid once: {events:?}");
    let worker = job["worker_id"].as_str().expect("a completed job has a worker");
    assert_eq!(completed[0].who, worker_felt(worker), "who completed job {id}");
    if let Some(released) = released.first() {
        assert_eq!(amount(&released.data), agreed - fee(agreed), "the payment for job {id}");
        *payees.entry(released.who).or_default() += agreed - fee(agreed);
    }
    linked(client, id, &[("registered", submitted[0]), ("settled", completed[0])]).await;
    in_receipt(client, id, &[("register", submitted[0]), ("settle", completed[0])]).await;
    agreed
}

/// Checks that the transaction that a node links to each stage is the one that did it.
async fn linked(client: &Client, id: &str, stages: &[(&str, &Event)]) {
    let path = format!("/jobs/{id}");
    until(secs(20), &format!("job {id} links its transactions"), async || {
        let job = client.get(0, &path).await?.body;
        for (stage, event) in stages {
            let link = &job["settlement"][stage];
            let block = link["block"].as_u64()?;
            assert_eq!(felt(&link["transaction_hash"]), event.hash, "{stage} of {job}");
            if block != event.block {
                return None;
            }
        }
        Some(())
    })
    .await;
}

/// Checks the same in the job's receipt.
async fn in_receipt(client: &Client, id: &str, stages: &[(&str, &Event)]) {
    let receipt = client.get(0, &format!("/jobs/{id}/receipt")).await.expect("a healed node answers").body;
    let settlement = &receipt["receipt"]["settlement"];
    assert_eq!(settlement["chain_job"], format!("{:#x}", number_of(id)), "{receipt}");
    for (stage, event) in stages {
        let transactions =
            settlement["transactions"].as_array().unwrap_or_else(|| panic!("no transactions: {receipt}"));
        let named: Vec<Felt> =
            transactions.iter().filter(|it| it["stage"] == *stage).map(|it| felt(&it["transaction_hash"])).collect();
        assert_eq!(named, [event.hash], "{stage} in the receipt of job {id}");
    }
}

/// The workers that a job was awarded to, in order. Consecutive awards to one worker count once.
async fn awarded(client: &Client, id: &str) -> Vec<Felt> {
    let history = client.get(0, &format!("/jobs/{id}/events")).await.expect("a healed node answers").body;
    let lines = history["events"].as_array().unwrap_or_else(|| panic!("events of {id}: {history}"));
    let awards = lines.iter().filter(|line| line["cause"] == "awarded");
    let mut workers: Vec<Felt> =
        awards.map(|line| worker_felt(line["worker_id"].as_str().expect("an award names a worker"))).collect();
    workers.dedup();
    workers
}

// -------------------------------------------------------------------- amounts

pub fn fee(paid: u128) -> u128 {
    paid * FEE_BPS / 10_000
}

/// `payees`: the payments by address. `paid`: their sum with the fees.
async fn balances(fixture: &Fixture<'_>, payees: &BTreeMap<Felt, u128>, paid: u128, more: u128) {
    assert_eq!(fixture.escrow().await, 0, "escrow when every job has ended");
    assert_eq!(fixture.balance(fixture.contract).await, 0, "the contract's balance");
    assert_eq!(fixture.balance(fixture.coordinator.address).await, FUNDS + more - paid, "the coordinator's balance");
    // Other tests pay the same addresses, but with tokens of their own.
    for worker in [payout(1), payout(2)] {
        let due = payees.get(&worker).copied().unwrap_or(0);
        assert_eq!(fixture.balance(worker).await, due, "the balance of {worker:#x}");
    }
    let to_workers: u128 = payees.values().sum();
    assert_eq!(fixture.balance(fixture.fee_recipient).await, paid - to_workers, "fees");
}

/// Checks that the nodes name the right transaction for every used nonce, and none for others.
async fn nonces(client: &Client, fixture: &Fixture<'_>) {
    let mut named: BTreeMap<u64, Value> = BTreeMap::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/blockchain/transactions?limit=1000&consistency=linearizable{cursor}");
        let page = client.get(0, &path).await.expect("a healed node lists").body;
        for it in page["transactions"].as_array().expect("a list of transactions") {
            // The list begins with the newest. Aborted blocks free their nonces, which are then used again.
            named.entry(it["nonce"].as_u64().expect("a nonce")).or_insert_with(|| it.clone());
        }
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    let oldest = named.keys().next().copied().unwrap_or_default();
    let first = if named.len() < RECENT { fixture.first_nonce } else { fixture.first_nonce.max(oldest) };
    let used: Vec<u64> = (first..fixture.nonce().await).collect();
    assert_eq!(
        named.range(first..).map(|(nonce, _)| *nonce).collect::<Vec<_>>(),
        used,
        "the nodes name other nonces than were used"
    );
    for nonce in used {
        let reported = &named[&nonce];
        let there =
            fixture.devnet.rpc("starknet_getTransactionByHash", json!({"transaction_hash": reported["hash"]})).await;
        let there = (number(&there["nonce"]), felt(&there["sender_address"]));
        assert_eq!(there, (nonce, fixture.coordinator.address), "{reported}");
        assert!(reported["block"].is_u64(), "no block is reported for it: {reported}");
    }
}

// ---------------------------------------------------------- another's reading

/// Checks that starknet.py, an independent implementation, reads the same from the contract and its events.
pub async fn compare_with_starknet_py(fixture: &Fixture<'_>, jobs: &Jobs) {
    let ids: Vec<u128> = jobs.ids.values().map(|id| number_of(id)).collect();
    let ours = details(fixture, &ids).await;
    let by_job = by_job(&events(fixture).await);
    let read = read_with_starknet_py(fixture, jobs.ids.values().collect());
    assert_eq!(read["others"], json!({}), "unknown jobs on chain");
    assert_eq!(read["escrow"], fixture.escrow().await.to_string());
    for (id, ours) in jobs.ids.values().zip(ours) {
        let job = &read["jobs"][id];
        let details = &job["details"];
        assert_eq!(details["state"], if ours.state == COMPLETED { "Completed" } else { "Cancelled" }, "{job}");
        assert_eq!(details["payment_amount"], ours.payment.to_string(), "{job}");
        assert_eq!(felt(&details["result_hash"]), ours.result_hash, "{job}");
        let reported =
            |event: &Event| json!({"name": event.name, "transaction": hex(event.hash), "block": event.block});
        let wanted: Vec<Value> = by_job[&ours.id].iter().map(reported).collect();
        let only = |event: &Value| json!({"name": event["name"], "transaction": event["transaction"], "block": event["block"]});
        let found: Vec<Value> = job["events"].as_array().expect("events").iter().map(only).collect();
        assert_eq!(found, wanted, "events of {id}");
    }
    println!("starknet.py reads the same of {} jobs", jobs.ids.len());
}

fn read_with_starknet_py(fixture: &Fixture<'_>, ids: Vec<&String>) -> Value {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let list = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(list.path(), json!(ids).to_string()).unwrap();
    let output = Command::new("bash")
        .arg(root.join("contracts/python.sh"))
        .arg(root.join("contracts/tests/read_jobs.py"))
        .args([&fixture.devnet.url, &hex(fixture.contract)])
        .arg(list.path())
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success(), "read_jobs.py: {}", output.status);
    serde_json::from_slice(&output.stdout).unwrap()
}

// -------------------------------------------------------------- the contract

pub async fn details(fixture: &Fixture<'_>, ids: &[u128]) -> Vec<Details> {
    let mut found = vec![];
    for ids in ids.chunks(MANY) {
        let mut arguments = vec![Felt::from(ids.len())];
        arguments.extend(ids.iter().flat_map(|id| [Felt::from(*id), Felt::ZERO]));
        let felts = view(fixture.devnet, fixture.contract, "get_job_details_many", &arguments).await;
        assert_eq!(felts.len(), 1 + ids.len() * DETAILS, "details of {} jobs", ids.len());
        found.extend(felts[1..].chunks(DETAILS).map(Details::of));
    }
    found
}

impl Details {
    fn of(felts: &[Felt]) -> Self {
        let small = |at: usize| u64::try_from(u128_of(felts[at])).unwrap();
        Self {
            id: amount(&felts[..2]),
            state: small(5),
            payment: amount(&felts[6..8]),
            created_at: small(8),
            result_hash: felts[11],
        }
    }
}

/// The contract's events about jobs, in order.
pub async fn events(fixture: &Fixture<'_>) -> Vec<Event> {
    let names: Vec<(Felt, &'static str)> =
        EVENTS.iter().map(|name| (get_selector_from_name(name).unwrap(), *name)).collect();
    let mut found = vec![];
    for event in raw_events(fixture).await {
        let keys = felts(&event["keys"]);
        let Some((_, name)) = names.iter().find(|(selector, _)| keys.first() == Some(selector)) else { continue };
        found.push(Event {
            name,
            job: amount(&keys[1..3]),
            who: keys[3],
            data: felts(&event["data"]),
            hash: felt(&event["transaction_hash"]),
            block: event["block_number"].as_u64().expect("a closed block"),
        });
    }
    found
}

/// The block in which the coordinator's epoch reached `epoch`.
pub async fn raised_at(fixture: &Fixture<'_>, epoch: u128) -> u64 {
    let selector = get_selector_from_name("EpochRaised").unwrap();
    let raised = raw_events(fixture).await.into_iter().find(|event| {
        felts(&event["keys"]) == [selector, fixture.coordinator.address] && u128_of(felts(&event["data"])[0]) >= epoch
    });
    raised.and_then(|event| event["block_number"].as_u64()).unwrap_or_else(|| panic!("no epoch reached {epoch}"))
}

/// The epochs that the first calls of the coordinator's transactions in these blocks assert.
pub async fn asserted(fixture: &Fixture<'_>, blocks: std::ops::RangeInclusive<u64>) -> Vec<u128> {
    let selector = get_selector_from_name("assert_epoch").unwrap();
    let mut epochs = vec![];
    for number in blocks {
        let params = json!({"block_id": {"block_number": number}});
        let block = fixture.devnet.rpc("starknet_getBlockWithTxs", params).await;
        let sent = block["transactions"].as_array().expect("transactions").iter();
        let ours = sent
            .filter(|sent| sent["type"] == "INVOKE" && felt(&sent["sender_address"]) == fixture.coordinator.address);
        // The calldata begins with the number of calls. The first call follows: address, selector, number of arguments,
        // arguments.
        epochs.extend(ours.map(|sent| felts(&sent["calldata"])).filter_map(|calldata| match calldata[..] {
            [_, _, what, _, epoch, ..] if what == selector => Some(u128_of(epoch)),
            _ => None,
        }));
    }
    epochs
}

fn felts(list: &Value) -> Vec<Felt> {
    list.as_array().expect("a list of felts").iter().map(felt).collect()
}

async fn raw_events(fixture: &Fixture<'_>) -> Vec<Value> {
    let mut found = vec![];
    let mut token = Value::Null;
    loop {
        let mut filter = json!({
            "from_block": {"block_number": fixture.first_block},
            "to_block": "latest",
            "address": hex(fixture.contract),
            "keys": [],
            // The same for every page: with another size the next page would skip events.
            "chunk_size": 1000,
        });
        if !token.is_null() {
            filter["continuation_token"] = token.clone();
        }
        let page = fixture.devnet.rpc("starknet_getEvents", json!({"filter": filter})).await;
        found.extend(page["events"].as_array().expect("events").iter().cloned());
        token = page["continuation_token"].clone();
        if token.is_null() {
            return found;
        }
    }
}

fn by_job(events: &[Event]) -> BTreeMap<u128, Vec<Event>> {
    let mut jobs: BTreeMap<u128, Vec<Event>> = BTreeMap::new();
    for event in events {
        jobs.entry(event.job).or_default().push(event.clone());
    }
    jobs
}

/// A job's id in the contract: its 128 bits.
pub fn number_of(id: &str) -> u128 {
    uuid::Uuid::parse_str(id).unwrap_or_else(|error| panic!("{id}: {error}")).as_u128()
}

/// A worker's id in the contract: 31 bytes of the hash of its public key, which is the end of its peer id.
pub fn worker_felt(id: &str) -> Felt {
    let name = bs58::decode(id).into_vec().unwrap_or_else(|error| panic!("{id}: {error}"));
    let key = &name[name.len() - 32..];
    Felt::from_bytes_be_slice(&Sha256::digest(key)[..31])
}
