//! `GET /jobs/{id}/submission`: a job in the form that `POST /jobs` takes, so that clients need no list of its options.
//!
//! The answer has nothing that `GET /jobs/{id}` hides from the same caller. A job whose options are not all known is
//! refused, because a new job without its image or its choice of workers would be another one.

use ciro_bodies::job::Viewer as _;
use ciro_domain::Job;
use ciro_submission::Submission;
use warp::reply::Response;

use super::read::read_any_job;
use crate::access::{Authorized, Need};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/{id}/submission", "Get a job as a submission, to run it again", get)
        .fresh()
        .answers::<Submission>(200, "The body for POST /jobs, without payload, secrets and callback_url")
        .problems(&[Code::UnknownJob, Code::JobIsCheck, Code::ArchiveDamaged, Code::HistoryUnavailable])
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let (submission, is_old) = read_any_job(&api, id, |_, job| submission_for(&request.caller, job)).await?;
    if is_old {
        let detail = format!("only the history still has job {id}, and it does not keep all options");
        return Err(Problem::new(Code::UnknownJob, detail).hint("GET /jobs/{id} shows what the history has."));
    }
    respond::json(&submission?.to_json())
}

fn submission_for(caller: &Authorized, job: &Job) -> Result<Submission, Problem> {
    if let Some(of) = job.spec.check_of() {
        let detail = format!("job {} is a check of job {}, and no client has submitted it", job.id, of.job);
        return Err(Problem::new(Code::JobIsCheck, detail).hint("Ask for the submission of the checked job."));
    }
    let mut submission = Submission::of(&job.spec);
    if !caller.sees_credentials(job.source) {
        submission.remove_urls_with_queries();
    }
    Ok(submission)
}
