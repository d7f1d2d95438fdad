//! Validation of the fields for [checkpoints](ciro_domain::jobs::checkpoints).

use ciro_domain::files::FileRef;
use ciro_domain::jobs::checkpoints::GRACE_MAX_SECS;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::TIMEOUT_MAX_SECS;
use ciro_domain::jobs::project_run::{COMMAND_MAX, Labels};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::input::{SIZE_MAX, digest};
use super::labels::label;
use super::{FieldError, Submission, integer, invalid, small};

/// The `saved` of an earlier job, or an uploaded tar archive. The first attempt finds it in `outputs`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CheckpointIn)]
pub struct CheckpointDto {
    #[schema(pattern = "^(0x)?[0-9a-fA-F]{64}$")]
    pub(super) sha256: String,
    #[schema(value_type = u64, minimum = 0, maximum = 1099511627776_u64)]
    pub(super) size: Int,
}

/// Makes the job a run, and has its labels. Needs `save_every_secs`.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RunLabels)]
pub struct RunDto {
    #[schema(min_length = 1, max_length = 255, pattern = "^[^\\x00-\\x1f\\x7f-\\x9f]*$")]
    pub(super) project: String,
    /// Only shown. It may have several lines.
    #[schema(min_length = 1, max_length = 4096)]
    pub(super) command: String,
}

impl RunDto {
    pub fn of(Labels { project, command }: &Labels) -> Self {
        Self { project: project.clone(), command: command.clone() }
    }

    fn checked(&self) -> Result<Labels, FieldError> {
        let project = label("run.project", &self.project)?.into();
        if !(1..=COMMAND_MAX).contains(&self.command.len()) {
            return Err(invalid("run.command", format!("run.command must have 1 to {COMMAND_MAX} bytes")));
        }
        Ok(Labels { project, command: self.command.clone() })
    }
}

pub(super) fn extensions(submission: &Submission) -> Result<Vec<JobExtension>, FieldError> {
    if submission.save_every_secs.is_none() {
        return Ok(vec![]);
    }
    let secs = integer("save_every_secs", submission.save_every_secs, 1..=TIMEOUT_MAX_SECS.into(), 0)?;
    let mut extensions = vec![JobExtension::SaveEverySecs(small(secs))];
    if submission.save_grace_secs.is_some() {
        let secs = integer("save_grace_secs", submission.save_grace_secs, 1..=GRACE_MAX_SECS.into(), 0)?;
        extensions.push(JobExtension::SaveGraceSecs(small(secs)));
    }
    if let Some(from) = &submission.resume_from {
        let sha256 = digest("resume_from.sha256", &from.sha256)?;
        let size = integer("resume_from.size", Some(from.size), 0..=SIZE_MAX, 0)?;
        extensions.push(JobExtension::ResumeFrom(FileRef { sha256, size }));
    }
    if let Some(run) = &submission.run {
        extensions.push(JobExtension::Run(run.checked()?.into()));
    }
    if let Some(sweep) = &submission.sweep {
        extensions.push(sweep.extension()?);
    }
    if submission.idle_timeout_secs.is_some() {
        let secs = integer("idle_timeout_secs", submission.idle_timeout_secs, 1..=TIMEOUT_MAX_SECS.into(), 0)?;
        extensions.push(JobExtension::IdleTimeoutSecs(small(secs)));
    }
    extensions.extend((submission.resumable == Some(false)).then_some(JobExtension::NotResumable));
    extensions.extend((submission.preemptible == Some(true)).then_some(JobExtension::Preemptible));
    extensions.extend((submission.confirms_fetch == Some(true)).then_some(JobExtension::ConfirmsFetch));
    Ok(extensions)
}
