//! The vault as on a public network: timed blocks, a hosted endpoint, and clients and nodes that try to cheat.

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, response};
use ciro_domain::access::ClientId;
use serde_json::{Value, json};
use starknet_core::types::Felt;

use super::NEVER;
use super::site::{DEPOSIT, Site, number, parse};
use crate::chain::account::{call, u256};
use crate::chain::devnet::{Devnet, FEE_TOKEN, Kind, felt, hex, u128_of};
use crate::chain::fixture::{PRICE, PRICE_MAX, payout};
use crate::chain::hosted::Hosted;
use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator, run};
use crate::strangers::config;
use crate::{secs, until};

const SHORT_NOTICE_SECS: u64 = 60;

impl Site<'_> {
    /// Deposits this amount for each client from the admin's account, in one transaction.
    async fn deposit_for(&self, clients: impl IntoIterator<Item = String>, amount: u128) {
        let name = |client: String| Felt::from(u64::from_be_bytes(ClientId::of(&client).0));
        let deposits = clients.into_iter().map(|it| call(self.vault, "deposit", vec![name(it), amount.into()]));
        let approve = call(self.fixture.token, "approve", [&[self.vault][..], &u256(u128::MAX)].concat());
        self.fixture.admin.invoke([approve].into_iter().chain(deposits).collect()).await;
    }
}

fn paid_to(payee: u64, price: u128, line: &str) -> String {
    format!("{}payout_address = '{:#x}'\n", config(price, line), payout(payee))
}

async fn balance(cluster: &Cluster, client: &str) -> Value {
    cluster.read(&format!("/balance?client={client}&consistency=linearizable")).await
}

