//! The models that workers offer to a caller. A token that is bound to trusted workers sees only theirs.

use std::collections::BTreeMap;

use ciro_domain::State;
use ciro_domain::jobs::models::{ModelPath, ModelTerms, TYPE};
use ciro_domain::money::model_tokens::TokenPrices;
use ciro_domain::workers::worker::{Worker, WorkerState};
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
    /// The longest one among these workers, in tokens. Null if no server has named it.
    context_length: Option<u32>,
    /// The price of a million tokens in, at the worker whose two prices have the lowest sum. Null if no worker has any.
    input_price: Option<String>,
    /// That worker's price of a million tokens out.
    output_price: Option<String>,
}

impl Model {
    fn of(name: &str, terms: &[ModelTerms]) -> Self {
        let sum = |prices: &TokenPrices| prices.input.plus(prices.output);
        let cheapest = terms.iter().filter_map(|it| it.prices).min_by_key(sum);
        Self {
            id: name.to_owned(),
            object: "model",
            created: 0,
            owned_by: "ciro",
            ready_workers: terms.len(),
            context_length: terms.iter().map(|it| it.context_length).max().filter(|length| *length > 0),
            input_price: cheapest.map(|prices| prices.input.to_string()),
            output_price: cheapest.map(|prices| prices.output.to_string()),
        }
    }
}

pub(super) fn routes() -> [Route; 2] {
    [
        Route::get(Need::Token, "/v1/models", "List the models that workers serve", list)
            .follows_session()
            .answers::<ModelList>(200, "The models with a ready worker"),
        Route::get(Need::Token, "/v1/models/{model}", "Show one model; its name may have slashes", get)
            .follows_session()
            .answers::<Model>(200, "The model, also if none of its workers is ready")
            .problems(&[Code::ModelNotFound]),
    ]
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
            && api
                .context
                .heartbeats
                .unavailable(self.worker.id, |it| it.kind == kind || it.is_of_model(self.name))
                .is_none()
    }

    fn terms(&self) -> ModelTerms {
        self.worker.capabilities.model_terms(self.name)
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
    let (state, mut models) = (api.client().view(), BTreeMap::<&str, Vec<ModelTerms>>::new());
    for offer in offers(&state, request.caller.needs_trusted_workers(&api)).filter(|offer| offer.is_ready(&api, &state))
    {
        models.entry(offer.name).or_default().push(offer.terms());
    }
    let mut models = Vec::from_iter(models);
    models.sort_by_key(|(_, terms)| std::cmp::Reverse(terms.len()));
    let data = models.iter().take(LISTED_MAX).map(|(name, terms)| Model::of(name, terms)).collect();
    respond::json(&ModelList { object: "list", data })
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (state, name, only_trusted) =
        (api.client().view(), request.path("model"), request.caller.needs_trusted_workers(&api));
    let named: Vec<Offer<'_>> = offers(&state, only_trusted).filter(|offer| offer.name == name).collect();
    if named.is_empty() {
        return Err(unknown(name, only_trusted, ""));
    }
    let terms: Vec<ModelTerms> = named.iter().filter(|offer| offer.is_ready(&api, &state)).map(Offer::terms).collect();
    respond::json(&Model::of(name, &terms))
}

fn whose(only_trusted: bool) -> &'static str {
    if only_trusted { "trusted worker" } else { "worker" }
}

fn unknown(name: &str, only_trusted: bool, more: &str) -> Problem {
    Problem::new(Code::ModelNotFound, format!("no {} has the model {name:.256}{more}", whose(only_trusted)))
        .field("model")
}

/// Whether a model with a ready worker is a job type. If workers disagree, a stranger cannot overrule a trusted one.
pub(super) fn is_type(api: &Api, name: &str, path: ModelPath, only_trusted: bool) -> Result<bool, Problem> {
    api.client().read(|state| {
        let named = || offers(state, only_trusted).filter(|offer| offer.name == name);
        let able = || named().filter(|offer| offer.is_type || offer.worker.capabilities.serves_path(path));
        let ready = able().filter(|offer| offer.is_ready(api, state));
        match ready.max_by_key(|offer| (offer.worker.standing.is_trusted, !offer.is_type)) {
            Some(best) => Ok(best.is_type),
            None if able().next().is_some() => Err(Problem::new(
                Code::ModelUnavailable,
                format!("no {} with the model {name} is ready", whose(only_trusted)),
            )),
            None if named().next().is_some() => {
                Err(unknown(name, only_trusted, " on a server with /v1/responses: use /v1/chat/completions"))
            }
            None => Err(unknown(name, only_trusted, "")),
        }
    })
}
