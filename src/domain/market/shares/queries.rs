//! What the state says about limits and holdings.

use std::collections::BTreeMap;

use super::admission::Admission;
use super::{Holding, Limit, LimitWait, ShareRules};
use crate::access::ClientId;
use crate::jobs::job::Source;
use crate::jobs::resources::Resources;
use crate::market::fair_queueing::{Client, Owner};
use crate::workers::matching::class;
use crate::{Job, State, Timestamp};

/// Finds the [`LimitWait`] of many jobs in one state. Each client's waiting jobs are examined once.
#[derive(Default)]
pub struct LimitWaits(BTreeMap<Client, Admission>);

impl LimitWaits {
    pub fn of(&mut self, state: &State, job: &Job) -> Option<LimitWait> {
        let limit = state.limit_for(job.source);
        let claim = job.spec.claim().filter(|claim| limit.counts(*claim))?;
        let client = Owner::of(job.source, &job.spec, state.level).client;
        if job.spec.is_preemptible() {
            let has_unsaved = state.index.holdings.of(client).unsaved > 0;
            return (has_unsaved && state.would_pass_limit(job)).then_some(LimitWait::Unsaved);
        }
        let admission = self.0.entry(client).or_insert_with(|| Admission::of(state, client, limit));
        admission.wait_of(job.id, class(&job.spec), claim)
    }
}

impl State {
    pub fn share_rules(&self) -> &ShareRules {
        &self.access.shares
    }

    /// Only jobs that were submitted with a token have a limit.
    pub fn limit_for(&self, source: Source) -> Limit {
        match source {
            Source::Client(client) => self.share_rules().limit_of(client),
            Source::Api | Source::Kafka | Source::Chain => Limit::default(),
        }
    }

    /// The client whose share the job counts for. Without a token, it is a digest that has no name.
    pub fn claimant(&self, job: &Job) -> ClientId {
        ClientId(Owner::of(job.source, &job.spec, self.level).client.to_be_bytes())
    }

    pub fn holding(&self, ClientId(client): ClientId) -> Holding {
        self.index.holdings.of(u64::from_be_bytes(client))
    }

    /// The clients that hold something.
    pub fn holdings(&self) -> impl Iterator<Item = (ClientId, Holding)> {
        self.index.holdings.held.iter().map(|(client, holding)| (ClientId(client.to_be_bytes()), *holding))
    }

    /// The resources of all workers that are not offline.
    pub fn capacity(&self) -> Resources {
        let present = self.workers().filter(|worker| worker.is_present());
        present.map(|worker| worker.capabilities.resources()).fold(Resources::default(), Resources::plus)
    }

    /// Why its client's limit keeps a job that needs an attempt from being offered, if it does.
    pub fn limit_wait(&self, job: &Job) -> Option<LimitWait> {
        LimitWaits::default().of(self, job)
    }

    /// Whether the job is preemptible, and its start would take its client past the limit.
    pub fn would_pass_limit(&self, job: &Job) -> bool {
        let passes = |claim| !self.limit_for(job.source).allows(self.holding(self.claimant(job)).all(), claim);
        job.spec.is_preemptible() && job.spec.claim().is_some_and(passes)
    }
}

impl Job {
    /// Whether the job would continue later if its worker handed it back at the time `by`, and would lose nothing.
    pub fn can_give_way(&self, by: Timestamp) -> bool {
        let Some(attempt) = self.attempts_in_force().next() else { return false };
        let used_ms = by.since(attempt.award.assigned_at);
        if !self.spec.is_preemptible() || self.has_failed_to_save() || used_ms >= self.time_limit_ms(attempt) {
            return false;
        }
        let mut charged = self.clone();
        charged.record_paid_time(used_ms);
        charged.budget_obstacle().is_none()
    }
}
