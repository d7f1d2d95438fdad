//! A vault that the command line deploys, a cluster that uses it, and an account that deposits for its clients.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};
use starknet_core::types::Felt;

use crate::chain::account::{call, u256};
use crate::chain::devnet::{Devnet, felt, hex};
use crate::chain::fixture::{FEE_BPS, Fixture, PRICE, PRICE_MAX, payout, transfer};
use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator, run};
use crate::{secs, until};

pub const DEPOSIT: u128 = 5_000 * PRICE;
pub const NOTICE_SECS: u64 = 86_400;
/// The operator's part of one job.
pub const FEE: u128 = PRICE * FEE_BPS / 10_000;

pub struct Site<'a> {
    pub fixture: Fixture<'a>,
    pub vault: Felt,
    /// The nodes' nonce after the deployment.
    pub first_nonce: u64,
    pub depositor: Felt,
    pub notice_secs: u64,
    /// Other values for keys of the nodes' section `blockchain`.
    pub settings: Vec<(&'static str, &'static str)>,
    /// The directory with the programs of version 0.4.0, if the cluster starts with those.
    pub older_build: Option<std::path::PathBuf>,
    dir: tempfile::TempDir,
    payees: u64,
}

pub fn number(amount: &Value) -> u128 {
    amount.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no amount: {amount}"))
}

pub fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

impl<'a> Site<'a> {
    /// The vault is added to an existing Job Manager.
    pub async fn open(devnet: &'a Devnet, tasks: &Tasks) -> Self {
        Self::with_notice(devnet, NOTICE_SECS, tasks).await
    }

    pub async fn with_notice(devnet: &'a Devnet, notice_secs: u64, tasks: &Tasks) -> Self {
        let mut site = Self { notice_secs, ..Self::with_depositor(Fixture::open(devnet, tasks).await).await };
        site.deploy(&["--job-manager", &hex(site.fixture.contract)]);
        site.fixture.admin.invoke(vec![transfer(site.fixture.token, site.depositor, 100 * DEPOSIT)]).await;
        site
    }

    pub async fn with_picky_token(devnet: &'a Devnet, tasks: &Tasks) -> Self {
        let mut site = Self::with_depositor(Fixture::open(devnet, tasks).await).await;
        let admin = &site.fixture.admin;
        let token = admin.deploy(admin.declare("picky_token").await, vec![]).await;
        let mint = |to| call(token, "mint", [&[to][..], &u256(DEPOSIT)].concat());
        admin.invoke(vec![mint(site.depositor), mint(site.fixture.coordinator.address)]).await;
        let (fee, recipient) = (FEE_BPS.to_string(), hex(site.fixture.fee_recipient));
        site.deploy(&["--token", &hex(token), "--fee-bps", &fee, "--fee-recipient", &recipient]);
        site
    }

    /// The depositor's account is funded, but not deployed.
    async fn with_depositor(fixture: Fixture<'a>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let password = dir.path().join("password");
        std::fs::write(&password, "correct horse battery staple\n").unwrap();
        std::fs::set_permissions(&password, std::fs::Permissions::from_mode(0o600)).unwrap();
        let mut site = Self {
            fixture,
            vault: Felt::ZERO,
            first_nonce: 0,
            depositor: Felt::ZERO,
            notice_secs: NOTICE_SECS,
            settings: vec![],
            older_build: None,
            dir,
            payees: 0,
        };
        let made = run(clean(coordinator()).args(["--json", "blockchain", "account", "new"]).args(site.wallet()));
        site.depositor = felt(&parse(&made)["account_address"]);
        let funds = json!({"address": hex(site.depositor), "amount": 10_u64.pow(19), "unit": "FRI"});
        site.fixture.devnet.rpc("devnet_mint", funds).await;
        site
    }

    pub fn wallet(&self) -> [String; 3] {
        let dir = self.dir.path().display();
        let url = &self.fixture.devnet.url;
        [format!("--rpc-url={url}"), format!("--keystore={dir}/key"), format!("--password-file={dir}/password")]
    }

