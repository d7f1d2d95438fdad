//! `GET /jobs/results`: the results of many small jobs in one request.

use ciro_domain::{JobId, JobState, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::{Need, Scope};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, respond};
use ciro_bodies::job_result::ResultBody;

/// The length of 100 ids with commas. Proxies take a URL of that size.
const IDS_LENGTH: usize = 3_700;

/// No further result is added after this many bytes of outputs.
const BYTES_MAX: usize = 256 << 10;

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/results", "Get the results of several completed jobs", get)
        .param(Param::new("ids", Kind::Text(IDS_LENGTH), "Up to 100 ids, with commas between them."))
        .fresh()
        .answers::<JobResults>(
            200,
            "The results in the order of the ids. The list ends after 256 KiB of outputs, or before the first job that \
             has not completed or is not in memory: ask for that one alone",
        )
        .problems(&[Code::InvalidField])
}

#[derive(Serialize, ToSchema)]
struct JobResults {
    results: Vec<ResultBody>,
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let ids: Result<Vec<JobId>, _> =
        request.text("ids").unwrap_or_default().split_terminator(',').map(str::parse).collect();
    let ids = ids.map_err(|_| Problem::new(Code::InvalidField, "ids must be UUIDs").field("ids"))?;
    respond::json(&JobResults { results: api.client().read(|state| results(state, &ids, request.caller.scope)) })
}

fn results(state: &State, ids: &[JobId], scope: Scope) -> Vec<ResultBody> {
    let mut bytes = 0;
    let result = |id: &JobId| {
        let job = state
            .job(*id)
            .filter(|job| job.state == JobState::Completed && scope.finds(job.source) && bytes < BYTES_MAX)?;
        bytes += state.output(*id).map_or(0, |output| output.len());
        Some(ResultBody::of(state, job, job.outcome.as_ref()?))
    };
    ids.iter().map_while(result).collect()
}
