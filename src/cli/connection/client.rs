//! An HTTP client for a cluster with several nodes.
//!
//! A call goes to one node. If that node is unreachable or can not serve it now (503, 429), the next one is tried, in
//! turns with growing pauses, until the patience is used up. The caller declares whether a call may be repeated when
//! its outcome is unknown. That is safe for reads, for submissions with an idempotency key, and for other idempotent
//! calls.

mod failures;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use serde_json::Value;

use self::failures::is_distrust;
pub use super::call::Call;
use super::credential::Credential;
use super::known_members::{Follower, HEADER as MEMBERS};
use super::node_url::{parse, without_credentials};
use super::tls;
use crate::error::{Failure, Kind, chain};
use crate::jobs::awaited_end::{self, AwaitedEnd};
use ciro_api::is_older_session;
use ciro_base::{clock, egress};

/// Covers a name lookup, TLS and a lost packet on a far link.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Time until the response headers of a stream.
const STREAM_LIMIT: Duration = Duration::from_secs(15);

/// The header with the client's session: how new a state it has seen.
const SESSION: &str = "X-Ciro-Session";

/// The header with a warning for people, such as that their token expires soon.
const WARNING: &str = "X-Ciro-Warning";

/// Maximum size of an answer that is read into memory, such as that to a batch or a full page of a list.
const ANSWER_MAX: usize = 256 << 20;

/// A client that can use any node of a cluster.
#[derive(Debug)]
pub struct Client {
    http: reqwest::Client,
    nodes: Vec<Url>,
    has_peer_ids: bool,
    /// The node that answered last. The next call starts with it.
    current: AtomicUsize,
    patience: Duration,
    /// The newest session token, so that no later call to any node returns an older state.
    session: Mutex<Option<HeaderValue>>,
    /// The warnings of nodes that were printed. `None`: none are.
    warnings: Option<Mutex<BTreeSet<String>>>,
    /// The token that calls show.
    credential: Option<Credential>,
    /// The socket that all calls go through, whatever the node's URL.
    socket: Option<PathBuf>,
    /// Set if the nodes are those of the login.
    follower: Option<Follower>,
}

/// What a node answered.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    pub body: Value,
    /// The node that answered.
    pub node: String,
}

/// The result of one attempt.
enum Attempt {
    Done(Answer),
    /// The attempt certainly had no effect, or is safe to repeat.
    Again(Failure),
    Final(Failure),
}

