//! Workers: registration, draining and condition.

mod earnings;
mod failures;
pub mod presence;
pub mod regions;
mod registration;
mod reputation;

use ciro_base::clock;
use ciro_base::soft_state::LastHeartbeat;
use ciro_bodies::worker::{CapabilitiesBody, LocationBody, UnavailableBody, WorkerBody};
use ciro_domain::access::Right;
use ciro_domain::workers::worker::{Liveness, WorkerState};
use ciro_domain::workers::worker_health::HealthProblem;
use ciro_domain::{Command, State, Worker, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;
use warp::http::Method;
use warp::reply::Response;

use self::presence::Presence;
use self::registration::Registration;
use self::reputation::ReputationBody;
use super::fair_shares::machines::Machine;
use super::lists::pagination::{self, Page, after};
use super::problem::{Code, Problem};
use super::request::Request;
use super::request::params::{Kind, Param};
use super::route::Route;
use super::{Api, decode, json_format, respond};
use ciro_bodies::inputs::ResourcesBody;

/// Maximum size of a registration in bytes.
const BODY_MAX: usize = 256 << 10;

pub fn routes() -> Vec<Route> {
    let states = vec!["active", "all", "online", "busy", "draining", "unhealthy", "offline", "banned"];
    vec![
        Route::post(Right::Operate, "/workers", "Register a worker, or replace its registration", register)
            .takes::<Registration>(true, BODY_MAX)
            .answers::<WorkerBody>(201, "Registered")
            .answers::<WorkerBody>(200, "The worker was already registered; its registration is replaced")
            .located()
            .write()
            .problems(&[Code::WorkersFull]),
        Route::get(Right::Read, "/workers", "List workers, by default those that are not offline or banned", list)
            .params(pagination::params(&[regions::SORT_KEY_BYTES]))
            .param(Param::new(
                "state",
                Kind::Choice(states),
                "Only workers in this state. active (the default): all but offline and banned ones.",
            ))
            .param(Param::new(
                "search",
                Kind::Text(1_024),
                "Only workers with this text in their name, or this short id.",
            ))
            .param(Param::new("region", Kind::Text(64), "Only workers in this region."))
            .param(Param::new("group_by", Kind::Choice(vec!["region"]), "region: order the workers by region."))
            .param(Param::new("job_type", Kind::Name, "Only workers that run this job type."))
            .fresh()
            .answers::<WorkerList>(200, "A page of workers, ordered by id, or by region and id"),
        Route::get(Right::Read, "/workers/{id}", "Get a worker", get)
            .fresh()
            .answers::<WorkerBody>(200, "The worker")
            .problems(&[Code::UnknownWorker]),
        Route::new(
            Right::Operate,
            Method::DELETE,
            "/workers/{id}",
            "Unregister a worker; its jobs go to others, a ban stays",
            unregister,
        )
        .answers_raw(
            204,
            "Unregistered. A banned worker loses its jobs but stays registered, so that the ban remains",
            vec![],
        )
        .write()
        .problems(&[Code::UnknownWorker]),
        Route::post(
            Right::Operate,
            "/workers/{id}/drain",
            "Drain a worker: it gets no new jobs and finishes the running ones",
            drain,
        )
        .answers::<WorkerBody>(200, "The worker is draining")
        .write()
        .problems(&[Code::UnknownWorker]),
        Route::post(Right::Operate, "/workers/{id}/resume", "End draining: the worker gets new jobs again", resume)
            .answers::<WorkerBody>(200, "The worker can get new jobs")
            .write()
            .problems(&[Code::UnknownWorker]),
        earnings::route(),
        failures::route(),
        Route::get(Right::Read, "/workers/{id}/health", "Get the health of a worker", health)
            .fresh()
            .answers::<WorkerHealth>(200, "Last heartbeat, state and reputation")
            .problems(&[Code::UnknownWorker]),
    ]
}

#[derive(Serialize, ToSchema)]
struct WorkerList {
    workers: Vec<WorkerBody>,
    next_cursor: Option<String>,
    applied_index: u64,
}

fn body(state: &State, worker: &Worker, presence: &Presence) -> WorkerBody {
    let heard = presence.heartbeats.get(worker.id);
    let shown = presence.state(state, worker);
    let machine = Machine::new(worker, shown, state.free_resources(worker), heard.as_ref());
    let unavailable = heard.iter().flat_map(|heard| &heard.unavailable);
    WorkerBody {
        unavailable: unavailable
            .map(|it| UnavailableBody {
                r#type: it.kind.clone(),
                reason: it.reason().to_owned(),
                detail: it.detail.clone(),
            })
            .collect(),
        id: worker.id.to_string(),
        state: shown.as_str().to_owned(),
        drained: Some(worker.draining),
        trusted: worker.standing.is_trusted,
        blocked: worker.standing.is_blocked,
        capabilities: CapabilitiesBody::of(&worker.capabilities),
        location: LocationBody::of(&worker.location),
        reputation: worker.reputation,
        load: heard.as_ref().map(|heard| json_format::fraction(heard.load_permille)),
        jobs_running: state.jobs_of(worker.id).map_or(0, std::collections::BTreeSet::len),
        max_parallel_jobs: worker.capabilities.max_parallel_jobs,
        free: Some(ResourcesBody::of(state.free_resources(worker))),
        free_gpus: Some(machine.free.gpus),
        registered_at: json_format::time(worker.registered_at),
        last_heartbeat_at: heard.map(|heard| json_format::time(heard.at)),
        version: worker.version.clone(),
        name: worker.capabilities.name().map(str::to_owned),
        payout_address: worker.capabilities.payout_address.map(|address| address.to_string()),
    }
}

async fn register(api: Api, request: Request) -> Result<Response, Problem> {
    let registration: Registration = decode::json(&request.body)?;
    let (worker, command) = registration.check()?;
    let known = api.client().read(|state| state.worker(worker).is_some());
    let (_, reply) = api.client().submit(command, api.limits().write_deadline).await?;
    reply?;
    respond::created_or_ok(!known, &format!("/workers/{worker}"), &body_of(&api, worker)?)
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    let wanted = request.text("state").unwrap_or("active").to_owned();
    let (region, job_type) = (request.text("region"), request.text("job_type"));
    let by_region = request.text("group_by").is_some();
    let view = api.client().view();
    let presence = Presence::of(&api.context);
    let start = after::<{ regions::SORT_KEY_BYTES }>(&request);
    let takes = |worker: &Worker| {
        let state = presence.state(&view, worker);
        let in_state = match wanted.as_str() {
            "all" => true,
            "active" => !matches!(state, WorkerState::Offline | WorkerState::Banned),
            wanted => state.as_str() == wanted,
        };
        in_state
            && request.text("search").is_none_or(|text| crate::lists::search::finds_worker(worker, text))
            && region.is_none_or(|region| region == worker.location.region)
            && job_type.is_none_or(|kind| worker.capabilities.job_types.iter().any(|known| known == kind))
    };
    let placed =
        view.workers().filter(|worker| takes(worker)).map(|worker| (regions::sort_key(worker, by_region), worker));
    let mut workers: Vec<_> = placed.filter(|(place, _)| start.is_none_or(|start| *place > start)).collect();
    workers.sort_by_key(|(place, _)| *place);
    let mut page = Page::of(&request);
    for (place, worker) in workers {
        if !page.push(place, || body(&view, worker, &presence)) {
            break;
        }
    }
    let (workers, next_cursor) = page.finish();
    respond::json(&WorkerList { workers, next_cursor, applied_index: view.applied() })
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    respond::json(&body_of(&api, request.worker()?)?)
}

async fn unregister(api: Api, request: Request) -> Result<Response, Problem> {
    let worker = request.worker()?;
    let commands = api.client().read(|state| state.removal_commands(worker));
    let committed = api.client().submit_many(commands, api.limits().write_deadline).await?;
    committed.replies.into_iter().next_back().transpose()?;
    Ok(respond::empty())
}

async fn drain(api: Api, request: Request) -> Result<Response, Problem> {
    let worker = request.worker()?;
    write(&api, Command::Drain { worker }).await?;
    respond::json(&body_of(&api, worker)?)
}

async fn resume(api: Api, request: Request) -> Result<Response, Problem> {
    let worker = request.worker()?;
    write(&api, Command::Resume { worker }).await?;
    respond::json(&body_of(&api, worker)?)
}

async fn write(api: &Api, command: Command) -> Result<(), Problem> {
    let (_, reply) = api.client().submit(command, api.limits().write_deadline).await?;
    reply?;
    Ok(())
}

fn body_of(api: &Api, id: WorkerId) -> Result<WorkerBody, Problem> {
    let presence = Presence::of(&api.context);
    api.client().read(|state| state.worker(id).map(|worker| body(state, worker, &presence))).ok_or_else(|| unknown(id))
}

fn unknown(id: WorkerId) -> Problem {
    Problem::new(Code::UnknownWorker, format!("worker {id} is not known to this node"))
}

#[derive(Serialize, ToSchema)]
struct WorkerHealth {
    worker_id: String,
    state: &'static str,
    /// The worker's condition according to the log.
    #[schema(pattern = "^(online|unhealthy|offline)$")]
    verdict: &'static str,
    #[schema(format = DateTime)]
    verdict_at: String,
    /// Problems that prevent the worker from running jobs: memory_full, disk_full, cannot_run. If they last for some
    /// seconds, the worker becomes unhealthy.
    ailments: Vec<&'static str>,
    /// The last heartbeat that this node received; null if none.
    heartbeat: Option<HeartbeatBody>,
    reputation: ReputationBody,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Heartbeat)]
