//! Sends requests to Starknet's JSON-RPC over HTTP, with several endpoints.
//!
//! An endpoint that failed is tried last. One that asked for a pause is not used until that is over. Before an
//! endpoint's first answer counts, and after each failure, its chain id is checked: endpoints of another chain are not
//! used, nor are those whose newest block is [too old](super::block_age).
//!
//! A read request may be sent to several endpoints. A transaction is sent to the next endpoint only if it certainly did
//! not reach the previous one.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ciro_base::{clock, egress};
use ciro_domain::basics::felt::Felt;
use parking_lot::{Mutex, MutexGuard};
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use starknet_providers::ProviderRequestData;
use starknet_providers::jsonrpc::{JsonRpcMethod, JsonRpcResponse, JsonRpcTransport};
use tokio_util::sync::CancellationToken;

use super::block_age::Header;
use crate::{Error, Options, Secret};

/// The maximum size of an answer, in bytes. Larger ones are refused.
const ANSWER_MAX: usize = 16 << 20;

/// Shortest and longest pause of an endpoint that failed, or that refused too many requests without naming a pause.
const REST_MIN: Duration = Duration::from_millis(250);
const REST_MAX: Duration = Duration::from_secs(15);

/// The longest pause that an endpoint can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);

/// How long an endpoint of another chain is not used.
const OTHER_CHAIN_REST: Duration = Duration::from_secs(5);

/// A request with a contract class gets this many times the usual time, so five minutes by default. A class has up to
/// 1 MB, and the endpoint compiles it without a sign of progress.
const CLASS_TIME_FACTOR: u32 = 30;

/// Why a request was not answered.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Fault {
    /// The request certainly had no effect.
    #[error("{0}")]
    NotSent(String),
    /// The request may have been accepted.
    #[error("{0}")]
    Lost(String),
    #[error("asked to wait {} ms", .0.as_millis())]
    Busy(Duration),
    #[error("the endpoint is on chain {found}, not {expected}")]
    OtherChain { expected: String, found: String },
    /// The version of its JSON-RPC.
    #[error("its version {0} is too old")]
    OldNode(String),
    /// The endpoint does not follow the chain.
    #[error("{0}")]
    Lags(String),
    #[error("this node is stopping")]
    Stopping,
}

impl Fault {
    /// Whether a transaction may be sent to another endpoint.
    pub(super) fn is_harmless(&self) -> bool {
        !matches!(self, Self::Lost(_) | Self::Stopping)
    }
}

#[derive(Clone)]
pub(super) struct Transport {
    inner: Arc<Inner>,
    /// The time for one request to one endpoint.
    limit: Duration,
}

struct Inner {
    http: reqwest::Client,
    endpoints: Vec<Endpoint>,
    /// As configured, or else as the first endpoint reported it.
    chain: OnceLock<Felt>,
    /// The endpoint that answered last.
    last: AtomicUsize,
    block_age: Option<Duration>,
    stopping: CancellationToken,
}

struct Endpoint {
    url: Secret,
    shown: String,
    condition: Mutex<Condition>,
}

#[derive(Debug, Default)]
struct Condition {
    failures: u32,
    /// Until then the endpoint is tried last, or not at all if it requested the pause itself.
    rest_until: Option<Instant>,
    left_alone: bool,
    /// Whether its chain id was confirmed since its last failure.
    verified: bool,
    /// Until then, a block that it has shown is young enough.
    fresh_until: Option<Instant>,
    /// Set if its last failure was an old block.
    lag: Option<String>,
}

#[derive(Serialize)]
struct Request<P> {
    id: u64,
    jsonrpc: &'static str,
    method: JsonRpcMethod,
    params: P,
}

/// An answer whose result is a text.
#[derive(Deserialize)]
struct Said {
    result: String,
}

impl Transport {
    pub(super) fn new(
        options: &Options,
        block_age: Option<Duration>,
        stopping: CancellationToken,
    ) -> Result<Self, Error> {
        let request = options.timing.request;
        // A redirect could send credentials in the URL to another server.
        let builder =
            reqwest::Client::builder().connect_timeout(request / 2).redirect(reqwest::redirect::Policy::none());
        let http = egress::operators_client(builder, |name| std::env::var_os(name))
            .map_err(|error| Error::Refused(format!("make an HTTP client: {}", error.without_url())))?;
        let endpoint =
            |rpc: &crate::Rpc| Endpoint { url: rpc.url.clone(), shown: rpc.shown.clone(), condition: Mutex::default() };
        let chain = OnceLock::new();
        if let Some(expected) = options.chain_id {
            chain.get_or_init(|| expected);
        }
        let endpoints = options.rpc.iter().map(endpoint).collect();
        let inner = Inner { http, endpoints, chain, last: AtomicUsize::new(0), block_age, stopping };
        Ok(Self { inner: Arc::new(inner), limit: request })
    }