impl Client {
    /// `certificate`: the client's own, for nodes that ask for one, and its key, in PEM.
    ///
    /// # Errors
    ///
    /// There is no node in the list, or one with an invalid URL, or the key does not fit the certificate.
    pub fn new(nodes: &[String], patience: Duration, certificate: Option<&[u8]>) -> Result<Self, Failure> {
        let mut nodes = nodes.iter().map(|node| parse(node)).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err(Failure::usage("no node was given").hint("set --node http://127.0.0.1:8080 or CIRO_NODE"));
        }
        let peer_ids = tls::take_peer_ids(&mut nodes)?;
        let authorities = match nodes.iter().any(|node| node.scheme() == "https") {
            true => egress::system_authorities(|name| std::env::var_os(name)),
            false => vec![],
        };
        let has_peer_ids = !peer_ids.is_empty();
        let mut builder = with_settings(tls::trusting(peer_ids, &authorities, certificate)?);
        if let Some(url) = std::env::var("CIRO_PROXY").ok().filter(|url| !url.is_empty()) {
            let invalid = |_| Failure::usage("CIRO_PROXY is no URL").hint("write it as http://proxy.example:3128");
            builder = builder.proxy(reqwest::Proxy::all(url).map_err(invalid)?);
        }
        let http = builder.build().map_err(|error| Failure::because("start HTTP client", &error))?;
        Ok(Self { has_peer_ids, ..Self::with(http, nodes, patience)? })
    }

    fn with(http: reqwest::Client, nodes: Vec<Url>, patience: Duration) -> Result<Self, Failure> {
        Ok(Self {
            http,
            nodes,
            has_peer_ids: false,
            current: AtomicUsize::new(0),
            patience,
            session: Mutex::default(),
            warnings: Some(Mutex::default()),
            credential: None,
            socket: None,
            follower: None,
        })
    }

    /// A client for the node that listens on a socket of this machine.
    ///
    /// # Errors
    ///
    /// The HTTP client can not be started.
    pub fn local(socket: &Path, patience: Duration) -> Result<Self, Failure> {
        let http = with_settings(egress::trusting(reqwest::Client::builder(), &[])).unix_socket(socket).build();
        let http = http.map_err(|error| Failure::because("start HTTP client", &error))?;
        // The name only fills the Host header.
        let client = Self::with(http, vec![parse("localhost")?], patience)?;
        Ok(Self { socket: Some(socket.to_owned()), ..client })
    }

    /// Shows a token to the nodes that it is for.
    #[must_use]
    pub fn showing(mut self, credential: Option<Credential>) -> Self {
        self.credential = credential;
        self
    }

    /// A client without a token, which begins with the node that answered last.
    #[must_use]
    pub fn without_token(&self) -> Self {
        Self {
            http: self.http.clone(),
            nodes: self.nodes.clone(),
            has_peer_ids: self.has_peer_ids,
            current: AtomicUsize::new(self.current.load(Ordering::Relaxed)),
            patience: self.patience,
            session: Mutex::new(self.session.lock().clone()),
            warnings: None,
            credential: None,
            socket: self.socket.clone(),
            follower: None,
        }
    }

    /// Keeps a login's members current. The client must have been made with the follower's URLs.
    #[must_use]
    pub fn following(self, follower: Follower) -> Self {
        Self { current: follower.first().into(), follower: Some(follower), ..self }
    }

    /// The nodes that were named, without the spare ones that a login has learned.
    pub fn nodes(&self) -> impl Iterator<Item = String> {
        (0..self.follower.as_ref().map_or(self.nodes.len(), Follower::named)).map(move |node| self.name(node))
    }

    /// A node as messages name it.
    fn name(&self, node: usize) -> String {
        match &self.socket {
            Some(socket) => socket.display().to_string(),
            None => without_credentials(&self.nodes[node % self.nodes.len()]),
        }
    }

    /// Calls the cluster, beginning with the node that answered last.
    ///
    /// # Errors
    ///
    /// The cluster refused the call, or no node could serve it within the patience.
    pub async fn call(&self, call: &Call) -> Result<Answer, Failure> {
        self.call_in_turn(self.current.load(Ordering::Relaxed), call).await
    }

    /// Like [`Self::call`], but starts with node number `first`, to distribute many calls.
    pub async fn call_from(&self, first: usize, call: &Call) -> Result<Answer, Failure> {
        match &self.follower {
            // Each call to a server that is switched off would wait for the connection.
            Some(follower) if follower.has_failed_over() => self.call(call).await,
            Some(follower) => self.call_in_turn(first % follower.named(), call).await,
            None => self.call_in_turn(first, call).await,
        }
    }

    async fn call_in_turn(&self, first: usize, call: &Call) -> Result<Answer, Failure> {
        let give_up = clock::instant() + self.patience;
        let mut pause = FIRST_PAUSE;
        let mut last: Option<Failure> = None;
        loop {
            let mut distrusted = 0;
            for turn in 0..self.nodes.len() {
                let node = (first + turn) % self.nodes.len();
                match self.attempt(node, call).await {
                    Attempt::Done(answer) => {
                        self.current.store(node, Ordering::Relaxed);
                        return Ok(answer);
                    }
                    Attempt::Final(failure) => return Err(failure),
                    Attempt::Again(failure) => {
                        distrusted += usize::from(is_distrust(&failure));
                        // The outcome stays doubtful if any attempt may have had an effect.
                        let doubtful = failure.doubtful || last.is_some_and(|last| last.doubtful);
                        last = Some(Failure { doubtful, ..failure });
                    }
                }
            }
            // Waiting does not help if all certificates were refused.
            if distrusted == self.nodes.len() || clock::instant() + pause >= give_up {
                return Err(last.unwrap_or_else(|| Failure::new(Kind::Unreachable, "no node answered")));
            }
            self.say_why_it_waits(last.as_ref().filter(|_| pause == LONGEST_PAUSE));
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    fn say_why_it_waits(&self, failure: Option<&Failure>) {
        static SAID: std::sync::Once = std::sync::Once::new();
        if let Some(failure) = failure.filter(|_| std::io::IsTerminal::is_terminal(&std::io::stderr())) {
            SAID.call_once(|| {
                crate::terminal::output::say(&format!(
                    "{}; trying for up to {} s",
                    failure.message,
                    self.patience.as_secs()
                ))
            });
        }
    }

    /// Calls one node once and returns its answer, whatever the status.
    pub async fn ask(&self, node: usize, call: &Call) -> Result<Answer, Failure> {
        match self.attempt(node % self.nodes.len(), &call.clone().any_status()).await {
            Attempt::Done(answer) => Ok(answer),
            Attempt::Again(failure) | Attempt::Final(failure) => Err(failure),
        }
    }

    /// Reads a route of one node. A refusal is a failure that names the node.
    pub async fn view(&self, node: usize, path: &str) -> Result<Value, Failure> {
        let answer = self.ask(node, &Call::get(path)).await?;
        if (200..300).contains(&answer.status) {
            return Ok(answer.body);
        }
        let refused = Failure::problem(answer.status, &answer.body);
        Err(Failure { message: format!("{}: {}", answer.node, refused.message), ..refused })
    }

    /// Opens a stream of server-sent events on the first node that provides it.
    pub async fn stream(&self, path: &str, last_event: Option<&str>) -> Result<reqwest::Response, Failure> {
        let headers = [("Accept", "text/event-stream"), ("Last-Event-ID", last_event.unwrap_or_default())];
        self.open(path, if last_event.is_some() { &headers } else { &headers[..1] }).await
    }

    /// Requests a response that may be long, from the first node that provides it.
    pub async fn open(&self, path: &str, headers: &[(&str, &str)]) -> Result<reqwest::Response, Failure> {
        let give_up = clock::instant() + self.patience;
        let mut node = self.current.load(Ordering::Relaxed) % self.nodes.len();
        let mut tried = 0;
        loop {
            tried += 1;
            let request = self.request(node, Method::GET, path);
            let request = self.in_session(request);
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let failure = match tokio::time::timeout(STREAM_LIMIT, self.send(node, request)).await {
                Err(_) => self.silent(node),
                Ok(Ok(response)) if response.status().is_success() => {
                    self.note_session(response.headers().get(SESSION));
                    self.note_members(node, &response);
                    return Ok(response);
                }
                Ok(Ok(response)) => match self.judge(node, response, &Call::get(path)).await {
                    Attempt::Done(answer) => Failure::problem(answer.status, &answer.body),
                    Attempt::Final(failure) => return Err(failure),
                    Attempt::Again(failure) => failure,
                },
                Ok(Err(error)) => self.unreachable(node, &error),
            };
            if (clock::instant() >= give_up && tried >= self.nodes.len())
                || (self.nodes.len() == 1 && is_distrust(&failure))
            {
                return Err(failure);
            }
            self.pass_over();
            node = self.current.load(Ordering::Relaxed);
            tokio::time::sleep(FIRST_PAUSE).await;
        }
    }

    /// Makes the next call start with another node.
    pub fn pass_over(&self) {
        let next = (self.current.load(Ordering::Relaxed) + 1) % self.nodes.len();
        self.current.store(next, Ordering::Relaxed);
    }

    fn request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        // This can not fail: `parse` ensured that the base ends in a slash, and all paths are from this program.
        let base = &self.nodes[node % self.nodes.len()];
        let url = base.join(path.trim_start_matches('/')).unwrap_or_else(|_| base.clone());
        let request = self.http.request(method, url);
        if self.follower.as_ref().is_some_and(Follower::wants_members) {
            request.header(MEMBERS, "list")
        } else {
            request
        }
    }

    /// Sends a request with the token. If the node refuses the token, and its file has another one by now, the request
    /// is sent again: the first had no effect.
    async fn send(&self, node: usize, request: RequestBuilder) -> reqwest::Result<reqwest::Response> {
        let url = &self.nodes[node % self.nodes.len()];
        let shown = self.credential.as_ref().and_then(|credential| Some((credential, credential.header_for(url)?)));
        let Some((credential, token)) = shown else { return request.send().await };
        let again = request.try_clone();
        let response = authorized(request, token.clone()).send().await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        match again.zip(credential.renewed(&token)) {
            Some((again, newer)) => authorized(again, newer).send().await,
            None => Ok(response),
        }
    }

    fn in_session(&self, request: RequestBuilder) -> RequestBuilder {
        match self.session.lock().clone() {
            Some(token) => request.header(SESSION, token),
            None => request,
        }
    }

    /// Stores the session token, unless it is older than the known one: parallel calls may be answered in any order.
    pub(super) fn note_session(&self, token: Option<&HeaderValue>) {
        let Some(token) = token else { return };
        let mut session = self.session.lock();
        let old = session.as_ref().and_then(|old| old.to_str().ok()).unwrap_or_default();
        if !is_older_session(token.to_str().unwrap_or_default(), old) {
            *session = Some(token.clone());
        }
    }

    fn note_members(&self, node: usize, response: &reqwest::Response) {
        if let Some(follower) = self.follower.as_ref().filter(|_| response.status().is_success()) {
            follower.note_answer(node, response.headers().get(MEMBERS).and_then(|list| list.to_str().ok()));
        }
    }

    fn warn_once(&self, response: &reqwest::Response) {
        for warning in response.headers().get_all(WARNING).iter().filter_map(|warning| warning.to_str().ok()) {
            if self.warnings.as_ref().is_some_and(|said| said.lock().insert(warning.to_owned())) {
                crate::terminal::output::say(&format!("warning: {warning}"));
            }
        }
    }

    async fn attempt(&self, node: usize, call: &Call) -> Attempt {
        let mut request =
            self.request(node, call.method.clone(), &call.path).timeout(call.time_limit()).query(&call.query);
        if !call.any_status {
            // Calls for the view of a particular node send no session, because they want that view even if it is old.
            request = self.in_session(request);
        }
        if let Some(body) = &call.body {
            request = request.json(body);
        }
        if let Some(bytes) = &call.bytes {
            request = request.body(bytes.clone());
        }
        if let Some(key) = &call.key {
            request = request.header("Idempotency-Key", key);
        }
        if call.is_probe {
            request = request.header("Range", "bytes=0-0");
        }
        if call.awaited.is_some() {
            request = request.header("Prefer", awaited_end::PREFERENCE);
        }
        match self.send(node, request).await {
            Ok(response) => self.judge(node, response, call).await,
            Err(error) if error.is_connect() => Attempt::Again(self.unreachable(node, &error)),
            Err(error) if call.repeatable => Attempt::Again(self.unreachable(node, &error).doubtful()),
            Err(error) => {
                let failure = self.unreachable(node, &error).hint("the request may have taken effect");
                Attempt::Final(failure.doubtful())
            }
        }
    }

    /// Reads the response, and decides whether it is final or the call is repeated.
    async fn judge(&self, node: usize, response: reqwest::Response, call: &Call) -> Attempt {
        let status = response.status().as_u16();
        self.note_session(response.headers().get(SESSION));
        self.note_members(node, &response);
        self.warn_once(&response);
        let body = match call.awaited.as_ref().filter(|_| AwaitedEnd::is_in(&response)) {
            Some(awaited) => awaited.read_first(response).await,
            None => read(response).await,
        };
        let body = match body {
            Ok(body) => body,
            Err(reason) if call.repeatable => return Attempt::Again(self.broken(node, &reason)),
            Err(reason) => return Attempt::Final(self.broken(node, &reason)),
        };
        if (200..300).contains(&status) || call.any_status {
            return Attempt::Done(Answer { status, body, node: self.name(node) });
        }
        let failure = Failure::problem(status, &body);
        match status {
            _ if call.final_codes.iter().any(|code| failure.has_code(code)) => Attempt::Final(failure),
            503 if failure.has_code("outcome_unknown") && !call.repeatable => Attempt::Final(failure),
            429 | 503 => Attempt::Again(failure),
            502 | 504 if call.repeatable => Attempt::Again(failure),
            _ => Attempt::Final(failure),
        }
    }
}

