//! The held and the free resources of workers.
//!
//! A resource is *free* if a job could get it now. So a worker that is offline, paused or without a free slot has none.

use std::cmp::Reverse;

use ciro_base::clock;
use ciro_base::soft_state::LastHeartbeat;
use ciro_bodies::shares::{HourlyPricesBody, MachineBody, Usage};
use ciro_domain::jobs::resources::Resources;
use ciro_domain::workers::worker::{Liveness, WorkerState};
use ciro_domain::{State, Worker};

use crate::json_format;
use crate::workers::presence::Presence;
use ciro_bodies::inputs::ResourcesBody;

const LISTED_MAX: usize = 100;

pub struct Machines {
    pub sum: Usage,
    pub listed: Vec<MachineBody>,
    pub omitted: usize,
}

/// One worker at one moment.
pub struct Machine<'a> {
    worker: &'a Worker,
    state: &'static str,
    is_gone: bool,
    pub held: Resources,
    pub free: Resources,
}

impl Machines {
    pub fn of(state: &State, presence: &Presence) -> Self {
        let now = clock::now();
        let mut all: Vec<_> = state.expected_workers(now).map(|worker| Machine::of(state, presence, worker)).collect();
        all.sort_by_key(|it| {
            (it.is_gone, it.worker.capabilities.all_gpus() == 0, Reverse(it.free.gpus), it.worker.capabilities.name())
        });
        let sum = |part: fn(&Machine) -> Resources| {
            let parts = all.iter().filter(|it| !it.is_gone).map(part);
            ResourcesBody::of(parts.fold(Resources::default(), Resources::plus))
        };
        Self {
            sum: Usage { total: sum(|it| it.total()), held: sum(|it| it.held), free: sum(|it| it.free) },
            listed: all.iter().take(LISTED_MAX).map(Machine::body).collect(),
            omitted: all.len().saturating_sub(LISTED_MAX),
        }
    }
}

impl<'a> Machine<'a> {
    fn of(state: &State, presence: &Presence, worker: &'a Worker) -> Self {
        let (logged, unreserved) = (presence.state(state, worker), state.free_resources(worker));
        let heard = presence.heartbeats.read(worker.id, |heard| Self::new(worker, logged, unreserved, Some(heard)));
        heard.unwrap_or_else(|| Self::new(worker, logged, unreserved, None))
    }

    pub fn new(worker: &'a Worker, logged: WorkerState, unreserved: Resources, heard: Option<&LastHeartbeat>) -> Self {
        let refusal = match logged {
            WorkerState::Online | WorkerState::Busy => heard.and_then(|heard| refusal(worker, heard)),
            _ => None,
        };
        Self {
            worker,
            state: refusal.unwrap_or(logged.as_str()),
            is_gone: matches!(logged, WorkerState::Offline | WorkerState::Banned),
            held: worker.capabilities.resources().minus(unreserved),
            free: if logged == WorkerState::Online && refusal.is_none() { unreserved } else { Resources::default() },
        }
    }

    pub fn total(&self) -> Resources {
        self.worker.capabilities.resources()
    }

    fn body(&self) -> MachineBody {
        let [total, held, free] = [self.total(), self.held, self.free].map(ResourcesBody::of);
        let has = &self.worker.capabilities;
        let offline_since = (self.worker.verdict == Liveness::Offline).then_some(self.worker.verdict_at);
        MachineBody {
            gpu_memory_mb: has.gpu_memory_mb,
            owners_gpus: has.all_gpus() - has.gpu_count,
            since: offline_since.or(has.owners_gpus().map(|gpus| gpus.since.min(clock::now()))).map(json_format::time),
            hourly_prices: has.hourly_prices().map(|prices| HourlyPricesBody {
                per_gpu: prices.per_gpu.to_string(),
                per_cpu: prices.per_cpu.to_string(),
                per_memory_gb: prices.per_memory_gb.to_string(),
            }),
            directories: has.directories().map(str::to_owned).collect(),
            id: self.worker.id.to_string(),
            name: has.name().map(str::to_owned),
            state: self.state.to_owned(),
            gpu_model: has.gpu_model.clone(),
            usage: Usage { total, held, free },
        }
    }
}

/// Why the worker takes no job of any type, if that is so.
fn refusal(worker: &Worker, heard: &LastHeartbeat) -> Option<&'static str> {
    if heard.paused {
        return Some("paused");
    }
    let mut reason = None;
    for kind in &worker.capabilities.job_types {
        reason = Some(heard.unavailable.iter().find(|it| it.kind == *kind)?.reason());
    }
    reason
}