async fn until_credited(cluster: &Cluster, client: &str) {
    until(secs(90), "the deposit is seen", async || (balance(cluster, client).await["credited"] != "0").then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_one_run_of_deploy_succeeds_with_a_new_account_and_a_rate_limit() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Slow).await;
    let hosted = Hosted::start(&devnet.url, &tasks).await;
    hosted.limit(5);
    let dir = tempfile::tempdir().unwrap();
    let blockchain = |args: &[&str]| {
        let mut command = clean(coordinator());
        command.args(["--json", "blockchain"]).args(args).args(["--rpc-url", &hosted.url, "--keystore"]);
        parse(&run(command.arg(dir.path().join("key")).env("CIRO_KEYSTORE_PASSWORD", "correct horse battery staple")))
    };
    let account = blockchain(&["account", "new"])["account_address"].as_str().unwrap().to_owned();
    let funds = json!({"address": account, "amount": 10_u64.pow(19), "unit": "FRI"});
    for _ in 0..5 {
        devnet.rpc("devnet_mint", funds.clone()).await;
    }
    let deployed = blockchain(&["deploy", "--vault", "--token", FEE_TOKEN, "--account", &account]);
    assert!(deployed["vault_address"].is_string() && deployed["follow_from_block"].is_u64(), "{deployed}");
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_new_deposit_is_seen_among_a_thousand_with_five_requests_a_second() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Slow).await;
    let mut site = Site::open(&devnet, &tasks).await;
    for hundred in 0..10 {
        site.deposit_for((0..100).map(|n| format!("other-{hundred}-{n}")), 1_000).await;
    }
    site.settings = vec![("IDLE_POLL_SECS", "10"), ("PAYOUT_INTERVAL_SECS", "600"), ("REQUEST_TIMEOUT_MS", "10000")];
    let cluster = site.cluster(0, NEVER).await;
    site.token(&cluster, "lab", PRICE_MAX);
    site.fixture.hosted().limit(5);
    site.deposit_for(["lab".to_owned()], DEPOSIT).await;
    let start = clock::instant();
    until_credited(&cluster, "lab").await;
    println!("the deposit was seen after {:?}, with a poll every 10 s", start.elapsed());
    assert!(site.fixture.hosted().refused() > 0);
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_an_endpoint_that_stops_raises_alarms_and_is_no_reorganisation() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Slow).await;
    let mut site = Site::with_notice(&devnet, SHORT_NOTICE_SECS, &tasks).await;
    site.settings = vec![("MAX_BLOCK_AGE_SECS", "50")];
    let cluster = site.cluster(1, NEVER).await;
    let before_deposit = devnet.head().await;
    let token = site.token(&cluster, "client-0", PRICE_MAX);
    site.deposit_for(["client-0".to_owned()], DEPOSIT).await;
    until_credited(&cluster, "client-0").await;
    site.run(&cluster, &token, 3).await;
    site.until_paid(&cluster).await;

    // As after a change to a fallback that knows neither the deposit nor the payout.
    site.fixture.hosted().stop_at(Some(before_deposit));
    site.until_alarm(&cluster, "vault_standstill").await;
    cluster.client.set_token(&token);
    cluster.submit_batch("late", 2, json!({"type": "noop"})).await;
    cluster.client.set_token("");
    assert!(site.until_alarm(&cluster, "endpoint_lags").await.contains(&before_deposit.to_string()));
    assert!(cluster.list("tag=late").await.iter().all(|job| job["state"] == "pending"));
    assert_eq!(number(&balance(&cluster, "client-0").await["credited"]), DEPOSIT);

    site.fixture.hosted().stop_at(None);
    cluster.until_ended("late", secs(120)).await;
    site.check_exact(&cluster, 1, 5).await;
    assert_eq!(site.fixture.nonce().await, site.first_nonce + 2);
    assert!((0..3).all(|node| !cluster.log(node).contains("reorganised")));
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_client_that_delays_its_checks_beyond_the_notice_gets_no_unpaid_result() {
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Timed).await;
    let mut site = Site::with_notice(&devnet, SHORT_NOTICE_SECS, &tasks).await;
    let mut cluster = site.cluster(0, NEVER).await;
    // From the stranger's second job on, the trusted worker waits until the client empties this file.
    let runs = cluster.file("runs", b"");
    let slow = format!("sleep 1; while [ $(wc -l <{runs}) -gt 1 ]; do sleep 1; done; cat");
    let counting = format!("echo >>{runs}; cat");
    cluster.trusted(1, &paid_to(1, 2 * PRICE, &slow)).await;
    cluster.strangers(1, &paid_to(2, PRICE, &counting)).await;
    let token = site.clients(&cluster, 1).remove(0);
    cluster.client.set_token(&token);
    cluster.submit_batch("cheat", 40, json!({"check": {"budget": 1}, "timeout_secs": 600})).await;
    cluster.client.set_token("");
    let held = async || cluster.list("tag=cheat").await.iter().filter(|job| job["check"]["state"] == "held").count();
    until(secs(120), "results are held", async || (held().await > 1).then_some(())).await;

    assert_eq!(site.withdraw("client-0").unwrap()["state"], "under_notice");
    let returned = until(secs(180), "the notice ends", async || site.withdraw("client-0").ok()).await;
    std::fs::write(&runs, b"").unwrap();
    assert_eq!(held().await, 0);
    let jobs = cluster.list("state=all&tag=cheat").await;
    assert!(jobs.iter().any(|job| job["error"]["code"] == "deposit_withdrawn"));
    let status = site.until_paid(&cluster).await;
    let spent = number(&balance(&cluster, "client-0").await["spent"]);
    assert_eq!((number(&returned["amount"]), number(&status["vault"]["paid"])), (DEPOSIT - spent, spent));
    tasks.cancel();
}

