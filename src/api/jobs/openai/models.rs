//! The models that workers offer to a caller. A token that is bound to trusted workers sees only theirs.

use std::collections::BTreeMap;

use ciro_domain::State;
use ciro_domain::models::TYPE;
use ciro_domain::worker::{Worker, WorkerState};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

/// Anybody may register a worker with names of its own. Those with the most workers are listed.
const LISTED_MAX: usize = 1_000;

#[derive(Serialize, ToSchema)]
struct ModelList {
    object: &'static str,
    data: Vec<Model>,
}

#[derive(Serialize, ToSchema)]
struct Model {
    id: String,
    object: &'static str,
    created: u64,
    owned_by: &'static str,
    ready_workers: usize,
}

pub(super) fn route() -> Route {
    Route::get(Need::Token, "/v1/models", "List the models that workers serve", list)
        .follows_session()
        .answers::<ModelList>(200, "The models with a ready worker")
}

struct Offer<'a> {
    worker: &'a Worker,
    name: &'a str,
    /// The name is that of a job type.
    is_type: bool,
}

impl Offer<'_> {
    fn is_ready(&self, api: &Api, state: &State) -> bool {
        let kind = if self.is_type { self.name } else { TYPE };
        matches!(state.worker_state(self.worker), WorkerState::Online | WorkerState::Busy)
            && self.worker.capabilities.job_types.iter().any(|offered| offered == kind)
            && api.context.heartbeats.unavailable(self.worker.id, |it| it.kind == kind).is_none()
    }
}

fn offers(state: &State, only_trusted: bool) -> impl Iterator<Item = Offer<'_>> {
    state.workers().filter(move |worker| worker.standing.is_trusted || !only_trusted).flat_map(|worker| {
        let models = worker.capabilities.models();
        let names = models.names.iter().map(|name| Offer { worker, name, is_type: false });
        names.chain(models.types.iter().map(|name| Offer { worker, name, is_type: true }))
    })
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    let (state, mut counts) = (api.client().view(), BTreeMap::<&str, usize>::new());
    for offer in offers(&state, request.caller.needs_trusted_workers(&api)).filter(|offer| offer.is_ready(&api, &state))
    {
        *counts.entry(offer.name).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, workers)| std::cmp::Reverse(*workers));
    let model = |(name, ready_workers): (&str, _)| Model {
        id: name.to_owned(),
        object: "model",
        created: 0,
        owned_by: "ciro",
        ready_workers,
    };
    respond::json(&ModelList { object: "list", data: counts.into_iter().take(LISTED_MAX).map(model).collect() })
}

/// Whether a model with a ready worker is a job type. If workers disagree, a stranger cannot overrule a trusted one.
pub(super) fn is_type(api: &Api, name: &str, only_trusted: bool) -> Result<bool, Problem> {
    api.client().read(|state| {
        let named = || offers(state, only_trusted).filter(|offer| offer.name == name);
        let best = named()
            .filter(|offer| offer.is_ready(api, state))
            .max_by_key(|offer| (offer.worker.standing.is_trusted, !offer.is_type));
        let whose = if only_trusted { "trusted worker" } else { "worker" };
        best.map(|offer| offer.is_type).ok_or_else(|| match named().next() {
            Some(_) => Problem::new(Code::ModelUnavailable, format!("no {whose} with the model {name} is ready")),
            None => Problem::new(Code::ModelNotFound, format!("no {whose} has the model {name:.256}")).field("model"),
        })
    })
}
