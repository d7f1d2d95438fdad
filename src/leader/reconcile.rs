//! Stops attempts that the log no longer assigns to their worker.
//!
//! A heartbeat names the attempts that its worker runs. The leader orders the worker to stop those
//! that the log does not hold for it (cancelled, expired, awarded to or finished by another
//! worker), until heartbeats no longer name them. An attempt that nobody took over while its worker
//! was offline continues; one whose result is in the log has ended since the heartbeat. A worker
//! that the log does not know is told to register.
//!
//! A stop destroys work and carries no term. So the leader first confirms its leadership with a
//! majority, and then reads a state newer than the heartbeat: otherwise a deposed leader could stop
//! attempts that its successor awarded.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::soft_state::LastHeartbeat;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_base::{clock, wire};
use ciro_consensus as consensus;
use ciro_domain::{Job, JobId, State, WorkerId};
use tracing::debug;

use super::pending_requests::PendingRequests;
use super::{Options, PeriodicDuty, TermContext};

/// Shortest pause between two stops to the same worker.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

/// How long a step waits for answers. A slower worker gets nothing else until its request has ended.
const ANSWERS_WAIT: Duration = Duration::from_millis(100);

/// How long the majority may take to confirm this node's leadership.
const CONFIRM_LIMIT: Duration = Duration::from_secs(1);

/// The reason that makes a worker register.
const UNKNOWN_WORKER: &str = "unknown_worker";

#[derive(Default)]
pub(super) struct Reconcile {
    told: BTreeMap<WorkerId, std::time::Instant>,
    sends: PendingRequests<()>,
}

impl PeriodicDuty for Reconcile {
    const NAME: &'static str = "reconcile";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_millis(200)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        self.sends.collect(Duration::ZERO).await;
        let now = clock::instant();
        let fresh = term.context.heartbeats.active(now, term.context.options.offline_after);
        self.told.retain(|_, at| now.saturating_duration_since(*at) < REPEAT_AFTER);
        if self.stops(term, &fresh).is_empty() {
            return Ok(());
        }
        term.context.client.wait_linearizable(CONFIRM_LIMIT).await?;
        for (worker, stop) in self.stops(term, &fresh) {
            debug!(worker = %worker, attempts = stop.attempts.len(), reason = stop.reason, "stop");
            self.told.insert(worker, now);
            let body = Some(proto::coordinator_request::Body::Stop(stop));
            let bytes = wire::encode(&proto::CoordinatorRequest { body });
            let term = term.clone();
            let request = async move { term.ask(worker, bytes, Duration::from_secs(1)).await.is_ok() };
            self.sends.send(worker, (), request);
        }
        self.sends.collect(ANSWERS_WAIT).await;
        Ok(())
    }
}

impl Reconcile {
    fn stops(&self, term: &TermContext, fresh: &[(WorkerId, LastHeartbeat)]) -> Vec<(WorkerId, proto::Stop)> {
        term.context.client.read(|state| {
            let unwanted = fresh.iter().filter_map(|(worker, heard)| Some((*worker, unwanted(state, *worker, heard)?)));
            let due = |worker| !self.told.contains_key(&worker) && !self.sends.is_busy(worker);
            unwanted.filter(|(worker, _)| due(*worker)).collect()
        })
    }
}

/// The stop that `worker` needs, if any. An unknown worker gets one that makes it register.
pub(super) fn unwanted(state: &State, worker: WorkerId, heard: &LastHeartbeat) -> Option<proto::Stop> {
    if state.worker(worker).is_none() {
        return (!heard.stopping).then(|| proto::Stop {
            attempts: vec![],
            reason: UNKNOWN_WORKER.to_owned(),
            pause: None,
        });
    }
    let is_theirs = |(job, attempt): (JobId, u32)| {
        let held = |job: &Job| job.held_attempt(attempt).is_some_and(|it| it.award.worker == worker);
        state.job(job).is_some_and(|job| held(job) || job.has_result(attempt, worker))
    };
    let attempts: Vec<_> = heard
        .running
        .iter()
        .filter(|attempt| !is_theirs(**attempt))
        .map(|(job, attempt)| wire::attempt_ref(*job, *attempt))
        .collect();
    (!attempts.is_empty()).then(|| proto::Stop { attempts, reason: "not_held".to_owned(), pause: None })
}

#[cfg(test)]
mod tests {
    use ciro_domain::jobs::messages::Complete;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{Command, Digest, PeerId, Price, Timestamp};

    use super::*;

    const WORKER: WorkerId = PeerId([2; 32]);

    fn awarded(job: JobId) -> Command {
        Command::Assign { job, attempt: 1, worker: WORKER, price: Price(1), lease_ms: 9_000, evidence: None }
    }

    fn completed(job: JobId) -> Command {
        Command::Complete(Box::new(Complete {
            job,
            attempt: 1,
            worker: WORKER,
            output: vec![],
            kept_size: 0,
            output_sha256: Digest::of(b""),
            exit_code: 0,
            duration_ms: 1,
            signature: vec![],
        }))
    }

    #[test]
    fn what_was_cancelled_is_to_be_stopped_and_what_brought_its_result_has_ended() {
        let [going, cancelled, done] = [1, 2, 3].map(|n| JobId([n; 16]));
        let jobs = [going, cancelled, done];
        let cancel = Command::Cancel { job: cancelled, reason: String::new() };
        let further = [jobs.map(awarded).to_vec(), vec![cancel, completed(done)]].concat();
        let state = fixtures::state(WORKER, 4, jobs, further);
        let running = jobs.map(|job| wire::attempt_ref(job, 1)).to_vec();
        let said = proto::Heartbeat { running, ..Default::default() };
        let heard = LastHeartbeat::from_proto(said, Timestamp(0), clock::instant()).expect("a good heartbeat");
        let stop = unwanted(&state, WORKER, &heard).expect("something to stop");
        assert_eq!(stop.attempts, [wire::attempt_ref(cancelled, 1)]);
    }
}
