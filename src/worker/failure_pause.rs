//! Pauses job types that cannot be run on this machine, or all jobs.
//!
//! A worker that cannot run jobs fails them faster than other workers run them. Without a pause, it would get all jobs.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::bidder::JobTypeTerms;
use super::executor::FailureScope;

/// How long a pause lasts.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct FailurePauses {
    worker: Option<Instant>,
    job_types: BTreeMap<String, Instant>,
}

impl FailurePauses {
    pub fn begin(&mut self, scope: FailureScope, kind: &str, now: Instant) {
        match scope {
            FailureScope::Job => {}
            FailureScope::JobType => drop(self.job_types.insert(kind.to_owned(), now + FAILURE_PAUSE)),
            FailureScope::Worker => self.worker = Some(now + FAILURE_PAUSE),
        }
    }

    /// Whether jobs of this type are paused.
    pub fn covers(&self, kind: &str, now: Instant) -> bool {
        self.worker.is_some_and(|until| now < until) || self.job_types.get(kind).is_some_and(|until| now < *until)
    }

    /// The terms of the job types that are not paused.
    pub fn active_terms<'t>(
        &self,
        terms: &'t BTreeMap<String, JobTypeTerms>,
        now: Instant,
    ) -> Cow<'t, BTreeMap<String, JobTypeTerms>> {
        if !terms.keys().any(|kind| self.covers(kind, now)) {
            return Cow::Borrowed(terms);
        }
        let active = terms.iter().filter(|(kind, _)| !self.covers(kind, now));
        Cow::Owned(active.map(|(kind, terms)| (kind.clone(), terms.clone())).collect())
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    #[test]
    fn one_job_type_is_paused_while_others_continue() {
        let terms = BTreeMap::from(["broken", "fine"].map(|kind| (kind.to_owned(), JobTypeTerms::default())));
        let (mut pauses, now) = (FailurePauses::default(), clock::instant());
        assert_eq!(pauses.active_terms(&terms, now).len(), 2);
        pauses.begin(FailureScope::Job, "fine", now);
        pauses.begin(FailureScope::JobType, "broken", now);
        assert_eq!(pauses.active_terms(&terms, now).keys().collect::<Vec<_>>(), ["fine"]);
        assert!(
            pauses.covers("broken", now)
                && !pauses.covers("fine", now)
                && !pauses.covers("broken", now + FAILURE_PAUSE)
        );
        pauses.begin(FailureScope::Worker, "fine", now);
        assert!(pauses.active_terms(&terms, now).is_empty() && !pauses.covers("fine", now + FAILURE_PAUSE));
    }
}
