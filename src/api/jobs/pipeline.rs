//! `GET /jobs/{id}/pipeline`: the jobs in memory that are connected to one job by `after`, grouped into stages.
//!
//! A stage is the jobs of one type at one level. A job's level is above those of its parents. A deeper pipeline than
//! [`LEVELS_MAX`] has several steps in each level, so the answer stays small for any shape.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::jobs::dependencies::PARENT_FAILED;
use ciro_domain::{Job, JobId, JobState, State};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::read::with_job;
use crate::access::{Need, Scope};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};
use ciro_bodies::job_error::ErrorBody;

const LEVELS_MAX: usize = 12;
const STAGES_MAX: usize = 200;
const LISTED_MAX: usize = 10;

pub(super) fn route() -> Route {
    Route::get(Need::SeeJobs, "/jobs/{id}/pipeline", "Get the pipeline that a job is part of", get)
        .fresh()
        .answers::<Pipeline>(200, "The stages, and the job's relatives. Only jobs in memory are included")
        .problems(&[Code::UnknownJob, Code::ArchiveDamaged])
}

#[derive(Serialize, ToSchema)]
struct Pipeline {
    jobs: usize,
    /// At most 200, by level and type.
    stages: Vec<PipelineStage>,
    /// The ancestors whose own failure or cancellation has failed the job.
    causes: Relatives,
    parents: Relatives,
    children: Relatives,
}

#[derive(Default, Serialize, ToSchema)]
struct PipelineStage {
    level: usize,
    r#type: String,
    /// Its jobs by state.
    counts: BTreeMap<&'static str, usize>,
    /// The positions of the stages that it waits for.
    after: BTreeSet<usize>,
    has_this_job: bool,
}

#[derive(Serialize, ToSchema)]
struct Relatives {
    count: usize,
    /// At most 10, the failed ones first.
    jobs: Vec<Relative>,
}

#[derive(Serialize, ToSchema)]
struct Relative {
    #[schema(format = "uuid")]
    id: String,
    name: Option<String>,
    r#type: String,
    state: &'static str,
    error: Option<ErrorBody>,
}

impl Relatives {
    fn of<'a>(jobs: impl Iterator<Item = &'a Job>) -> Self {
        let mut jobs: Vec<&Job> = jobs.collect();
        jobs.sort_by_key(|job| (!is_broken(job), job.state.is_final(), job.spec.name()));
        let listed = jobs.iter().take(LISTED_MAX).map(|job| Relative {
            id: job.id.to_string(),
            name: job.spec.name().map(str::to_owned),
            r#type: job.spec.kind.clone(),
            state: job.state.as_str(),
            error: job.error.as_deref().map(ErrorBody::of),
        });
        Self { count: jobs.len(), jobs: listed.collect() }
    }
}

fn is_broken(job: &Job) -> bool {
    matches!(job.state, JobState::Failed | JobState::Cancelled)
}

fn has_failed_with_parent(job: &Job) -> bool {
    job.state == JobState::Failed && job.error.as_ref().is_some_and(|error| error.code == PARENT_FAILED)
}

/// The edges between the jobs that a caller may see.
pub(super) struct Graph<'a> {
    state: &'a State,
    scope: Scope,
    /// The state has only the children that still depend on a parent.
    children: BTreeMap<JobId, Vec<&'a Job>>,
}

impl<'a> Graph<'a> {
    pub fn of(state: &'a State, scope: Scope) -> Self {
        let mut children: BTreeMap<JobId, Vec<&Job>> = BTreeMap::new();
        for job in state.jobs_after(None).filter(|job| scope.finds(job.source) && job.spec.check_of().is_none()) {
            job.spec.parents().iter().for_each(|parent| children.entry(*parent).or_default().push(job));
        }
        Self { state, scope, children }
    }

