//! Moves a request that is too long for a model's context to a worker that declares a larger one.
//!
//! For example, workers with 128, 128, 128 and 4 096 tokens get a prompt of 200. Two of the short ones refuse it. Then
//! only the last worker may win it, and the request still has all its attempts.
//!
//! Invariants
//!
//! * A context counts as too short only if two workers with at least that length have refused the request. So one
//!   worker that lies cannot keep a request from the others.
//! * Each worker refuses a request at most once without using an attempt.

use crate::basics::feature_level::Rule;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::JobError;
use crate::jobs::models::{ANSWERED, HTTP_STATUS};
use crate::workers::matching::may_win;
use crate::workers::reputation::is_banned;
use crate::workers::worker::WorkerState;
use crate::workers::worker::state_without_load;
use crate::{Job, State, WorkerId};

/// A request goes on to another worker.
pub(crate) struct Move {
    /// `None` until a second worker has refused it.
    too_short: Option<u32>,
}

impl Move {
    pub(crate) fn note(&self, job: &mut Job) {
        if let Some(length) = self.too_short {
            job.spec.set_extension(JobExtension::ContextAbove(length));
        }
    }
}

impl JobError {
    /// Servers have no common code for this refusal, but all their messages have the same word.
    fn is_about_context(&self) -> bool {
        let is_refusal = self.detail.strip_prefix(ANSWERED).is_some_and(|status| status.starts_with("400"));
        self.code == HTTP_STATUS && is_refusal && self.detail.to_ascii_lowercase().contains("context")
    }
}

impl State {
    /// Whether the error says that the job is a request which does not fit. That is no fault of the worker.
    pub fn is_too_long(&self, job: &Job, error: &JobError) -> bool {
        self.follows(Rule::LargerContext) && job.spec.model().is_some() && error.is_about_context()
    }

    /// What follows when `refuser` finds the request too long. `None` if no worker with a larger context is left.
    pub(crate) fn move_to_larger_context(&self, job: &Job, refuser: WorkerId) -> Option<Move> {
        let mut refusers = job.given_up_by();
        if !refusers.insert(refuser) || !job.spec.can_be_streamed() || job.spec.is_streamed() {
            return None;
        }
        let length_at = |id: &WorkerId| self.worker(*id).map_or(0, |worker| job.context_of(worker));
        let mut lengths: Vec<u32> = refusers.iter().map(length_at).collect();
        lengths.sort_unstable();
        let too_short = lengths.iter().rev().nth(1).copied();
        let mut others = self.workers().filter(|it| !refusers.contains(&it.id) && !is_banned(it, self.now));
        let has_larger = others.any(|it| {
            job.context_of(it) > too_short.unwrap_or(0)
                && state_without_load(it) == WorkerState::Online
                && may_win(&job.spec, it, None)
        });
        has_larger.then_some(Move { too_short })
    }
}
