//! The smallest change of a single requirement that would make a worker suitable.

use ciro_bodies::explanation::ChangeBody;
use ciro_domain::market::unplaced::{Change, single_changes};
use ciro_domain::workers::matching::CurrentLoad;
use ciro_domain::{Job, WorkerId};

use super::candidates::{RankedWorker, takes};

/// `now` returns a worker's load and free places, as far as this node knows them.
pub fn find(
    workers: &[RankedWorker],
    now: impl Fn(WorkerId) -> (CurrentLoad, Option<u32>),
    job: &Job,
) -> Vec<ChangeBody> {
    let workers = workers.iter().filter(|(worker, state)| takes(*state) && !job.has_worker(worker.id));
    let changes = single_changes(&job.spec, workers.map(|(worker, _)| (worker.as_ref(), Some(now(worker.id).0))));
    changes.into_iter().map(body).collect()
}

fn body(change: Change) -> ChangeBody {
    let Change { requirement, wanted, would_do, workers } = change;
    let fit = if workers == 1 { "worker would fit" } else { "workers would fit" };
    let detail = format!("if {requirement} were {would_do}, {workers} {fit}");
    ChangeBody { requirement: requirement.to_owned(), wanted, would_do, workers, detail }
}
