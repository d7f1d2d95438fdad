//! The unfinished jobs that a job waits for.

use ciro_domain::{Job, JobState, State};
use serde::Serialize;
use utoipa::ToSchema;

pub(super) const AWAITS_JOBS: &str = "awaits_jobs";

/// Most parents in an explanation.
const LISTED_MAX: usize = 100;

#[derive(Clone, Serialize, ToSchema)]
#[schema(as = AwaitedJob)]
pub(super) struct ParentBody {
    #[schema(format = "uuid")]
    id: String,
    r#type: String,
    state: &'static str,
}

pub(super) struct Awaited {
    pub listed: Vec<ParentBody>,
    pub detail: String,
}

/// `None` unless the job waits for others.
pub(super) fn awaited(state: &State, job: &Job) -> Option<Awaited> {
    if job.state != JobState::Pending || !job.spec.awaits_parents() {
        return None;
    }
    let parents = job.spec.parents();
    let is_open = |it: &Job| !it.state.is_final() || job.spec.fails_with(it.id, Some(it.state));
    let open = parents.iter().filter_map(|id| state.job(*id)).filter(|parent| is_open(parent));
    let body = |it: &Job| ParentBody { id: it.id.to_string(), r#type: it.spec.kind.clone(), state: it.state.as_str() };
    let detail =
        format!("the job waits for other jobs: {} of {} have not completed", open.clone().count(), parents.len());
    Some(Awaited { listed: open.take(LISTED_MAX).map(|parent| body(parent)).collect(), detail })
}
