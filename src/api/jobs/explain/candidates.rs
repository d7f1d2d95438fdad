//! The workers from the point of view of one job. Each is matched once.

use std::collections::BTreeSet;
use std::sync::Arc;

use ciro_base::soft_state::{Heartbeats, UnavailableType};
use ciro_bodies::explanation::{GpusBody, MisfitBody, WorkerFit};
use ciro_domain::basics::feature_level::FLOOR_RELEASE;
use ciro_domain::basics::plural::counted;
use ciro_domain::trust::lots::{NoPlace, Places};
use ciro_domain::workers::matching::{CurrentLoad, UnmetRequirement, count_obstacles, obstacles};
use ciro_domain::workers::worker::{Capabilities, WorkerState, is_too_old};
use ciro_domain::{Job, Worker, WorkerId};

use super::absences::{Absence, needs_owners_gpus};
use super::occupancy::Occupancy;
use crate::Context;
use crate::fair_shares::machines::Machine;

/// Workers that are described, beginning with those that miss the fewest requirements. The answer says how many were
/// left out.
pub const WORKERS_MAX: usize = 100;

/// Job types that a sentence names.
const TYPES_MAX: usize = 20;

/// A worker and the state that users see.
pub type RankedWorker = (Arc<Worker>, WorkerState);

/// How many workers are suitable for a job, and which requirements the first of them miss. A worker that already has a
/// run of the job gets no second one.
#[derive(Default)]
pub struct Candidates {
    pub known: usize,
    pub fitting: usize,
    /// Workers that meet all requirements and accept jobs.
    pub eligible: usize,
    /// Workers that would be eligible if they had not paused the job's type, or if its server were ready.
    pub paused: usize,
    pub not_ready: usize,
    /// The workers that meet all requirements, and are away.
    pub absent: Vec<(Absence, WorkerId)>,
    /// Why the first stranger that would be eligible gets no place in a lot.
    pub no_place: Option<NoPlace>,
    /// Why no worker fits, if none does.
    pub cause: Option<String>,
    pub told: Vec<WorkerFit>,
    /// The workers of `told`.
    shown: Vec<RankedWorker>,
}

impl Candidates {
    /// `now` returns a worker's load and free slots, as far as this node has heard or measured them.
    pub fn of(
        job: &Job,
        workers: &[RankedWorker],
        heartbeats: &Heartbeats,
        places: &Places,
        now: impl Fn(WorkerId) -> (CurrentLoad, Option<u32>),
    ) -> Self {
        let unavailable = |worker: &Worker| heartbeats.unavailable(worker.id, |it| it.covers(&job.spec));
        let mut crowd = Self { known: workers.len(), ..Self::default() };
        let mut seen = Vec::with_capacity(workers.len());
        for (worker, state) in workers {
            let (live, room) = now(worker.id);
            let whole = worker.with_owners_gpus();
            let lacks = count_obstacles(&job.spec, whole.as_ref().unwrap_or(worker), Some(live))
                + usize::from(job.has_worker(worker.id))
                + usize::from(is_too_old(&worker.version));
            crowd.fitting += usize::from(lacks == 0);
            let absence = (lacks == 0).then(|| Absence::of(job, worker, *state, heartbeats)).flatten();
            crowd.absent.extend(absence.map(|absence| (absence, worker.id)));
            match (lacks == 0).then(|| unavailable(worker)) {
                Some(Some(UnavailableType { paused: true, .. })) if is_present(*state) => crowd.paused += 1,
                Some(Some(_)) if is_present(*state) => crowd.not_ready += 1,
                Some(None) if absence.is_some() => {}
                Some(None)
                    if takes(*state)
                        && let Some(why) = places.refusal(&job.spec, worker) =>
                {
                    crowd.no_place.get_or_insert(why);
                }
                Some(None) if takes(*state) => crowd.eligible += 1,
                _ => {}
            }
            seen.push((lacks, worker, *state, live, room));
        }
        seen.sort_by_key(|(lacks, ..)| *lacks);
        if crowd.fitting == 0 {
            let nearest = seen.iter().find(|(_, worker, ..)| worker.capabilities.job_types.contains(&job.spec.kind));
            crowd.cause = match nearest {
                Some((_, worker, ..)) if is_too_old(&worker.version) => Some(format!(
                    "the nearest match is too old: its owner must install ciro-worker {FLOOR_RELEASE} or later"
                )),
                Some((_, worker, _, live, _)) => {
                    obstacles(&job.spec, worker.with_owners_gpus().as_ref().unwrap_or(worker), Some(*live))
                        .first()
                        .map(|lack| lacking_size(job, workers).unwrap_or_else(|| describe(lack)))
                }
                None => Some(unknown_type(&job.spec.kind, workers)),
            };
        }

        // Descriptions are only made for the workers that are shown.
        let told = seen.into_iter().take(WORKERS_MAX);
        crowd.shown = told.clone().map(|(_, worker, state, ..)| (Arc::clone(worker), state)).collect();
        let fit = |(_, worker, state, live, room): (usize, &Arc<Worker>, _, _, _)| {
            fit_of(job, worker, state, (live, room), unavailable(worker).filter(|_| is_present(state)), places)
        };
        crowd.told = told.map(fit).collect();
        crowd
    }

    /// Adds to the described workers what other jobs use of them.
    pub fn add_occupancy(&mut self, job: &Job, occupancy: &Occupancy, heartbeats: &Heartbeats) {
        for (fit, (worker, state)) in self.told.iter_mut().zip(&self.shown) {
            let machine =
                Machine::new(worker, *state, occupancy.unreserved(worker), heartbeats.get(worker.id).as_ref());
            let gpus = GpusBody { total: machine.total().gpus, held: machine.held.gpus, free: machine.free.gpus };
            fit.gpus = (gpus.total > 0).then_some(gpus);
            fit.lacks_now = occupancy.lack(job, worker, *state);
        }
    }
}

