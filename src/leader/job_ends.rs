//! Reports each job that ends in this term to the metrics and the traces.
//!
//! This is best effort: it holds nothing back for a later leader, so the metrics miss a few jobs when the leader
//! changes. A span that is sent twice is the same span, so a new leader sends those of the last seconds again.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::telemetry::{metrics, traces};
use ciro_consensus as consensus;
use ciro_domain::journal::{Entry, Event};
use ciro_domain::{Job, State};

use super::{Options, PeriodicDuty, TermContext};

/// Events that are read while the state is locked.
const AT_ONCE: usize = 256;

/// The time before a term whose spans may have been lost with the last leader, and the most events to read of it.
const RESENT_MS: u64 = 15_000;
const RESENT_EVENTS: u64 = 4_096;

/// Sends the spans of the jobs that ended shortly before this term.
pub(super) fn resend_spans(term: &TermContext) {
    if !traces::is_enabled() {
        return;
    }
    let (state, now) = (term.context.client.view(), term.context.client.log_now());
    let mut ends = JobEnds { seen: state.journal().last_seq().saturating_sub(RESENT_EVENTS) };
    let jobs = std::iter::from_fn(|| ends.next(&state)).flatten();
    jobs.filter(|job| job.finished_at.is_some_and(|at| now.since(at) < RESENT_MS))
        .for_each(|job| traces::job_ended(&job));
}

pub(super) struct JobEnds {
    /// The last event that was looked at.
    seen: u64,
}

impl JobEnds {
    pub fn of(term: &TermContext) -> Self {
        Self { seen: term.context.client.read(|state| state.journal().last_seq()) }
    }

    /// The jobs that have ended in the next events; `None`: there are no more events.
    pub fn next(&mut self, state: &State) -> Option<Vec<Arc<Job>>> {
        self.next_with(state, |_| {})
    }

    /// As [`Self::next`], and passes each of those events to `visit`.
    pub fn next_with(&mut self, state: &State, visit: impl FnMut(&Entry)) -> Option<Vec<Arc<Job>>> {
        let events = state.journal().after(self.seen, AT_ONCE);
        self.seen = events.last()?.seq;
        events.iter().for_each(visit);
        let ended = |entry: &Entry| match entry.event {
            Event::Job { job, state: new, .. } if new.is_final() => state.job(job).cloned(),
            _ => None,
        };
        Some(events.iter().filter_map(ended).filter(|job| job.state.is_final()).collect())
    }
}

impl PeriodicDuty for JobEnds {
    const NAME: &'static str = "job_ends";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_millis(100)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        while (metrics::enabled() || traces::is_enabled())
            && let Some(jobs) = term.context.client.read(|state| self.next(state))
        {
            for job in jobs {
                traces::job_ended(&job);
                if let Some((wait, attempt)) = job.wait_ms().zip(job.run_ms()) {
                    metrics::job_ran(&job.spec.kind, Duration::from_millis(wait), Duration::from_millis(attempt));
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
