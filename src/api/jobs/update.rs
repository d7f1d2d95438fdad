//! The routes that compare an input with its job, and that mark jobs as replaced. An update compares each input, and
//! then sets [the members](super::batches).

use ciro_bodies::batches::Compared;
use ciro_domain::access::Right;
use ciro_domain::files::URI;
use ciro_domain::{Command, Job, JobId, JobSpec, JobState};
use ciro_submission::{Submission, ValidSubmission};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::read::{read_job, source_of, unknown};
use super::submit::{commit, parsed};
use crate::access::{Need, Prepaid};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, Limits, decode, respond};

/// Jobs that one request replaces.
const JOBS_MAX: usize = 1_000;

const BODY_MAX: usize = 64 << 10;

pub(super) fn routes(limits: &Limits) -> [Route; 2] {
    [
        Route::post(Need::ChangeJobs, "/jobs/{id}/compare", "Compare a submission with that of a job", compare)
            .takes::<Submission>(true, limits.body_bytes)
            .fresh()
            .answers::<Compared>(200, "Nothing is changed, and the files that the submission names need not exist")
            .problems(&[Code::UnknownJob]),
        Route::post(Need::ChangeJobs, "/jobs/replace", "Take jobs out of their batches, and cancel them", replace)
            .takes::<Named>(true, BODY_MAX)
            .answers::<Marked>(200, "The jobs stay in lists and bills, with `replaced`")
            .write()
            .problems(&[Code::UnknownJob, Code::NotAvailable]),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = JobsToReplace)]
struct Named {
    /// At most 1000.
    ids: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = JobsReplaced)]
struct Marked {
    replaced: usize,
}

async fn compare(api: Api, request: Request) -> Result<Response, Problem> {
    let (id, prepaid) = (request.job()?, Prepaid::of(&api, &request.caller));
    let limits = Prepaid::limits(prepaid, &api);
    let mut checked = parsed(&api, request.body, move |body| Ok(Submission::from_json(body)?.check(limits)?)).await?;
    if request.caller.needs_trusted_workers(&api) {
        checked.spec.require_trusted();
    }
    prepaid.map_or(Ok(()), |prepaid| prepaid.mark(&mut checked.spec))?;
    let job = read_job(&api, id, |_, job| job.clone()).await?;
    let is_whole = job.state == JobState::Completed && job.spec.lacking_parents().all(|id| has_no_output(&api, id));
    let same_output = is_whole && checked.spec.gives_same_output(&job.spec);
    let same = !waits_with_other_limit(&job, &checked.spec) && is_same(checked, &job);
    respond::json(&Compared { same, same_output })
}

/// A fingerprint lacks the `max_price` that comes from a token, a balance or the configuration. A job that has a worker
/// is not given up because an administrator has changed that default.
fn waits_with_other_limit(job: &Job, spec: &JobSpec) -> bool {
    job.state == JobState::Pending && job.spec.max_price != spec.max_price
}

/// A failed parent may have been retried since its child has run.
fn has_no_output(api: &Api, id: JobId) -> bool {
    let state = api.client().read(|state| Some(state.job(id)?.state)).or_else(|| api.client().archived_state(id));
    matches!(state, None | Some(JobState::Failed | JobState::Cancelled))
}

/// An input may be named by its digest, although the job has got it inline.
fn is_same(mut submission: ValidSubmission, job: &Job) -> bool {
    let (own, input) = (&submission.spec.input, &job.spec.input);
    if (own.sha256, own.size) == (input.sha256, input.size) && own.uri.as_deref() == Some(URI) {
        submission.spec.input = input.clone();
    }
    submission.spec.deadline = job.spec.deadline;
    submission.fingerprint() == job.fingerprint
}

async fn replace(api: Api, request: Request) -> Result<Response, Problem> {
    let Named { ids } = decode::json(&request.body)?;
    let ids: Option<Vec<JobId>> = ids.iter().map(|id| id.parse().ok()).collect();
    let invalid = || Problem::new(Code::InvalidField, format!("ids must be at most {JOBS_MAX} UUIDs")).field("ids");
    let ids = ids.filter(|ids| ids.len() <= JOBS_MAX).ok_or_else(invalid)?;
    let mut has_foreign = false;
    for id in &ids {
        let source = source_of(&api, *id).await?.filter(|source| request.caller.scope.finds(*source));
        has_foreign |= source.ok_or_else(|| unknown(*id))? != request.caller.source;
    }
    if has_foreign && request.caller.has(Right::Operate) {
        api.note("jobs_replace", format!("{} jobs", ids.len())).await?;
    }
    let replies = commit(&api, ids.into_iter().map(|job| Command::Replace { job }).collect()).await?;
    respond::json(&Marked { replaced: replies.into_iter().collect::<Result<Vec<_>, _>>()?.len() })
}
