//! Makes a devnet with timed blocks answer as a hosted endpoint of a public network does.
//!
//! The proxy always has the gateway's two rules for open blocks. A test can add a rate limit, or stop it at one block.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, response};
use serde_json::{Value, json};

use crate::chain::devnet::felt;
use crate::secs;

const JSON: &str = "content-type: application/json";

#[derive(Clone)]
pub struct Hosted {
    pub url: String,
    upstream: String,
    http: reqwest::Client,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    per_second: Option<usize>,
    /// The times of the requests that were admitted in the last second.
    admitted: VecDeque<Instant>,
    refused: usize,
    stopped_at: Option<u64>,
    /// The results of declarations, each with its class and its transaction.
    declared: Vec<Value>,
}

fn error(code: i64, message: &str, data: Value) -> Value {
    json!({"error": {"code": code, "message": message, "data": data}})
}

impl Hosted {
    pub async fn start(upstream: &str, tasks: &Tasks) -> Self {
        let listener = Listener::bind().await;
        let http = reqwest::Client::builder().timeout(secs(300)).no_proxy().build().unwrap();
        let url = format!("http://{}", listener.address());
        let hosted = Self { url, upstream: upstream.to_owned(), http, state: Arc::default() };
        let serving = hosted.clone();
        listener.serve(tasks, move |connection| serving.clone().serve(connection));
        hosted
    }

    /// Answers 429 beyond this many requests in a second. The next request gets it too, so that a slow machine also meets one.
    pub fn limit(&self, per_second: usize) {
        self.state.lock().unwrap().per_second = Some(per_second);
    }

    /// The number of requests that have met the limit.
    pub fn refused(&self) -> usize {
        self.state.lock().unwrap().refused
    }

    /// Knows no later block, until this is called with `None`. The devnet must keep its old states.
    pub fn stop_at(&self, block: Option<u64>) {
        self.state.lock().unwrap().stopped_at = block;
    }

    async fn serve(self, mut connection: Connection) -> std::io::Result<()> {
        loop {
            let request = connection.request().await?.json();
            if !self.admits() {
                connection.send(response(429, &[JSON, "retry-after: 1"], "")).await?;
                continue;
            }
            let mut answer = self.answer(request["method"].as_str().unwrap(), request["params"].clone()).await;
            (answer["jsonrpc"], answer["id"]) = (json!("2.0"), request["id"].clone());
            connection.send(response(200, &[JSON], answer.to_string())).await?;
        }
    }

    fn admits(&self) -> bool {
        let mut state = self.state.lock().unwrap();
        state.admitted.retain(|at| at.elapsed() < secs(1));
        let is_admitted = state.per_second.is_none_or(|most| state.refused > 0 && state.admitted.len() < most);
        state.admitted.extend(is_admitted.then(clock::instant));
        state.refused += usize::from(!is_admitted);
        is_admitted
    }

    async fn answer(&self, method: &str, params: Value) -> Value {
        let stopped_at = self.state.lock().unwrap().stopped_at;
        match (method, stopped_at) {
            (_, Some(block)) => self.answer_at(block, method, params).await,
            ("starknet_addDeclareTransaction", _) => self.declare(params).await,
            ("starknet_estimateFee", _) if self.names_open_class(&params).await => {
                let data = json!({"transaction_index": 0, "execution_error": "the class is not declared"});
                error(41, "Transaction execution error", data)
            }
            _ => self.ask(method, params).await,
        }
    }

    /// A declaration needs the nonce that its account has in the newest closed block.
    async fn declare(&self, params: Value) -> Value {
        let transaction = params.get("declare_transaction").unwrap_or(&params[0]);
        let closed = self.ask("starknet_getNonce", json!(["latest", transaction["sender_address"]])).await;
        if closed.get("result").map(felt) != Some(felt(&transaction["nonce"])) {
            return error(52, "Invalid transaction nonce", json!("the nonce is not that of the newest block"));
        }
        let answer = self.ask("starknet_addDeclareTransaction", params).await;
        self.state.lock().unwrap().declared.extend(answer.get("result").cloned());
        answer
    }

    /// Full nodes cannot fetch a class that was declared in the open block.
    async fn names_open_class(&self, params: &Value) -> bool {
        let (text, declared) = (params.to_string(), self.state.lock().unwrap().declared.clone());
        for it in declared.iter().filter(|it| text.contains(it["class_hash"].as_str().unwrap())) {
            let status = self.ask("starknet_getTransactionStatus", json!([it["transaction_hash"]])).await;
            if status["result"]["finality_status"] == "PRE_CONFIRMED" {
                return true;
            }
        }
        false
    }

    async fn answer_at(&self, block: u64, method: &str, params: Value) -> Value {
        let at = json!({"block_number": block});
        let pinned = params.to_string().replace("\"latest\"", &at.to_string());
        let params: Value = serde_json::from_str(&pinned.replace("\"pre_confirmed\"", &at.to_string())).unwrap();
        let is_later = |it: &Value| it["block_number"].as_u64().is_some_and(|number| number > block);
        match method {
            "starknet_blockHashAndNumber" => {
                let found = self.ask("starknet_getBlockWithTxHashes", json!([at])).await;
                json!({"result": {"block_hash": found["result"]["block_hash"], "block_number": block}})
            }
            "starknet_getTransactionStatus" | "starknet_getTransactionReceipt"
                if is_later(&self.ask("starknet_getTransactionReceipt", params.clone()).await["result"]) =>
            {
                error(29, "Transaction hash not found", Value::Null)
            }
            _ if is_later(params.get("block_id").unwrap_or(&params[0])) => error(24, "Block not found", Value::Null),
            _ => self.ask(method, params).await,
        }
    }

    async fn ask(&self, method: &str, params: Value) -> Value {
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let sent = self.http.post(&self.upstream).header("content-type", "application/json").body(request.to_string());
        let Ok(answer) = sent.send().await else { return error(-32603, "the devnet does not answer", Value::Null) };
        serde_json::from_slice(&answer.bytes().await.unwrap()).unwrap()
    }
}
