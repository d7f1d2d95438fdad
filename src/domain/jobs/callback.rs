//! Callbacks that are waiting for delivery.
//!
//! When a job with a callback URL ends, a [`PendingCallback`] is stored with everything that the receiver is told,
//! so that it outlives the job. The leader posts it and logs the outcome; until then it waits here, across changes
//! of leader. Callbacks are not a sink with a journal cursor, because one receiver that is down for an hour would
//! hold up the cursor, and with it the journal, for all others.
//!
//! Invariants
//!
//! * A callback's number is that of the journal entry of the job's end. It never changes. A job that is retried and
//!   ends again has a new callback.
//! * Callbacks are limited in number and bytes, per receiver and in total. At a limit the oldest is given up with
//!   the code [`OVERFLOW`]. A slow receiver never causes a submission to be refused, or a job to be kept.
//!
//! Absent: the time of the next try, which is local to the leader.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::basics::cow_map::{Map, Set};
use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::job::{JobError, JobState};
use crate::jobs::project_run::sweep::Tally;

/// Maximum size of an output that a callback includes. For larger ones it has only the digest.
pub const OUTPUT_MAX: usize = 4 << 10;

/// Maximum length of an error's detail, in bytes.
pub const DETAIL_MAX: usize = 1 << 10;

/// Code of a callback that was given up because too many were waiting.
pub const OVERFLOW: &str = "too_many_waiting";

/// Bytes that a callback counts for, with its subject, and besides its other texts.
const NOTICE_BYTES: usize = 512;

/// The data that a receiver gets about the end of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingCallback {
    /// Number of the journal entry of the job's end.
    pub event: u64,
    pub url: Box<str>,
    pub job: JobId,
    pub kind: String,
    pub tags: Vec<String>,
    /// A final state.
    pub state: JobState,
    pub attempt: u32,
    /// `None`: the job ended without a worker.
    pub worker: Option<WorkerId>,
    pub submitted_at: Timestamp,
    pub ended_at: Timestamp,
    /// Only for a completed job.
    pub result: Option<ResultSummary>,
    /// Only for a job that did not complete.
    pub error: Option<JobError>,
    /// From feature level 9 on. Snapshots have it in a section of its own.
    #[serde(skip)]
    pub subject: Option<Subject>,
}

/// The job, run or sweep that has ended, with its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    Job(String),
    Run(String),
    Sweep(String, Tally),
}

/// The result of a completed job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultSummary {
    pub output_sha256: Digest,
    pub output_size: u64,
    /// The whole output, if it is small and inline.
    #[serde(with = "serde_bytes")]
    pub output: Option<Vec<u8>>,
    pub exit_code: i32,
    pub duration_ms: u64,
}

/// The outcome of a callback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallbackOutcome {
    /// The receiver accepted it.
    Delivered { tries: u32 },
    /// It is not tried any more.
    GivenUp {
        tries: u32,
        /// Code of the last error.
        code: Box<str>,
    },
}

/// The callback as recorded in its job, from the job's end on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Callback {
    /// The callback's number.
    pub event: u64,
    /// When it was created, delivered or given up.
    pub at: Timestamp,
    /// `None` while it is waiting.
    pub called: Option<CallbackOutcome>,
}

impl PendingCallback {
    /// Host and port of the URL.
    pub fn receiver(&self) -> &str {
        receiver(&self.url)
    }

    /// Size in bytes.
    pub fn size(&self) -> usize {
        let output = self.result.as_ref().and_then(|result| result.output.as_ref()).map_or(0, Vec::len);
        let error = self.error.as_ref().map_or(0, |error| error.code.len() + error.detail.len());
        let tags: usize = self.tags.iter().map(|tag| tag.len() + size_of::<String>()).sum();
        NOTICE_BYTES + 2 * self.receiver().len() + self.url.len() + self.kind.len() + tags + output + error
    }
}

/// The part of a URL between scheme and path.
fn receiver(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split(['/', '?', '#']).next().unwrap_or(rest)
}

/// All waiting callbacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Callbacks {
    waiting: Map<u64, Arc<PendingCallback>>,
    /// The same by receiver, oldest first.
    lines: Set<(Box<str>, u64)>,
    /// Number of waiting callbacks by receiver.
    counts: Map<Box<str>, usize>,
    bytes: usize,
}

impl Callbacks {
    pub fn notice(&self, event: u64) -> Option<&Arc<PendingCallback>> {
        self.waiting.get(&event)
    }

    /// Callbacks after this number, oldest first.
    pub fn after(&self, event: u64) -> impl Iterator<Item = &Arc<PendingCallback>> {
        self.waiting.after(Some(event)).map(|(_, notice)| notice)
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of receivers with waiting callbacks.
    pub fn receivers(&self) -> usize {
        self.counts.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn from_parts(waiting: Map<u64, Arc<PendingCallback>>) -> Self {
        let mut callbacks = Self::default();
        waiting.iter().for_each(|(_, notice)| callbacks.add(Arc::clone(notice)));
        callbacks
    }

    pub(crate) fn subjects(&self) -> impl Iterator<Item = (u64, &Subject)> {
        self.iter().filter_map(|notice| Some((notice.event, notice.subject.as_ref()?)))
    }

    /// `None` if no such callback waits.
    pub(crate) fn set_subject(&mut self, event: u64, subject: Subject) -> Option<()> {
        Arc::make_mut(self.waiting.get_mut(&event)?).subject = Some(subject);
        Some(())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<PendingCallback>> {
        self.waiting.iter().map(|(_, notice)| notice)
    }

    pub(crate) fn add(&mut self, notice: Arc<PendingCallback>) {
        let receiver: Box<str> = notice.receiver().into();
        self.bytes += notice.size();
        self.lines.add((receiver.clone(), notice.event));
        match self.counts.get_mut(&receiver) {
            Some(count) => *count += 1,
            None => drop(self.counts.insert(receiver, 1)),
        }
        self.waiting.insert(notice.event, notice);
    }

    pub(crate) fn remove(&mut self, event: u64) -> Option<Arc<PendingCallback>> {
        let notice = self.waiting.remove(&event)?;
        let receiver: Box<str> = notice.receiver().into();
        self.bytes -= notice.size();
        if self.counts.get(&receiver).is_some_and(|count| *count <= 1) {
            self.counts.remove(&receiver);
        } else if let Some(count) = self.counts.get_mut(&receiver) {
            *count -= 1;
        }
        self.lines.remove(&(receiver, event));
        Some(notice)
    }

    /// The oldest callback that waits for the receiver of `notice`, and their number.
    pub(crate) fn line_of(&self, notice: &PendingCallback) -> (Option<u64>, usize) {
        let receiver: Box<str> = notice.receiver().into();
        let count = self.counts.get(&receiver).copied().unwrap_or(0);
        let oldest = self.lines.keys_after(Some((receiver.clone(), 0))).next();
        (oldest.filter(|(of, _)| *of == receiver).map(|(_, event)| *event), count)
    }

    pub(crate) fn oldest(&self) -> Option<u64> {
        self.waiting.first().map(|(event, _)| *event)
    }
}

#[cfg(test)]
mod tests {
    use super::receiver;

    #[test]
    fn a_receiver_is_host_and_port() {
        for (url, expected) in [
            ("https://example.org/hook", "example.org"),
            ("http://example.org:81/a:b@c", "example.org:81"),
            ("http://[::1]:9?x=/", "[::1]:9"),
            ("https://example.org", "example.org"),
        ] {
            assert_eq!(receiver(url), expected);
        }
    }
}
