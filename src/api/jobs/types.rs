//! `GET /job-types`: the types of jobs that workers run. Every caller may ask, so the answer names no worker.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ciro_base::soft_state::Heartbeats;
use ciro_domain::State;
use ciro_domain::worker::WorkerState;
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::Need;
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

/// Most types in an answer, and most schemes or images of a type. Anybody may register a worker with names of its own.
const TYPES_MAX: usize = 1_000;
const NAMES_MAX: usize = 16;

pub(super) fn route() -> Route {
    Route::get(Need::Token, "/job-types", "List the job types that workers run", list)
        .fresh()
        .answers::<JobTypes>(200, "The types of workers that are neither offline nor banned, by name")
}

#[derive(Serialize, ToSchema)]
struct JobTypes {
    job_types: Vec<JobType>,
    /// Number of types that are left out, because 1 000 others have more workers.
    omitted: usize,
    applied_index: u64,
    /// The cluster's feature level, which decides the fields that a job may have.
    feature_level: u32,
}

#[derive(Default, Serialize, ToSchema)]
struct JobType {
    r#type: String,
    workers: usize,
    /// The workers that take jobs of this type, busy or not. The others drain, are unhealthy, have paused the type, or
    /// wait for its server.
    ready_workers: usize,
    /// Of the ready workers. All types of a worker share its slots.
    slots: u64,
    free_slots: u64,
    /// URI schemes from which at least one of the workers downloads inputs.
    input_schemes: BTreeSet<String>,
    /// Images that at least one of the workers allows, at most 16. An entry that ends in / allows all below it.
    images: BTreeSet<String>,
    /// Variables that at least one of the workers lets clients set, at most 16.
    env: BTreeSet<String>,
}

async fn list(api: Api, _: Request) -> Result<Response, Problem> {
    let (view, heartbeats) = (api.client().view(), api.context.heartbeats.clone());
    api.run_blocking(move || respond::json(&job_types(&view, &heartbeats))).await?
}

fn job_types(state: &State, heartbeats: &Heartbeats) -> JobTypes {
    let mut types: BTreeMap<&str, JobType> = BTreeMap::new();
    for worker in state.workers() {
        let (worker_state, has) = (state.worker_state(worker), &worker.capabilities);
        if matches!(worker_state, WorkerState::Offline | WorkerState::Banned) {
            continue;
        }
        let takes_jobs = matches!(worker_state, WorkerState::Online | WorkerState::Busy);
        for kind in has.job_types.iter().collect::<BTreeSet<_>>() {
            let job_type = types.entry(kind).or_insert_with(|| JobType { r#type: kind.clone(), ..JobType::default() });
            job_type.workers += 1;
            let room = NAMES_MAX.saturating_sub(job_type.input_schemes.len());
            job_type.input_schemes.extend(has.input_schemes.iter().take(room).cloned());
            let images = has.accepted_inputs().iter().filter(|of| of.kind == *kind).flat_map(|of| &of.images);
            let room = NAMES_MAX.saturating_sub(job_type.images.len());
            job_type.images.extend(images.take(room).cloned());
            let env = has.accepted_inputs().iter().filter(|of| of.kind == *kind).flat_map(|of| &of.env);
            let room = NAMES_MAX.saturating_sub(job_type.env.len());
            job_type.env.extend(env.take(room).cloned());
            if takes_jobs && heartbeats.unavailable(worker.id, |it| it.kind == *kind).is_none() {
                job_type.ready_workers += 1;
                job_type.slots += u64::from(has.max_parallel_jobs);
                job_type.free_slots += u64::from(state.free_slots(worker));
            }
        }
    }
    let mut job_types: Vec<JobType> = types.into_values().collect();
    let omitted = job_types.len().saturating_sub(TYPES_MAX);
    job_types.sort_by_key(|job_type| Reverse(job_type.workers));
    job_types.truncate(TYPES_MAX);
    job_types.sort_by(|a, b| a.r#type.cmp(&b.r#type));
    JobTypes { job_types, omitted, applied_index: state.applied(), feature_level: state.level() }
}
