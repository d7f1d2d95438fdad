//! A job's checkpoints, as the job shows them.

use ciro_domain::files::FileRef;
use ciro_domain::jobs::checkpoints::Checkpoint;
use ciro_domain::jobs::project_run::last_save::{LastSave, Place};
use ciro_domain::{Job, State};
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
    /// Present if it is the last save of a run's attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last: Option<bool>,
}

/// What the directory of a run had at the end of an attempt. Only the job's client gets this tar archive.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LastSave)]
pub struct LastSaveBody {
    pub sha256: String,
    pub size: u64,
    pub attempt: u32,
    #[schema(format = DateTime)]
    pub saved_at: String,
    /// False if a file may be half written.
    pub whole: bool,
    /// cluster: GET /files/{sha256} has it. worker: GET /jobs/{id}/kept has it.
    #[schema(pattern = "^(cluster|worker|gone)$")]
    pub place: String,
    /// The worker's name, or else its id.
    pub worker: String,
    /// Why the cluster has not stored it, or why it is gone. Null while it is on its way, and once it is stored.
    pub detail: Option<String>,
    /// The whole save before one that is not whole.
    pub earlier: Option<CheckpointBody>,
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
            last: job.spec.last_saves().iter().any(|save| save.offer.file == checkpoint.file).then_some(true),
        }
    }

    fn of_last_save(job: &Job, LastSave { offer, at, .. }: &LastSave) -> Self {
        let checkpoint = Checkpoint { attempt: offer.attempt, number: 0, file: offer.file, at: *at, is_suspect: false };
        Self { r#final: offer.is_final.then_some(true), ..Self::of(job, &checkpoint) }
    }
}

impl KeptBody {
    fn of(file: FileRef) -> Self {
        Self { sha256: file.sha256.to_string(), size: file.size }
    }
}

/// A run that has ended shows a last save that is no checkpoint if it has no other save, or if its program has succeeded.
pub fn saved(job: &Job) -> Option<CheckpointBody> {
    let stored = job.spec.last_saves().iter().rfind(|save| save.place == Place::Stored);
    match stored.filter(|save| job.state.is_final() && (job.saved().is_none() || save.offer.is_final)) {
        Some(save) => Some(CheckpointBody::of_last_save(job, save)),
        None => whole_save(job),
    }
}

fn whole_save(job: &Job) -> Option<CheckpointBody> {
    let given = |file| Checkpoint { attempt: 0, number: 0, file, at: job.submitted_at, is_suspect: false };
    let checkpoint = job.saved().copied().or(job.spec.resume_from().map(given))?;
    Some(CheckpointBody::of(job, &checkpoint))
}

pub fn last_saves(state: &State, job: &Job) -> Option<Vec<LastSaveBody>> {
    unless_empty(job.spec.last_saves().iter().filter_map(|save| last_save(state, job, save)).collect())
}

fn last_save(state: &State, job: &Job, LastSave { offer, at, place }: &LastSave) -> Option<LastSaveBody> {
    let (place, detail) = match place {
        Place::Checkpoint => return None,
        Place::Stored => ("cluster", None),
        Place::Arriving(_) => ("worker", None),
        Place::Kept(why) => ("worker", Some(why.clone())),
        Place::Gone(why) => ("gone", Some(why.clone())),
    };
    Some(LastSaveBody {
        sha256: offer.file.sha256.to_string(),
        size: offer.file.size,
        attempt: offer.attempt,
        saved_at: json_format::time(*at),
        whole: offer.is_whole,
        place: place.to_owned(),
        worker: state.worker_label(offer.worker),
        detail,
        earlier: whole_save(job).filter(|whole| !offer.is_whole && whole.attempt <= offer.attempt),
    })
}

pub fn given_up(job: &Job) -> Option<Vec<CheckpointBody>> {
    unless_empty(job.spec.given_up_checkpoints().map(|it| CheckpointBody::of(job, it)).collect())
}

pub fn failure(job: &Job) -> Option<FailureBody> {
    if let Some(LastSave { offer, at, place: Place::Kept(why) }) = job.spec.last_save(job.attempt) {
        // As in `saved`.
        let is_best = offer.is_whole || offer.is_final || job.saved().is_none();
        let kept = is_best.then(|| KeptBody::of(offer.file));
        let at = json_format::time(*at);
        return Some(FailureBody { attempt: offer.attempt, at, detail: why.clone(), last: Some(true), kept });
    }
    let failure = job.spec.save_notes()?.failure.as_ref()?;
    let unsaved = job.spec.unsaved();
    Some(FailureBody {
        attempt: failure.of.0,
        at: json_format::time(failure.at),
        detail: failure.why.clone(),
        last: unsaved.map(|_| true),
        kept: unsaved.and_then(|it| it.kept).map(KeptBody::of),
    })
}

pub fn warnings(job: &Job) -> Option<Vec<String>> {
    unless_empty(job.checkpoint_warnings())
}

/// The warnings that bear on the result of a completed job.
pub fn warnings_on_result(job: &Job) -> Option<Vec<String>> {
    let rest = "the result is too large for all outputs, and the job's checkpoint has them: use `job result --saved`";
    let is_result = job.outcome.as_ref().is_some_and(|outcome| job.has_saved_archive(outcome.output_sha256));
    let has_more = job.has_final_checkpoint() && !is_result;
    unless_empty(job.used_gaps().chain(has_more.then(|| rest.to_owned())).collect())
}

fn unless_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    Some(items).filter(|items| !items.is_empty())
}
