//! Says in words why a job waits for its client's limit, and what would end that wait.

use ciro_domain::basics::plural::counted;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::market::shares::{Limit, LimitWait};
use ciro_domain::{Job, JobId, State};

/// `None` unless the job waits for its limit.
pub fn sentence(state: &State, job: &Job) -> Option<String> {
    let (wait, claim) = (state.limit_wait(job)?, job.spec.claim()?);
    let limit = state.limit_for(job.source);
    let holding = state.holding(state.claimant(job));
    let held = holding.ordinary.plus(holding.disconnected);
    Some(match wait {
        LimitWait::TooLarge => {
            let passed = limit.passed_by(Resources::default(), claim);
            format!(
                "this job needs {}, and its client's limit is now {passed}: ask an administrator for a higher limit, or \
                 cancel the job and submit a smaller or a preemptible one",
                counted_by(passed, claim)
            )
        }
        LimitWait::Used { behind: Some(earlier) } => format!(
            "this job waits behind its client's earlier job {}, because the limit of {limit} has no room for all of \
             them: cancel an earlier job, or submit this one with a higher priority",
            label(state, earlier)
        ),
        LimitWait::Used { behind: None } if limit.allows(holding.ordinary, claim) && held != holding.ordinary => {
            format!(
                "its client's jobs on offline workers keep {} of a limit of {limit}, because they may still be running: \
             wait for those workers, or cancel those jobs",
                counted_by(limit, holding.disconnected)
            )
        }
        LimitWait::Used { behind: None } => {
            let passed = limit.passed_by(held, claim).or(limit);
            format!(
                "this job needs {}, and its client's running jobs hold {} of a limit of {passed}: it can start when \
                 enough of them have ended, and only preemptible jobs may pass the limit",
                counted_by(passed, claim),
                counted_by(passed, held)
            )
        }
        LimitWait::Unsaved => format!(
            "this job may not pass its client's limit of {limit} while another preemptible job of that client fails to \
             save: cancel that job, or remove the cause in its checkpoint warning"
        ),
    })
}

/// The parts of `resources` that the limit counts, such as `2 GPUs`.
fn counted_by(limit: Limit, resources: Resources) -> String {
    let gpus = limit.gpus.map(|_| counted(resources.gpus, "GPU"));
    let cpus = limit.cpus.map(|_| counted(resources.millicpus as f64 / 1_000.0, "CPU"));
    Vec::from_iter(gpus.into_iter().chain(cpus)).join(" and ")
}

fn label(state: &State, id: JobId) -> String {
    match state.job(id).and_then(|job| job.spec.name()) {
        Some(name) => format!("{name} ({id})"),
        None => id.to_string(),
    }
}
