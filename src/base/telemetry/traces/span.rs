//! The spans of a job, and their ids in the form of W3C Trace Context.

use std::fmt;
use std::ops::Range;

use ciro_domain::jobs::job::Cause;
use ciro_domain::state::ends::AttemptTimes;
use ciro_domain::{Job, JobId, JobState, Timestamp};

/// A span of a job's trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name {
    /// From the submission to the end.
    Job,
    /// Until the attempt with this number was awarded.
    Wait(u32),
    /// From that award to the end of the attempt.
    Run(u32),
}

/// A span as a `traceparent` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parent {
    pub(super) trace: [u8; 16],
    pub(super) span: u64,
    pub(super) is_sampled: bool,
}

impl Parent {
    pub(super) fn of(job: JobId, name: Name) -> Self {
        let (kind, attempt) = match name {
            Name::Job => (0, 0),
            Name::Wait(attempt) => (1, attempt),
            Name::Run(attempt) => (2, attempt),
        };
        Self { trace: job.0, span: span_id(&[&job.0[..], &[kind], &u32::to_be_bytes(attempt)]), is_sampled: true }
    }

    /// Reads a `traceparent`. Later versions than 00 may have further fields.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = text.trim_ascii().split(|byte| *byte == b'-');
        let ([version], trace) = (field(fields.next())?, field(fields.next())?);
        let (span, [flags]) = (u64::from_be_bytes(field(fields.next())?), field(fields.next())?);
        let is_valid = version != 0xff && (version != 0 || fields.next().is_none()) && trace != [0; 16] && span != 0;
        is_valid.then_some(Self { trace, span, is_sampled: flags & 1 == 1 })
    }
}

impl fmt::Display for Parent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{:016x}-{:02x}", hex::encode(self.trace), self.span, u8::from(self.is_sampled))
    }
}

fn field<const N: usize>(digits: Option<&[u8]>) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits?, &mut bytes).ok().map(|()| bytes)
}

/// Never 0, which is not a valid id.
fn span_id(parts: &[&[u8]]) -> u64 {
    blake3::hash(&parts.concat()).as_bytes().first_chunk().map_or(1, |bytes| u64::from_be_bytes(*bytes)).max(1)
}

#[derive(Debug)]
pub(super) struct Span {
    pub id: Parent,
    pub parent: Option<u64>,
    pub name: &'static str,
    pub time: Range<Timestamp>,
    pub attributes: Vec<(&'static str, String)>,
    /// Why the work failed: a code, never a worker's text.
    pub error: Option<String>,
    pub links: Vec<Parent>,
}

/// The span `job`, and for each attempt `wait` and `run`. After a retry by a client, a further span `job` below the
/// first one has the attempts since then.
pub(super) fn of_job(job: &Job) -> impl Iterator<Item = Span> {
    let first = Parent::of(job.id, Name::Job);
    let is_retried = job.history.iter().any(|line| line.cause == Cause::Reopened);
    let id = if is_retried {
        Parent { span: span_id(&[&job.id.0, &job.queued_at.0.to_be_bytes()]), ..first }
    } else {
        first
    };
    let begun = if is_retried { job.queued_at } else { job.submitted_at };
    let code = || job.error.as_ref().map_or_else(String::new, |error| error.code.clone());
    let whole = Span {
        id,
        parent: is_retried.then_some(first.span),
        name: "job",
        time: begun..job.finished_at.unwrap_or(begun),
        attributes: vec![
            ("ciro.job.id", job.id.to_string()),
            ("ciro.job.type", job.spec.kind.clone()),
            ("ciro.job.state", job.state.as_str().to_owned()),
        ],
        error: (job.state == JobState::Failed).then(code),
        links: vec![],
    };
    let attempts = job.attempts().filter(move |attempt| attempt.awarded_at >= begun);
    [whole].into_iter().chain(attempts.flat_map(move |attempt| of_attempt(job.id, id.span, &attempt)))
}

fn of_attempt(job: JobId, parent: u64, attempt: &AttemptTimes) -> [Span; 2] {
    let part = |id, name, time| Span {
        id: Parent::of(job, id),
        parent: Some(parent),
        name,
        time,
        attributes: vec![("ciro.attempt", attempt.number.to_string())],
        error: None,
        links: vec![],
    };
    let mut run = part(Name::Run(attempt.number), "run", attempt.awarded_at..attempt.ended_at);
    run.attributes.extend(attempt.worker.map(|worker| ("ciro.worker.id", worker.to_string())));
    let has_failed = !matches!(attempt.ended_by, Cause::Completed | Cause::Voted | Cause::Held | Cause::Cancelled);
    run.error = has_failed.then(|| attempt.ended_by.as_str().to_owned());
    [part(Name::Wait(attempt.number), "wait", attempt.queued_at..attempt.awarded_at), run]
}

/// The span `submit` in a client's trace.
pub(super) fn of_submission(client: Parent, jobs: &[JobId], time: Range<Timestamp>) -> Span {
    let first = jobs.first().copied().unwrap_or_default();
    Span {
        id: Parent { span: span_id(&[&client.span.to_be_bytes(), &first.0]), ..client },
        parent: Some(client.span),
        name: "submit",
        time,
        attributes: jobs.first().map(|job| ("ciro.job.id", job.to_string())).into_iter().collect(),
        error: None,
        links: jobs.iter().map(|job| Parent::of(*job, Name::Job)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_parents_are_read() {
        let (trace, span) = ("0123456789abcdef0123456789abcdef", "00000000000000a7");
        let read = |text: String| Parent::parse(text.as_bytes()).map(|parent| parent.to_string());
        assert_eq!(read(format!("00-{trace}-{span}-03")), Some(format!("00-{trace}-{span}-01")));
        assert_eq!(read(format!("07-{trace}-{span}-00-more")), Some(format!("00-{trace}-{span}-00")));
        let zeros = "0".repeat(32);
        for invalid in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{zeros}-{span}-01"),
            format!("00-{trace}-{}-01", &zeros[..16]),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-0\0"),
        ] {
            assert_eq!(read(invalid.clone()), None, "{invalid}");
        }
    }
}