    /// The same endpoints, with the time that a request with a whole contract class needs.
    pub(super) fn for_classes(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), limit: self.limit * CLASS_TIME_FACTOR }
    }

    pub(super) fn chain_id(&self) -> Option<Felt> {
        self.inner.chain.get().copied()
    }

    /// The endpoint that answered last, without credentials.
    pub(super) fn shown(&self) -> Option<String> {
        let last = self.inner.last.load(Ordering::Relaxed);
        self.inner.endpoints.get(last).map(|endpoint| endpoint.shown.clone())
    }

    /// Describes an endpoint that lags. Those that did are asked again, because a fallback may get no other request.
    pub(super) async fn lag(&self) -> Option<String> {
        for endpoint in &self.inner.endpoints {
            let is_due = |it: &Condition| it.lag.is_some() && it.rest_until.is_none_or(|end| end <= clock::instant());
            if is_due(&endpoint.condition())
                && let Err(fault) = self.check_block_age(endpoint).await
            {
                endpoint.note_fault(&fault);
            }
        }
        self.inner.endpoints.iter().find_map(|it| Some(format!("{}: {}", it.shown, it.condition().lag.as_ref()?)))
    }

    /// Waits for the pauses that endpoints ask for, as long as they fit into the time of a request.
    async fn request<P: Serialize>(&self, method: JsonRpcMethod, params: P) -> Result<Bytes, Fault> {
        let repeatable = !matches!(
            method,
            JsonRpcMethod::AddInvokeTransaction
                | JsonRpcMethod::AddDeclareTransaction
                | JsonRpcMethod::AddDeployAccountTransaction
        );
        let (body, give_up) = (encode(method, params)?, clock::instant() + self.limit);
        loop {
            let pause = match self.ask_in_order(&body, repeatable).await {
                Err(Fault::Busy(pause)) if clock::instant() + pause < give_up => pause,
                answer => return answer,
            };
            self.inner.stopping.run_until_cancelled(tokio::time::sleep(pause)).await.ok_or(Fault::Stopping)?;
        }
    }

    async fn ask_in_order(&self, body: &Bytes, repeatable: bool) -> Result<Bytes, Fault> {
        let mut last = None;
        for endpoint in self.in_order()? {
            let asked = async {
                self.verify(endpoint).await?;
                self.check_block_age(endpoint).await?;
                self.exchange(endpoint, body.clone()).await
            };
            let Some(answer) = self.inner.stopping.run_until_cancelled(asked).await else {
                return Err(Fault::Stopping);
            };
            match answer {
                Ok(answer) => {
                    self.note_answer(endpoint);
                    return Ok(answer);
                }
                Err(fault) => {
                    endpoint.note_fault(&fault);
                    if !repeatable && !fault.is_harmless() {
                        return Err(fault);
                    }
                    last = Some(fault);
                }
            }
        }
        Err(last.unwrap_or_else(|| Fault::NotSent("no endpoint is configured".to_owned())))
    }

    /// The usable endpoints: healthy ones first, in the configured order.
    fn in_order(&self) -> Result<Vec<&Endpoint>, Fault> {
        let now = clock::instant();
        let mut usable: Vec<(Option<Instant>, &Endpoint)> = vec![];
        let mut shortest: Option<Duration> = None;
        for endpoint in &self.inner.endpoints {
            let condition = endpoint.condition();
            let rest = condition.rest_until.filter(|until| *until > now);
            match rest {
                Some(until) if condition.left_alone => {
                    let wait = until - now;
                    shortest = Some(shortest.map_or(wait, |known| known.min(wait)));
                }
                rest => usable.push((rest, endpoint)),
            }
        }
        if let (true, Some(wait)) = (usable.is_empty(), shortest) {
            return Err(Fault::Busy(wait));
        }
        usable.sort_by_key(|(rest, _)| *rest);
        Ok(usable.into_iter().map(|(_, endpoint)| endpoint).collect())
    }

    fn note_answer(&self, endpoint: &Endpoint) {
        let fresh_until = endpoint.condition().fresh_until;
        *endpoint.condition() = Condition { verified: true, fresh_until, ..Condition::default() };
        let index = self.inner.endpoints.iter().position(|known| std::ptr::eq(known, endpoint)).unwrap_or_default();
        self.inner.last.store(index, Ordering::Relaxed);
    }

    /// Checks the endpoint's chain id and version.
    async fn verify(&self, endpoint: &Endpoint) -> Result<(), Fault> {
        if endpoint.condition().verified {
            return Ok(());
        }
        let answer = self.exchange(endpoint, encode(JsonRpcMethod::ChainId, [(); 0])?).await.map_err(unsent)?;
        let found = said(&answer).and_then(|chain| chain.parse::<Felt>().ok());
        let found = found.ok_or_else(|| Fault::NotSent(no_starknet(&answer)))?;
        let expected = *self.inner.chain.get_or_init(|| found);
        if found != expected {
            return Err(Fault::OtherChain { expected: name(expected), found: name(found) });
        }
        let answer = self.exchange(endpoint, encode(JsonRpcMethod::SpecVersion, [(); 0])?).await.map_err(unsent)?;
        // An endpoint that does not report its version is assumed to be new enough.
        if let Some(version) = said(&answer).filter(|version| !is_supported(version)) {
            return Err(Fault::OldNode(version));
        }
        endpoint.condition().verified = true;
        Ok(())
    }

    async fn check_block_age(&self, endpoint: &Endpoint) -> Result<(), Fault> {
        let is_fresh = endpoint.condition().fresh_until.is_some_and(|until| until > clock::instant());
        let Some(limit) = self.inner.block_age.filter(|_| !is_fresh) else { return Ok(()) };
        let newest = encode(JsonRpcMethod::GetBlockWithTxHashes, ["latest"])?;
        let header = Header::of(&self.exchange(endpoint, newest).await.map_err(unsent)?);
        let header = header.ok_or_else(|| Fault::NotSent("it does not report its newest block".to_owned()))?;
        let left = header.time_left(limit).map_err(Fault::Lags)?;
        let mut condition = endpoint.condition();
        (condition.fresh_until, condition.lag) = (Some(clock::instant() + left), None);
        Ok(())
    }

    async fn exchange(&self, endpoint: &Endpoint, body: Bytes) -> Result<Bytes, Fault> {
        let limit = self.limit;
        match tokio::time::timeout(limit, self.post(endpoint, body)).await {
            Ok(answer) => answer,
            Err(_) => Err(Fault::Lost(format!("no answer within {} ms", limit.as_millis()))),
        }
    }

    async fn post(&self, endpoint: &Endpoint, body: Bytes) -> Result<Bytes, Fault> {
        let request = self.inner.http.post(endpoint.url.expose()).header(CONTENT_TYPE, "application/json").body(body);
        let mut response = request.send().await.map_err(fault)?;
        let status = response.status();
        if status == StatusCode::TOO_MANY_REQUESTS {
            return Err(Fault::Busy(retry_after(&response).unwrap_or_else(|| endpoint.next_rest())));
        }
        if !status.is_success() {
            return Err(Fault::Lost(format!("HTTP status {}{}", status.as_u16(), hint(status))));
        }
        let mut answer = BytesMut::new();
        while let Some(chunk) = response.chunk().await.map_err(fault)? {
            if answer.len() + chunk.len() > ANSWER_MAX {
                return Err(Fault::Lost(format!("the answer is longer than {ANSWER_MAX} bytes")));
            }
            answer.extend_from_slice(&chunk);
        }
        Ok(answer.freeze())
    }
}

