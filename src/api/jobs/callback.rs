//! How the end of a job is reported to its client.
//!
//! The state of a callback is replicated, but only the leader knows how often it has tried a callback that still waits
//! ([`ask_leader`]).
//!
//! Deliberately absent: the URL. It may contain a token, and everyone who can reach the API can read jobs.

mod ask_leader;

use serde::Serialize;
use utoipa::ToSchema;

pub use ask_leader::{QUESTIONS_MAX, answer};

use ciro_domain::Job;
use ciro_domain::jobs::callback::CallbackOutcome;

use crate::{Api, json_format};

#[derive(Serialize, ToSchema)]
#[schema(as = Callback)]
pub struct CallbackBody {
    /// not_due before the job has ended for the first time; then the state of the callback for its last end.
    #[schema(pattern = "^(not_due|waiting|delivered|given_up)$")]
    pub state: &'static str,
    /// Number of the event that the callback reports. Its `event_id` ends with this number.
    event: Option<u64>,
    /// When the callback got into this state.
    #[schema(format = DateTime)]
    at: Option<String>,
    /// Number of tries by the leader that delivered the callback or gave it up. While the callback waits: tries by the
    /// current leader so far, but only in GET /jobs/{id} without `wait`, and null if the leader does not answer in time.
    tries: Option<u32>,
    /// Why the callback was given up or, where `tries` is known, why it still waits: http_STATUS (also for a redirect,
    /// which is not followed), timeout, unreachable, forbidden_address, invalid_url or too_many_waiting.
    error: Option<String>,
}

impl CallbackBody {
    /// `None` if the client did not ask for a callback.
    pub fn of(job: &Job) -> Option<Self> {
        job.spec.callback_url.as_ref()?;
        let Some(callback) = job.callback.as_deref() else {
            return Some(Self { state: "not_due", event: None, at: None, tries: None, error: None });
        };
        let (state, tries, error) = match &callback.called {
            None => ("waiting", None, None),
            Some(CallbackOutcome::Delivered { tries }) => ("delivered", Some(*tries), None),
            Some(CallbackOutcome::GivenUp { tries, code }) => ("given_up", Some(*tries), Some(code.to_string())),
        };
        Some(Self { state, event: Some(callback.event), at: Some(json_format::time(callback.at)), tries, error })
    }

    /// Adds the tries so far and the last error, if the callback waits and the leader answers in time.
    pub async fn add_tries(&mut self, api: &Api) {
        // An archived job shows its callback as waiting even after delivery. The state has only those that do wait.
        let waits = |event: &u64| api.client().read(|state| state.callbacks().notice(*event).is_some());
        let Some(event) = self.event.filter(|event| self.state == "waiting" && waits(event)) else { return };
        if let Some(told) = ask_leader::tries(api, event).await {
            (self.tries, self.error) = (Some(told.tries), told.error);
        }
    }
}
