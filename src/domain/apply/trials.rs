//! Repeats a trusted result before strangers work on its batch: see [`crate::trust::lots::trials`].

use std::sync::Arc;

use super::Applier;
use crate::basics::ids::{Digest, JobId, Price};
use crate::command::Rejection;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Job, Outcome};
use crate::trust::check::CheckOf;
use crate::trust::lots::BatchId;
use crate::trust::lots::trials::{NO_LOT, Repeat, Trials};
use crate::workers::matching::may_win;
use crate::workers::worker::WorkerState;
use crate::workers::worker::state_without_load;

impl Applier<'_> {
    /// Starts the repeat of a trusted result that is about to complete its job, if that can open the batch to a stranger.
    pub(super) fn repeat_if_needed(&mut self, id: JobId, outcome: &Outcome) -> Result<(), Rejection> {
        let job = self.job(id)?;
        let Some(batch) = job.spec.checking().map(|it| it.batch).filter(|batch| self.needs_repeat(*batch, job)) else {
            return Ok(());
        };
        let mut spec =
            job.spec.for_check(CheckOf { job: id, lot: NO_LOT, claimed: None, repeats: Some(outcome.worker) });
        spec.set_extension(JobExtension::RepeatsFor(batch));
        let check = self.submit_check(id, spec, Digest::of(&[&batch.0[..], &id.0].concat()))?;
        self.change_trials(batch, |trials| trials.repeat = Repeat::Running { check, output: outcome.file() });
        self.change_batch(batch, |batch| batch.used += 1);
        Ok(())
    }

    fn needs_repeat(&self, id: BatchId, job: &Job) -> bool {
        let lots = &self.state.lots;
        let Some((batch, trials)) = lots.batch(id).zip(lots.trials.get(&id)) else { return false };
        let is_affordable = batch.check.covers_every_result() || batch.budget_left() > batch.trial_reservation().into();
        if trials.repeat != Repeat::Needed || batch.is_stopped || !is_affordable {
            return false;
        }
        let mut others = self.state.index.lots.jobs_of(id).filter_map(|other| self.state.job(other));
        let Some(waiting) = others.find(|other| other.id != job.id && other.attempts.is_empty()) else { return false };
        let mut strangers = self.state.workers().filter(|worker| !worker.standing.is_trusted);
        strangers
            .any(|worker| state_without_load(worker) == WorkerState::Online && may_win(&waiting.spec, worker, None))
    }

    /// A repeat without a result is made again with the next trusted result.
    pub(super) fn on_repeat_ended(&mut self, check: &Job, batch: BatchId) {
        let owed = check.total_owed().unwrap_or_default();
        let totals = &mut self.state.lots.totals;
        (totals.checks, totals.cost) = (totals.checks + u64::from(check.outcome.is_some()), totals.cost.plus(owed));
        self.touched.lots.insert(NO_LOT);
        let Some(Repeat::Running { output, .. }) = self.state.lots.trials.get(&batch).map(|it| it.repeat) else {
            return;
        };
        let is_equal = check.outcome.as_ref().map(|outcome| outcome.file() == output);
        self.change_trials(batch, |trials| {
            trials.repeat = if is_equal == Some(true) { Repeat::Done } else { Repeat::Needed }
        });
        self.change_batch(batch, |batch| {
            batch.is_stopped |= is_equal == Some(false);
            batch.used -= u64::from(is_equal.is_none() && owed == Price(0));
        });
    }

    /// Forgets the trials of a batch that is over, and cancels a repeat that nobody waits for.
    pub(super) fn forget_trials(&mut self, batch: BatchId) {
        let Some(trials) = self.state.lots.trials.remove(&batch) else { return };
        self.touched.trials.insert(batch);
        if let Repeat::Running { check, .. } = trials.repeat {
            drop(self.cancel(check, "its batch has ended"));
        }
    }

    pub(super) fn change_trials(&mut self, batch: BatchId, change: impl FnOnce(&mut Trials)) {
        if let Some(trials) = self.state.lots.trials.get_mut(&batch) {
            change(Arc::make_mut(trials));
            self.touched.trials.insert(batch);
        }
    }
}
