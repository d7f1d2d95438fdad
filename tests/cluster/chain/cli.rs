//! An operator sets settlement up with the command line alone, from a new key to the first paid job.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};

use crate::chain::devnet::{Devnet, Kind, hex};
use crate::chain::fixture::{PRICE, PRICE_MAX, payout};
use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator, run};
use crate::{secs, until};

/// The account and the endpoint that the commands are given.
struct Operator {
    dir: tempfile::TempDir,
    url: String,
}

impl Operator {
    fn new(devnet: &Devnet) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let operator = Self { dir, url: devnet.url.clone() };
        fs::write(operator.path("password"), "correct horse battery staple\n").unwrap();
        fs::set_permissions(operator.path("password"), fs::Permissions::from_mode(0o600)).unwrap();
        operator
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// The answer of `blockchain …`. These commands ask no node.
    fn blockchain(&self, args: &[&str]) -> Value {
        let (keystore, password) = (self.path("account.json"), self.path("password"));
        let reach = ["--rpc-url", &self.url, "--keystore", &keystore, "--password-file", &password];
        parse(&run(clean(coordinator()).args(["--json", "blockchain"]).args(args).args(reach)))
    }

    /// The nodes' settings, from the output of `deploy`.
    fn settings(&self, deployed: &Value) -> Vec<(String, String)> {
        let said = |key: &str| deployed[key].as_str().unwrap_or_else(|| panic!("no {key}: {deployed}")).to_owned();
        let pairs = [
            ("ENABLED", "true".to_owned()),
            ("RPC_URL", self.url.clone()),
            ("CHAIN_ID", said("chain_id")),
            ("JOB_MANAGER_ADDRESS", said("job_manager_address")),
            ("ACCOUNT_ADDRESS", said("account_address")),
            ("KEYSTORE", self.path("account.json")),
            ("KEYSTORE_PASSWORD_FILE", self.path("password")),
            ("SETTLEMENT", "settle_later".to_owned()),
            ("MAX_BLOCK_AGE_SECS", "0".to_owned()),
            ("FOLLOW_FROM_BLOCK", deployed["follow_from_block"].to_string()),
        ];
        pairs.map(|(name, value)| (format!("CIRO__BLOCKCHAIN__{name}"), value)).to_vec()
    }
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Sends the request that the hint shows for a devnet, unchanged.
async fn follow(hint: &Value, url: &str) {
    let how = hint["how"].as_str().expect("a hint");
    let (_, body) = how.split_once("-d '").unwrap_or_else(|| panic!("no request: {how}"));
    let request = reqwest::Client::builder().no_proxy().build().unwrap().post(url);
    let request = request.header("content-type", "application/json").body(body.trim_end_matches('\'').to_owned());
    let answer = request.send().await.unwrap().text().await.unwrap();
    assert!(parse(&answer)["result"].is_object(), "{body}: {answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_settlement_is_set_up_and_inspected_with_the_command_line() {
    // A devnet of its own: on the shared one, the classes are declared already.
    let devnet = Devnet::start(Kind::Fleeting).await;
    let operator = Operator::new(&devnet);
    let made = operator.blockchain(&["account", "new"]);
    let hint = operator.blockchain(&["account", "fund-hint"]);
    assert_eq!((&hint["account_address"], &hint["balance"]), (&made["account_address"], &json!("0")), "{hint}");
    follow(&hint, &devnet.url).await;
    let funded = operator.blockchain(&["account", "show"]);
    let seen = (&funded["balance"], &funded["deployed"], &funded["public_key"]);
    assert_eq!(seen, (&json!("1000000000000000000000"), &json!(false), &made["public_key"]), "{funded}");
    let account = made["account_address"].as_str().unwrap();
    let deployed = operator.blockchain(&["deploy", "--account", account]);
    assert_eq!(operator.blockchain(&["account", "show"])["deployed"], true);

    let network = format!("ciro-chain-{:016x}", rand::random::<u64>());
    let mut cluster = Cluster::start_as(3, 0, &network, operator.settings(&deployed)).await;
    cluster.add_paid_noop_worker(PRICE, &hex(payout(1)));
    cluster.workers_online(1).await;
    let price = PRICE_MAX.to_string();
    let id = cluster.cli(0, &["job", "submit", "--type", "noop", "--payload", "x", "--max-price", &price]);
    let id = id.trim();
    look_at(&cluster, id, &deployed).await;
    cluster.finish().await;
}

/// Checks what each command shows about a settled job and its transactions.
async fn look_at(cluster: &Cluster, id: &str, deployed: &Value) {
    let ask = |args: &[&str]| parse(&cluster.cli(1, &[&["--json", "blockchain"], args].concat()));
    let job = until(secs(90), "the job is paid", async || {
        let job = ask(&["job", id]);
        let paid = job["settlement"]["state"] == "settled" && job["payments"][0].is_object();
        paid.then_some(job)
    })
    .await;
    let payment = (&job["payments"][0]["payee"], &job["payments"][0]["amount"]);
    assert_eq!(payment, (&json!(hex(payout(1))), &json!(PRICE.to_string())), "{job}");

    let status = ask(&["status"]);
    let site = ["chain_id", "job_manager_address", "account_address"];
    assert!(site.iter().all(|part| status[part] == deployed[part]), "{status}");
    assert_eq!((&status["state"], &status["alarms"]), (&json!("connected"), &json!([])), "{status}");

    let listed = ask(&["transactions", "--job", id]);
    let hashes = |list: &Value, key: &str| -> Vec<String> {
        list.as_array().expect("a list").iter().map(|entry| entry[key].as_str().unwrap().to_owned()).collect()
    };
    let (known, mut linked) =
        (hashes(&listed["transactions"], "hash"), hashes(&job["transactions"], "transaction_hash"));
    assert!(!linked.is_empty() && linked.iter().all(|hash| known.contains(hash)), "{listed}, {job}");

    let from = deployed["follow_from_block"].to_string();
    let events = until(secs(20), "the chain has all events of the job", async || {
        let read = ask(&["events", "--from", &from]);
        let mut events = read["events"].as_array().expect("events").clone();
        events.retain(|event| event["job_id"] == id);
        let names: Vec<&str> = events.iter().map(|event| event["event"].as_str().unwrap()).collect();
        (names == ["JobSubmitted", "JobAssigned", "JobCompleted", "PaymentReleased"]).then_some(events)
    })
    .await;
    linked.dedup();
    let mut told_by = hashes(&json!(events), "transaction_hash");
    told_by.dedup();
    assert_eq!(told_by, linked, "the chain and the nodes name the same transactions");
    assert!(cluster.cli(1, &["blockchain", "events", "--from", &from]).contains("PaymentReleased"));
}
