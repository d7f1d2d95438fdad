//! `GET /job-types`: the types of jobs that workers run. Every caller may ask, so the answer names no worker.
//! A caller that may submit can also ask for the types of the workers with one name.

mod offers;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ciro_base::clock;
use ciro_base::soft_state::{Heartbeats, LastHeartbeat};
use ciro_base::wire::proto::mesh::v1::{Returns, TypeTerms};
use ciro_domain::State;
use ciro_domain::trust::NAMED_MAX;
use ciro_domain::workers::worker::{Capabilities, Liveness, Worker, WorkerState};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use self::offers::{Credibility, FreeRoom, OFFERS_MAX, Offers, WorkerOffer};
use crate::access::Need;
use crate::problem::Problem;
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, respond};

/// Most types in an answer, and most schemes or images of a type. Anybody may register a worker with names of its own.
const TYPES_MAX: usize = 1_000;
const NAMES_MAX: usize = 16;

/// Offers in an answer, beyond which each further type has only one.
const ALL_OFFERS_MAX: usize = 2_048;

/// The shortest end of an id that stands for a worker.
const SHORT_ID: usize = 8;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::Token, "/job-types", "List the job types that workers run", list)
            .fresh()
            .answers::<JobTypes>(200, "The types of workers that are neither offline nor banned, by name"),
        Route::get(Need::SeeJobs, "/job-types/of-worker", "List the job types of the workers with a name", of_worker)
            .param(Param::new("name", Kind::Text(64), "The name, in any case, or the id, or its last 8 characters."))
            .fresh()
            .answers::<JobTypes>(200, "The same as of /job-types, for these workers only, and with their ids"),
    ]
}

#[derive(Serialize, ToSchema)]
struct JobTypes<'a> {
    job_types: Vec<JobType<'a>>,
    /// The same for the workers that have been offline for less than 14 days. A job that needs one of them waits.
    offline_job_types: Vec<JobType<'a>>,
    /// Only of /job-types/of-worker: at most 64.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    worker_ids: Option<Vec<String>>,
    /// Number of types that are left out, because 1 000 others have trusted workers or more workers.
    omitted: usize,
    applied_index: u64,
    /// The cluster's feature level, which decides the fields that a job may have.
    feature_level: u32,
    /// Only admitted workers take part.
    closed: bool,
    /// The largest file that the cluster stores.
    max_file_bytes: u64,
}

#[derive(Default, Serialize, ToSchema)]
struct JobType<'a> {
    r#type: &'a str,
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
    /// At least one of the workers gives jobs of this type a network.
    network: bool,
    /// The result is `stdout`, a `file` or a `directory`; an image returns its directory only to a job with `outputs`.
    /// Null if the workers differ, or one of them does not tell it.
    returns: Option<&'a str>,
    /// At most 64. Some are left out if their `workers` add up to less than those of the type.
    offers: Vec<WorkerOffer<'a>>,
}

/// A type while its workers are counted.
#[derive(Default)]
struct Tally<'a> {
    job_type: JobType<'a>,
    offers: Offers<'a>,
    has_trusted_worker: bool,
}

async fn list(api: Api, _: Request) -> Result<Response, Problem> {
    let (view, heartbeats) = (api.client().view(), api.context.heartbeats.clone());
    api.run_blocking(move || respond::json(&job_types(&view, &heartbeats, known_workers(&view).collect()))).await?
}

async fn of_worker(api: Api, request: Request) -> Result<Response, Problem> {
    let (view, heartbeats) = (api.client().view(), api.context.heartbeats.clone());
    let answer = move || {
        let name = request.text("name").unwrap_or_default();
        let workers = Vec::from_iter(known_workers(&view).filter(|it| is_named(it, name)).take(NAMED_MAX));
        let worker_ids = Some(workers.iter().map(|worker| worker.id.to_string()).collect());
        respond::json(&JobTypes { worker_ids, ..job_types(&view, &heartbeats, workers) })
    };
    api.run_blocking(answer).await?
}

fn is_named(worker: &Worker, name: &str) -> bool {
    let has_name = worker.capabilities.name().is_some_and(|own| own.eq_ignore_ascii_case(name));
    has_name || (name.len() >= SHORT_ID && worker.id.to_string().ends_with(name))
}

/// The workers that may take a job, now or when they are back.
fn known_workers(state: &State) -> impl Iterator<Item = &Worker> {
    let may_return = |worker: &&Worker| match state.worker_state(worker) {
        WorkerState::Banned => false,
        WorkerState::Offline => state.access().admits(worker.id),
        _ => true,
    };
    state.expected_workers(clock::now()).map(AsRef::as_ref).filter(may_return)
}

