//! One attempt to post a notice.
//!
//! No redirects, proxies or cookies. [`ciro_base::egress`] restricts the addresses. Only the status of
//! the answer counts; a little of its body is read so that the connection can be reused.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::egress::{self, Authority, Resolver};
use ciro_base::soft_state::CallbackTries;
use ciro_base::telemetry::traces;
use ciro_domain::jobs::callback::PendingCallback;
use parking_lot::Mutex;
use reqwest::{Client, Response, StatusCode, Url, header};

use super::body::{self, Key};
use super::retry_schedule::{Answer, ReceiverHealth, RetrySchedule};
use crate::event_id;

/// Time limits for the connection, and for the whole attempt unless another one is set.
const CONNECT: Duration = Duration::from_secs(5);
const TRY: Duration = Duration::from_secs(10);

/// Time limit for an attempt at an unknown receiver, so that many dead ones do not delay others for long. A slow
/// receiver gets the full time when it is tried again.
const TRY_NEW: Duration = Duration::from_secs(2);

/// How long the body of an answer is read, and how much of it.
const DRAIN: Duration = Duration::from_millis(250);
const DRAIN_MAX: usize = 4 << 10;

/// Limits for connections that are kept open: receivers, connections for each, and idle time. Clients may name any
/// number of receivers, and each connection takes a file descriptor.
const KEPT_MAX: usize = 32;
const IDLE_MAX: usize = 8;
const IDLE: Duration = Duration::from_secs(10);

/// Configuration of callbacks.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Names the cluster in event ids.
    pub network: String,
    /// Also post to loopback, link-local and private addresses.
    pub allow_private: bool,
    /// Notices older than this are given up after some failed attempts.
    pub max_age: Duration,
    /// `None`: bodies are not signed.
    pub key: Option<Key>,
    /// Certificate authorities that are trusted besides the well-known ones.
    pub authorities: Vec<Authority>,
}

/// Posts notices. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Callbacks {
    pub(super) settings: Arc<Settings>,
    /// Clients that keep no connection: one for each [`ReceiverHealth`], with its own resolver.
    once: [Client; 3],
    /// Keeps the connections of the receivers in `kept`.
    again: Client,
    kept: Arc<Kept>,
    /// Time limit for an attempt.
    timeout: Duration,
    /// The schedule of the current term, if this node leads.
    schedule: Arc<Mutex<Weak<Mutex<RetrySchedule>>>>,
}

/// Receivers whose connections may be open, and until when. The duration is the longest that a connection is open after
/// an attempt began.
#[derive(Debug)]
struct Kept(Mutex<BTreeMap<Box<str>, Instant>>, Duration);

impl Default for Kept {
    fn default() -> Self {
        Self::within(TRY)
    }
}

impl Kept {
    /// `timeout`: the time limit for an attempt.
    fn within(timeout: Duration) -> Self {
        Self(Mutex::default(), timeout + IDLE)
    }

    /// Whether the connection of an attempt that begins `now` may be kept.
    fn admits(&self, receiver: &str, now: Instant) -> bool {
        let mut kept = self.0.lock();
        let until = now + self.1;
        if let Some(known) = kept.get_mut(receiver) {
            *known = until;
            return true;
        }
        kept.retain(|_, until| *until > now);
        let room = kept.len() < KEPT_MAX;
        if room {
            kept.insert(receiver.into(), until);
        }
        room
    }
}

impl Callbacks {
    /// # Errors
    ///
    /// The HTTP client cannot be made.
    pub fn new(settings: Settings) -> Result<Self, reqwest::Error> {
        let resolvers = [(); 3].map(|()| Arc::new(Resolver::new(settings.allow_private)));
        Self::resolving(settings, &resolvers)
    }

    /// Takes a resolver for each [`ReceiverHealth`]: a name that does not resolve delays only similar receivers.
    pub(super) fn resolving(settings: Settings, resolvers: &[Arc<Resolver>; 3]) -> Result<Self, reqwest::Error> {
        let client = |health: ReceiverHealth, kept: usize| {
            egress::trusting(Client::builder(), &settings.authorities)
                .user_agent(concat!("ciro-coordinator/", env!("CARGO_PKG_VERSION")))
                .redirect(reqwest::redirect::Policy::none())
                .no_proxy()
                .referer(false)
                .pool_max_idle_per_host(kept)
                .pool_idle_timeout(IDLE)
                .connect_timeout(CONNECT)
                .dns_resolver(Arc::clone(&resolvers[health as usize]))
                .build()
        };
        let once =
            [client(ReceiverHealth::Answers, 0)?, client(ReceiverHealth::New, 0)?, client(ReceiverHealth::Silent, 0)?];
        let again = client(ReceiverHealth::Answers, IDLE_MAX)?;
        let (kept, schedule) = (Arc::default(), Arc::default());
        Ok(Self { settings: Arc::new(settings), once, again, kept, timeout: TRY, schedule })
    }