/// Answers the requests of `balance deposit`, for a token that is not prepaid.
async fn node_that_says(vault: Value, currency: Value, tasks: &Tasks) -> String {
    let listener = Listener::bind().await;
    let url = format!("http://{}", listener.address());
    let body = json!({"client": "lab", "credited": "0", "prepaid": false, "vault": vault, "currency": currency});
    listener.serve(tasks, move |mut connection: Connection| {
        let answer = response(200, &["content-type: application/json", "connection: close"], body.to_string());
        async move {
            connection.request().await?;
            connection.finish(answer).await
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_a_deposit_is_refused_if_the_node_contradicts_the_chain() {
    let tasks = Tasks::new();
    let site = Site::open(Devnet::shared().await, &tasks).await;
    let deposit = async |lie: (&str, Value), options: &[String]| {
        let mut said = json!({
            "address": hex(site.vault), "chain_id": "SN_SEPOLIA", "token": hex(site.fixture.token),
            "min_deposit": "1000", "notice_secs": site.notice_secs, "symbol": "STORY", "decimals": 18,
        });
        said[lie.0] = lie.1;
        let node = node_that_says(said.clone(), said, &tasks).await;
        let mut command = clean(coordinator());
        let output =
            command.args(["--node", &node, "balance", "deposit", "0.000000001STORY"]).args(options).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let lies =
        [("decimals", json!(20)), ("token", json!(FEE_TOKEN)), ("notice_secs", json!(60)), ("min_deposit", json!("1"))];
    for lie in lies {
        let (code, text) = deposit(lie, &site.wallet()).await;
        assert!(code == Some(4) && text.contains("but the chain says"), "{text}");
    }
    assert_eq!(site.fixture.balance(site.vault).await, 0);

    let truth = || ("decimals", json!(18));
    assert!(deposit(truth(), &["--vault=0x1".to_owned()]).await.1.contains("not 0x1"));
    for (options, checked) in [(&[][..], "\"checked\": false"), (&site.wallet()[..1], "\"checked\": true")] {
        let (code, text) = deposit(truth(), options).await;
        assert!(code == Some(0) && text.contains(checked) && text.contains("not prepaid"), "{text}");
    }
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_gas_stays_small_beside_the_payouts_with_forty_small_clients() {
    // If `PRICE` stands for 0.003 STRK, this stands for 5 STRK. Mainnet's lowest price of L2 gas is 30 * 10^9 fri.
    let (large, lowest_gas_price) = (PRICE * 5_000 / 3, 30e9);
    let tasks = Tasks::new();
    let devnet = Devnet::start(Kind::Timed).await;
    let mut site = Site::open(&devnet, &tasks).await;
    let mut cluster = site.cluster(1, large * 9 / 10).await;
    cluster.strangers(1, &paid_to(1, large, "cat")).await;
    let names: Vec<String> = (0..=40).map(|n| format!("client-{n}")).collect();
    let tokens: Vec<String> = names.iter().map(|name| site.token(&cluster, name, large)).collect();
    site.deposit_for(names, 20 * large).await;
    until_credited(&cluster, "client-40").await;
    for round in 1..=10 {
        let tag = format!("round-{round}");
        for (n, token) in tokens.iter().enumerate() {
            cluster.client.set_token(token);
            let kind = if n == 40 { "work" } else { "noop" };
            cluster.submit_batch(&format!("{tag}-{n}"), 1, json!({"type": kind, "tags": [tag]})).await;
        }
        cluster.client.set_token("");
        cluster.until_ended(&tag, secs(120)).await;
        site.until_status(&cluster, "the round is paid", |it| number(&it["vault"]["paid"]) >= round * large * 9 / 10)
            .await;
    }
    let status = site.until_status(&cluster, "the fees are known", |it| it["pending_transactions"] == 0).await;
    let block = devnet.rpc("starknet_getBlockWithTxHashes", json!(["latest"])).await;
    let gas_price = u128_of(felt(&block["l2_gas_price"]["price_in_fri"]));
    let gas_strk = (number(&status["vault"]["gas"]) / gas_price) as f64 * lowest_gas_price / 1e18;
    let paid_strk = number(&status["vault"]["paid"]) as f64 / large as f64 * 5.0;
    println!("{gas_strk:.2} STRK of gas for payouts of {paid_strk:.1} STRK");
    assert!(gas_strk <= 0.05 * paid_strk);
    tasks.cancel();
}
