//! Results as clients see them.

use ciro_domain::State;
use ciro_domain::jobs::job::{Job, Outcome};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::bill;
use crate::json_format;

/// The result of a completed job.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobResult)]
pub struct ResultBody {
    #[schema(format = "uuid")]
    pub job_id: String,
    pub attempt: u32,
    pub worker_id: String,
    /// The output in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, content_encoding = "base64")]
    pub output: Option<String>,
    /// In place of `output` if that is large. GET /jobs/{id}/output downloads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub output_ref: Option<OutputRef>,
    pub output_sha256: String,
    pub exit_code: i32,
    pub duration_ms: u64,
    /// The worker's ed25519 signature in base64.
    #[schema(content_encoding = "base64")]
    pub signature: String,
    /// The worker's ed25519 key in base64.
    #[schema(content_encoding = "base64")]
    pub worker_public_key: String,
    /// Of a checked job: passed, trusted, or unchecked if its batch was not repeatable.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check_state: Option<String>,
    /// As in the job: its timeout, if it has paid hourly prices for all of it, and used at most a tenth.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub paid_for_ms: Option<u64>,
    /// As in the job, unless it is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub owed: Option<String>,
    /// As in the job: the part of a small `owed` that comes from rounding up.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub rounding: Option<f64>,
    /// Only if a stranger has billed the job by time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub billed_by_stranger: Option<bill::ExposureBody>,
    /// As sentences: the files that a used checkpoint lacked, and whether the last one has more than this result.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub checkpoint_warnings: Option<Vec<String>>,
    /// Only if the worker says that the Python calls of this attempt have printed nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub log_is_empty: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OutputRef {
    pub sha256: String,
    /// In bytes.
    pub size: u64,
    /// False: only the worker has it, because its time is over or the store had no room.
    pub stored: bool,
}

impl ResultBody {
    pub fn of(state: &State, job: &Job, outcome: &Outcome) -> Self {
        let output = state.output(job.id).map(|output| json_format::base64(output));
        let reference = || OutputRef {
            sha256: outcome.output_sha256.to_string(),
            size: outcome.output_size,
            stored: state.stored_output(job).is_some(),
        };
        Self {
            job_id: job.id.to_string(),
            attempt: outcome.attempt,
            worker_id: outcome.worker.to_string(),
            check_state: job.check_state().map(str::to_owned),
            paid_for_ms: bill::paid_for_ms(state, job),
            owed: state.cost(job).filter(|owed| owed.0 > 0).map(|owed| owed.to_string()),
            rounding: bill::rounding(state, job),
            billed_by_stranger: bill::ExposureBody::of(job).filter(|_| !state.is_free(job)),
            checkpoint_warnings: super::checkpoints::warnings_on_result(job),
            log_is_empty: job.has_empty_log().then_some(true),
            output_ref: output.is_none().then(reference),
            output,
            output_sha256: outcome.output_sha256.to_string(),
            exit_code: outcome.exit_code,
            duration_ms: outcome.duration_ms,
            signature: json_format::base64(&outcome.signature),
            worker_public_key: json_format::base64(&outcome.worker.0),
        }
    }
}
