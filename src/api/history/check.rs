//! `GET /history/check`: compares the finished jobs of this node with their rows, a part at a time.

use ciro_consensus::Ends;
use ciro_domain::Job;
use ciro_domain::access::Right;
use ciro_domain::state::ends::{EndKey, Order};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::lists::end_cursor::{CURSOR_BYTES, cursor_of, position};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

/// Jobs that one request compares.
const JOBS_MAX: usize = 4_000;

pub fn route() -> Route {
    let about = "The next_cursor of the previous answer, to compare the next jobs.";
    Route::get(Right::Read, "/history/check", "Compare the finished jobs of this node with the history", get)
        .param(Param::new("cursor", Kind::Cursor(&[CURSOR_BYTES]), about))
        .fresh()
        .answers::<CheckBody>(200, "The result for up to 4 000 jobs, oldest first")
        .problems(&[Code::ArchiveDamaged])
}

#[derive(Serialize, ToSchema)]
#[schema(as = HistoryCheck)]
struct CheckBody {
    compared: usize,
    /// Ids of jobs without a row, or with another state, type, attempt or output there.
    differing: Vec<String>,
    /// Jobs that ended at or after this time may not be written yet, and are not compared.
    #[schema(format = DateTime)]
    complete_until: String,
    next_cursor: Option<String>,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (connection, source) = super::reader(&api).await?;
    let start = position(&request).unwrap_or_default().max(EndKey::first_at(source.kept_from));
    let range = start..EndKey::first_at(source.through);
    let (client, wanted) =
        (api.client().clone(), Ends { range, order: Order::OldestFirst, most: JOBS_MAX, bytes_max: 0 });
    let found = api.run_blocking(move || client.ended(&client.view(), &wanted)).await??;
    let jobs: Vec<&Job> = found.iter().map(|archived| &*archived.job).collect();
    let differing = connection.differing(&jobs).await?;
    // The row of a job that was retried meanwhile may be replaced already.
    let is_unchanged =
        |job: &Job| api.client().read(|state| state.job(job.id).is_none_or(|now| now.history == job.history));
    let differing = jobs.iter().filter(|job| differing.contains(&job.id) && is_unchanged(job));
    respond::json(&CheckBody {
        compared: jobs.len(),
        differing: differing.map(|job| job.id.to_string()).collect(),
        complete_until: json_format::time(source.through),
        next_cursor: jobs.get(JOBS_MAX - 1).map(|last| hex::encode(cursor_of(EndKey::of(last).next()))),
    })
}
