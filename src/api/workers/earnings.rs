//! `GET /workers/{id}/earnings`: the prices of a worker's results, for the jobs in memory.

use ciro_domain::access::Right;
use ciro_domain::{JobState, State, WorkerId};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

pub fn route() -> Route {
    Route::get(Right::Read, "/workers/{id}/earnings", "Get what a worker has earned", get)
        .fresh()
        .answers::<Earnings>(200, "For the finished jobs in memory. GET /history/stats?by=worker has older ones")
        .problems(&[Code::UnknownWorker])
}

#[derive(Serialize, ToSchema)]
struct Earnings {
    jobs: u64,
    /// In the smallest unit of the token. It is paid only for jobs that are settled.
    amount: String,
    /// The end of the first of these jobs.
    #[schema(format = DateTime)]
    since: Option<String>,
}

fn earnings(state: &State, worker: WorkerId) -> Earnings {
    let (mut jobs, mut amount, mut since) = (0, 0_u128, None);
    for job in state.jobs_after(None).filter(|job| job.state == JobState::Completed) {
        for owed in job.runs.iter().filter(|run| run.award.worker == worker).filter_map(|run| job.owed(run)) {
            (jobs, amount) = (jobs + 1, amount.saturating_add(owed.0));
            since = since.into_iter().chain(job.finished_at).min();
        }
    }
    Earnings { jobs, amount: amount.to_string(), since: since.map(json_format::time) }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (worker, view) = (request.worker()?, api.client().view());
    view.worker(worker).ok_or_else(|| Problem::new(Code::UnknownWorker, format!("worker {worker} is not known")))?;
    respond::json(&api.run_blocking(move || earnings(&view, worker)).await?)
}
