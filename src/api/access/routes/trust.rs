//! `/trust`: which workers are trusted, and which are blocked. Both hold for a key, registered or not.

use ciro_domain::access::{AccessCommand, Right};
use ciro_domain::{Command, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

pub fn routes() -> Vec<Route> {
    use AccessCommand::{BlockWorker, DistrustWorker, PardonWorker, TrustWorker};
    let handler = |command: fn(WorkerId) -> AccessCommand| move |api, request| change(api, request, command);
    let changes =
        [
            Route::post(Need::AlwaysAdmin, "/trust/{id}", "Trust a worker", handler(TrustWorker)).answers_raw(
                204,
                "The worker is trusted, and not blocked",
                vec![],
            ),
            Route::delete(Need::AlwaysAdmin, "/trust/{id}", "Stop trusting a worker", handler(DistrustWorker))
                .answers_raw(204, "Its jobs that need a trusted worker are offered to others", vec![]),
            Route::post(Right::Operate, "/workers/{id}/block", "Block a worker's key", handler(BlockWorker))
                .answers_raw(
                    204,
                    "The worker loses its jobs and its trust, and wins none until it is pardoned",
                    vec![],
                ),
            Route::post(Right::Operate, "/workers/{id}/pardon", "End a worker's ban or block", handler(PardonWorker))
                .answers_raw(204, "The worker can win jobs, and has a reputation of at least 500", vec![]),
        ];
    let list = Route::get(Right::Read, "/trust", "List the trusted and the blocked workers", list)
        .fresh()
        .answers::<TrustBody>(200, "Their ids");
    let changes = changes.map(|route| route.write().problems(&[Code::AccessListFull, Code::UnknownWorker]));
    [list].into_iter().chain(changes).collect()
}

#[derive(Serialize, ToSchema)]
#[schema(as = Trust)]
struct TrustBody {
    trusted: Vec<String>,
    blocked: Vec<String>,
}

async fn list(api: Api, _: Request) -> Result<Response, Problem> {
    let trust = api.client().read(|state| state.trust().clone());
    let trusted = trust.trusted().map(|id| id.to_string()).collect();
    let blocked = trust.blocked().map(|id| id.to_string()).collect();
    respond::json(&TrustBody { trusted, blocked })
}

async fn change(api: Api, request: Request, command: fn(WorkerId) -> AccessCommand) -> Result<Response, Problem> {
    api.write(Command::Access(command(request.worker()?))).await?;
    Ok(respond::empty())
}
