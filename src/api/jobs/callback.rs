//! How the end of a job is reported to its client.
//!
//! The state of a callback is replicated, but only the leader knows how often it has tried a callback that still waits
//! ([`ask_leader`]).
//!
//! Deliberately absent: the URL. It may contain a token, and everyone who can reach the API can read jobs.

mod ask_leader;
pub(super) mod check;

use ciro_bodies::callback::CallbackBody;

pub use ask_leader::{QUESTIONS_MAX, answer};

use crate::Api;

/// Adds the tries so far and the last error, if the callback waits and the leader answers in time.
pub async fn add_tries(callback: &mut CallbackBody, api: &Api) {
    // An archived job shows its callback as waiting even after delivery. The state has only those that do wait.
    let waits = |event: &u64| api.client().read(|state| state.callbacks().notice(*event).is_some());
    let Some(event) = callback.event.filter(|event| callback.state == "waiting" && waits(event)) else { return };
    if let Some(told) = ask_leader::tries(api, event).await {
        (callback.tries, callback.error) = (Some(told.tries), told.error);
    }
}
