//! Admission of jobs with redundancy.
//!
//! A job of which some runs have returned results keeps their outputs until the other runs have
//! ended, and the total size of such outputs is bounded. So a job is started only if as many
//! workers as its redundancy are there and fit it, busy or not. Jobs that have started always
//! continue.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::matching::{Class, class, may_win};
use ciro_domain::worker::Worker;
use ciro_domain::{Job, JobSpec};

/// Cached answers for one scan of the queue.
pub(super) struct RedundancyGate<'a> {
    able: &'a [&'a Arc<Worker>],
    known: BTreeMap<(Class, u8), bool>,
}

impl<'a> RedundancyGate<'a> {
    /// `able`: workers that accept jobs now, with or without room.
    pub(crate) fn among(able: &'a [&'a Arc<Worker>]) -> Self {
        Self { able, known: BTreeMap::new() }
    }

    pub(super) fn may_go_on(&mut self, job: &Job) -> bool {
        job.spec.redundancy <= 1 || !job.runs.is_empty() || self.may_begin(&job.spec)
    }

    fn may_begin(&mut self, spec: &JobSpec) -> bool {
        let able = self.able;
        *self.known.entry((class(spec), spec.redundancy)).or_insert_with(|| {
            let wanted = usize::from(spec.redundancy);
            able.iter().filter(|worker| may_win(spec, worker, None)).take(wanted).count() == wanted
        })
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::worker::{Capabilities, Liveness, REPUTATION_START};
    use ciro_domain::{PeerId, Timestamp};

    use super::*;

    fn worker(n: u8, kind: &str) -> Arc<Worker> {
        Arc::new(Worker {
            id: PeerId([n; 32]),
            capabilities: Capabilities { job_types: vec![kind.to_owned()], ..Capabilities::default() },
            location: Default::default(),
            version: String::new(),
            verdict: Liveness::Online,
            draining: false,
            reputation: REPUTATION_START,
            changes: Vec::new(),
            banned_until: None,
            registered_at: Timestamp(0),
            verdict_at: Timestamp(0),
            completed: 0,
            failed: 0,
            lost: 0,
            standing: Default::default(),
        })
    }

    fn spec(redundancy: u8) -> JobSpec {
        JobSpec { redundancy, ..ciro_domain::fixtures::spec() }
    }

    #[test]
    fn a_job_is_begun_only_if_as_many_workers_as_it_asks_for_fit_it() {
        let workers = [worker(1, "sha256"), worker(2, "video"), worker(3, "sha256")];
        let able: Vec<&Arc<Worker>> = workers.iter().collect();
        let mut gate = RedundancyGate::among(&able);
        assert!(gate.may_begin(&spec(2)));
        assert!(!gate.may_begin(&spec(3)), "one of the three runs something else");
        let mut gate = RedundancyGate::among(&able[..2]);
        assert!(!gate.may_begin(&spec(2)));
    }
}
