//! What clients and workers send about a job: its submission, and the result or the failure of an attempt.

use serde::{Deserialize, Serialize};

use super::job::{JobSpec, Source};
use crate::{Digest, JobId, WorkerId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submit {
    pub id: JobId,
    pub spec: JobSpec,
    /// The bytes of an inline input. `spec.input` has their digest and size.
    #[serde(with = "serde_bytes")]
    pub payload: Option<Vec<u8>>,
    pub fingerprint: Digest,
    pub source: Source,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Complete {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    #[serde(with = "serde_bytes")]
    pub output: Vec<u8>,
    /// Size of an output that the worker keeps; `output` is empty then. 0 if `output` has all of it.
    pub kept_size: u64,
    pub output_sha256: Digest,
    pub exit_code: i32,
    pub duration_ms: u64,
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
}

impl Complete {
    /// Size of the output, whether it is inline or kept by the worker.
    pub fn output_size(&self) -> u64 {
        self.kept_size.max(u64::try_from(self.output.len()).unwrap_or(u64::MAX))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fail {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    pub code: String,
    pub detail: String,
    pub retryable: bool,
}
