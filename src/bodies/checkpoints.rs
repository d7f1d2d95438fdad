//! A job's checkpoints, as the job shows them.

use ciro_domain::Job;
use ciro_domain::jobs::checkpoints::Checkpoint;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::json_format;

/// A tar archive that the job's client gets with GET /files/{sha256}. No worker has signed it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Checkpoint)]
pub struct CheckpointBody {
    pub sha256: String,
    pub size: u64,
    /// 0 for the job's `resume_from`.
    pub attempt: u32,
    #[schema(format = DateTime)]
    pub saved_at: String,
    /// The files that it lacks or has in an earlier version, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub left_out: Option<String>,
    /// Present if it has the files of a program that has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub r#final: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SaveFailure)]
pub struct FailureBody {
    pub attempt: u32,
    #[schema(format = DateTime)]
    pub at: String,
    /// The cause, and what helps.
    pub detail: String,
    /// Present if it was the last save of a run's attempt. Neither the checkpoint nor a result has all its files then.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub kept: Option<KeptBody>,
}

/// The archive of the failed save. Its worker has it, and the job's client gets it with GET /jobs/{id}/kept.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = KeptSave)]
pub struct KeptBody {
    pub sha256: String,
    pub size: u64,
}

impl CheckpointBody {
    fn of(job: &Job, checkpoint: &Checkpoint) -> Self {
        let gap = job.spec.save_notes().and_then(|notes| notes.gap_of(checkpoint.id()));
        Self {
            sha256: checkpoint.file.sha256.to_string(),
            size: checkpoint.file.size,
            attempt: checkpoint.attempt,
            saved_at: json_format::time(checkpoint.at),
            left_out: gap.map(|gap| gap.names.clone()),
            r#final: job.is_final_checkpoint(checkpoint).then_some(true),
        }
    }
}

pub fn saved(job: &Job) -> Option<CheckpointBody> {
    let given = |file| Checkpoint { attempt: 0, number: 0, file, at: job.submitted_at, is_suspect: false };
    let checkpoint = job.saved().copied().or(job.spec.resume_from().map(given))?;
    Some(CheckpointBody::of(job, &checkpoint))
}

pub fn given_up(job: &Job) -> Option<Vec<CheckpointBody>> {
    unless_empty(job.spec.given_up_checkpoints().map(|it| CheckpointBody::of(job, it)).collect())
}

pub fn failure(job: &Job) -> Option<FailureBody> {
    let failure = job.spec.save_notes()?.failure.as_ref()?;
    let unsaved = job.spec.unsaved();
    Some(FailureBody {
        attempt: failure.of.0,
        at: json_format::time(failure.at),
        detail: failure.why.clone(),
        last: unsaved.map(|_| true),
        kept: unsaved.and_then(|it| it.kept).map(|file| KeptBody { sha256: file.sha256.to_string(), size: file.size }),
    })
}

pub fn warnings(job: &Job) -> Option<Vec<String>> {
    unless_empty(job.checkpoint_warnings())
}

/// The warnings that bear on the result of a completed job.
pub fn warnings_on_result(job: &Job) -> Option<Vec<String>> {
    let rest = "the result is too large for all outputs, and the job's checkpoint has them: use `job result --saved`";
    unless_empty(job.used_gaps().chain(job.has_final_checkpoint().then(|| rest.to_owned())).collect())
}

fn unless_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    Some(items).filter(|items| !items.is_empty())
}
