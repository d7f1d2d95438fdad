//! The unfinished jobs that a job waits for.

use ciro_bodies::explanation::ParentBody;
use ciro_domain::{Job, State};

/// Most parents in an explanation.
const LISTED_MAX: usize = 100;

pub(super) struct Awaited {
    pub listed: Vec<ParentBody>,
    pub detail: String,
}

pub(super) fn awaited(state: &State, job: &Job) -> Awaited {
    let parents = job.spec.parents();
    let is_open = |it: &Job| !it.state.is_final() || job.spec.fails_with(it.id, Some(it.state));
    let open = parents.iter().filter_map(|id| state.job(*id)).filter(|parent| is_open(parent));
    let body = |it: &Job| ParentBody {
        id: it.id.to_string(),
        r#type: it.spec.kind.clone(),
        state: it.state.as_str().to_owned(),
    };
    let detail = match job.spec.starts_from().and_then(|id| state.job(id)) {
        Some(earlier) if state.awaits_last_save(job) => {
            format!("it starts from the last files of {}, which only its worker has so far", earlier.label())
        }
        Some(earlier) if parents.len() == 1 => format!("it starts when {} has completed", earlier.label()),
        _ => format!("the job waits for other jobs: {} of {} have not completed", open.clone().count(), parents.len()),
    };
    Awaited { listed: open.take(LISTED_MAX).map(|parent| body(parent)).collect(), detail }
}
