//! Delivers the reports of the outbox.
//!
//! One request is in flight at a time; reports that arrive meanwhile go into the next one. A report leaves the outbox
//! when a coordinator has accepted or finally refused it. If a whole request is refused, one report in it may be the
//! cause. So the next requests get smaller, down to a single report, which is moved to the end of the queue if it is
//! refused too. Then requests grow again in steps.

use std::time::Duration;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::worker_request::Body;
use ciro_base::wire::proto::mesh::v1::{Finished, ItemReply, Report};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::coordinator_client::{CoordinatorClient, NoAnswer, backoff};
use super::outbox::Outbox;
use super::registrar::Registration;
use crate::attempts::running_attempts::Key;
use crate::attempts::slots::Waiting;

/// Reports and bytes in one request.
const BATCH_REPORTS: usize = 256;
const BATCH_BYTES: usize = 512 * 1024;

/// This refusal is not final: the worker registers and tries again.
const UNKNOWN_WORKER: &str = "unknown_worker";

/// Longest wait for a registration before the next try.
const REGISTER_LIMIT: Duration = Duration::from_secs(5);

/// Longest wait for more reports: less than half of the work that waits on a busy worker.
const GATHER: Duration = Duration::from_millis(40);

/// The same in the middle of batches, where no client waits for a single result.
const GATHER_IN_BATCH: Duration = Duration::from_millis(200);

pub(crate) struct Reporter {
    pub coordinator_client: CoordinatorClient,
    pub outbox: Outbox,
    pub registration: watch::Sender<Registration>,
    pub waiting: watch::Receiver<Waiting>,
}

impl Reporter {
    pub fn new(
        coordinator_client: CoordinatorClient,
        outbox: Outbox,
        registration: watch::Sender<Registration>,
        waiting: watch::Receiver<Waiting>,
    ) -> Self {
        Self { coordinator_client, outbox, registration, waiting }
    }

    /// Delivers reports until the task is cancelled.
    pub async fn run(mut self) {
        let mut backoff = backoff();
        let mut size = Size(BATCH_REPORTS);
        loop {
            let last_reports = self.waiting.borrow().last_reports;
            self.outbox.save().await;
            let batch = self.outbox.pick(size.0, BATCH_BYTES);
            if batch.is_empty() {
                self.outbox.changed().await;
                gather(&mut self.waiting, last_reports).await;
                continue;
            }
            match self.deliver(&batch).await {
                Ok(settled) => {
                    size.grow();
                    if settled {
                        backoff.reset();
                        if batch.len() < BATCH_REPORTS / 4 {
                            gather(&mut self.waiting, last_reports).await;
                        }
                    } else {
                        self.await_registration().await;
                        backoff.pause().await;
                    }
                }
                Err(error) => {
                    debug!(%error, reports = batch.len(), "reports not delivered, will be sent again");
                    if matches!(error, NoAnswer::Refused(..)) {
                        if batch.len() == 1 {
                            self.outbox.defer(&keys(&batch));
                        }
                        size.shrink(batch.len());
                    }
                    backoff.pause().await;
                }
            }
        }
    }

    /// True if every report of the batch was accepted or finally refused.
    async fn deliver(&self, batch: &[Report]) -> Result<bool, NoAnswer> {
        let body = Body::Finished(Finished { reports: batch.to_vec() });
        let items = self.coordinator_client.ask(body, batch.len()).await?;
        let answered: Vec<Key> = keys(batch)
            .into_iter()
            .zip(&items)
            .filter(|(key, item)| is_final(*key, item))
            .map(|(key, _)| key)
            .collect();
        self.outbox.answered(&answered).await;
        Ok(answered.len() == batch.len())
    }

    /// Requests a new registration, and waits for it for a limited time.
    async fn await_registration(&self) {
        self.registration.send_replace(Registration::Unregistered);
        let mut registration = self.registration.subscribe();
        let registered = registration.wait_for(|current| *current == Registration::Registered);
        let _ = tokio::time::timeout(REGISTER_LIMIT, registered).await;
    }
}

/// Waits until half of the waiting attempts have started, so not at all if there are none. Each request costs the cluster
/// a log entry, an auction and another entry, however few reports it has.
///
/// `last_reports` is from before the last request: see [`Waiting::last_reports`].
async fn gather(waiting: &mut watch::Receiver<Waiting>, last_reports: u64) {
    let half = waiting.borrow().count / 2;
    let _ = tokio::time::timeout(GATHER, waiting.wait_for(|now| now.count <= half)).await;
    let is_due = |now: &Waiting| now.count <= half || now.last_reports != last_reports;
    let _ = tokio::time::timeout(GATHER_IN_BATCH - GATHER, waiting.wait_for(is_due)).await;
}

/// Most reports in the next request. It grows no faster than it shrinks: deferred reports are still in the queue and
/// would be refused again at once.
struct Size(usize);

impl Size {
    fn grow(&mut self) {
        self.0 = (self.0 * 2).min(BATCH_REPORTS);
    }

    /// A request with this many reports was refused.
    fn shrink(&mut self, reports: usize) {
        self.0 = (reports / 2).max(1);
    }
}

fn is_final((job, attempt): Key, item: &ItemReply) -> bool {
    if item.accepted {
        debug!(%job, attempt, "report accepted");
    } else if item.code == UNKNOWN_WORKER {
        warn!(%job, attempt, "report refused: this worker is not registered");
        return false;
    } else {
        info!(%job, attempt, code = item.code, "report refused");
    }
    true
}

fn keys(batch: &[Report]) -> Vec<Key> {
    batch.iter().filter_map(|report| wire::parse_attempt(report.attempt.as_ref())).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reports_gather_only_while_enough_attempts_wait() {
        let (state, mut waiting) = watch::channel(Waiting::default());
        assert!(gather(&mut waiting, 0).now_or_never().is_some());
        state.send_modify(|it| it.count = 8);
        let mut gathering = Box::pin(gather(&mut waiting, 0));
        for (left, has_ended) in [(8, false), (5, false), (4, true)] {
            state.send_modify(|it| it.count = left);
            assert_eq!((&mut gathering).now_or_never().is_some(), has_ended, "{left} wait");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_report_of_a_lone_job_waits_less_than_those_of_a_batch() {
        for (last_reports, limit) in [(0, GATHER_IN_BATCH), (1, GATHER)] {
            let (_state, mut waiting) = watch::channel(Waiting { count: 8, last_reports });
            // The deadline of an empty sleep is the time on tokio's paused clock.
            let begun = tokio::time::sleep(Duration::ZERO).deadline();
            gather(&mut waiting, 0).await;
            assert_eq!(begun.elapsed(), limit);
        }
    }

    #[test]
    fn one_report_that_is_always_refused_wastes_at_most_half_of_the_requests() {
        const POISON: u32 = u32::MAX;
        let mut queue = VecDeque::from([POISON]);
        let (mut size, mut refused, mut taken) = (Size(BATCH_REPORTS), 0, 0);
        for round in 0..1_000 {
            queue.extend(round * 10..round * 10 + 10);
            let batch: Vec<u32> = queue.iter().copied().take(size.0).collect();
            if !batch.contains(&POISON) {
                taken += queue.drain(..batch.len()).count();
                size.grow();
                continue;
            }
            refused += 1;
            if batch.len() == 1 {
                queue.rotate_left(1);
            }
            size.shrink(batch.len());
        }
        // If the size were reset after each success, 784 requests would be refused.
        assert!(refused < 550 && taken > 9_800, "{refused} requests refused, {taken} reports taken");
    }
}
