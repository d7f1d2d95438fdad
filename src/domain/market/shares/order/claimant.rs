//! One client during a scan of the queue: its waiting jobs with a claim, and what its limit does to them.
//!
//! An ordinary job that exceeds the limit is left out. A preemptible one is served after all others.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use crate::market::fair_queueing::Client;
use crate::market::queue_key::Place;
use crate::market::shares::admission::Admission;
use crate::market::shares::line::Line;
use crate::market::shares::{Holding, Limit};
use crate::workers::matching::{Class, class};
use crate::{Job, State};

pub(super) struct Claimant {
    pub lines: Lines,
    limit: Limit,
    /// The ordinary jobs that the limit admits. `None` if the client has no limit.
    admission: Option<Admission>,
    /// The resources that the client holds, with those of its jobs that the scan has examined.
    pub holding: Holding,
    /// The client's share of the last days, which does not change during a scan.
    pub used_share: OnceCell<u64>,
    /// Whether the scan has served one of its jobs.
    pub was_served: bool,
}

/// A client's waiting jobs, in its own order.
pub(super) struct Lines {
    pub within_limit: Line,
    /// The preemptible jobs that were found to exceed the limit. They follow the others.
    beyond_limit: Line,
}

/// The treatment of a client's first job. The jobs behind it in its queue have the same claim, and get the same.
enum Action {
    Serve,
    ServeLast,
    Skip,
}

impl Claimant {
    pub fn new(state: &State, client: Client, late_jobs: Vec<Place>) -> Self {
        let mut within_limit = Line::of(state, client);
        for place in late_jobs {
            within_limit.push(place);
        }
        let first_job = within_limit.first().and_then(|place| state.job(place.job()));
        let limit = first_job.map(|job| state.limit_for(job.source)).unwrap_or_default();
        Self {
            lines: Lines { within_limit, beyond_limit: Line::empty(client) },
            limit,
            admission: (!limit.is_none()).then(|| Admission::of(state, client, limit)),
            holding: state.index.holdings.of(client),
            used_share: OnceCell::new(),
            was_served: false,
        }
    }

    pub fn admits(&self, job: &Job) -> bool {
        let Some(admission) = &self.admission else { return true };
        let claim = job.spec.claim().unwrap_or_default();
        admission.wait_of(job.id, class(&job.spec), claim).is_none()
    }

    /// Counts an examined job as held.
    pub fn count(&mut self, job: &Job, is_served: bool) {
        let claim = job.spec.claim().unwrap_or_default();
        let held = if job.spec.is_preemptible() { &mut self.holding.preemptible } else { &mut self.holding.ordinary };
        *held = held.plus(claim);
        self.was_served |= is_served;
    }

    /// Passes over queues until the first job is in an open class, and within the limit. Each queue costs one look.
    pub fn skip_to_servable_job(&mut self, state: &State, open_classes: &BTreeSet<Class>, looks_left: &mut usize) {
        while *looks_left > 0
            && let Some(place) = self.lines.within_limit.first()
        {
            let is_open = open_classes.contains(&place.class);
            let action = if is_open { self.apply_limit(state, place) } else { Action::Skip };
            match action {
                Action::Serve => return,
                Action::ServeLast => self.lines.within_limit.move_queue(state, &mut self.lines.beyond_limit),
                Action::Skip => self.lines.within_limit.skip_queue(state),
            }
            *looks_left -= 1;
        }
    }

    fn apply_limit(&self, state: &State, place: Place) -> Action {
        let Some(admission) = &self.admission else { return Action::Serve };
        let Some(job) = state.job(place.job()) else { return Action::Serve };
        let claim = job.spec.claim().unwrap_or_default();
        if !job.spec.is_preemptible() {
            let must_wait = admission.wait_of(job.id, place.class, claim).is_some();
            return if must_wait { Action::Skip } else { Action::Serve };
        }
        if self.limit.allows(self.holding.all(), claim) {
            return Action::Serve;
        }
        // A job that cannot save cannot be preempted, so its client gets nothing more beyond its limit.
        if self.holding.unsaved == 0 { Action::ServeLast } else { Action::Skip }
    }
}

impl Lines {
    pub fn first(&self) -> Option<Place> {
        self.within_limit.first().or_else(|| self.beyond_limit.first())
    }

    pub fn remove_first(&mut self, state: &State) {
        match self.within_limit.first() {
            Some(_) => self.within_limit.advance(state),
            None => self.beyond_limit.advance(state),
        }
    }
}
