//! Traces of jobs, sent by OTLP.
//!
//! A job's trace id is the job's id, and the id of each span is a hash of job, attempt and name. So every node knows
//! the ids without asking, nothing is added to the log, and a span that is sent twice is the same span. The leader
//! makes the spans when the job has ended. A client's own trace gets one span, which links to those of its jobs.
//!
//! Traces are best effort: spans that can not be sent in time are dropped and counted, and no job waits for them.

mod export;
mod span;

use std::sync::OnceLock;

use tokio::sync::mpsc;

pub use self::export::Options;
use self::span::Span;
pub use self::span::{Name, Parent};
use super::metrics;
use crate::clock;
use crate::tasks::Tasks;
use ciro_domain::{Job, JobId, Timestamp};

/// Spans that may wait to be sent.
const WAITING_MAX: usize = 10_000;

/// Links of one span. Collectors drop more by default.
const LINKS_MAX: usize = 128;

/// Set if this process sends traces.
static TRACER: OnceLock<Tracer> = OnceLock::new();

struct Tracer {
    percent: u64,
    spans: mpsc::Sender<Span>,
}

impl Tracer {
    fn samples(&self, job: JobId) -> bool {
        Parent::of(job, Name::Job).span % 100 < self.percent
    }

    fn send(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            metrics::spans("dropped", 1);
        }
    }
}

/// Starts to send the traces of this process.
pub fn start(options: Options, http: reqwest::Client, tasks: &Tasks) {
    let (spans, waiting) = mpsc::channel(WAITING_MAX);
    if TRACER.set(Tracer { percent: options.percent, spans }).is_ok() {
        tasks.spawn_until_stopped("traces", export::run(options, http, waiting));
    }
}

pub fn is_enabled() -> bool {
    TRACER.get().is_some()
}

/// The `traceparent` for work that belongs to a span of a job. `None` if the job is not traced.
pub fn traceparent(job: JobId, name: Name) -> Option<String> {
    TRACER.get().filter(|tracer| tracer.samples(job)).map(|_| Parent::of(job, name).to_string())
}

/// Sends the spans of a finished job.
pub fn job_ended(job: &Job) {
    if let Some(tracer) = TRACER.get().filter(|tracer| tracer.samples(job.id)) {
        span::of_job(job).for_each(|span| tracer.send(span));
    }
}

/// Adds a span to the trace of a client that has submitted these jobs since `begun`, if that trace is recorded.
pub fn submitted(traceparent: &[u8], jobs: impl IntoIterator<Item = JobId>, begun: Timestamp) {
    let Some(tracer) = TRACER.get() else { return };
    if let Some(client) = Parent::parse(traceparent).filter(|client| client.is_sampled) {
        let jobs: Vec<JobId> = jobs.into_iter().filter(|job| tracer.samples(*job)).take(LINKS_MAX).collect();
        tracer.send(span::of_submission(client, &jobs, begun..clock::now()));
    }
}