fn job_types<'a>(state: &'a State, heartbeats: &Heartbeats, workers: Vec<&'a Worker>) -> JobTypes<'a> {
    let (offline, present) = workers.into_iter().partition(|worker| worker.verdict == Liveness::Offline);
    let (job_types, omitted) = types_of(state, heartbeats, present);
    JobTypes {
        job_types,
        offline_job_types: types_of(state, heartbeats, offline).0,
        worker_ids: None,
        omitted,
        applied_index: state.applied(),
        feature_level: state.level(),
        closed: state.access().is_closed(),
        max_file_bytes: state.files().quotas().file_bytes,
    }
}

/// Also returns the number of types that are left out.
fn types_of<'a>(state: &State, heartbeats: &Heartbeats, workers: Vec<&'a Worker>) -> (Vec<JobType<'a>>, usize) {
    let mut types = BTreeMap::new();
    for worker in workers {
        count_worker(state, worker, heartbeats.get(worker.id).as_ref(), &mut types);
    }
    let mut tallies: Vec<Tally<'_>> = types.into_values().collect();
    let omitted = tallies.len().saturating_sub(TYPES_MAX);
    tallies.sort_by_key(|tally| Reverse((tally.has_trusted_worker, tally.job_type.workers)));
    let mut job_types = Vec::new();
    let mut offers_left = ALL_OFFERS_MAX;
    for tally in tallies.into_iter().take(TYPES_MAX) {
        let offers = tally.offers.choose(offers_left.clamp(1, OFFERS_MAX));
        offers_left = offers_left.saturating_sub(offers.len());
        job_types.push(JobType { offers, ..tally.job_type });
    }
    job_types.sort_by_key(|job_type| job_type.r#type);
    (job_types, omitted)
}

fn count_worker<'a>(
    state: &State,
    worker: &'a Worker,
    heard: Option<&LastHeartbeat>,
    types: &mut BTreeMap<&'a str, Tally<'a>>,
) {
    let takes_jobs = matches!(state.worker_state(worker), WorkerState::Online | WorkerState::Busy);
    let has = &worker.capabilities;
    let terms = heard.and_then(|heard| heard.terms.as_deref());
    let age_secs = heard.map_or(0, |heard| u32::try_from(heard.instant.elapsed().as_secs()).unwrap_or(u32::MAX));
    let offer = WorkerOffer::of_worker(worker, terms, age_secs);
    for kind in has.job_types.iter().collect::<BTreeSet<_>>() {
        let of_type = terms.and_then(|terms| terms.types.iter().find(|of| of.r#type == *kind));
        let is_ready = takes_jobs && heard.is_none_or(|heard| heard.unavailable.iter().all(|it| it.kind != *kind));
        let tally = types.entry(kind).or_default();
        tally.job_type.add(has, kind, of_type);
        let free = FreeRoom::of(state, worker).filter(|_| is_ready);
        tally.offers.add(offer.for_type(has, kind, of_type, is_ready), Credibility::of(worker), free);
        tally.has_trusted_worker |= worker.standing.is_trusted;
        if is_ready {
            tally.job_type.ready_workers += 1;
            tally.job_type.slots += u64::from(has.max_parallel_jobs);
            tally.job_type.free_slots += u64::from(state.free_slots(worker));
        }
    }
}

impl<'a> JobType<'a> {
    fn add(&mut self, has: &Capabilities, kind: &'a str, terms: Option<&TypeTerms>) {
        let accepted = has.accepted_inputs().iter().find(|accepted| accepted.kind == kind);
        let returns = terms.and_then(returns);
        self.r#type = kind;
        self.workers += 1;
        self.returns = returns.filter(|_| self.workers == 1 || self.returns == returns);
        // Until the worker's terms are heard, it is only known that a command has the network.
        let is_command = accepted.is_some_and(|accepted| accepted.images.is_empty());
        self.network |= terms.map_or(is_command, |terms| terms.has_network);
        add_names(&mut self.input_schemes, &has.input_schemes);
        if let Some(accepted) = accepted {
            add_names(&mut self.images, &accepted.images);
            add_names(&mut self.env, &accepted.env);
        }
    }
}

fn add_names(names: &mut BTreeSet<String>, more: &[String]) {
    let room = NAMES_MAX.saturating_sub(names.len());
    names.extend(more.iter().take(room).cloned());
}

fn returns(terms: &TypeTerms) -> Option<&'static str> {
    match terms.returns() {
        Returns::Unknown => None,
        Returns::Stdout => Some("stdout"),
        Returns::File => Some("file"),
        Returns::Directory => Some("directory"),
    }
}
