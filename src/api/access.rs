//! Access to the API: callers, and what each of them may do.
//!
//! Every route declares its [`Need`]. Before it reads anything else of a request, the router finds out who sent it
//! ([`authorize`]): a token in the header `Authorization: Bearer …`, a user of this machine on the node's socket, or
//! nobody. [`need::decide`] alone decides.
//!
//! Invariants
//!
//! * The secret of a token goes no further than [`authorize`]. It is in no log line, URL or answer.
//! * As long as no token is required, a wrong or foreign `Authorization` header has no effect, except on the routes
//!   that manage access.
//! * A request that is still being answered ends when its caller's access ends, see [`connection`].

pub mod connection;
mod need;
pub mod origins;
mod payer;
mod prepaid;
mod rates;
mod routes;
pub mod socket;
pub mod token_expiry;
pub mod transport;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warp::http::{HeaderMap, HeaderValue, header};

pub use connection::Connection;
pub use need::{Need, Scope};
pub use payer::Payer;
pub use prepaid::Prepaid;
pub use routes::fields::{name, within};
pub use routes::routes;
pub use transport::PlainHttp;

use ciro_base::{caller, clock};
use ciro_consensus as consensus;
use ciro_domain::access::{AccessError, Caller, Identity, Premises, Right, Shown, TicketRefusal, Token, TokenSecret};
use ciro_domain::jobs::job::Source;
use ciro_domain::{State, Timestamp};

use self::need::decide;
use self::rates::{Key, Rates};
use super::consistency::catch_up;
use super::problem::{Code, Problem};
use super::server::pools::Holder;
use super::{Api, json_format};

/// Reads of the newest state for tokens that this node does not know, per second.
const UNKNOWN_TOKEN_READS: u32 = 10;

/// Wrong tokens per second and address. Further ones get 429.
const WRONG_TOKENS: u32 = 2;

/// Lines per second about refused calls, for each address and in all, so that strangers can not fill the log.
const REFUSALS_LOGGED: u32 = 1;
const ALL_REFUSALS_LOGGED: u32 = 10;

/// Longest part of a `User-Agent` in the log, in characters.
const PROGRAM_MAX: usize = 100;

/// Limits and settings of access on this node.
#[derive(Clone, Debug)]
pub struct Options {
    /// Requests per second and address without a valid token, while tokens are required. 0: no limit.
    pub rate_without_token: u32,
    /// Time without a leader after which this node answers only probes, metrics and its socket. `None`: it answers all
    /// requests, however old its state is.
    pub cut_off: Option<Duration>,
    pub plain_http: PlainHttp,
    /// Whether clients need a certificate.
    pub client_certificates: bool,
    /// Proxies whose connections count as TLS, and whose `X-Forwarded-For` is believed.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// Whether connections from this machine's addresses count as local.
    pub trust_local: bool,
    /// The pages that may use `/v1` from a browser, or `*`.
    pub model_origins: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            rate_without_token: 50,
            cut_off: None,
            plain_http: PlainHttp::All,
            client_certificates: false,
            trusted_proxies: vec![],
            trust_local: true,
            model_origins: vec![],
        }
    }
}

impl Options {
    /// Whether this node's state is so old that tokens may have been required meanwhile, or the caller's revoked.
    fn is_cut_off(&self, client: &consensus::Handle, need: Need, identity: Identity) -> bool {
        let Some(limit) = self.cut_off else { return false };
        let exempt = matches!(need, Need::Open | Need::Right(Right::Metrics));
        let is_fresh = client.summary().staleness_ms.is_some_and(|ms| Duration::from_millis(ms) < limit);
        !exempt && !is_fresh && !matches!(identity, Identity::Local { .. })
    }
}

/// Counts of this node's callers, for limits.
#[derive(Debug, Default)]
pub struct Counters {
    rates: Rates,
    wrong: Rates,
    refused: Rates,
    /// When the newest state was last read for an unknown token.
    looked: Mutex<Option<std::time::Instant>>,
}

