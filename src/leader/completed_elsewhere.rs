//! Tells workers that jobs which failed on them were completed by others, so that a broken one can pause itself. It also
//! tells them of held results that are not paid.
//!
//! A notice is sent once, and may be lost. It is a `Stop` for the failed attempts, which does nothing on a worker
//! that does not know its reason.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_consensus as consensus;
use ciro_domain::WorkerId;
use ciro_domain::jobs::job::Cause;
use ciro_domain::journal::{Entry, Event};
use futures::{StreamExt, stream};

use super::job_ends::JobEnds;
use super::{Options, PeriodicDuty, TermContext};

/// Time limit of a notice, and the number that are under way at once.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
const AT_ONCE: usize = 32;

pub(super) struct CompletedElsewhere(pub JobEnds);

impl PeriodicDuty for CompletedElsewhere {
    const NAME: &'static str = "completed_elsewhere";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_secs(1)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let mut failed: BTreeMap<WorkerId, Vec<proto::AttemptRef>> = BTreeMap::new();
        let mut unpaid = failed.clone();
        let mut note_unpaid = |entry: &Entry| {
            if let Event::Job { job, attempt, cause: Cause::Rejected, worker: Some(worker), .. } = entry.event {
                unpaid.entry(worker).or_default().push(wire::attempt_ref(job, attempt));
            }
        };
        while let Some(jobs) = term.context.client.read(|state| self.0.next_with(state, &mut note_unpaid)) {
            for job in jobs {
                let Some(outcome) = &job.outcome else { continue };
                for (attempt, worker) in job.failed_attempts().filter(|(_, worker)| *worker != outcome.worker) {
                    failed.entry(worker).or_default().push(wire::attempt_ref(job.id, attempt));
                }
            }
            tokio::task::yield_now().await;
        }
        let mut notices = Vec::new();
        for (worker, attempts) in &failed {
            notices.extend(stops(attempts, wire::COMPLETED_ELSEWHERE).take(1).map(|stop| (*worker, stop)));
        }
        for (worker, attempts) in &unpaid {
            notices.extend(stops(attempts, wire::RESULT_UNPAID).map(|stop| (*worker, stop)));
        }
        stream::iter(notices).for_each_concurrent(AT_ONCE, |(worker, stop)| tell(term, worker, stop)).await;
        Ok(())
    }
}

fn stops(attempts: &[proto::AttemptRef], reason: &str) -> impl Iterator<Item = proto::Stop> {
    attempts.chunks(wire::ITEMS_MAX).map(|part| proto::Stop {
        attempts: part.to_vec(),
        reason: reason.to_owned(),
        pause: None,
    })
}

pub(super) async fn tell(term: &TermContext, worker: WorkerId, stop: proto::Stop) {
    let body = Some(proto::coordinator_request::Body::Stop(stop));
    if let Err(error) = term.ask(worker, wire::encode(&proto::CoordinatorRequest { body }), ANSWER_LIMIT).await {
        tracing::debug!(%worker, %error, "worker not told that others completed its jobs");
    }
}
