//! An endpoint with scripted answers that records its requests.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, response};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::Confirmation;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{ContractVersion, Options, Rpc, Secret, Signer, Timing};

/// The chain that [`options`] expect.
pub const SEPOLIA: &str = "0x534e5f5345504f4c4941";

/// Options for a handle that uses these endpoints.
pub fn options(endpoints: &[&Endpoint]) -> Options {
    let rpc = |endpoint: &&Endpoint| Rpc { url: Secret::new(endpoint.url.clone()), shown: "http://***".to_owned() };
    Options {
        rpc: endpoints.iter().map(rpc).collect(),
        chain_id: Some(SEPOLIA.parse().unwrap()),
        contract: Felt::from(1u64),
        account: Felt::from(2u64),
        signer: Signer::Plain(Secret::new("0x5ec2e7")),
        generation: ContractVersion::Auto,
        policy: None,
        confirmation: Confirmation::AcceptedL2,
        default_max_price: None,
        max_escrow: None,
        assumed_currency: None,
        charge_clients: false,
        accept_contract_jobs: true,
        min_contract_job_payment: None,
        batch_calls: 150,
        batch_wait: Duration::ZERO,
        max_fee: None,
        max_spend_per_hour: None,
        tip: 0,
        replace_after: Duration::from_secs(60),
        watch_blocks: 10,
        follow_from: None,
        vault: None,
        timing: Timing {
            probe: Duration::from_millis(50),
            idle: Duration::from_millis(50),
            request: Duration::from_secs(5),
            block_age: None,
        },
    }
}

/// How an endpoint answers a request.
#[derive(Clone, Debug)]
pub enum Answer {
    Result(Value),
    /// A result after this time.
    Late(Duration, Value),
    /// An error code and its data.
    Error(i64, Value),
    Status(u16, &'static [&'static str]),
    /// Closes the connection after reading the request.
    Drop,
    Hang,
    /// This many bytes of a JSON text that does not end.
    Flood(usize),
    Text(&'static str),
}

pub struct Endpoint {
    pub url: String,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Endpoint {
    /// `answer`: by method.
    pub async fn start(tasks: &Tasks, answer: impl Fn(&str) -> Answer + Send + Sync + 'static) -> Self {
        Self::reading(tasks, move |method: &str, _: &Value| answer(method)).await
    }

    /// `answer`: by method and parameters.
    pub async fn reading(tasks: &Tasks, answer: impl Fn(&str, &Value) -> Answer + Send + Sync + 'static) -> Self {
        Self::speaking("0.9.0", tasks, answer).await
    }

    /// With another version of Starknet's JSON-RPC.
    pub async fn speaking(
        version: &'static str,
        tasks: &Tasks,
        answer: impl Fn(&str, &Value) -> Answer + Send + Sync + 'static,
    ) -> Self {
        let answer = move |method: &str, params: &Value| match method {
            "starknet_specVersion" => Answer::Result(json!(version)),
            method => answer(method, params),
        };
        let listener = Listener::bind().await;
        let url = format!("http://user:hunter2@{}/rpc/0123456789abcdef", listener.address());
        let asked = Arc::new(Mutex::new(vec![]));
        let (answer, noted) = (Arc::new(answer), Arc::clone(&asked));
        listener.serve(tasks, move |connection| {
            let (answer, noted) = (Arc::clone(&answer), Arc::clone(&noted));
            async move { serve(connection, &*answer, &noted).await }
        });
        Self { url, asked }
    }

    /// The requested methods, oldest first.
    pub fn asked(&self) -> Vec<String> {
        self.asked.lock().clone()
    }

    pub fn count(&self, method: &str) -> usize {
        self.asked().iter().filter(|asked| *asked == method).count()
    }
}

async fn serve(
    mut connection: Connection,
    answer: &(impl Fn(&str, &Value) -> Answer + ?Sized),
    asked: &Mutex<Vec<String>>,
) -> std::io::Result<()> {
    loop {
        let body = connection.request().await?.json();
        let method = body["method"].as_str().unwrap_or_default().to_owned();
        asked.lock().push(method.clone());
        let text = match answer(&method, &body["params"]) {
            Answer::Result(result) => json!({ "jsonrpc": "2.0", "id": 1, "result": result }).to_string(),
            Answer::Late(delay, result) => {
                tokio::time::sleep(delay).await;
                json!({ "jsonrpc": "2.0", "id": 1, "result": result }).to_string()
            }
            Answer::Error(code, data) => {
                let error = json!({ "code": code, "message": "x", "data": data });
                json!({ "jsonrpc": "2.0", "id": 1, "error": error }).to_string()
            }
            Answer::Text(text) => text.to_owned(),
            Answer::Status(status, headers) => {
                connection.send(response(status, headers, "")).await?;
                continue;
            }
            Answer::Drop => return Ok(()),
            Answer::Hang => return std::future::pending().await,
            Answer::Flood(bytes) => {
                let head = format!("HTTP/1.1 200 x\r\ncontent-length: {bytes}\r\n\r\n\"");
                connection.send(head).await?;
                let chunk = vec![b'x'; 1 << 16];
                for _ in 0..bytes / chunk.len() {
                    connection.send(&chunk).await?;
                }
                return Ok(());
            }
        };
        connection.send(response(200, &[], text)).await?;
    }
}
