//! The headers of published records.
//!
//! Results and events of workers are CloudEvents in binary mode, so every header is text that can be read without a
//! schema. `ce_id` is the cluster's name and the number of the journal entry. It is the same whoever publishes the
//! entry, and however often, so consumers use it to drop duplicates.
//!
//! Event types are named after the schemas, not after a domain. In `traceparent` the trace id is the job's id. So
//! nothing has to be stored for it, and all attempts and records of a job are found by an id that is known.

use ciro_base::telemetry::traces;
use ciro_domain::journal::kafka::Header;
use ciro_domain::{JobId, Timestamp};
use ciro_submission::json_format::time;

use super::form::Refused;
use crate::event_id;

/// Why a record is a stub: a code for programs, a message for people.
const ERROR_CODE: &str = "ciro.error.code";
const ERROR_MESSAGE: &str = "ciro.error.message";

/// The maximum length of the message, in characters.
const MESSAGE_CHARS: usize = 512;

/// The attributes of one event.
pub(super) struct Event<'a> {
    /// The name of the network, which is also that of the cluster.
    pub cluster: &'a str,
    pub seq: u64,
    /// Such as `job.completed`.
    pub kind: &'a str,
    pub at: Timestamp,
    pub subject: &'a str,
    pub job: Option<JobId>,
}

impl Event<'_> {
    pub fn headers(&self) -> Vec<Header> {
        let trace = self.job.map(|job| text("traceparent", &traceparent(job, self.seq)));
        let event = [
            text("ce_specversion", "1.0"),
            text("ce_id", &event_id(self.cluster, self.seq)),
            text("ce_source", &format!("/ciro/{}", self.cluster)),
            text("ce_type", &format!("ciro.{}.v1", self.kind)),
            text("ce_time", &time(self.at)),
            text("ce_subject", self.subject),
            text("content-type", "application/protobuf"),
        ];
        event.into_iter().chain(trace).collect()
    }
}

/// W3C Trace Context, version 00: the job is the trace, and its span the parent. If the job is not traced, the parent
/// is the journal entry, and the flag says "not sampled".
fn traceparent(job: JobId, seq: u64) -> String {
    traces::traceparent(job, traces::Name::Job).unwrap_or_else(|| format!("00-{}-{seq:016x}-00", hex::encode(job.0)))
}

pub(super) fn text(name: &str, value: &str) -> Header {
    Header { name: name.into(), value: Some(value.as_bytes().to_vec()) }
}

/// The headers that say why a record is only a stub.
pub(super) fn why(refused: &Refused) -> [Header; 2] {
    [text(ERROR_CODE, refused.code), text(ERROR_MESSAGE, &cut(&refused.message))]
}

/// Shortens a text for people.
pub(super) fn cut(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS).collect()
}