struct HeartbeatBody {
    #[schema(format = DateTime)]
    at: String,
    /// Milliseconds since the last heartbeat, without the time during which this node itself was paused.
    silence_ms: u64,
    /// From 0 to 1, like the other usages.
    cpu_usage: f64,
    memory_usage: f64,
    /// Null if the worker does not measure it.
    gpu_usage: Option<f64>,
    disk_usage: f64,
    load: f64,
    uptime_secs: u64,
    /// Number of further jobs that the worker can run now.
    room: u32,
    jobs_running: usize,
    /// Whether the worker is about to exit, and finishes its jobs before.
    stopping: bool,
    version: String,
}

async fn health(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.worker()?;
    let heard = api.context.heartbeats.get(id);
    let health_report = heard.as_ref().map(LastHeartbeat::health_report).unwrap_or_default();
    let silence = api.context.heartbeats.silence(id, clock::instant());
    let silence_ms = silence.map_or(0, |silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
    let presence = Presence::of(&api.context);
    let body = api.client().read(|state| {
        let worker = state.worker(id)?;
        Some(WorkerHealth {
            worker_id: id.to_string(),
            state: presence.state(state, worker).as_str(),
            verdict: verdict(worker.verdict),
            verdict_at: json_format::time(worker.verdict_at),
            ailments: health_report
                .ailments(worker.verdict == Liveness::Unhealthy)
                .into_iter()
                .map(HealthProblem::as_str)
                .collect(),
            heartbeat: heard.map(|heard| HeartbeatBody::of(heard, silence_ms)),
            reputation: ReputationBody::of(worker, state.rules()),
        })
    });
    respond::json(&body.ok_or_else(|| unknown(id))?)
}

fn verdict(verdict: Liveness) -> &'static str {
    match verdict {
        Liveness::Online => "online",
        Liveness::Unhealthy => "unhealthy",
        Liveness::Offline => "offline",
    }
}

impl HeartbeatBody {
    fn of(heard: LastHeartbeat, silence_ms: u64) -> Self {
        Self {
            at: json_format::time(heard.at),
            silence_ms,
            cpu_usage: json_format::fraction(heard.cpu_permille),
            memory_usage: json_format::fraction(heard.memory_permille),
            gpu_usage: heard.gpu_permille.map(json_format::fraction),
            disk_usage: json_format::fraction(heard.disk_permille),
            load: json_format::fraction(heard.load_permille),
            uptime_secs: heard.at.since(heard.started) / 1_000,
            room: heard.room,
            jobs_running: heard.running.len(),
            stopping: heard.stopping,
            version: heard.version,
        }
    }
}
