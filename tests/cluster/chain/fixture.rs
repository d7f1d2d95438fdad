//! What a settlement test works with: a contract and accounts of its own, a proxy in front of the chain, and jobs to
//! settle.

use std::collections::BTreeMap;

use ciro_base::tasks::Tasks;
use futures::stream::{self, StreamExt as _};
use serde_json::{Value, json};
use starknet_core::types::Felt;
use starknet_core::utils::cairo_short_string_to_felt;

use crate::chain::account::{AccountClient, call, u256, view};
use crate::chain::devnet::{Account, Devnet, hex, u128_of};
use crate::chain::hosted::Hosted;
use crate::chain::proxy::Proxy;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// The price of the tests' workers, in the token's smallest unit. An odd number, so that fees are rounded.
pub const PRICE: u128 = 1_000_003;
/// The `max_price` of a job: the amount that is held in escrow for it.
pub const PRICE_MAX: u128 = 2_500_001;
/// The contract's `min_payment`.
pub const PAYMENT_MIN: u128 = 2_000_000;
/// The contract's fee, in hundredths of a percent of a payment.
pub const FEE_BPS: u128 = 250;
/// The coordinator's token balance at the start of a test.
pub const FUNDS: u128 = 1_000_000_000_000;

pub struct Fixture<'a> {
    pub devnet: &'a Devnet,
    pub proxy: Proxy,
    /// Between the proxy and a devnet with timed blocks.
    hosted: Option<Hosted>,
    /// The contract's admin, which is also allowed as a coordinator.
    pub admin: AccountClient,
    /// The nodes' account.
    pub coordinator: Account,
    pub contract: Felt,
    pub token: Felt,
    pub fee_recipient: Felt,
    /// The coordinator's nonce at the start of the test.
    pub first_nonce: u64,
    /// The first block that can have events of the contract.
    pub first_block: u64,
}

impl<'a> Fixture<'a> {
    /// Deploys a token and a Job Manager, and funds a coordinator.
    pub async fn open(devnet: &'a Devnet, tasks: &Tasks) -> Self {
        Self::open_class(devnet, "artifacts", "job_manager", tasks).await
    }

    /// Like [`Self::open`], with the published contract class, which accepts submissions and nothing else.
    pub async fn open_known(devnet: &'a Devnet, tasks: &Tasks) -> Self {
        Self::open_class(devnet, "artifacts", "job_manager_v1", tasks).await
    }

    /// Like [`Self::open`], with the class that earlier releases deploy.
    pub async fn open_released(devnet: &'a Devnet, tasks: &Tasks) -> Self {
        Self::open_class(devnet, "released", "job_manager", tasks).await
    }

    async fn open_class(devnet: &'a Devnet, dir: &str, class: &str, tasks: &Tasks) -> Self {
        let first_block = devnet.head().await;
        let coordinator = devnet.account();
        let admin = AccountClient::of(devnet, &devnet.account()).await;
        let fee_recipient = payout(99);
        let token = deploy_token(&admin).await;
        let contract = match class {
            "job_manager" => {
                let class = admin.declare_from(dir, class).await;
                let mut arguments = vec![admin.address, token, fee_recipient, Felt::from(FEE_BPS)];
                arguments.extend(u256(PAYMENT_MIN));
                let contract = admin.deploy(class, arguments).await;
                let allow = call(contract, "set_coordinator", vec![coordinator.address, Felt::ONE]);
                admin.invoke(vec![allow, transfer(token, coordinator.address, FUNDS)]).await;
                let approve = [vec![contract], u256(u128::MAX).to_vec()].concat();
                AccountClient::of(devnet, &coordinator).await.invoke(vec![call(token, "approve", approve)]).await;
                contract
            }
            _ => {
                let class = admin.declare(class).await;
                admin.deploy(class, vec![admin.address, token, fee_recipient, fee_recipient]).await
            }
        };
        let hosted = if devnet.has_timed_blocks() { Some(Hosted::start(&devnet.url, tasks).await) } else { None };
        Self {
            devnet,
            proxy: Proxy::start(hosted.as_ref().map_or(&devnet.url, |it| &it.url), rand::random(), tasks).await,
            hosted,
            admin,
            first_nonce: devnet.nonce(coordinator.address).await,
            coordinator,
            contract,
            token,
            fee_recipient,
            first_block,
        }
    }

