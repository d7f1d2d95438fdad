//! Which of a client's waiting ordinary jobs its limit admits to the market.
//!
//! The jobs are admitted in their client's order, as long as they fit into the limit beside its attempts. An admitted
//! job keeps its part of the limit while it waits for a worker or a retry, so later jobs cannot starve it. Behind the
//! first job that does not fit, no job that needs the same resource is admitted.
//!
//! A job that is above the limit by itself, or that no online worker could run, holds up no other. But a disconnected
//! attempt keeps its part of the limit, and only the job's own next attempt may take that part.

use std::collections::{BTreeMap, BTreeSet};

use super::line::Line;
use super::{Holding, Limit, LimitWait};
use crate::jobs::resources::Resources;
use crate::market::fair_queueing::{Client, EVEN_AWARDS, Owner};
use crate::market::queue_key::QueueKey;
use crate::workers::matching::{Class, may_win};
use crate::{Job, JobId, State};

/// Most jobs and queues that are examined. Later jobs wait until earlier ones have started.
const LOOKS_MAX: usize = 1_024;

/// With more online workers than this, each job counts as one that some worker could run.
const WORKERS_MAX: usize = 256;

pub(crate) struct Admission {
    limit: Limit,
    held: Resources,
    admitted: BTreeSet<JobId>,
    /// The first job that the limit counts.
    first: Option<JobId>,
    /// Whether an online worker could run the jobs of a class.
    is_runnable: BTreeMap<Class, bool>,
}

impl Admission {
    pub fn of(state: &State, client: Client, limit: Limit) -> Self {
        let Holding { ordinary, mut disconnected, .. } = state.index.holdings.of(client);
        let held = ordinary.plus(disconnected);
        let mut line = line_with_delayed_jobs(state, client);
        let mut admission = Self { limit, held, admitted: BTreeSet::new(), first: None, is_runnable: BTreeMap::new() };
        let mut taken = ordinary;
        let mut used_up = Limit::default();
        for _ in 0..LOOKS_MAX {
            let Some(place) = line.first() else { break };
            let job = state.job(place.job());
            let Some(claim) = job.and_then(|job| admission.counted_claim(state, job, place.class)) else {
                line.skip_queue(state);
                continue;
            };
            admission.first.get_or_insert(place.job());
            let replaces_attempt = job.is_some_and(|job| job.attempt_to_replace().is_some());
            if replaces_attempt && limit.allows(taken, claim) {
                disconnected = disconnected.minus(claim);
            } else {
                used_up = used_up.or(limit.passed_by(taken.plus(disconnected), claim));
                if used_up.counts(claim) {
                    line.skip_queue(state);
                    continue;
                }
            }
            taken = taken.plus(claim);
            admission.admitted.insert(place.job());
            line.advance(state);
        }
        admission
    }

    fn counted_claim(&mut self, state: &State, job: &Job, class: Class) -> Option<Resources> {
        let claim = job.spec.claim().filter(|claim| self.limit.counts(*claim) && !job.spec.is_preemptible())?;
        let could_start = self.limit.allows(Resources::default(), claim)
            && *self.is_runnable.entry(class).or_insert_with(|| is_runnable(state, job));
        could_start.then_some(claim)
    }

    /// `job` is an ordinary one, with this class and claim.
    pub fn wait_of(&self, job: JobId, class: Class, claim: Resources) -> Option<LimitWait> {
        let is_left_out = self.is_runnable.get(&class) == Some(&false);
        if !self.limit.counts(claim) || self.admitted.contains(&job) || is_left_out {
            None
        } else if !self.limit.allows(Resources::default(), claim) {
            Some(LimitWait::TooLarge)
        } else {
            let fits_beside_attempts = self.limit.allows(self.held, claim);
            Some(LimitWait::Used { behind: self.first.filter(|first| *first != job && fits_beside_attempts) })
        }
    }
}

fn line_with_delayed_jobs(state: &State, client: Client) -> Line {
    let mut line = Line::of(state, client);
    let delayed = state.index.waiting.keys().take(LOOKS_MAX).filter_map(|(_, id)| state.job(*id));
    let is_own =
        |job: &Job| job.spec.claim().is_some() && Owner::of(job.source, &job.spec, state.level).client == client;
    for key in delayed.filter(|job| is_own(job)).map(|job| QueueKey::of(job, state.level)) {
        line.push(key.place(state.shares.pass(key.flow) / EVEN_AWARDS));
    }
    line
}

fn is_runnable(state: &State, job: &Job) -> bool {
    let online = state.workers().filter(|worker| worker.is_present());
    online.enumerate().any(|(seen, worker)| seen == WORKERS_MAX || may_win(&job.spec, worker, None))
}
