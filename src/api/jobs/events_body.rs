//! The history of a job as clients see it.

use ciro_domain::jobs::job::{Cause, Transition};
use ciro_submission::json_format;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
pub struct JobEvents {
    #[schema(format = "uuid")]
    pub job_id: String,
    pub events: Vec<TransitionBody>,
    pub applied_index: u64,
}

/// One change of a job's state.
#[derive(Serialize, ToSchema)]
#[schema(as = Transition)]
pub struct TransitionBody {
    index: u64,
    term: u64,
    #[schema(format = DateTime)]
    at: String,
    state: &'static str,
    attempt: u32,
    cause: CauseBody,
    worker_id: Option<String>,
}

/// The cause of a change.
#[derive(Serialize, ToSchema)]
#[schema(as = Cause, value_type = String)]
struct CauseBody(Cause);

impl TransitionBody {
    pub fn of(line: &Transition) -> Self {
        Self {
            index: line.index,
            term: line.term,
            at: json_format::time(line.at),
            state: line.state.as_str(),
            attempt: line.attempt,
            cause: CauseBody(line.cause),
            worker_id: line.worker.map(|worker| worker.to_string()),
        }
    }
}