    pub fn hosted(&self) -> &Hosted {
        self.hosted.as_ref().expect("a devnet with timed blocks")
    }

    /// The nodes' settings.
    pub fn settings(&self) -> Vec<(String, String)> {
        let pairs = [
            ("ENABLED", "true".to_owned()),
            ("RPC_URL", self.proxy.url.clone()),
            ("CHAIN_ID", "SN_SEPOLIA".to_owned()),
            ("JOB_MANAGER_ADDRESS", hex(self.contract)),
            ("ACCOUNT_ADDRESS", hex(self.coordinator.address)),
            ("INSECURE_DEV_KEY", hex(self.coordinator.key)),
            ("SETTLEMENT", "settle_later".to_owned()),
            ("CONFIRMATION", "accepted_l2".to_owned()),
            ("BATCH_WAIT_MS", "200".to_owned()),
            ("IDLE_POLL_SECS", "1".to_owned()),
            ("MAX_BLOCK_AGE_SECS", if self.devnet.has_timed_blocks() { "300" } else { "0" }.to_owned()),
            ("REQUEST_TIMEOUT_MS", "3000".to_owned()),
            ("ACCEPT_CONTRACT_JOBS", "true".to_owned()),
            ("FOLLOW_FROM_BLOCK", self.first_block.to_string()),
        ];
        pairs.map(|(name, value)| (format!("CIRO__BLOCKCHAIN__{name}"), value)).to_vec()
    }

    /// Three nodes that settle through this contract, and two paid workers.
    pub async fn cluster(&self) -> Cluster {
        self.cluster_with(&[]).await
    }

    /// Like [`Self::cluster`], with other values for keys of the section `blockchain`.
    pub async fn cluster_with(&self, others: &[(&str, &str)]) -> Cluster {
        let mut settings = self.settings();
        for (name, value) in others {
            let name = format!("CIRO__BLOCKCHAIN__{name}");
            settings.retain(|(known, _)| *known != name);
            settings.push((name, (*value).to_owned()));
        }
        self.cluster_of(settings).await
    }

    /// Like [`Self::cluster`], with only these settings.
    pub async fn cluster_of(&self, settings: Vec<(String, String)>) -> Cluster {
        let network = format!("ciro-chain-{:016x}", rand::random::<u64>());
        let mut cluster = Cluster::start_as(3, 0, &network, settings).await;
        cluster.add_paid_noop_worker(PRICE, &hex(payout(1)));
        cluster.add_paid_noop_worker(PRICE, &hex(payout(2)));
        cluster.workers_online(2).await;
        cluster
    }

    /// The token balance of an account.
    pub async fn balance(&self, whose: Felt) -> u128 {
        amount(&view(self.devnet, self.token, "balance_of", &[whose]).await)
    }

    pub async fn escrow(&self) -> u128 {
        amount(&view(self.devnet, self.contract, "total_escrow", &[]).await)
    }

    pub async fn epoch(&self) -> u128 {
        u128_of(view(self.devnet, self.contract, "get_epoch", &[self.coordinator.address]).await[0])
    }

    pub async fn nonce(&self) -> u64 {
        self.devnet.nonce(self.coordinator.address).await
    }

    /// Waits until the node reports this connection state.
    pub async fn state(&self, client: &Client, node: usize, state: &str) -> Value {
        let mut last = Value::Null;
        until(secs(40), &format!("node {node} says that the chain is {state}"), async || {
            let status = client.get(node, "/blockchain/status").await?.body;
            if status["state"] != last["state"] {
                println!("node {node}: {} {}", status["state"], status["last_error"]);
                last = status.clone();
            }
            (status["state"] == state).then_some(status)
        })
        .await
    }
}

