//! Validation of the fields for [checkpoints](ciro_domain::checkpoints).

use ciro_domain::checkpoints::GRACE_MAX_SECS;
use ciro_domain::extension::JobExtension;
use ciro_domain::files::FileRef;
use ciro_domain::job::TIMEOUT_MAX_SECS;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::input::{SIZE_MAX, digest};
use super::{FieldError, Submission, integer, small};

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
    Ok(extensions)
}
