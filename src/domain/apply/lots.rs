//! A checked job until its lot closes: it joins a batch, enters a lot with its award, and has its result held.
//!
//! See [`crate::lots`]. [`super::checks`] continues from the close.

use std::sync::Arc;

use super::Applier;
use crate::check::{CheckOf, Checking, NOT_REPEATABLE};
use crate::command::{Applied, Rejection, Reply};
use crate::extension::JobExtension;
use crate::files::FileRef;
use crate::ids::{Digest, JobId, WorkerId};
use crate::job::{Cause, Job, JobError, JobSpec, JobState, Outcome};
use crate::lots::{Batch, BatchId, Lot, LotCommand, LotId, batch_id};
use crate::matching::{may_win, obstacles};
use crate::run::Vote;

/// Attempts that strangers may waste before a job goes to trusted workers.
const WASTED_MAX: u32 = 2;

impl Applier<'_> {
    pub(super) fn lot_command(&mut self, command: &LotCommand) -> Reply {
        match *command {
            LotCommand::Seal(lot) => self.seal_lot(lot)?,
            LotCommand::Close { lot, seed } => self.close_lot(lot, seed)?,
            LotCommand::StopJob(job) => return self.stop_job(job),
        }
        Ok(Applied::Lots)
    }

    /// Fails if the job is checked, and no registered trusted worker could do that.
    pub(super) fn ensure_checkable(&self, id: JobId, spec: &JobSpec) -> Result<(), Rejection> {
        let Some(check) = spec.check() else { return Ok(()) };
        if check.needs_trusted_runs() {
            self.ensure_trusted_fits(spec)?;
        }
        if check.judge.is_some() {
            let claimed = Some(FileRef { sha256: Digest::default(), size: 0 });
            self.ensure_trusted_fits(&spec.for_check(CheckOf { job: id, lot: 0, claimed, repeats: None }))?;
        }
        Ok(())
    }

    fn ensure_trusted_fits(&self, spec: &JobSpec) -> Result<(), Rejection> {
        if self.state.trusted_workers().any(|worker| may_win(spec, worker, None)) {
            return Ok(());
        }
        let unmet = self.state.trusted_workers().map(|worker| obstacles(spec, worker, None));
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
        let batch = batch_id(job.source, &job.spec);
        let checking = job.spec.checking().cloned().unwrap_or(Checking { batch, ..Checking::default() });
        if !self.state.lots.batches.contains(&batch) {
            let new = Batch { check: check.clone(), ..Batch::default() };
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
        let id = filling.unwrap_or_else(|| self.open_lot(batch, worker));
        let now = self.state.now;
        self.reserve_checks(id, reserved)?;
        self.change_lot(id, |lot| {
            lot.awards += 1;
            lot.active_at = now;
        });
        self.fund_checks(job, id);
        if self.lot(id)?.awards >= lot_max {
            self.seal_lot(id)?;
        }
        Ok(Some(id))
    }

    fn open_lot(&mut self, batch: BatchId, worker: WorkerId) -> LotId {
        let lots = &mut self.state.lots;
        lots.totals.opened += 1;
        let id = lots.totals.opened;
        lots.lots.insert(id, Arc::new(Lot { batch, worker, opened_at: self.state.now, ..Lot::default() }));
        self.change_batch(batch, |batch| {
            batch.lots += 1;
            batch.filling.insert(worker, id);
        });
        id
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
        job.spec.check().is_some_and(|check| check.needs_trusted_runs())
            || self.state.trusted_workers().any(|worker| may_win(&job.spec, worker, None))
    }

    fn stop_job(&mut self, id: JobId) -> Reply {
        let job = self.job(id)?;
        let batch = job.spec.checking().and_then(|checking| self.state.lots.batch(checking.batch));
        if job.state.is_final() || !job.runs.is_empty() || !batch.is_some_and(|batch| batch.is_stopped) {
            return Ok(Applied::Unchanged);
        }
        let detail = "two trusted runs of a job of this batch gave different outputs: name a judge with --check-with";
        let error = JobError { code: NOT_REPEATABLE.to_owned(), detail: detail.to_owned() };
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

/// Without a trusted worker that fits, strangers get five times as many attempts. Then the job waits for such a worker,
/// because each rejected result costs the client checks.
pub(super) fn count_waste(checking: &mut Checking, has_fallback: bool) {
    checking.wasted += 1;
    checking.needs_trusted |= checking.wasted >= if has_fallback { WASTED_MAX } else { 5 * WASTED_MAX };
}
