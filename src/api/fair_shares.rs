//! `/shares`: who holds the cluster's machines, who waits for them, and the limits of clients.
//!
//! Invariants
//!
//! * A caller that may only submit sees no job of another client. It sees their names, holdings and limits only if an
//!   administrator has made those public.
//! * The lists of an answer have fixed bounds, and the answer says how much they leave out.

mod clients;
mod limits;
pub mod machines;
pub mod turns;

use ciro_base::clock;
use ciro_base::soft_state::Heartbeats;
use ciro_domain::jobs::job::Source;
use ciro_domain::{Job, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use self::clients::{ClientBody, LimitBody};
use self::machines::{Machines, Usage};
use crate::access::{Authorized, Need, Scope};
use crate::jobs::inputs::ResourcesBody;
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

/// Most waiting jobs that are listed.
const PLACES_MAX: usize = 100;

pub fn routes() -> Vec<Route> {
    let show = Route::get(Need::SeeJobs, "/shares", "Show who holds the workers' GPUs, and who waits for them", get)
        .fresh()
        .answers::<SharesBody>(200, "The workers, the clients and the queue");
    [vec![show], limits::routes()].concat()
}

#[derive(Serialize, ToSchema)]
#[schema(as = Shares)]
struct SharesBody {
    /// The sum over all workers that are neither offline nor banned.
    cluster: Usage,
    /// Up to 100 workers: those with GPUs first, and among them those with the most free ones.
    workers: Vec<machines::MachineBody>,
    workers_omitted: usize,
    /// The caller's client; null without a token.
    own: Option<ClientBody>,
    /// Up to 1 000 clients that hold something or have a limit of their own, those that hold most first. For a caller
    /// that may only submit, it is empty unless `public` is true.
    clients: Vec<ClientBody>,
    clients_omitted: usize,
    default_limit: LimitBody,
    /// Whether clients see each other's names, holdings and limits.
    public: bool,
    /// Up to 100 of the waiting jobs that reserve resources, in the order of service. It has only jobs that the caller
    /// may list, and none that waits for its client's limit or that no worker could run.
    queue: Vec<PlaceBody>,
    /// The number of waiting jobs that reserve resources and that the caller may list, also of those not in `queue`.
    waiting: usize,
    applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = QueuePlace)]
struct PlaceBody {
    #[schema(format = "uuid")]
    job_id: String,
    name: Option<String>,
    client: Option<String>,
    needs: ResourcesBody,
    preemptible: bool,
    /// The number of jobs of all clients that are served earlier. For a job with GPUs, only those with GPUs count, and for
    /// any other job only those without.
    ahead: usize,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (view, context) = (api.client().view(), std::sync::Arc::clone(&api.context));
    // The answer looks at every worker.
    api.run_blocking(move || respond::json(&SharesBody::of(&view, &context.heartbeats, &request.caller))).await?
}

impl SharesBody {
    fn of(state: &State, heartbeats: &Heartbeats, caller: &Authorized) -> Self {
        let rules = state.share_rules();
        let machines = Machines::of(state, heartbeats);
        let sees_others = rules.is_public || caller.scope == Scope::All;
        let (clients, clients_omitted) = if sees_others { clients::all(state) } else { (vec![], 0) };
        let own = match caller.source {
            Source::Client(client) => Some(ClientBody::of(state, client)),
            Source::Api | Source::Kafka | Source::Chain => None,
        };
        let turns = turns::all(state, clock::now().max(state.now()));
        let listed = turns.filter(|(job, _)| caller.scope.lists(job.source)).take(PLACES_MAX);
        let queues = state.queues().filter(|(job, _)| job.spec.claim().is_some() && caller.scope.lists(job.source));
        Self {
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
}

impl PlaceBody {
    fn of(state: &State, job: &Job, ahead: usize) -> Self {
        Self {
            job_id: job.id.to_string(),
            name: job.spec.name().map(str::to_owned),
            client: state.access().client_name(state.claimant(job)).map(str::to_owned),
            needs: ResourcesBody::of(job.spec.claim().unwrap_or_default()),
            preemptible: job.spec.is_preemptible(),
            ahead,
        }
    }
}