    /// Sets the time limit for an attempt, instead of 10 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, kept: Arc::new(Kept::within(timeout)), ..self }
    }

    /// The tries of a waiting callback, by the number of its event. `None` unless this node leads.
    pub fn tries(&self, event: u64) -> Option<CallbackTries> {
        let schedule = self.schedule.lock().upgrade()?;
        schedule.lock().tries(event)
    }

    /// Makes the schedule of a term, which [`Self::tries`] reads as long as it exists.
    pub(super) fn new_schedule(&self) -> Arc<Mutex<RetrySchedule>> {
        let schedule = Arc::default();
        *self.schedule.lock() = Arc::downgrade(&schedule);
        schedule
    }

    /// Posts a notice once. Also returns a description of what happened, for the log.
    pub(super) async fn post(
        &self,
        notice: &PendingCallback,
        health: ReceiverHealth,
        is_new: bool,
    ) -> (Answer, String) {
        let Ok(url) = Url::parse(&notice.url) else {
            return (Answer::Never { code: "invalid_url" }, "not a URL".to_owned());
        };
        if egress::refuses(&url, self.settings.allow_private) {
            return forbidden();
        }
        let limit = if is_new { self.timeout.min(TRY_NEW) } else { self.timeout };
        let sent = tokio::time::timeout(limit, self.send(url, notice, health)).await;
        match sent {
            Ok(Ok(response)) => judge(response).await,
            Ok(Err(error)) if egress::is_not_public(&error) => forbidden(),
            Ok(Err(error)) if !error.is_timeout() => {
                (Answer::Silent { code: "unreachable" }, egress::innermost(&error.without_url()))
            }
            _ => (Answer::Silent { code: "timeout" }, format!("no answer within {} s", limit.as_secs())),
        }
    }

    async fn send(
        &self,
        url: Url,
        notice: &PendingCallback,
        health: ReceiverHealth,
    ) -> Result<Response, reqwest::Error> {
        let body = body::document(&self.settings.network, notice);
        let now = body::seconds(clock::now());
        let keep = health == ReceiverHealth::Answers && self.kept.admits(notice.receiver(), clock::instant());
        let http = if keep { &self.again } else { &self.once[health as usize] };
        let mut request = http
            .post(url)
            .header(header::CONTENT_TYPE, "application/json")
            .header("Idempotency-Key", event_id(&self.settings.network, notice.event))
            .header("X-Ciro-Event", body::kind(notice))
            .header("X-Ciro-Timestamp", now);
        if let Some(key) = &self.settings.key {
            request = request.header("X-Ciro-Signature", key.sign(now, &body));
        }
        if let Some(parent) = traces::traceparent(notice.job, traces::Name::Job) {
            request = request.header("traceparent", parent);
        }
        request.body(body).send().await
    }
}

fn forbidden() -> (Answer, String) {
    let why = "callbacks to loopback, link-local or private addresses are not allowed";
    (Answer::Never { code: "forbidden_address" }, why.to_owned())
}

async fn judge(mut response: Response) -> (Answer, String) {
    let status = response.status();
    let after = egress::retry_after(&response);
    let drained = async {
        let mut read = 0;
        while let Ok(Some(chunk)) = response.chunk().await {
            read += chunk.len();
            if read > DRAIN_MAX {
                return;
            }
        }
    };
    let _ = tokio::time::timeout(DRAIN, drained).await;
    let said = format!("the receiver answered {status}");
    match status {
        status if status.is_success() => (Answer::Taken, said),
        StatusCode::GONE => (Answer::Never { code: "http_410" }, said),
        status => (Answer::Refused { code: format!("http_{}", status.as_u16()), after }, said),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_kept_for_a_limited_number_of_receivers() {
        let (kept, now) = (Kept::default(), clock::instant());
        assert!((0..KEPT_MAX).all(|n| kept.admits(&n.to_string(), now)));
        assert!(kept.admits("0", now + IDLE) && !kept.admits("new", now + IDLE));
        let later = now + TRY + IDLE;
        assert!(kept.admits("new", later), "by then the connections of most have ended");
        assert_eq!(kept.0.lock().len(), 2);
    }
}