async fn deploy_token(admin: &AccountClient) -> Felt {
    let class = admin.declare("token").await;
    let text = |text: &str| cairo_short_string_to_felt(text).unwrap();
    let mut arguments = vec![text("Story"), text("STORY"), Felt::from(18_u8)];
    arguments.extend(u256(u128::MAX));
    arguments.push(admin.address);
    admin.deploy(class, arguments).await
}

pub fn transfer(token: Felt, whom: Felt, what: u128) -> starknet_core::types::Call {
    call(token, "transfer", [vec![whom], u256(what).to_vec()].concat())
}

/// A call that settles a job with the result of `worker`, which gets [`PRICE`] less the fee.
pub fn settle_job(contract: Felt, job: u128, worker: Felt) -> starknet_core::types::Call {
    let job = [Felt::from(job), Felt::ZERO];
    let result = [&job[..], &job[..], &[worker, Felt::from(77_u8), Felt::ZERO], &u256(0), &[Felt::ZERO]].concat();
    let shares = [&[Felt::ONE, worker][..], &u256(PRICE)].concat();
    call(contract, "settle_job", [result, shares].concat())
}

/// The payout address of worker `number`. It has no key: receiving tokens needs none.
pub fn payout(number: u64) -> Felt {
    cairo_short_string_to_felt("the account of a worker").unwrap() + Felt::from(number)
}

/// An amount from a u256 that a view returned, which must be below 2^128.
pub fn amount(felts: &[Felt]) -> u128 {
    assert_eq!(felts[1], Felt::ZERO, "an amount of 2^128 or more: {felts:?}");
    u128_of(felts[0])
}

// ---------------------------------------------------------------------- jobs

/// Jobs that were accepted: their ids by name.
#[derive(Default)]
pub struct Jobs {
    pub ids: BTreeMap<String, String>,
}

/// The number of concurrent submissions.
const TOGETHER: usize = 16;

impl Jobs {
    /// Submits `count` more jobs, each to any node that accepts it. `more` replaces fields of the submission.
    pub async fn submit(&mut self, client: &Client, count: usize, more: &Value) -> Vec<String> {
        let first = self.ids.len();
        let names = (first..first + count).map(|number| format!("job-{number:05}"));
        let accepted: Vec<(String, String)> =
            stream::iter(names.map(|name| accept(client, name, more))).buffered(TOGETHER).collect().await;
        let ids = accepted.iter().map(|(_, id)| id.clone()).collect();
        self.ids.extend(accepted);
        ids
    }

    /// Waits until all jobs have ended, settled or not.
    pub async fn ended(&self, client: &Client) {
        for (turn, id) in self.ids.values().enumerate() {
            client.ended(turn % client.nodes(), id, secs(90)).await;
        }
    }
}

fn submission(name: &str, more: &Value) -> Value {
    let mut body = json!({"type": "noop", "payload": "", "tags": [name], "max_price": PRICE_MAX.to_string()});
    for (key, value) in more.as_object().into_iter().flatten() {
        body[key] = value.clone();
    }
    body
}

/// Tries one node after the other, with the same idempotency key, until the job is accepted.
async fn accept(client: &Client, name: String, more: &Value) -> (String, String) {
    let body = submission(&name, more);
    let start = ciro_base::clock::instant();
    for turn in 0.. {
        // A paused node accepts the connection and never answers.
        if let Some(answer) = client.post_within(turn % client.nodes(), "/jobs", &name, &body, secs(2)).await {
            match answer.status {
                200 | 201 => return (name, answer.body["id"].as_str().expect("a job has an id").to_owned()),
                429 | 503 => {}
                _ => panic!("{name} refused: {answer:?}"),
            }
        }
        assert!(start.elapsed() < secs(30), "{name} is not accepted anywhere");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    unreachable!("the loop has no end")
}
