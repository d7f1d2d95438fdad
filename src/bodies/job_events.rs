//! The history of a job as clients see it.

use ciro_domain::jobs::job::Transition;
use ciro_submission::json_format;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobEvents {
    #[schema(format = "uuid")]
    pub job_id: String,
    pub events: Vec<TransitionBody>,
    pub applied_index: u64,
}

/// One change of a job's state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Transition)]
pub struct TransitionBody {
    pub index: u64,
    pub term: u64,
    #[schema(format = DateTime)]
    pub at: String,
    pub state: String,
    pub attempt: u32,
    pub cause: CauseBody,
    pub worker_id: Option<String>,
}

/// The cause of a change.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(as = Cause, value_type = String)]
pub struct CauseBody(pub String);

impl TransitionBody {
    pub fn of(line: &Transition) -> Self {
        Self {
            index: line.index,
            term: line.term,
            at: json_format::time(line.at),
            state: line.state.as_str().to_owned(),
            attempt: line.attempt,
            cause: CauseBody(line.cause.as_str().to_owned()),
            worker_id: line.worker.map(|worker| worker.to_string()),
        }
    }
}
