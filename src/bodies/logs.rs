//! The parts of a job's log, and its progress.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A part of one stream of a log.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LogPart)]
pub struct PartBody {
    /// Null while a job with redundancy runs.
    pub attempt: Option<u32>,
    #[schema(pattern = "^(stdout|stderr|merged)$")]
    pub stream: String,
    /// Offset of `data`. Above the requested one if the worker has dropped the bytes in between.
    pub offset: u64,
    #[schema(content_encoding = "base64")]
    pub data: String,
    /// The offset for the next request.
    pub next_offset: u64,
    /// Bytes printed so far.
    pub size: u64,
    /// Whether the attempt has ended and this is its last part.
    pub ended: bool,
    /// Whether this stream becomes the job's output. Known with its first byte.
    pub is_result: bool,
}

/// A `progress` event of `GET /events?job=`. It has no number and is not repeated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProgressEvent {
    pub job_id: String,
    pub attempt: u32,
    /// From 0 to 1.
    pub progress: Option<f64>,
    pub message: String,
}
