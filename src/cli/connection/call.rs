//! One call to a cluster: its route, its body, and how often it may be sent.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde_json::Value;

use crate::jobs::awaited_end::AwaitedEnd;

/// One request, which may be sent several times.
#[derive(Clone, Debug)]
pub struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) query: Vec<(String, String)>,
    pub(crate) body: Option<Value>,
    /// In place of `body`. Its sender limits the time, because it continues after a break.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) key: Option<String>,
    pub(crate) repeatable: bool,
    /// Time limit of one attempt.
    pub(crate) limit: Duration,
    /// Accept any status, even 503, from the first reachable node.
    pub(crate) any_status: bool,
    /// Ask only for the first byte of a download.
    pub(crate) is_probe: bool,
    /// The codes of problems that are not worth asking another node, or asking again.
    pub(crate) final_codes: Vec<&'static str>,
    /// Gets the rest of the answer to a submission that asks for its job's end.
    pub(crate) awaited: Option<AwaitedEnd>,
}

impl Call {
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path.into(), true)
    }

    /// Finds out whether a download would begin.
    pub fn probe(path: impl Into<String>) -> Self {
        Self { is_probe: true, ..Self::get(path) }
    }

    /// DELETE is idempotent, so the call may be repeated.
    pub fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path.into(), true)
    }

    /// The call is repeated only if it certainly had no effect, unless it is marked as [`Self::idempotent`].
    pub fn post(path: impl Into<String>) -> Self {
        Self::new(Method::POST, path.into(), false)
    }

    pub fn put(path: impl Into<String>, bytes: Bytes) -> Self {
        Self { bytes: Some(bytes), ..Self::new(Method::PUT, path.into(), true) }
    }

    /// The limit for an answer, and the time that the body takes on the slowest link.
    pub fn time_limit(&self) -> Duration {
        self.limit + ciro_mesh::transfer_time(self.body.as_ref().map_or(0, |body| body.to_string().len()))
    }

    fn new(method: Method, path: String, repeatable: bool) -> Self {
        let limit = Duration::from_secs(15);
        Self {
            method,
            path,
            query: vec![],
            body: None,
            bytes: None,
            key: None,
            repeatable,
            limit,
            any_status: false,
            is_probe: false,
            final_codes: Vec::new(),
            awaited: None,
        }
    }

    #[must_use]
    pub fn query(mut self, name: &str, value: impl ToString) -> Self {
        self.query.push((name.to_owned(), value.to_string()));
        self
    }

    #[must_use]
    pub fn query_if(self, name: &str, value: Option<impl ToString>) -> Self {
        value.into_iter().fold(self, |call, value| call.query(name, value))
    }

    #[must_use]
    pub fn body(mut self, body: Value) -> Self {
        self.body = Some(body);
        self
    }

    /// Sends an `Idempotency-Key`, which makes the call safe to repeat.
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self.repeatable = true;
        self
    }

    /// Marks the call as safe to repeat.
    #[must_use]
    pub fn idempotent(mut self) -> Self {
        self.repeatable = true;
        self
    }

    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    #[must_use]
    pub fn final_on(mut self, code: &'static str) -> Self {
        self.final_codes.push(code);
        self
    }

    #[must_use]
    pub fn awaiting(mut self, awaited: Option<&AwaitedEnd>) -> Self {
        self.awaited = awaited.cloned();
        self
    }

    #[must_use]
    pub fn any_status(mut self) -> Self {
        self.any_status = true;
        self
    }
}
