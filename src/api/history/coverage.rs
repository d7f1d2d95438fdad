//! `GET /history/coverage`: since when lists of finished jobs are complete, so that a client can judge its sums.

use ciro_bodies::batches::Coverage;
use ciro_domain::{State, Timestamp};
use warp::reply::Response;

use crate::access::Need;
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

pub fn route() -> Route {
    Route::get(Need::SeeJobs, "/history/coverage", "Get since when finished jobs are kept", get)
        .follows_session()
        .answers::<Coverage>(200, "For the nodes, and for the history")
}

/// `None` if the history lacks none of the `removed` jobs. `on_nodes` is the oldest end that the nodes have.
async fn complete_since(api: &Api, removed: u64, on_nodes: Timestamp) -> Result<Option<Timestamp>, Problem> {
    let (connection, source) = super::reader(api).await?;
    if removed > source.passed {
        return Ok(Some(on_nodes));
    }
    Ok(connection.complete_since().await?.map(|since| since.min(on_nodes)))
}

async fn get(api: Api, _request: Request) -> Result<Response, Problem> {
    let oldest = |state: &State| state.first_end_since(Timestamp(0)).unwrap_or(state.now());
    let (removed, on_nodes) = api.client().read(|state| (state.archive().removed_total(), oldest(state)));
    let after_loss = api.client().lost_until().map(|end| end.after_ms(1));
    let on_nodes_since = (removed > 0).then_some(on_nodes).max(after_loss);
    let with_history = if removed > 0 { complete_since(&api, removed, on_nodes).await.ok() } else { None };
    respond::json(&Coverage {
        on_nodes_since: on_nodes_since.map(json_format::time),
        uses_history: with_history.is_some(),
        has_lost_segment: after_loss.is_some(),
        complete_since: with_history.unwrap_or(on_nodes_since).max(after_loss).map(json_format::time),
    })
}