/// The request with a token, which replaces a password in the node's URL.
fn authorized(request: RequestBuilder, token: HeaderValue) -> RequestBuilder {
    request.headers(HeaderMap::from_iter([(AUTHORIZATION, token)]))
}

/// Settings of every connection, to a node's address or its socket.
fn with_settings(builder: reqwest::ClientBuilder) -> reqwest::ClientBuilder {
    let trace = std::env::var("TRACEPARENT").ok().and_then(|parent| parent.parse().ok());
    builder
        .default_headers(
            trace.map(|parent| (reqwest::header::HeaderName::from_static("traceparent"), parent)).into_iter().collect(),
        )
        .connect_timeout(CONNECT_LIMIT)
        .user_agent(concat!("ciro-coordinator/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
}

/// The body as JSON. Text that is not JSON becomes a string.
async fn read(mut response: reqwest::Response) -> Result<Value, String> {
    let mut bytes = vec![];
    while let Some(chunk) = response.chunk().await.map_err(|error| chain(&error))? {
        if bytes.len() + chunk.len() > ANSWER_MAX {
            return Err(format!("more than {ANSWER_MAX} bytes"));
        }
        bytes.extend_from_slice(&chunk);
    }
    let text = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
    Ok(if bytes.is_empty() { Value::Null } else { serde_json::from_slice(&bytes).unwrap_or_else(|_| text()) })
}

/// Encodes user input as one segment of a path.
pub fn segment(text: &str) -> String {
    let keep = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    text.bytes().map(|byte| if keep(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

pub(crate) fn job_path(id: &str) -> String {
    format!("/jobs/{}", segment(id))
}

/// A linearizable read: it includes every write that was acknowledged before, whichever node answers.
pub(crate) fn fresh(path: &str) -> Call {
    Call::get(path).query("consistency", "linearizable")
}

#[cfg(test)]
mod tests;