impl Endpoint {
    fn condition(&self) -> MutexGuard<'_, Condition> {
        self.condition.lock()
    }

    /// The pause after one more failure: exponential, with jitter.
    fn next_rest(&self) -> Duration {
        let doubled = REST_MIN.saturating_mul(1 << self.condition().failures.min(10));
        doubled.min(REST_MAX).mul_f64(rand::random_range(0.75..1.25))
    }

    fn note_fault(&self, fault: &Fault) {
        let (rest, left_alone) = match fault {
            Fault::Busy(wait) => (*wait, true),
            Fault::OtherChain { .. } | Fault::OldNode(_) => (OTHER_CHAIN_REST, true),
            Fault::NotSent(_) | Fault::Lost(_) | Fault::Lags(_) => (self.next_rest(), false),
            Fault::Stopping => return,
        };
        let mut condition = self.condition();
        condition.failures = condition.failures.saturating_add(1);
        condition.rest_until = Some(clock::instant() + rest);
        condition.left_alone = left_alone;
        condition.verified &= matches!(fault, Fault::Busy(_) | Fault::Lags(_));
        condition.lag = matches!(fault, Fault::Lags(_)).then(|| fault.to_string());
    }
}

/// After an error in a check of the endpoint, the request itself was not sent.
fn unsent(fault: Fault) -> Fault {
    match fault {
        Fault::Lost(text) => Fault::NotSent(text),
        other => other,
    }
}

