//! Starts a development node for a test, and sends it requests beyond the protocol.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::chain::{Bounds, Call, JobStage, Landed, Stage, Transaction};
use ciro_domain::{JobId, PeerId, WorkerId};
use serde_json::{Value, json};

use super::endpoint;
use crate::deploy::{Deployed, Plan, deploy};
use crate::{Handle, Options, Rpc, Secret, Signer, Timing, calls};

/// Longer than any wait in these tests takes.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Devnet {
    child: Child,
    pub url: String,
    pub accounts: Vec<(Felt, String)>,
    pub tasks: Tasks,
}

impl Devnet {
    /// Starts a node that may not be ready yet.
    fn spawn(arguments: &[&str]) -> Self {
        let binary = std::env::var("CIRO_TEST_DEVNET").expect("CIRO_TEST_DEVNET names starknet-devnet's binary");
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let child = Command::new(binary)
            .args(["--seed", "0", "--accounts", "3", "--host", "127.0.0.1", "--port", &port.to_string()])
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let url = format!("http://127.0.0.1:{port}");
        Self { child, url, accounts: vec![], tasks: Tasks::new() }
    }

    /// Starts a node with additional arguments.
    pub async fn start(arguments: &[&str]) -> Self {
        let mut devnet = Self::spawn(arguments);
        let deadline = clock::instant() + PATIENCE;
        let found = loop {
            match devnet.try_ask("devnet_getPredeployedAccounts", json!({})).await {
                Ok(found) => break found,
                Err(error) => assert!(clock::instant() < deadline, "devnet does not come up: {error}"),
            }
            // Another process may have taken the port between its choice and the start.
            if devnet.child.try_wait().unwrap().is_some() {
                devnet = Self::spawn(arguments);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let accounts = found.as_array().unwrap().iter();
        devnet.accounts = accounts
            .map(|account| {
                let text = |key: &str| account[key].as_str().unwrap().to_owned();
                (text("address").parse().unwrap(), text("private_key"))
            })
            .collect();
        devnet
    }

    async fn try_ask(&self, method: &str, params: Value) -> Result<Value, String> {
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let sent = reqwest::Client::new().post(&self.url).json(&body).send().await;
        let answer: Value = sent.map_err(|e| e.to_string())?.json().await.map_err(|e| e.to_string())?;
        match answer.get("result") {
            Some(result) => Ok(result.clone()),
            None => Err(answer.to_string()),
        }
    }

    pub async fn ask(&self, method: &str, params: Value) -> Value {
        self.try_ask(method, params).await.unwrap()
    }

    pub fn options(&self, account: usize) -> Options {
        let (address, key) = &self.accounts[account];
        Options {
            rpc: vec![Rpc { url: Secret::new(self.url.clone()), shown: self.url.clone() }],
            chain_id: None,
            contract: Felt::ZERO,
            account: *address,
            signer: Signer::Plain(Secret::new(key.clone())),
            timing: Timing {
                probe: Duration::from_millis(100),
                idle: Duration::from_millis(100),
                request: Duration::from_secs(20),
                block_age: None,
            },
            ..endpoint::options(&[])
        }
    }

    /// A handle without a probe that knows its chain id.
    pub async fn handle(&self, options: Options) -> Handle {
        let handle = Handle::for_one_use(options, &self.tasks).unwrap();
        handle.head().await.unwrap();
        handle
    }

    /// Deploys contract and token with the first account.
    pub async fn deploy(&self) -> Site {
        self.deploy_as(&plan()).await
    }

    pub async fn deploy_as(&self, plan: &Plan) -> Site {
        let first = self.handle(self.options(0)).await;
        let mut steps = vec![];
        let deployed = deploy(&first, plan, &mut |step| steps.push(step.clone())).await.unwrap();
        assert!(steps.iter().all(|step| step.transaction.is_some()), "{steps:?}");
        let options = Options { contract: deployed.contract, ..self.options(0) };
        Site { handle: self.handle(options.clone()).await, options, deployed }
    }

    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(self.child.id().try_into().unwrap());
        nix::sys::signal::kill(pid, signal).unwrap();
    }
}

impl Drop for Devnet {
    fn drop(&mut self) {
        self.tasks.cancel();
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

pub fn plan() -> Plan {
    Plan {
        token: None,
        fee_recipient: Some(Felt::from(0xfeeu64)),
        fee_bps: 100,
        min_payment: 1,
        allowance: U256 { high: 0, low: 1_000_000_000 },
        salt: Felt::from(1u64),
        account: None,
    }
}

/// The contract, and a handle with its first coordinator's account.
pub struct Site {
    pub handle: Handle,
    pub options: Options,
    pub deployed: Deployed,
}

impl Site {
    /// Sends calls, and waits until the transaction is accepted.
    pub async fn settle(&self, epoch: u64, items: Vec<JobStage>) -> (Transaction, Landed) {
        let lead = vec![calls::assert_epoch(self.deployed.contract, epoch)];
        let nonce = self.handle.nonce().await.unwrap();
        let estimate = self.handle.estimate(nonce, &lead, &items).await.unwrap();
        let transaction = self.handle.transaction(nonce, epoch, lead, items, estimate.bounds).unwrap();
        self.handle.send(&transaction).await.unwrap();
        (transaction.clone(), landed(&self.handle, &transaction).await)
    }

    /// Bounds as for planned items, whose calls are sent without an estimate.
    pub async fn bounds(&self) -> Bounds {
        let lead = [calls::assert_epoch(self.deployed.contract, 0)];
        let nonce = self.handle.nonce().await.unwrap();
        self.handle.estimate(nonce, &lead, &[]).await.unwrap().bounds
    }
}

/// Waits for a transaction's outcome.
pub async fn landed(handle: &Handle, transaction: &Transaction) -> Landed {
    let deadline = clock::instant() + PATIENCE;
    loop {
        if let Some(landed) = handle.status(transaction).await.unwrap() {
            return landed;
        }
        assert!(clock::instant() < deadline, "{} was not accepted", transaction.hash);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub fn id(number: u128) -> JobId {
    JobId((1u128 << 100 | number).to_be_bytes())
}

pub fn worker(number: u8) -> WorkerId {
    PeerId([number; 32])
}

pub fn item(seq: u64, job: JobId, stage: Stage, calls: Vec<Call>) -> JobStage {
    JobStage { seq, job, stage, calls, payees: vec![] }
}
