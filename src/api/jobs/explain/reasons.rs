//! Why a pending job waits: in words for one job, and as a code for the many jobs of a list.

use std::collections::BTreeSet;
use std::collections::HashMap;
use std::sync::Arc;

use ciro_base::clock;
use ciro_domain::JobId;
use ciro_domain::matching::{Class, class};
use ciro_domain::{Job, JobState, State, Timestamp};

use super::candidates::{Candidates, RankedWorker, live};
use super::{ask_leader, bids, parents, room};
use crate::{Context, json_format};

/// Comparisons of a job with a worker for one list. The jobs beyond them get no reason.
const COMPARISONS_MAX: usize = 50_000;

/// The reasons of many jobs. Those with the same requirements are compared with the workers once.
pub struct Reasons<'a> {
    context: &'a Context,
    state: &'a State,
    too_low: &'a BTreeSet<JobId>,
    now: Timestamp,
    /// `None` until a job needs them.
    workers: Option<Vec<RankedWorker>>,
    by_class: HashMap<Class, &'static str>,
}

impl<'a> Reasons<'a> {
    pub fn new(context: &'a Context, state: &'a State, too_low: &'a BTreeSet<JobId>) -> Self {
        Self { context, state, too_low, now: clock::now().max(state.now()), workers: None, by_class: HashMap::new() }
    }

    /// `None` unless the job is pending.
    pub fn of(&mut self, job: &Job) -> Option<&'static str> {
        match job.state {
            JobState::Pending if job.spec.awaits_parents() => Some(parents::AWAITS_JOBS),
            JobState::Pending if job.held_result().is_some() => Some(crate::jobs::checks::AWAITS_CHECK),
            JobState::Pending if job.awaits_chain => Some("awaits_chain"),
            JobState::Pending if silent_worker(job, self.now).is_some() => Some("worker_silent"),
            JobState::Pending if job.next_attempt_at > self.now => Some("waiting_for_retry"),
            JobState::Pending if self.too_low.contains(&job.id) => Some("price_too_low"),
            JobState::Pending => self.of_class(job),
            _ => None,
        }
    }

    fn of_class(&mut self, job: &Job) -> Option<&'static str> {
        let (context, state, class) = (self.context, self.state, class(&job.spec));
        let ranked = |worker: &Arc<_>| (Arc::clone(worker), state.worker_state(worker));
        let workers = self.workers.get_or_insert_with(|| state.workers().map(ranked).collect());
        if !self.by_class.contains_key(&class) && self.by_class.len() * workers.len().max(100) < COMPARISONS_MAX {
            let leads = ask_leader::leads(&context.client);
            let crowd = Candidates::of(job, workers, &context.heartbeats, |worker| live(context, leads, worker));
            let reason = match why_pending(job, &crowd, false, self.now).0 {
                "in_auction" if room::shortage(state, job).is_some() => "waiting_for_resources",
                reason => reason,
            };
            self.by_class.insert(class, reason);
        }
        self.by_class.get(&class).copied()
    }
}

/// Whether the bids that this node has seen as leader were all above the job's offer.
pub fn is_too_low(context: &Context, job: &Job, now: Timestamp) -> bool {
    bids::heard(context, job).is_some_and(|round| bids::too_low(job, &round, now).is_some())
}

/// Names the offline worker that the job waits for, if there is one.
fn silent_worker(job: &Job, now: Timestamp) -> Option<String> {
    let is_last = !job.needs_run();
    let run = job.runs_held().find(|run| run.is_disconnected() && (is_last || job.is_in_grace(run, now)))?;
    let (worker, grace) = (run.award.worker, job.grace_until(run)?);
    let which = if is_last { "the last attempt".to_owned() } else { format!("attempt {}", run.attempt) };
    let until = json_format::time(if is_last { grace.max(run.award.lease_until) } else { grace });
    Some(format!(
        "worker {worker}, which has {which}, does not answer; the attempt continues if the worker is back by {until}"
    ))
}

pub(super) fn why_pending(job: &Job, workers: &Candidates, waits: bool, now: Timestamp) -> (&'static str, String) {
    if let Some(detail) = silent_worker(job, now) {
        return ("worker_silent", detail);
    }
    if waits {
        let detail = format!(
            "attempt {} failed; the job is offered to workers again at {}",
            job.attempt,
            json_format::time(job.next_attempt_at)
        );
        return ("waiting_for_retry", detail);
    }
    let Candidates { known, fitting, eligible, paused, not_ready, failed, .. } = *workers;
    if known == 0 {
        return ("no_workers", "no worker is registered".to_owned());
    }
    if fitting == 0 && !job.runs.is_empty() {
        let detail = format!("none of {known} workers meets the job's requirements without already having a run of it");
        return ("no_worker_fits", detail);
    }
    if fitting == 0 {
        let cause = workers.cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
        return ("no_worker_fits", format!("none of {known} workers meets the job's requirements{cause}"));
    }
    if eligible == 0 {
        let counts = [(not_ready, "not ready"), (paused, "paused after failures or by the owner")];
        let causes = counts.iter().filter(|(count, _)| *count > 0).map(|(count, cause)| format!("; {cause}: {count}"));
        let causes: String = causes.collect();
        let fit = format!("{fitting} of {known} workers meet the job's requirements");
        return ("no_worker_available", format!("{fit}, but none of them can take a job now{causes}"));
    }
    let asked = job.redundancy();
    if job.runs.is_empty() && eligible < asked {
        let detail =
            format!("the job needs {asked} workers at the same time, but only {eligible} of {known} can run it now");
        return ("no_worker_available", detail);
    }
    if (1..eligible).contains(&failed) {
        let detail =
            format!("{eligible} of {known} workers may bid; the job has failed on {failed}, and prefers the others");
        return ("in_auction", detail);
    }
    ("in_auction", format!("{eligible} of {known} workers may bid"))
}
