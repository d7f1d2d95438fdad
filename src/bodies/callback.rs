//! The state of the callback that reports a job's end. It never shows the URL, which may contain a token.

use ciro_domain::Job;
use ciro_domain::jobs::callback::CallbackOutcome;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_format;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Callback)]
pub struct CallbackBody {
    /// not_due before the job has ended for the first time; then the state of the callback for its last end.
    #[schema(pattern = "^(not_due|waiting|delivered|given_up)$")]
    pub state: String,
    /// Number of the event that the callback reports. Its `event_id` ends with this number.
    pub event: Option<u64>,
    /// When the callback got into this state.
    #[schema(format = DateTime)]
    pub at: Option<String>,
    /// Number of tries by the leader that delivered the callback or gave it up. While the callback waits: tries by the
    /// current leader so far, but only in GET /jobs/{id} without `wait`, and null if the leader does not answer in time.
    pub tries: Option<u32>,
    /// Why the callback was given up or, where `tries` is known, why it still waits:
    ///
    /// * `http_STATUS`: the receiver answered with this status, which is not 2xx. Redirects are not followed. After
    ///   410, the callback is given up at once.
    /// * `timeout`: the receiver did not answer in time.
    /// * `unreachable`: there was no connection.
    /// * `forbidden_address`: the address is not public, and `callbacks.allow_private` is off.
    /// * `invalid_url`: the URL cannot be used.
    /// * `too_many_waiting`: the callback was dropped to make room for newer ones.
    pub error: Option<String>,
}

impl CallbackBody {
    /// `None` if the client did not ask for a callback.
    pub fn of(job: &Job) -> Option<Self> {
        job.spec.callback_url.as_ref()?;
        let Some(callback) = job.callback.as_deref() else {
            return Some(Self { state: "not_due".to_owned(), event: None, at: None, tries: None, error: None });
        };
        let (state, tries, error) = match &callback.called {
            None => ("waiting", None, None),
            Some(CallbackOutcome::Delivered { tries }) => ("delivered", Some(*tries), None),
            Some(CallbackOutcome::GivenUp { tries, code }) => ("given_up", Some(*tries), Some(code.to_string())),
        };
        Some(Self {
            state: state.to_owned(),
            event: Some(callback.event),
            at: Some(json_format::time(callback.at)),
            tries,
            error,
        })
    }
}
