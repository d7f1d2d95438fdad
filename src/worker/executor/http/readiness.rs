//! Whether the server of a job type is ready.
//!
//! The worker probes `ready_url`, or else connects to the server, and bids only while that succeeds. A job that fails
//! while the probe fails too is returned: it uses no attempt.
//!
//! A job may be what makes the server crash. So a job that has reached the server is returned only in its first
//! [`RETURNS_MAX`] attempts.

use std::time::{Duration, Instant};

use ciro_base::{clock, wire};
use reqwest::header::RETRY_AFTER;
use reqwest::{Response, StatusCode};
use tokio::net::TcpStream;
use tracing::{info, warn};

use super::ollama_library::Library;
use super::{Server, UNREACHABLE, cause};
use crate::executor::Failure;

/// Pause between two probes while the server is not ready, and while it is.
const INTERVAL_NOT_READY: Duration = Duration::from_secs(1);
const INTERVAL_READY: Duration = Duration::from_secs(5);

/// Time for the answers to a probe.
const PROBE_LIMIT: Duration = Duration::from_secs(20);

const RETURNS_MAX: u32 = 5;

/// Bounds of the time that a server may name in `Retry-After`, in seconds.
const HOLD_SECS_MIN: u64 = 10;
const HOLD_SECS_MAX: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The outcome of the last probe. `None` before the first.
    probed: Option<Result<(), String>>,
    /// The time that the server has named in `Retry-After`.
    held_until: Option<Instant>,
}

impl Server {
    /// `None` while the server is ready.
    pub fn why_not_ready(&self) -> Option<String> {
        let readiness = self.readiness.lock();
        match &readiness.probed {
            None => Some("the first probe is under way".to_owned()),
            Some(Err(why)) => Some(why.clone()),
            Some(Ok(())) => {
                let is_held = readiness.held_until.is_some_and(|until| clock::instant() < until);
                is_held.then(|| "the server answered 503 with Retry-After".to_owned())
            }
        }
    }

    pub(super) fn is_probed_ready(&self) -> bool {
        self.readiness.lock().probed == Some(Ok(()))
    }

    /// Makes the next probe test the key again.
    pub(super) fn doubt_key(&self, failure: Failure) -> Failure {
        self.readiness.lock().probed = Some(Err("the server has refused the key".to_owned()));
        failure
    }

    /// Probes the server until the task is cancelled, and logs each change.
    pub async fn watch(self, kind: String) {
        let mut was_ready = None;
        loop {
            let probed = self.probe().await;
            match &probed {
                _ if was_ready == Some(probed.is_ok()) => {}
                Ok(()) => info!(kind, "the server of this job type is ready"),
                Err(reason) => warn!(kind, reason, "the server of this job type is not ready: no bids until it is"),
            }
            was_ready = Some(probed.is_ok());
            if probed.is_ok() && self.measure_context().await {
                continue;
            }
            tokio::time::sleep(if probed.is_ok() { INTERVAL_READY } else { INTERVAL_NOT_READY }).await;
        }
    }

    /// Turns a failure into the return of its job, if the server is not ready.
    pub(super) async fn unless_restarting(&self, failure: Failure, attempt: u32) -> Failure {
        match self.probe().await {
            Err(why) if failure.code == UNREACHABLE || attempt <= RETURNS_MAX => {
                Failure::retryable(wire::NOT_READY, why)
            }
            _ => failure,
        }
    }

    /// Without a `ready_url`, 503 with `Retry-After` is the only sign that a server loads. True if the job is returned.
    pub(super) fn hold_if_asked(&self, response: &Response, attempt: u32) -> bool {
        let counts = response.status() == StatusCode::SERVICE_UNAVAILABLE && self.ready_url.is_none();
        let Some(asked) = response.headers().get(RETRY_AFTER).filter(|_| counts) else { return false };
        let secs = asked.to_str().ok().and_then(|secs| secs.parse().ok()).unwrap_or(HOLD_SECS_MIN);
        let hold = Duration::from_secs(secs.clamp(HOLD_SECS_MIN, HOLD_SECS_MAX));
        self.readiness.lock().held_until = Some(clock::instant() + hold);
        attempt <= RETURNS_MAX
    }

    /// Probes the server once, and stores the outcome.
    pub(super) async fn probe(&self) -> Result<(), String> {
        let late = |_| Err(format!("no answer within {} s", PROBE_LIMIT.as_secs()));
        let probed = tokio::time::timeout(PROBE_LIMIT, self.request_or_connect()).await.unwrap_or_else(late);
        self.readiness.lock().probed = Some(probed.clone());
        if let Some(models) = self.models.as_ref().filter(|_| probed.is_err()) {
            models.with_ollama(Library::forget_contexts);
        }
        probed
    }

    async fn request_or_connect(&self) -> Result<(), String> {
        let Some(url) = &self.ready_url else {
            let (host, port) = (self.url.host_str().unwrap_or_default(), self.url.port_or_known_default());
            let connected = TcpStream::connect(format!("{host}:{}", port.unwrap_or_default())).await;
            return connected.map(drop).map_err(|error| error.to_string());
        };
        // The headers may have credentials, which are for the server alone.
        let headers = (url.origin() == self.url.origin()).then_some(&self.headers);
        let request = self.client.get(url.clone()).headers(headers.cloned().unwrap_or_default());
        let response = request.send().await.map_err(|error| cause(&error))?;
        match response.status() {
            status if status.is_success() => self.examine(response).await,
            // LiteLLM without a database answers 400 to a wrong key.
            status if self.models.is_some() && matches!(status.as_u16(), 400 | 401 | 403) => {
                Err(format!("/v1/models answers {}: check the key in jobs.model.server.headers", status.as_u16()))
            }
            status if self.models.is_some() => Err(format!("/v1/models answers {}", status.as_u16())),
            status => Err(format!("ready_url answers {}", status.as_u16())),
        }
    }
}