/// The caller of a request that may be served.
#[derive(Clone, Debug)]
pub struct Authorized {
    pub caller: Caller,
    pub token: Option<Arc<Token>>,
    pub scope: Scope,
    /// How a job is recorded that this caller submits.
    pub source: Source,
    pub premises: Premises,
    /// A token must also be valid at this time: see [`consensus::Handle::doubted_time`].
    doubted_time: Option<Timestamp>,
}

impl Authorized {
    /// A caller who is not identified by a token yet: [`Self::renew`] does that.
    fn new(caller: Caller, premises: Premises) -> Self {
        Self { caller, token: None, scope: Scope::All, source: Source::Api, premises, doubted_time: None }
    }

    /// Runs `work`, whose commands then carry this caller and its premises.
    pub fn acts_in<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        caller::scope_with(self.caller, self.premises, work)
    }

    /// Whether the caller's token lets its jobs run only on trusted workers.
    pub fn needs_trusted_workers(&self, api: &Api) -> bool {
        self.token.as_ref().is_some_and(|token| api.client().read(|state| state.trust().is_required_for(token.id)))
    }

    /// Decides by `state` who the caller is, and what it may do. The router repeats that before it calls the handler,
    /// because the request may have waited for its body or for a newer state.
    ///
    /// # Errors
    ///
    /// The caller may not use the route.
    pub fn renew(&mut self, connection: &Connection, state: &State, need: Need) -> Result<(), AccessError> {
        let (access, now) = (state.access(), state.now());
        let proved = self.premises.shown.map(|shown| access.proved(shown, now.max(self.doubted_time.unwrap_or(now))));
        if let Some(proved) = &proved {
            self.token = proved.as_ref().ok().copied().cloned();
            self.caller.identity = self.token.as_ref().map_or(Identity::Anonymous, |token| Identity::Token(token.id));
            self.source = self.token.as_ref().map_or(Source::Api, |token| Source::Client(connection.client_of(token)));
        }
        self.premises.terms = state.terms_of(self.premises.shown);
        // A wrong token is named as the cause instead of a missing one.
        self.scope = match (decide(access, now, need, self.caller.identity), proved) {
            (Err(AccessError::TokenMissing), Some(Err(wrong))) => return Err(wrong),
            (decided, _) => decided?,
        };
        connection.begin(self.caller, need, self.scope);
        Ok(())
    }

    /// The doubted time, if the caller's token is valid by the log's time and not by that one.
    fn expired_by_doubted_time(&self, state: &State) -> Option<Timestamp> {
        let (doubted, shown) = self.doubted_time.zip(self.premises.shown)?;
        let is_valid = |time| state.access().proved(shown, time).is_ok();
        (is_valid(state.now()) && !is_valid(doubted)).then_some(doubted)
    }

    /// Whether the caller may know of a job that was submitted so.
    pub fn finds(&self, state: &State, source: Source) -> bool {
        decide(state.access(), state.now(), Need::SeeJobs, self.caller.identity).is_ok_and(|scope| scope.finds(source))
    }

    /// Whether the caller has proved this right, by a token or by the node's socket.
    pub fn has(&self, right: Right) -> bool {
        matches!(self.caller.identity, Identity::Local { .. })
            || self.token.as_ref().is_some_and(|it| it.rights.has(right))
    }

    /// The holder of what the caller takes of the node's limits.
    pub fn holder(&self) -> Holder {
        match self.source {
            _ if self.has(Right::Admin) => Holder::Administrator,
            Source::Client(client) => Holder::Client(client),
            _ => Holder::Anonymous,
        }
    }

    /// Whether the caller may see what goes beyond the result of a probe.
    pub fn sees_details(&self, is_required: bool) -> bool {
        !is_required || self.has(Right::Metrics)
    }

    #[cfg(test)]
    pub fn anonymous() -> Self {
        Self::new(Caller { identity: Identity::Anonymous, address: None }, Premises::default())
    }
}

impl ciro_bodies::job::Viewer for Authorized {
    fn sees_credentials(&self, source: Source) -> bool {
        let may = |token: &Arc<Token>| token.rights.has(Right::Admin) || source == self.source;
        let is_local = matches!(self.caller.identity, Identity::Local { .. });
        !self.premises.terms.is_token_required || is_local || self.token.as_ref().is_some_and(may)
    }
}

