//! Validation of the fields for [checkpoints](ciro_domain::checkpoints).

use ciro_domain::extension::JobExtension;
use ciro_domain::files::FileRef;
use ciro_domain::job::TIMEOUT_MAX_SECS;
use serde::Deserialize;
use utoipa::ToSchema;

use super::decode::Int;
use super::input::{SIZE_MAX, digest};
use super::{FieldError, Submission, integer, invalid, small};

/// The `saved` of an earlier job, or an uploaded tar archive. The first attempt finds it in `outputs`.
#[derive(Clone, Debug, Deserialize, ToSchema)]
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
        let stray = |_| Err(invalid("resume_from", "resume_from needs save_every_secs".to_owned()));
        return submission.resume_from.as_ref().map_or(Ok(vec![]), stray);
    }
    let conflicts = [
        ("redundancy", submission.redundancy.is_some_and(|runs| runs.0 > 1)),
        ("check", submission.check.is_some()),
        ("metered: false", submission.metered == Some(false)),
        ("outputs: false", submission.outputs == Some(false)),
    ];
    if let Some((field, _)) = conflicts.into_iter().find(|(_, is_given)| *is_given) {
        return Err(invalid("save_every_secs", format!("save_every_secs cannot be combined with {field}")));
    }
    let secs = integer("save_every_secs", submission.save_every_secs, 1..=TIMEOUT_MAX_SECS.into(), 0)?;
    let mut extensions = vec![JobExtension::SaveEverySecs(small(secs))];
    if let Some(from) = &submission.resume_from {
        let sha256 = digest("resume_from.sha256", &from.sha256)?;
        let size = integer("resume_from.size", Some(from.size), 0..=SIZE_MAX, 0)?;
        extensions.push(JobExtension::ResumeFrom(FileRef { sha256, size }));
    }
    Ok(extensions)
}
