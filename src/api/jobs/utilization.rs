//! A job's use of its reserved resources over time. It is not replicated:
//! every node gets it with the worker's heartbeats.

use ciro_base::soft_state::utilization::Point;
use ciro_bodies::job::worker_of;
use ciro_bodies::utilization::{HistoryBody, PointBody};
use ciro_domain::Job;
use warp::reply::Response;

use super::read::read_any_job;
use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/{id}/utilization", "Get what a job has used over time", history)
        .fresh()
        .answers::<HistoryBody>(200, "The points of the newest attempt. There are none if the job reserves nothing")
        .problems(&[Code::UnknownJob, Code::ArchiveDamaged, Code::HistoryUnavailable])
}

async fn history(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let newest = |job: &Job| Some((worker_of(job)?, job.leading_attempt().map_or(job.attempt, |it| it.number)));
    let (attempt, _) = read_any_job(&api, id, |_, job| newest(job)).await?;
    let points = attempt.map(|(worker, number)| api.context.heartbeats.utilization_history(worker, (id, number)));
    respond::json(&HistoryBody { points: points.into_iter().flatten().map(point).collect() })
}

fn point(Point { at, cpus, memory_mb, gpu_percent, gpu_memory_mb, .. }: Point) -> PointBody {
    let rounded = |value: f64| (value * 100.0).round() / 100.0;
    PointBody {
        at: json_format::time(at),
        cpus: rounded(cpus),
        memory_mb,
        gpu_percent: gpu_percent.map(rounded),
        gpu_memory_mb,
    }
}