fn describe(UnmetRequirement { requirement, wanted, offered }: &UnmetRequirement) -> String {
    let remedy = if wanted == "a trusted worker" { ". An administrator can run `worker trust ID`" } else { "" };
    format!("for {} the job wants {wanted}, and the nearest match offers {offered:.200}{remedy}", requirement.as_str())
}

/// Names a resource of which no worker of the job's type has enough.
fn lacking_size(job: &Job, workers: &[RankedWorker]) -> Option<String> {
    let of_type =
        workers.iter().map(|(worker, _)| &worker.capabilities).filter(|has| has.job_types.contains(&job.spec.kind));
    let gpus = of_type.clone().map(Capabilities::all_gpus).max()?;
    let cpus = of_type.map(|has| has.cpu_cores).max()?;
    if gpus == 0 && job.spec.requirements.min_gpu_memory_mb > 0 {
        return Some("it needs a GPU, and none of its type's workers has one".to_owned());
    }
    let wanted = job.spec.resources()?;
    match wanted.gpus {
        1 if gpus == 0 => Some("it needs 1 GPU, and none of its type's workers has one".to_owned()),
        needed if needed > gpus => Some(format!("it needs {needed} GPUs, and the largest worker has {gpus}")),
        _ => (wanted.millicpus.div_ceil(1_000) > cpus.into()).then(|| {
            format!("it needs {}, and the largest worker has {cpus}", counted(wanted.millicpus.div_ceil(1_000), "CPU"))
        }),
    }
}

fn unknown_type(kind: &str, workers: &[RankedWorker]) -> String {
    let offered: BTreeSet<&str> =
        workers.iter().flat_map(|(worker, _)| &worker.capabilities.job_types).map(String::as_str).collect();
    let distance = |other: &&&str| strsim::damerau_levenshtein(kind, other);
    if let Some(meant) = offered.iter().min_by_key(distance).filter(|other| distance(other) <= kind.len() / 4) {
        return format!("no worker runs the type {kind}; did you mean {meant}?");
    }
    let more = if offered.len() > TYPES_MAX { " and others" } else { "" };
    let named: Vec<&str> = offered.into_iter().take(TYPES_MAX).collect();
    format!("no worker runs the type {kind}; they run {}{more}", named.join(", "))
}

fn fit_of(
    job: &Job,
    worker: &Worker,
    state: WorkerState,
    (live, room): (CurrentLoad, Option<u32>),
    unavailable: Option<UnavailableType>,
    places: &Places,
) -> WorkerFit {
    let body = |UnmetRequirement { requirement, wanted, offered }| MisfitBody {
        requirement: requirement.as_str().to_owned(),
        wanted,
        offered,
    };
    let whole = worker.with_owners_gpus();
    let unmet = obstacles(&job.spec, whole.as_ref().unwrap_or(worker), Some(live))
        .into_iter()
        .chain(places.obstacle(&job.spec, worker));
    let mut lacks: Vec<MisfitBody> = unmet.map(body).collect();
    lacks.extend(job.has_worker(worker.id).then(has_attempt));
    lacks.extend(is_too_old(&worker.version).then(|| MisfitBody {
        requirement: "version".to_owned(),
        wanted: format!("{FLOOR_RELEASE} or later"),
        offered: worker.version.clone(),
    }));
    lacks.extend(unavailable.map(|unavailable| MisfitBody {
        requirement: "ready".to_owned(),
        wanted: format!("to take {} jobs now", job.spec.kind),
        offered: unavailable.describe(),
    }));
    lacks.extend(needs_owners_gpus(job, worker).filter(|_| lacks.is_empty()).map(|_| MisfitBody {
        requirement: "ready".to_owned(),
        wanted: "to take a job with GPUs now".to_owned(),
        offered: "GPUs that its owner is using".to_owned(),
    }));
    WorkerFit {
        worker_id: worker.id.to_string(),
        state: state.as_str().to_owned(),
        eligible: takes(state) && lacks.is_empty(),
        room,
        misfits: lacks,
        lacks_now: None,
        gpus: None,
        own_answer: None,
    }
}

/// A worker's current load and its free places. `leads` says whether this node is the leader, whose round trips count.
/// On other nodes every worker is taken to be near enough, see [`unjudged`].
pub fn live(context: &Context, leads: bool, worker: WorkerId) -> (CurrentLoad, Option<u32>) {
    let heard = context.heartbeats.load_and_room(worker);
    let load_permille = heard.map_or(0, |(load, _)| load);
    let rtt_us = if leads { context.mesh.rtt_us(worker) } else { Some(0) };
    (CurrentLoad { load_permille, rtt_us }, heard.map(|(_, room)| room))
}

/// Facts that only the leader knows of a job that waits for workers: the bids, and which workers are near enough.
pub fn unjudged(job: &Job) -> Vec<String> {
    let bound = job.spec.requirements.max_network_latency_ms;
    if bound > 0 { vec!["bids".into(), "max_network_latency_ms".into()] } else { vec!["bids".into()] }
}

pub fn takes(state: WorkerState) -> bool {
    matches!(state, WorkerState::Online | WorkerState::Busy)
}

/// Whether the worker's last heartbeat is current.
fn is_present(state: WorkerState) -> bool {
    state != WorkerState::Offline
}

/// The requirement that a worker misses if it already has a run of the job.
fn has_attempt() -> MisfitBody {
    let (wanted, offered) = ("a worker without a run of this job".to_owned(), "one".to_owned());
    MisfitBody { requirement: "redundancy".to_owned(), wanted, offered }
}