/// Finds out who sent the request, and whether the route may serve it. Logs who is refused.
pub async fn authorize(
    api: &Api,
    connection: &Connection,
    headers: &HeaderMap,
    need: Need,
    writes: bool,
) -> Result<Authorized, Problem> {
    let authorized = caller_of(api, connection, headers, need, writes).await;
    if let Err(problem) = &authorized {
        log_refusal(api, connection, headers, problem);
    }
    authorized
}

/// Names the caller in the log, so that operators find the programs that lack a token.
fn log_refusal(api: &Api, connection: &Connection, headers: &HeaderMap, problem: &Problem) {
    let Some(address) = transport::client_address(&api.limits().access, connection, headers) else { return };
    let is_refusal = matches!(problem.code.status(), 401 | 403);
    let is_due = |key, rate| api.access.refused.count(key, rate, clock::instant()).is_ok();
    if !(is_refusal && is_due(Key::of_address(address), REFUSALS_LOGGED) && is_due(Key::All, ALL_REFUSALS_LOGGED)) {
        return;
    }
    let program = headers.get(header::USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let program: String = program.chars().take(PROGRAM_MAX).collect();
    tracing::warn!(%address, ?program, code = problem.code.as_str(), "refused a call");
}

async fn caller_of(
    api: &Api,
    connection: &Connection,
    headers: &HeaderMap,
    need: Need,
    writes: bool,
) -> Result<Authorized, Problem> {
    let (client, address) = (api.client(), transport::check(&api.limits().access, connection, headers, need)?);
    let local = connection.local_user.map(|user| Identity::Local { node: client.summary().node, user });
    let header = headers.get(header::AUTHORIZATION).filter(|_| local.is_none());
    let parsed = header.map(|header| connection.token_in(header)).transpose();
    let (arrived_after, shown) = (client.read(State::applied), parsed.unwrap_or_default());
    if let Some(shown) = shown {
        look_up_if_unknown(api, address, shown, need).await?;
    }
    // Before the state is read below: the cluster may begin to require tokens at any moment.
    if need != Need::Open && local.is_none() && client.is_token_rule_unknown() {
        return Err(Problem::new(Code::Undecided, "this node does not know yet whether its cluster requires tokens"));
    }
    let premises = Premises { arrived_after, shown, ..Premises::default() };
    let mut caller = Authorized::new(Caller { identity: local.unwrap_or(Identity::Anonymous), address }, premises);
    caller.doubted_time = client.doubted_time();
    let mut allowed = client.read(|state| caller.renew(connection, state, need));
    if need != Need::Open {
        limit_rate(api, &caller)?;
    }
    // The token may have been renewed a moment ago on another node, or may not be required any more.
    if writes && allowed.is_err() && catch_up::after_miss(api, arrived_after).await {
        allowed = client.read(|state| caller.renew(connection, state, need));
    }
    if let (Err(AccessError::TokenMissing), Err(malformed)) = (&allowed, parsed) {
        return Err(Problem::new(Code::TokenUnknown, malformed));
    }
    if allowed.is_err()
        && let Some(time) = client.read(|state| caller.expired_by_doubted_time(state))
    {
        let time = json_format::time(time);
        let detail =
            format!("the node's clock has jumped to {time} and is in doubt: if it is right, the token has expired");
        return Err(Problem::new(Code::Undecided, detail));
    }
    allowed?;
    if api.limits().access.is_cut_off(client, need, caller.caller.identity) {
        let detail = "this node has not heard from a leader for longer than api.cut_off_secs";
        return Err(Problem::new(Code::CutOff, detail));
    }
    Ok(caller)
}

/// Catches up if the route needs a token, and this one is unknown: it may have been made a moment ago on another node.
async fn look_up_if_unknown(api: &Api, address: Option<IpAddr>, shown: Shown, need: Need) -> Result<(), Problem> {
    let is_missed = |state: &State| {
        let is_needed = need == Need::AlwaysAdmin || (state.requires_tokens() && need != Need::Open);
        is_needed && state.access().proved(shown, state.now()) == Err(AccessError::TokenUnknown)
    };
    if api.client().read(is_missed) {
        count_wrong_secret(api, address)?;
        if api.access.may_look() {
            let _ = api.client().wait_linearizable(api.limits().read_deadline).await;
        }
    }
    Ok(())
}

/// Fails if too many unknown tokens or invitations came from this address.
fn count_wrong_secret(api: &Api, address: Option<IpAddr>) -> Result<(), Problem> {
    let Some(address) = address else { return Ok(()) };
    let counted = api.access.wrong.count(Key::of_address(address), WRONG_TOKENS, clock::instant());
    counted.map_err(|_| Problem::new(Code::RateLimited, "too many wrong tokens came from this address"))
}

/// The token in an `Authorization` header.
fn parse_token(header: &HeaderValue) -> Result<TokenSecret, &'static str> {
    let parts = header.to_str().ok().and_then(|value| value.split_once(' '));
    let text = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer")).map(|(_, text)| text);
    text.ok_or("expected `Authorization: Bearer` and a token").and_then(str::parse)
}

