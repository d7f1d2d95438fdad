//! Admission of jobs with redundancy.
//!
//! A job of which some runs have returned results keeps their outputs until the other attempts have
//! ended, and the total size of such outputs is bounded. So a job is started only if as many
//! workers as its redundancy are there and fit it, busy or not. Jobs that have started always
//! continue.

use std::collections::BTreeMap;

use ciro_domain::workers::matching::{Class, class, may_win};
use ciro_domain::{Job, JobSpec};

use super::fleet::Fleet;

/// Cached answers for one scan of the queue.
pub(super) struct RedundancyGate<'a> {
    fleet: &'a Fleet,
    known: BTreeMap<(Class, u8), bool>,
}

impl<'a> RedundancyGate<'a> {
    pub(crate) fn among(fleet: &'a Fleet) -> Self {
        Self { fleet, known: BTreeMap::new() }
    }

    pub(super) fn may_go_on(&mut self, job: &Job) -> bool {
        job.spec.redundancy <= 1 || !job.attempts.is_empty() || self.may_begin(&job.spec)
    }

    fn may_begin(&mut self, spec: &JobSpec) -> bool {
        let class = class(spec);
        *self.known.entry((class, spec.redundancy)).or_insert_with(|| {
            let wanted = usize::from(spec.redundancy);
            self.fleet.able_for(class).filter(|worker| may_win(spec, worker, None)).take(wanted).count() == wanted
        })
    }
}