    pub fn deploy(&mut self, options: &[&str]) {
        let (account, notice) = (&self.fixture.coordinator, self.notice_secs.to_string());
        let mut command = clean(coordinator());
        command.args(["--json", "blockchain", "deploy", "--vault", "--min-deposit", "1000", "--notice-secs", &notice]);
        command.args(["--rpc-url", &self.fixture.devnet.url, "--account", &hex(account.address)]).args(options);
        let deployed = parse(&run(command.env("CIRO__BLOCKCHAIN__INSECURE_DEV_KEY", hex(account.key))));
        self.vault = felt(&deployed["vault_address"]);
        (self.fixture.contract, self.fixture.token) =
            (felt(&deployed["job_manager_address"]), felt(&deployed["token_address"]));
    }

    /// Three nodes, and workers with an address each, which take only settled jobs.
    pub async fn cluster(&mut self, payees: u64, min_payout: u128) -> Cluster {
        (self.payees, self.first_nonce) = (payees, self.fixture.nonce().await);
        let vault = [
            ("VAULT_ADDRESS", hex(self.vault)),
            ("MIN_PAYOUT", min_payout.to_string()),
            ("PAYOUT_INTERVAL_SECS", "1".into()),
        ];
        let own = vault.into_iter().chain(self.settings.iter().map(|(name, value)| (*name, (*value).to_owned())));
        let own = own.map(|(name, value)| (format!("CIRO__BLOCKCHAIN__{name}"), value));
        let mut settings = Vec::from_iter(BTreeMap::from_iter(self.fixture.settings().into_iter().chain(own)));
        let network = format!("ciro-vault-{:016x}", rand::random::<u64>());
        let mut cluster = match &self.older_build {
            Some(build) => {
                settings.retain(|(name, _)| !name.ends_with("MAX_BLOCK_AGE_SECS"));
                settings.push(("CIRO__NETWORK__NAME".to_owned(), network));
                Cluster::start_older(build, 3, 0, settings).await
            }
            None => Cluster::start_as(3, 0, &network, settings).await,
        };
        for payee in 1..=payees {
            cluster.add_worker_with(&format!(
                "[worker]\nmax_parallel_jobs = 16\npayout_address = \"{}\"\n\
                 [price]\ndefault = \"{PRICE}\"\nonly_settled = true\n[jobs.noop]\nbuiltin = \"noop\"\n",
                hex(payout(payee))
            ));
        }
        cluster.workers_online(payees as usize).await;
        self.until_status(&cluster, "the vault is read", |status| status["vault"]["read_at"].is_string()).await;
        cluster
    }

    /// Makes a token and a deposit for each client, and returns the tokens.
    pub fn clients(&self, cluster: &Cluster, count: usize) -> Vec<String> {
        let client = |n| {
            let name = format!("client-{n}");
            let token = self.token(cluster, &name, PRICE_MAX);
            self.deposit(cluster, &name);
            token
        };
        (0..count).map(client).collect()
    }

    pub fn token(&self, cluster: &Cluster, client: &str, max_price: u128) -> String {
        let terms = ["--can", "submit,read", "--prepaid", "--max-price", &max_price.to_string()];
        cluster.administer(&[&["token", "create", "--name", client], &terms[..]].concat()).trim().to_owned()
    }

    /// Asks no node.
    pub fn audit(&self, payee: Felt) -> Value {
        let mut command = clean(coordinator());
        command.args(["--json", "blockchain", "audit", "--vault", &hex(self.vault), "--payee", &hex(payee)]);
        parse(&run(command.args(["--rpc-url", &self.fixture.devnet.url])))
    }

    pub fn deposit(&self, cluster: &Cluster, client: &str) {
        let mut command = cluster.local(0, &["--json", "balance", "deposit", &DEPOSIT.to_string(), "--client", client]);
        assert_eq!(number(&parse(&run(command.args(self.wallet())))["credited"]), DEPOSIT);
    }

