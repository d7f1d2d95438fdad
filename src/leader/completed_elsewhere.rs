//! Tells workers that jobs which failed on them were completed by others, so that a broken one can pause itself.
//!
//! A notice is sent once, and may be lost. It is a `Stop` for the failed attempts, which does nothing on a worker
//! that does not know its reason.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_consensus as consensus;
use ciro_domain::WorkerId;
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
        while let Some(jobs) = term.context.client.read(|state| self.0.next(state)) {
            for job in jobs {
                let Some(outcome) = &job.outcome else { continue };
                for (attempt, worker) in job.failed_attempts().filter(|(_, worker)| *worker != outcome.worker) {
                    failed.entry(worker).or_default().push(wire::attempt_ref(job.id, attempt));
                }
            }
            tokio::task::yield_now().await;
        }
        stream::iter(failed)
            .for_each_concurrent(AT_ONCE, |(worker, attempts)| tell(term, worker, stop(attempts)))
            .await;
        Ok(())
    }
}

fn stop(mut attempts: Vec<proto::AttemptRef>) -> proto::Stop {
    attempts.truncate(wire::ITEMS_MAX);
    proto::Stop { attempts, reason: wire::COMPLETED_ELSEWHERE.to_owned(), pause: None }
}

pub(super) async fn tell(term: &TermContext, worker: WorkerId, stop: proto::Stop) {
    let body = Some(proto::coordinator_request::Body::Stop(stop));
    if let Err(error) = term.ask(worker, wire::encode(&proto::CoordinatorRequest { body }), ANSWER_LIMIT).await {
        tracing::debug!(%worker, %error, "worker not told that others completed its jobs");
    }
}
