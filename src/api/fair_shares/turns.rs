//! The turn of a waiting job among those that compete with it: jobs with GPUs, or jobs with other resources only.
//!
//! The order is that of the market, [`State::serving`]. A job that no online worker could run is ahead of nobody.

use ciro_domain::market::queue_position::{EXACT, QueuePosition};
use ciro_domain::workers::matching::may_win;
use ciro_domain::workers::worker::Liveness;
use ciro_domain::{Job, State, Timestamp};

/// Comparisons of a job with a worker. Beyond them, each job counts as one that some worker could run.
const COMPARISONS_MAX: usize = 20_000;

/// The first jobs with a claim in the order of service, each with the number of competing jobs ahead of it.
pub fn all(state: &State, now: Timestamp) -> impl Iterator<Item = (&Job, usize)> {
    let mut comparisons = 0;
    let is_runnable = |_, job: &Job| {
        if job.spec.claim().is_none() {
            return false;
        }
        for worker in state.workers() {
            comparisons += 1;
            let is_present = worker.verdict != Liveness::Offline;
            if comparisons > COMPARISONS_MAX || (is_present && may_win(&job.spec, worker, None)) {
                return true;
            }
        }
        false
    };
    let mut seen = [0; 2];
    state.serving(now, is_runnable, |_| true).take(EXACT).map(move |job| {
        let of_kind = &mut seen[usize::from(needs_gpus(job))];
        *of_kind += 1;
        (&**job, *of_kind - 1)
    })
}

/// A lower bound, if the job is not among the first ones.
pub fn of(state: &State, job: &Job, now: Timestamp) -> QueuePosition {
    let mut at_least = 0;
    for (other, ahead) in all(state, now).filter(|(other, _)| needs_gpus(other) == needs_gpus(job)) {
        if other.id == job.id {
            return QueuePosition { ahead, exact: true };
        }
        at_least = ahead + 1;
    }
    QueuePosition { ahead: at_least, exact: false }
}

fn needs_gpus(job: &Job) -> bool {
    job.spec.claim().is_some_and(|claim| claim.gpus > 0)
}
