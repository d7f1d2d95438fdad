//! A checked job until its lot closes: it joins a batch, enters a lot with its award, and has its result held.
//!
//! See [`crate::trust::lots`]. [`super::checks`] continues from the close.

use std::sync::Arc;

use super::Applier;
use crate::basics::feature_level::Rule;
use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::command::{Applied, Rejection, Reply};
use crate::files::FileRef;
use crate::jobs::attempt::Vote;
use crate::jobs::attempt_end::End;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, Job, JobError, JobSpec, JobState, Outcome};
use crate::trust::check::{CheckOf, Checking, NOT_REPEATABLE};
use crate::trust::lots::trials::Trials;
use crate::trust::lots::{Batch, BatchId, Lot, LotCommand, LotId, batch_id};
use crate::workers::matching::{may_win, obstacles};

/// Attempts that strangers may waste before a job goes to trusted workers.
const WASTED_MAX: u32 = 2;

const NOT_REPEATABLE_DETAIL: &str = "two trusted runs of a job of this batch gave different outputs, so results cannot \
    be compared. Take times and unseeded random numbers out of the output, name a judge with --check-with, or use --trusted";

impl Applier<'_> {
    pub(super) fn lot_command(&mut self, command: &LotCommand) -> Reply {
        match *command {
            LotCommand::Seal(lot) => self.seal_lot(lot)?,
            LotCommand::Close { lot, seed } => self.close_lot(lot, seed)?,
            LotCommand::StopJob(job) => return self.stop_job(job),
            LotCommand::Split(lot) => self.split_lot(lot)?,
            LotCommand::Abandon(lot) => self.abandon_held_jobs(lot)?,
        }
        Ok(Applied::Lots)
    }

    /// Fails if the job is checked, and no registered trusted worker could do that.
    pub(super) fn ensure_checkable(&self, id: JobId, spec: &JobSpec) -> Result<(), Rejection> {
        let Some(check) = spec.check() else { return Ok(()) };
        if check.needs_trusted_attempts() {
            self.ensure_trusted_fits(spec.clone())?;
        }
        if check.judge.is_some() {
            let claimed = Some(FileRef { sha256: Digest::default(), size: 0 });
            self.ensure_trusted_fits(spec.for_check(CheckOf { job: id, lot: 0, claimed, repeats: None }))?;
        }
        Ok(())
    }

    fn ensure_trusted_fits(&self, mut spec: JobSpec) -> Result<(), Rejection> {
        spec.set_backing(self.state.backing());
        if self.state.trusted_workers().any(|worker| may_win(&spec, worker, None)) {
            return Ok(());
        }
        let unmet = self.state.trusted_workers().map(|worker| obstacles(&spec, worker, None));
        let why = match unmet.min_by_key(Vec::len).unwrap_or_default().first() {
            Some(lack) => format!("no trusted worker meets {lack}"),
            None => "no trusted worker is registered".to_owned(),
        };
        Err(Rejection::CannotCheck(why))
    }

    /// Adds a new or retried job to its batch, if it is checked.
    pub(super) fn join_batch(&mut self, id: JobId) -> Result<(), Rejection> {
        let job = self.job(id)?;
        let Some(check) = job.spec.check() else { return Ok(()) };
        let has_trials = self.state.follows(Rule::EarlyChecks);
        let batch = batch_id(job.source, &job.spec, has_trials);
        let mut checking = Checking { batch, ..job.spec.checking().cloned().unwrap_or_default() };
        if has_trials && !self.has_trusted_fallback(job) {
            (checking.wasted, checking.needs_trusted) = (0, false);
        }
        if !self.state.lots.batches.contains(&batch) {
            let (new, trials) =
                (Batch { check: check.clone(), ..Batch::default() }, Trials::new(check.judge.is_some()));
            if has_trials {
                self.state.lots.trials.insert(batch, Arc::new(trials));
                self.touched.trials.insert(batch);
            }
            self.state.lots.batches.insert(batch, Arc::new(new));
        }
        self.change_batch(batch, |batch| batch.jobs += 1);
        self.change(id, |job| job.spec.set_extension(JobExtension::Checking(checking.into()))).map(drop)
    }

    pub(super) fn forget_batch_if_over(&mut self, id: BatchId) {
        let has_lots = self.state.lots.batch(id).is_some_and(|batch| batch.lots > 0);
        if !has_lots && self.state.index.lots.jobs_of(id).next().is_none() {
            self.state.lots.batches.remove(&id);
            self.touched.batches.insert(id);
            self.forget_trials(id);
        }
    }

    /// Counts an award in the job's batch. Returns the lot if the job is checked and the worker is a stranger.
    pub(super) fn enter_lot(&mut self, job: JobId, worker: WorkerId) -> Result<Option<LotId>, Rejection> {
        let spec = &self.job(job)?.spec;
        let Some((check, &Checking { batch, .. })) = spec.check().zip(spec.checking()) else { return Ok(None) };
        let lot_max = check.lot_max();
        let known = self.worker(worker)?;
        let place = self.state.lots.place(spec, known, self.state.holds_too_many_bytes());
        let reserved = place.map_err(|why| Rejection::NotAvailable { worker, why: why.to_string() })?;
        if known.standing.is_trusted {
            self.change_batch(batch, |batch| batch.has_trusted_award = true);
            return Ok(None);
        }
        let filling = self.state.lots.batch(batch).and_then(|batch| batch.filling.get(&worker).copied());
        let is_trial = filling.is_none() && self.state.lots.is_trial_next(batch, worker) == Ok(true);
        if filling.is_none() {
            self.change_trials(batch, |trials| trials.note_opened_lot(worker));
        }
        let id = filling.unwrap_or_else(|| self.open_lot(batch, worker));
        let now = self.state.now;
        self.reserve_checks(id, reserved)?;
        self.change_lot(id, |lot| {
            lot.awards += 1;
            lot.active_at = now;
        });
        self.fund_checks(job, id);
        if is_trial || self.lot(id)?.awards >= lot_max {
            self.seal_lot(id)?;
        }
        Ok(Some(id))
    }

    fn open_lot(&mut self, batch: BatchId, worker: WorkerId) -> LotId {
        let id = self.add_lot(batch, worker);
        self.change_batch(batch, |batch| _ = batch.filling.insert(worker, id));
        id
    }

    /// Adds a lot that takes no jobs.
    fn add_lot(&mut self, batch: BatchId, worker: WorkerId) -> LotId {
        let lots = &mut self.state.lots;
        lots.totals.opened += 1;
        let id = lots.totals.opened;
        lots.lots.insert(id, Arc::new(Lot { batch, worker, opened_at: self.state.now, ..Lot::default() }));
        self.change_batch(batch, |batch| batch.lots += 1);
        id
    }

    /// Moves the attempts of a lot into one of their own, whose sample is drawn when they have ended. If the client
    /// cannot pay for that sample, the jobs go to other workers instead.
    fn split_lot(&mut self, id: LotId) -> Result<(), Rejection> {
        let lot = Arc::clone(self.lot(id)?);
        let attempts: Vec<(JobId, u32)> =
            self.state.running_in(id).map(|job| (job.id, job.attempts[0].number)).collect();
        let [held, running] =
            [self.state.held_count_in(id), attempts.len()].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        let Some(batch) = self.state.lots.batch(lot.batch).filter(|_| held > 0 && running > 0).cloned() else {
            return Ok(());
        };
        self.seal_lot(id)?;
        let unused = lot.reserved.saturating_sub(batch.checks_for(held));
        self.change_lot(id, |lot| lot.reserved -= unused);
        self.change_batch(lot.batch, |batch| batch.used -= u64::from(unused));
        let (needed, sample) = (batch.checks_for(running), running.min(batch.check.sample_size()));
        if u64::from(needed) > batch.budget_left() + u64::from(unused) || u64::from(sample) > self.payable_results(id) {
            return attempts
                .into_iter()
                .try_for_each(|(job, attempt)| self.end_attempt(job, attempt, lot.worker, End::Returned).map(drop));
        }
        let (new, now) = (self.add_lot(lot.batch, lot.worker), self.state.now);
        self.change_lot(new, |lot| (lot.awards, lot.active_at) = (running, now));
        self.reserve_checks(new, needed)?;
        for (job, _) in attempts {
            self.change(job, |job| job.spec.change_checking(|checking| checking.lot = Some(new)))?;
            self.fund_checks(job, new);
        }
        Ok(())
    }

    pub(super) fn reserve_checks(&mut self, id: LotId, checks: u32) -> Result<(), Rejection> {
        self.change_batch(self.lot(id)?.batch, |batch| batch.used += u64::from(checks));
        self.change_lot(id, |lot| lot.reserved += checks);
        Ok(())
    }

    pub(super) fn seal_lot(&mut self, id: LotId) -> Result<(), Rejection> {
        self.change_batch(self.lot(id)?.batch, |batch| batch.filling.retain(|_, lot| *lot != id));
        Ok(())
    }

    /// Holds a stranger's result. It counts as completed for the worker until it is rejected, so it earns slots.
    pub(super) fn hold_result(&mut self, id: JobId, lot: LotId, outcome: Outcome, output: &[u8]) -> Reply {
        let now = self.state.now;
        self.change_lot(lot, |lot| lot.active_at = now);
        self.change_worker(outcome.worker, |worker| worker.completed = worker.completed.saturating_add(1));
        self.change(id, |job| job.error = None)?;
        self.record_vote(id, outcome.attempt, Cause::Held, Vote::Output(outcome), output)
    }

    /// Whether trusted workers can take the job over from strangers.
    pub(super) fn has_trusted_fallback(&self, job: &Job) -> bool {
        job.spec.check().is_some_and(|check| check.needs_trusted_attempts())
            || self.state.trusted_workers().any(|worker| may_win(&job.spec, worker, None))
    }

    /// Fails a job that strangers have had often enough, if no trusted worker can run it. It keeps its last error.
    pub(super) fn fail_if_uncheckable(&mut self, id: JobId) -> Option<Reply> {
        let job = self.state.job(id).filter(|job| self.state.follows(Rule::EarlyChecks) && !job.state.is_final())?;
        let is_stuck = job.attempts.is_empty() && job.spec.checking()?.needs_trusted && !self.has_trusted_fallback(job);
        is_stuck.then(|| self.finish(id, None, JobState::Failed, Cause::Failed, |_| {}))
    }

    /// The text of the error enters the state's hash.
    pub(super) fn not_repeatable(&self) -> JobError {
        let detail = match self.state.follows(Rule::EarlyChecks) {
            true => NOT_REPEATABLE_DETAIL,
            false => "two trusted runs of a job of this batch gave different outputs: name a judge with --check-with",
        };
        JobError { code: NOT_REPEATABLE.to_owned(), detail: detail.to_owned() }
    }

    fn stop_job(&mut self, id: JobId) -> Reply {
        let job = self.job(id)?;
        let batch = job.spec.checking().and_then(|checking| self.state.lots.batch(checking.batch));
        if job.state.is_final() || !job.attempts.is_empty() || !batch.is_some_and(|batch| batch.is_stopped) {
            return Ok(Applied::Unchanged);
        }
        let error = self.not_repeatable();
        self.finish(id, None, JobState::Failed, Cause::Failed, |job| job.error = Some(error.into()))
    }

    pub(super) fn lot(&self, id: LotId) -> Result<&Arc<Lot>, Rejection> {
        self.state.lots.lot(id).ok_or_else(|| Rejection::Invalid(format!("there is no lot {id}")))
    }

    pub(super) fn change_lot(&mut self, id: LotId, change: impl FnOnce(&mut Lot)) {
        if let Some(lot) = self.state.lots.lots.get_mut(&id) {
            change(Arc::make_mut(lot));
            self.touched.lots.insert(id);
        }
    }

    pub(super) fn change_batch(&mut self, id: BatchId, change: impl FnOnce(&mut Batch)) {
        if let Some(batch) = self.state.lots.batches.get_mut(&id) {
            change(Arc::make_mut(batch));
            self.touched.batches.insert(id);
        }
    }
}

/// Without a trusted worker that fits, strangers get five times as many attempts. Then the job needs such a worker,
/// because each rejected result costs the client checks.
pub(super) fn count_waste(checking: &mut Checking, has_fallback: bool) {
    checking.wasted += 1;
    checking.needs_trusted |= checking.wasted >= if has_fallback { WASTED_MAX } else { 5 * WASTED_MAX };
}