    /// Asks no node.
    pub fn withdraw(&self, client: &str) -> Result<Value, String> {
        let mut command = clean(coordinator());
        command.args(["--json", "balance", "withdraw", "--vault", &hex(self.vault), "--client", client]);
        let output = command.args(self.wallet()).output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() { Ok(parse(&stdout)) } else { Err(stdout + &stderr) }
    }

    /// Runs jobs of the client with this token.
    pub async fn run(&self, cluster: &Cluster, token: &str, jobs: usize) {
        cluster.client.set_token(token);
        cluster.run_batch(&format!("batch-{}", rand::random::<u32>()), jobs, json!({"type": "noop"})).await;
        cluster.client.set_token("");
    }

    pub async fn until_status(&self, cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(secs(180), what, async || {
            Some(cluster.read("/blockchain/status?consistency=linearizable").await).filter(&holds)
        })
        .await
    }

    /// Returns the text of the alarm, which only the leader may have.
    pub async fn until_alarm(&self, cluster: &Cluster, code: &str) -> String {
        until(secs(90), code, async || {
            for node in cluster.running() {
                let status = cluster.client.get(node, "/blockchain/status").await?.body;
                if let Some(alarm) = status["alarms"].as_array()?.iter().find(|alarm| alarm["code"] == code) {
                    return Some(alarm["detail"].to_string());
                }
            }
            None
        })
        .await
    }

    /// Has everybody paid, and returns the status.
    pub async fn until_paid(&self, cluster: &Cluster) -> Value {
        cluster.administer(&["blockchain", "pay-now"]);
        self.until_status(cluster, "all is paid", |it| it["vault"]["owed"] == "0" && it["pending_transactions"] == 0)
            .await
    }

    /// Checks the balances of the clients, and the tokens of the vault, of the operator, and of all payees together.
    pub async fn check_totals(&self, cluster: &Cluster, clients: usize, jobs_of_each: usize) {
        let (spent, jobs) = (jobs_of_each as u128 * PRICE, (clients * jobs_of_each) as u128);
        let balances = parse(&cluster.administer(&["--json", "balance", "list"]));
        let amounts = |it: &Value| ["available", "reserved", "spent"].map(|field| number(&it[field]));
        let found: Vec<_> = balances["balances"].as_array().unwrap().iter().map(amounts).collect();
        assert_eq!(found, vec![[DEPOSIT - spent, 0, spent]; clients]);
        self.check_paid(jobs).await;
        assert_eq!(self.fixture.balance(self.vault).await, clients as u128 * (DEPOSIT - spent));
    }

    /// Checks that all payees together, and the operator, have the tokens for this many jobs.
    pub async fn check_paid(&self, jobs: u128) {
        let mut paid = 0;
        for payee in 1..=self.payees {
            paid += self.fixture.balance(payout(payee)).await;
        }
        assert_eq!((paid, self.fixture.balance(self.fixture.fee_recipient).await), (jobs * (PRICE - FEE), jobs * FEE));
    }

    /// Has everybody paid, checks the totals, and that each payee has what its worker has earned. Returns the status.
    pub async fn check_exact(&self, cluster: &Cluster, clients: usize, jobs_of_each: usize) -> Value {
        let status = self.until_paid(cluster).await;
        self.check_totals(cluster, clients, jobs_of_each).await;
        for worker in cluster.read("/workers").await["workers"].as_array().unwrap() {
            let earnings = cluster.read(&format!("/workers/{}/earnings", worker["id"].as_str().unwrap())).await;
            let jobs = number(&earnings["totals"]["paid"]) / PRICE;
            assert_eq!(earnings["totals"]["owed"], "0");
            assert_eq!(self.fixture.balance(felt(&worker["payout_address"])).await, jobs * (PRICE - FEE), "{earnings}");
        }
        status
    }
}
