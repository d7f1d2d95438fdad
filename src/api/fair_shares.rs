//! `/shares`: who holds the cluster's machines, who waits for them, and the limits of clients.
//!
//! Invariants
//!
//! * A caller that may only submit sees no job of another client. It sees their names, holdings and limits, and
//!   how busy their GPUs are, only if an administrator has made those public.
//! * The lists of an answer have fixed bounds, and the answer says how much they leave out.

mod clients;
mod limits;
pub mod machines;
pub mod turns;

use ciro_base::clock;
use ciro_base::soft_state::utilization::HeldGpus;
use ciro_bodies::shares::{ClientBody, LimitBody, PlaceBody, SharesBody};
use ciro_domain::State;
use ciro_domain::jobs::job::Source;
use warp::reply::Response;

use self::machines::Machines;
use crate::access::{Authorized, Need, Scope};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::workers::presence::Presence;
use crate::{Api, respond};

/// Most waiting jobs that are listed.
const PLACES_MAX: usize = 100;

pub fn routes() -> Vec<Route> {
    let show = Route::get(Need::SeeJobs, "/shares", "Show who holds the workers' GPUs, and who waits for them", get)
        .fresh()
        .answers::<SharesBody>(200, "The workers, the clients and the queue");
    [vec![show], limits::routes()].concat()
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let view = api.client().view();
    let presence = Presence::of(&api.context);
    // The answer looks at every worker.
    api.run_blocking(move || respond::json(&body(&view, &presence, &request.caller))).await?
}

fn body(state: &State, presence: &Presence, caller: &Authorized) -> SharesBody {
    let rules = state.share_rules();
    let machines = Machines::of(state, presence);
    let sees_others = rules.is_public || caller.scope == Scope::All;
    let (mut clients, clients_omitted) = if sees_others { clients::all(state) } else { (vec![], 0) };
    let mut own = match caller.source {
        Source::Client(client) => Some(ClientBody::of(state, client)),
        Source::Api | Source::Kafka | Source::Chain => None,
    };
    let loads = HeldGpus::of(state, &presence.heartbeats, clock::instant()).by_name(state);
    for client in clients.iter_mut().chain(&mut own) {
        let load = loads.get(&client.client.as_deref()).copied().unwrap_or_default();
        client.gpu_percent = load.percent();
        client.idle_gpus = load.idle;
    }
    let turns = turns::all(state, clock::now().max(state.now()));
    let listed = turns.filter(|(job, _)| caller.scope.lists(job.source)).take(PLACES_MAX);
    let queues = state.queues().filter(|(job, _)| job.spec.claim().is_some() && caller.scope.lists(job.source));
    SharesBody {
        cluster: machines.sum,
        workers: machines.listed,
        workers_omitted: machines.omitted,
        own,
        clients,
        clients_omitted,
        default_limit: LimitBody::of(rules.default),
        public: rules.is_public,
        queue: listed.map(|(job, ahead)| PlaceBody::of(state, job, ahead)).collect(),
        waiting: queues.map(|(_, length)| length).sum(),
        applied_index: state.applied(),
    }
}