    fn job(&self, id: JobId) -> Option<&'a Job> {
        self.state.job(id).filter(|job| self.scope.finds(job.source)).map(AsRef::as_ref)
    }

    fn parents(&self, id: JobId) -> impl Iterator<Item = &'a Job> {
        self.job(id).into_iter().flat_map(|job| job.spec.parents()).filter_map(|parent| self.job(*parent))
    }

    fn children(&self, id: JobId) -> impl Iterator<Item = &'a Job> {
        self.children.get(&id).into_iter().flatten().copied()
    }

    /// The job `from`, and all that `next` leads to.
    fn reach(&self, from: JobId, next: impl Fn(&'a Job) -> Vec<&'a Job>) -> BTreeMap<JobId, &'a Job> {
        let (mut found, mut open) = (BTreeMap::new(), Vec::from_iter(self.job(from)));
        while let Some(job) = open.pop() {
            if found.insert(job.id, job).is_none() {
                open.extend(next(job));
            }
        }
        found
    }

    /// The level of each job in the pipeline of `id`.
    pub fn levels(&self, id: JobId) -> BTreeMap<JobId, usize> {
        let all = self.reach(id, |job| self.parents(job.id).chain(self.children(job.id)).collect());
        let mut awaited: BTreeMap<JobId, usize> = all.into_keys().map(|id| (id, self.parents(id).count())).collect();
        let mut step: Vec<JobId> = awaited.iter().filter(|(_, parents)| **parents == 0).map(|(id, _)| *id).collect();
        let (mut depths, mut steps) = (Vec::new(), 0);
        while !step.is_empty() {
            for id in std::mem::take(&mut step) {
                depths.push((id, steps));
                for child in self.children(id) {
                    let parents = awaited.entry(child.id).or_insert(1);
                    *parents -= 1;
                    step.extend((*parents == 0).then_some(child.id));
                }
            }
            steps += 1;
        }
        depths.into_iter().map(|(id, depth)| (id, depth * steps.min(LEVELS_MAX) / steps)).collect()
    }

    fn stages(&self, id: JobId, levels: &BTreeMap<JobId, usize>) -> Vec<PipelineStage> {
        let key = |job: &'a Job| Some((*levels.get(&job.id)?, job.spec.kind.as_str()));
        let jobs = || levels.keys().filter_map(|id| self.job(*id));
        let keys: Vec<_> = jobs().filter_map(key).collect::<BTreeSet<_>>().into_iter().take(STAGES_MAX).collect();
        let position = |job| keys.binary_search(&key(job)?).ok();
        let empty = |(level, kind): &(usize, &str)| PipelineStage {
            level: *level,
            r#type: (*kind).to_owned(),
            ..Default::default()
        };
        let mut stages: Vec<PipelineStage> = keys.iter().map(empty).collect();
        for (job, own) in jobs().filter_map(|job| Some((job, position(job)?))) {
            let stage = &mut stages[own];
            *stage.counts.entry(job.state.as_str()).or_default() += 1;
            stage.after.extend(self.parents(job.id).filter_map(position).filter(|other| keys[*other].0 < keys[own].0));
            stage.has_this_job |= job.id == id;
        }
        stages
    }

    fn pipeline(&self, id: JobId) -> Pipeline {
        let is_fatal =
            |job: &Job, parent: &Job| has_failed_with_parent(job) && job.spec.fails_with(parent.id, Some(parent.state));
        let broken = self.reach(id, |job| self.parents(job.id).filter(|parent| is_fatal(job, parent)).collect());
        let levels = self.levels(id);
        Pipeline {
            jobs: levels.len(),
            stages: self.stages(id, &levels),
            causes: Relatives::of(broken.into_values().filter(|job| job.id != id && !has_failed_with_parent(job))),
            parents: Relatives::of(self.parents(id)),
            children: Relatives::of(self.children(id)),
        }
    }
}

async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (id, client) = (request.job()?, api.client().clone());
    api.run_blocking(move || {
        let state = with_job(&client.view(), &client, id)?;
        respond::json(&Graph::of(&state, request.caller.scope).pipeline(id))
    })
    .await?
}