impl Counters {
    fn may_look(&self) -> bool {
        let (now, mut looked) = (clock::instant(), self.looked.lock());
        let early = looked.is_some_and(|last| now < last + Duration::from_secs(1) / UNKNOWN_TOKEN_READS);
        if !early {
            *looked = Some(now);
        }
        !early
    }
}

fn limit_rate(api: &Api, caller: &Authorized) -> Result<(), Problem> {
    let (key, rate) = match (caller.caller.identity, caller.caller.address) {
        (Identity::Token(id), _) => (Key::Token(id), caller.token.as_ref().and_then(|token| token.rate).unwrap_or(0)),
        (Identity::Anonymous, Some(address)) if caller.premises.terms.is_token_required => {
            (Key::of_address(address), api.limits().access.rate_without_token)
        }
        _ => return Ok(()),
    };
    if rate == 0 {
        return Ok(());
    }
    api.access.rates.count(key, rate, clock::instant()).map_err(|wait| {
        Problem::new(Code::RateLimited, format!("more than {rate} requests per second; wait {} ms", wait.as_millis()))
    })
}

impl From<AccessError> for Problem {
    fn from(error: AccessError) -> Self {
        let detail = error.to_string();
        let (code, field) = match error {
            AccessError::Ticket(refusal) => return refusal.into(),
            AccessError::TokenMissing => (Code::TokenMissing, None),
            AccessError::TokenUnknown => (Code::TokenUnknown, None),
            AccessError::TokenExpired(_) => (Code::TokenExpired, None),
            AccessError::TokenRevoked(_) => (Code::TokenRevoked, None),
            AccessError::NotAllowed(right) => (Code::NotAllowed, Some(right.as_str())),
            AccessError::UnknownInvitation => (Code::UnknownInvitation, None),
            AccessError::LastAdmin(_) | AccessError::NoAdminToken => (Code::NeedsAdminToken, None),
            AccessError::TokensFull { .. } | AccessError::ListFull { .. } => (Code::AccessListFull, None),
            AccessError::CreditRefused(_) | AccessError::BooksRefused(_) | AccessError::ShareRefused(_) => {
                return Self::new(Code::InvalidField, detail).hint("Nothing was changed.");
            }
            AccessError::TokenExists(_) | AccessError::WorkerNotAdmitted(_) => (Code::Conflict, None),
        };
        let problem = Self::new(code, detail);
        match field {
            Some(field) => problem.field(field),
            None => problem,
        }
    }
}

impl From<TicketRefusal> for Problem {
    fn from(refusal: TicketRefusal) -> Self {
        let code = match refusal {
            TicketRefusal::Unknown => Code::UnknownInvitation,
            TicketRefusal::Used => Code::InvitationUsed,
            TicketRefusal::Expired => Code::InvitationExpired,
            TicketRefusal::Revoked => Code::InvitationRevoked,
        };
        Self::new(code, refusal.to_string()).hint(Code::InvitationExpired.hint())
    }
}

#[cfg(test)]
mod tests;
