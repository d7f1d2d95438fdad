//! `POST /jobs/{id}/rerun`: submits a completed job again, for other workers than those whose result counts.
//!
//! The new job's id follows from the old one's, so a repeated request makes no second job. A parent that has been
//! submitted again in this way is replaced by its new job, so a caller submits parents first.

use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::{Command, Digest, Job, JobId, JobSpec, State};
use ciro_submission::JOB_NAME_MAX;
use warp::reply::Response;

use super::admission::admit;
use super::read::{read_job, read_result};
use super::submit::{commit, created, note_change};
use crate::access::{Need, Payer, Prepaid};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, respond};
use ciro_bodies::job::JobBody;

/// `refusals` are those of any submission.
pub(super) fn route(refusals: &[Code]) -> Route {
    Route::post(Need::ChangeJobs, "/jobs/{id}/rerun", "Run a completed job again on other workers", rerun)
        .param(Param::new("tag", Kind::Text(64), "The only tag of the new job; by default rerun."))
        .param(Param::new("name", Kind::Text(JOB_NAME_MAX), "The name of the new job; by default that of the old one."))
        .answers::<JobBody>(201, "The new job. It has no deadline, and is paid for like any other")
        .answers::<JobBody>(200, "The job that an earlier request has made")
        .located()
        .write()
        .problems(refusals)
        .problems(&[
            Code::InvalidField,
            Code::UnknownJob,
            Code::NotFinished,
            Code::NoResult,
            Code::UnavailableField,
            Code::JobIsCheck,
        ])
}

async fn rerun(api: Api, request: Request) -> Result<Response, Problem> {
    let old = request.job()?;
    let caller = &request.caller;
    let tag = request.text("tag").unwrap_or("rerun");
    let mut submit = read_result(&api, old, |state, job, _| submission(state, job, tag)).await??;
    api.client().read(|state| {
        let exists = |id: &JobId| state.job(*id).is_some() || state.remembers(*id);
        submit.spec.replace_parents(|parent| Some(id_of_rerun(parent)).filter(exists).unwrap_or(parent));
    });
    if let Some(name) = request.text("name") {
        if name.len() > JOB_NAME_MAX || name.contains(char::is_control) {
            let detail = format!("name must have at most {JOB_NAME_MAX} bytes, without control characters");
            return Err(Problem::new(Code::InvalidField, detail).field("name"));
        }
        submit.spec.set_extension(JobExtension::Name(name.into()));
    }
    if caller.needs_trusted_workers(&api) {
        submit.spec.require_trusted();
    }
    Prepaid::of(&api, caller).map_or(Ok(()), |prepaid| prepaid.mark(&mut submit.spec))?;
    Payer::of(&api, caller).map_or(Ok(()), |payer| payer.check(&submit.spec))?;
    note_change(&api, "job_rerun", old, caller).await?;
    let id = submit.id;
    let _permit = admit(&api, caller, 1)?;
    let is_new = created(commit(&api, vec![Command::Submit(submit.into())]).await?.remove(0))?;
    let body = read_job(&api, id, JobBody::of).await?.for_caller(caller);
    respond::created_or_ok(is_new, &format!("/jobs/{id}"), &body)
}

fn id_of_rerun(job: JobId) -> JobId {
    JobId::from_key("rerun", &job.to_string())
}

fn submission(state: &State, job: &Job, tag: &str) -> Result<Submit, Problem> {
    let spec = spec_for_others(job, tag);
    if job.spec.check_of().is_some() {
        return Err(Problem::new(Code::JobIsCheck, format!("job {} is a check, which cannot run again", job.id)));
    }
    let is_inline = spec.input.uri.is_none();
    let payload = state.payload(job.id).map(|bytes| bytes.to_vec());
    let choice = spec.workers().cloned().unwrap_or_default();
    let obstacle = if job.source == Source::Chain {
        "its payment on chain is spent"
    } else if is_inline && payload.is_none() && spec.input.size > 0 {
        "its input is not kept"
    } else if !choice.only.is_empty() && choice.only.iter().all(|worker| choice.except.contains(worker)) {
        "it names no other worker"
    } else {
        let id = id_of_rerun(job.id);
        let payload = is_inline.then(|| payload.unwrap_or_default());
        return Ok(Submit { id, spec, payload, fingerprint: Digest::of(&id.0), source: job.source });
    };
    let detail = format!("job {} cannot run again: {obstacle}", job.id);
    Err(Problem::new(Code::UnavailableField, detail).hint("Submit it as a new job, with requirements.workers.except."))
}

fn spec_for_others(job: &Job, tag: &str) -> JobSpec {
    let mut spec = JobSpec { deadline: None, tags: vec![tag.to_owned()], ..job.spec.as_submitted() };
    spec.remove_extensions(JobExtension::is_of_map);
    let mut choice = spec.workers().cloned().unwrap_or_default();
    // The result also rests on the checkpoints that were paid for.
    choice.except.extend(job.bill().iter().flat_map(|bill| &bill.lines).map(|line| line.attempt.award.worker));
    choice.except.sort_unstable();
    choice.except.dedup();
    spec.set_extension(JobExtension::Workers(choice.into()));
    spec
}
