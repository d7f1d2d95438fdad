//! The short form of a job, for clients that poll.

use ciro_base::soft_state::Progress;
use ciro_domain::{Job, State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::job::JobBody;
use super::job_error::ErrorBody;
use crate::{StateName, json_format};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobStatus {
    #[schema(format = "uuid")]
    pub id: String,
    #[schema(value_type = String)]
    pub state: StateName,
    pub attempt: u32,
    pub max_attempts: u32,
    pub worker_id: Option<String>,
    /// From 0 to 1, as reported by the current attempt: 0 before the start, 1 at the end. Null if the worker reports
    /// none.
    pub progress: Option<f64>,
    /// Text from the worker about the progress of the current attempt.
    pub progress_message: Option<String>,
    #[schema(format = DateTime)]
    pub lease_until: Option<String>,
    #[schema(format = DateTime)]
    pub next_attempt_at: Option<String>,
    pub error: Option<ErrorBody>,
    pub applied_index: u64,
}

impl JobStatus {
    pub fn of(state: &State, job: &Job, said: Option<Progress>) -> Self {
        use ciro_domain::JobState::{Assigned, Completed, Pending, Running};
        let body = JobBody::of(state, job);
        Self {
            id: body.id,
            state: body.state,
            attempt: body.attempt,
            max_attempts: body.max_attempts,
            worker_id: body.worker_id,
            progress: match job.state {
                Pending | Assigned => Some(0.0),
                Completed => Some(1.0),
                Running => said.as_ref().and_then(|said| said.permille).map(json_format::fraction),
                _ => None,
            },
            progress_message: said.map(|said| said.message).filter(|message| !message.is_empty()),
            lease_until: body.lease_until,
            next_attempt_at: body.next_attempt_at,
            error: body.error,
            applied_index: state.applied(),
        }
    }
}
