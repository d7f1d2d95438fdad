//! `GET /history/stats`: how many jobs ended, how long they took, and what they cost.

use ciro_database::{Count, CountQuery};
use ciro_domain::access::Right;
use ciro_domain::state::ends::EndKey;
use ciro_domain::{State, Timestamp, WorkerId};
use ciro_submission::address;
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::problem::Problem;
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

const ROWS_MAX: usize = 10_000;

pub fn route() -> Route {
    let by = Kind::Choice(vec!["type", "client", "worker", "error", "failure"]);
    Route::get(Right::Read, "/history/stats", "Count finished jobs, with their times and prices", get)
        .param(Param::new("by", by, "One row for each type, client, worker or error code; failure: for each type with its error and exit code. By \
             default one for all."))
        .param(Param::new("name", Kind::Text(256), "Only the row with this name."))
        .param(Param::new("step", Kind::Choice(vec!["hour", "day", "month"]), "Rows for each of these, in UTC."))
        .param(Param::new("since", Kind::Time, "Only jobs that ended in the hour of this time, or later."))
        .param(Param::new("until", Kind::Time, "Only jobs that ended in hours that begin before this time."))
        .answers::<StatsBody>(200, "Counts by time; within a time, the largest first")
}

#[derive(Serialize, ToSchema)]
#[schema(as = HistoryStats)]
struct StatsBody {
    rows: Vec<CountBody>,
    /// Whether there are more than 10 000 rows, and the rest is left out.
    truncated: bool,
    /// Every job that ended before this time is counted. Later ones may be.
    #[schema(format = DateTime)]
    complete_until: String,
}

/// Each job counts once, with its last end. By worker, a job with redundancy counts for each worker that it pays.
#[derive(Serialize, ToSchema)]
#[schema(as = HistoryCount)]
struct CountBody {
    /// Start of the step; null without `step`.
    #[schema(format = DateTime)]
    at: Option<String>,
    /// Null without `by`, and for jobs without a client or worker.
    name: Option<String>,
    /// By worker: its name, while it is registered.
    worker_name: Option<String>,
    completed: u64,
    failed: u64,
    cancelled: u64,
    /// Of the jobs that a worker got; null if there is none.
    wait_ms_mean: Option<i64>,
    run_ms_mean: Option<i64>,
    run_ms_max: Option<i64>,
    /// Owed to workers, in the smallest unit of the token.
    price: String,
    /// The part of `price` that balances have paid. Null if release 0.7.0 or older has counted one of the hours.
    from_balances: Option<String>,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let time = |name| request.text(name).and_then(json_format::parse_time);
    let kind = request.text("by").unwrap_or("all");
    let account = request.text("name").filter(|_| kind == "client").and_then(|name| address(name).ok());
    let query = CountQuery {
        kind,
        name: account.as_deref().or(request.text("name")),
        step: request.text("step"),
        time: time("since").unwrap_or(Timestamp(0))..time("until").unwrap_or(EndKey::MAX.at),
        most: ROWS_MAX as u64 + 1,
    };
    let (connection, _) = super::reader(&api).await?;
    let complete_until = json_format::time(connection.counted_until().await?);
    let counts = connection.counts(&query).await?;
    let truncated = counts.len() > ROWS_MAX;
    let view = api.client().view();
    let rows = counts.into_iter().take(ROWS_MAX).map(|count| body(count, kind, &view)).collect();
    respond::json(&StatsBody { rows, truncated, complete_until })
}

fn body(count: Count, kind: &str, state: &State) -> CountBody {
    let worker = count.name.parse::<WorkerId>().ok().filter(|_| kind == "worker").and_then(|id| state.worker(id));
    CountBody {
        at: count.at.map(json_format::time),
        name: Some(count.name).filter(|name| !name.is_empty()),
        worker_name: worker.and_then(|worker| worker.capabilities.name()).map(str::to_owned),
        completed: count.completed,
        failed: count.failed,
        cancelled: count.cancelled,
        wait_ms_mean: count.wait_ms_mean,
        run_ms_mean: count.run_ms_mean,
        run_ms_max: count.run_ms_max,
        price: count.price,
        from_balances: count.from_balances,
    }
}
