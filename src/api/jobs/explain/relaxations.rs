//! The smallest change of a single requirement that would make a worker suitable.

use ciro_domain::market::unplaced::{Change, single_changes};
use ciro_domain::workers::matching::CurrentLoad;
use ciro_domain::{Job, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;

use super::candidates::{RankedWorker, takes};

/// A change of one requirement that would make `workers` more workers suitable.
#[derive(Serialize, ToSchema)]
#[schema(as = RequirementChange)]
pub struct ChangeBody {
    requirement: &'static str,
    wanted: String,
    /// The required value, in the unit of the field.
    would_do: String,
    /// Number of workers that accept jobs and would then be suitable.
    workers: usize,
    /// The change as text.
    detail: String,
}

/// `now` returns a worker's load and free places, as far as this node knows them.
pub fn find(
    workers: &[RankedWorker],
    now: impl Fn(WorkerId) -> (CurrentLoad, Option<u32>),
    job: &Job,
) -> Vec<ChangeBody> {
    let workers = workers.iter().filter(|(worker, state)| takes(*state) && !job.has_worker(worker.id));
    let changes = single_changes(&job.spec, workers.map(|(worker, _)| (worker.as_ref(), Some(now(worker.id).0))));
    changes.into_iter().map(ChangeBody::of).collect()
}

impl ChangeBody {
    fn of(change: Change) -> Self {
        let Change { requirement, wanted, would_do, workers } = change;
        let fit = if workers == 1 { "worker would fit" } else { "workers would fit" };
        let detail = format!("if {requirement} were {would_do}, {workers} {fit}");
        Self { requirement, wanted, would_do, workers, detail }
    }
}