fn encode<P: Serialize>(method: JsonRpcMethod, params: P) -> Result<Bytes, Fault> {
    let request = Request { id: 1, jsonrpc: "2.0", method, params };
    let encoded = serde_json::to_vec(&request).map_err(|error| Fault::NotSent(format!("encode a request: {error}")))?;
    Ok(encoded.into())
}

fn said(answer: &[u8]) -> Option<String> {
    serde_json::from_slice::<Said>(answer).ok().map(|said| said.result)
}

/// Whether a version of Starknet's JSON-RPC is supported. Preconfirmed blocks need 0.9.
fn is_supported(version: &str) -> bool {
    let mut numbers = version.split(['.', '-']).map(|part| part.parse::<u32>().ok());
    match (numbers.next().flatten(), numbers.next().flatten()) {
        (Some(major), Some(minor)) => (major, minor) >= (0, 9),
        _ => true,
    }
}

/// Describes an answer that is not from a Starknet node.
fn no_starknet(answer: &[u8]) -> String {
    let what = match serde_json::from_slice::<Value>(answer) {
        Ok(_) => "it does not report its chain id",
        Err(_) => "the answer is not JSON",
    };
    format!("{what}: blockchain.rpc_url must be the address of a Starknet node's JSON-RPC")
}

/// What an operator can do about an HTTP status that will not change by itself.
fn hint(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            ": the endpoint requires a key, or refuses it. Check blockchain.rpc_url"
        }
        StatusCode::NOT_FOUND => ": the path does not exist. Check blockchain.rpc_url",
        _ => "",
    }
}

fn retry_after(response: &reqwest::Response) -> Option<Duration> {
    let seconds: u64 = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    // A pause of 0 seconds is raised to the minimum.
    Some(Duration::from_secs(seconds).clamp(REST_MIN, RETRY_AFTER_MAX))
}

/// Removes the URL, which may contain credentials, from the error.
fn fault(error: reqwest::Error) -> Fault {
    let sent = !error.is_connect() && !error.is_builder();
    let error = error.without_url();
    let mut text = error.to_string();
    let mut source = std::error::Error::source(&error);
    while let Some(inner) = source {
        text = inner.to_string();
        source = inner.source();
    }
    if sent { Fault::Lost(text) } else { Fault::NotSent(text) }
}

/// A chain id as text such as `SN_SEPOLIA`, or as a number if it is not text.
pub(super) fn name(chain: Felt) -> String {
    let text = String::from_utf8(chain.text().to_vec()).ok();
    text.filter(|text| !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic()))
        .unwrap_or_else(|| chain.to_string())
}

type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, Fault>> + Send + 'a>>;

/// Written out as `async_trait` would expand it.
impl JsonRpcTransport for Transport {
    type Error = Fault;

    fn send_request<'this, 'answer, P, R>(
        &'this self,
        method: JsonRpcMethod,
        params: P,
    ) -> Answer<'answer, JsonRpcResponse<R>>
    where
        P: Serialize + Send + Sync + 'answer,
        R: DeserializeOwned + Send + 'answer,
        'this: 'answer,
        Self: 'answer,
    {
        Box::pin(async move {
            let answer = self.request(method, params).await?;
            serde_json::from_slice(&answer).map_err(|_| Fault::Lost("the answer has an unexpected format".to_owned()))
        })
    }

    fn send_requests<'this, 'answer, R>(&'this self, _: R) -> Answer<'answer, Vec<JsonRpcResponse<Value>>>
    where
        R: AsRef<[ProviderRequestData]> + Send + Sync + 'answer,
        'this: 'answer,
        Self: 'answer,
    {
        Box::pin(async { Err(Fault::NotSent("several questions in one request are not asked".to_owned())) })
    }
}
