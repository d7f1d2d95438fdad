//! The files of runs that wait for their clients: their list, the confirmation of a fetch, and their removal.
//!
//! See [`ciro_domain::jobs::project_run::unfetched`].

use ciro_bodies::job::JobBody;
use ciro_bodies::run_files::{RunFiles, RunFilesList};
use ciro_domain::files::{FileCommand, Owner};
use ciro_domain::jobs::project_run::unfetched::{CONFIRMED_MAX, Release};
use ciro_domain::{Digest, JobId, State};
use serde::Deserialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::read::read_job;
use super::submit::note_change;
use crate::access::{Need, Scope};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, respond};

/// The runs in one answer.
const LISTED_MAX: usize = 1_000;
const BODY_MAX: usize = 16 << 10;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FetchedArchives {
    /// The digests in `saved`, `last_saves` and `save_failure.kept`, and that of the result.
    #[schema(max_items = 131, value_type = Vec<String>)]
    sha256: Vec<Digest>,
}

pub fn routes() -> Vec<Route> {
    let problems = [Code::UnknownJob, Code::NotFinished, Code::UnknownFile, Code::UnavailableField];
    vec![
        Route::get(Need::SeeJobs, "/files/runs", "List the runs whose files wait for their clients", list)
            .fresh()
            .answers::<RunFilesList>(200, "At most 1 000 runs, the largest first"),
        Route::post(Need::ChangeJobs, "/jobs/{id}/fetched", "Confirm that a run's files are unpacked", confirm)
            .takes::<FetchedArchives>(true, BODY_MAX)
            .answers::<JobBody>(200, "The job. Its files_fetched stays false if it has a further archive")
            .write()
            .problems(&problems),
        Route::delete(Need::ChangeJobs, "/jobs/{id}/files", "Remove the files of a run that has ended", remove)
            .answers::<JobBody>(200, "The job")
            .write()
            .problems(&problems),
    ]
}

async fn list(api: Api, request: Request) -> Result<Response, Problem> {
    let state = api.client().view();
    let own = Owner::of(request.caller.source);
    let only = (request.caller.scope != Scope::All).then_some(own);
    let listed = move || {
        let mut runs = Vec::from_iter(state.pinned_runs(only).filter_map(|job| RunFiles::of(&state, job)));
        runs.sort_by_key(|run| std::cmp::Reverse(run.stored_bytes.saturating_add(run.kept_bytes)));
        runs.truncate(LISTED_MAX);
        let refusal = state.room_for_run(own).err().map(|refusal| refusal.to_string());
        respond::json(&RunFilesList { runs, max_unfetched_bytes: state.unfetched_bytes_max(), refusal })
    };
    api.run_blocking(listed).await?
}

async fn confirm(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    let FetchedArchives { sha256 } = decode::json(&request.body)?;
    if sha256.len() > CONFIRMED_MAX {
        return Err(Problem::new(Code::InvalidField, format!("sha256 may have {CONFIRMED_MAX} items")).field("sha256"));
    }
    // Nobody else can download the files.
    if read_job(&api, id, |_, job| Owner::of(job.source)).await? != Owner::of(request.caller.source) {
        return Err(Problem::new(Code::UnknownFile, format!("job {id} has no files of this client")));
    }
    release(&api, &request, id, Release::Fetched(sha256.into())).await
}

async fn remove(api: Api, request: Request) -> Result<Response, Problem> {
    let id = request.job()?;
    note_change(&api, "run_files_remove", id, &request.caller).await?;
    release(&api, &request, id, Release::Removed).await
}

async fn release(api: &Api, request: &Request, id: JobId, release: Release) -> Result<Response, Problem> {
    api.client().wait_linearizable(api.limits().read_deadline).await?;
    if !api.client().read(State::keeps_files_of_runs) {
        return Err(Problem::new(Code::UnavailableField, ciro_domain::basics::feature_level::needs(9)));
    }
    let (is_run, state) = read_job(api, id, |_, job| (job.spec.is_run(), job.state)).await?;
    if !is_run {
        return Err(Problem::new(Code::UnknownFile, format!("job {id} is no run")).hint("Use `file remove`."));
    } else if !state.is_final() {
        let problem = Problem::new(Code::NotFinished, format!("the run is {}", state.as_str()));
        return Err(problem.hint("Wait for its end, or cancel it."));
    }
    // A run that has left memory holds no files.
    if api.client().read(|state| state.job(id).is_some()) {
        api.write(FileCommand::ReleaseRun { job: id, release }.into()).await?;
    }
    respond::json(&read_job(api, id, JobBody::of).await?.for_caller(&request.caller))
}
