//! The end of a lot: its results are delivered, rejected or given up.
//!
//! Invariants
//!
//! * A lot is removed before its remaining checks are cancelled, so their ends change nothing.
//! * From feature level 5 on, a result that has passed no check is delivered only if its client has asked for that.

use std::sync::Arc;

use super::lots::count_waste;
use super::{Applier, give_up};
use crate::basics::feature_level::Rule;
use crate::basics::ids::{JobId, Price};
use crate::command::Rejection;
use crate::jobs::job::{Cause, Job, JobError, JobState, Outcome};
use crate::trust::check::LotReport;
use crate::trust::lots::{Lot, LotId};
use crate::workers::reputation::Fact;

type Step = Result<(), Rejection>;

/// How a lot ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LotEnd {
    Passed,
    /// The batch is not repeatable.
    Unchecked,
    /// Two checks contradict the result of `job`.
    Wrong {
        job: JobId,
        is_first: bool,
    },
    /// This check has no result. A junk output can make a judge crash, so the lot does not count.
    Unconfirmed(JobId),
    /// The deposit that pays for the lot is about to be withdrawn.
    Unpaid,
}

impl Applier<'_> {
    pub(super) fn end_lot(&mut self, id: LotId, end: LotEnd) -> Step {
        let jobs: Vec<JobId> = self.state.held_in(id).map(|job| job.id).collect();
        let lot = self.remove_lot(id, end, jobs.len() as u64)?;
        for check in lot.sample.iter().filter_map(|sampled| sampled.check) {
            // This fails for the checks that have ended.
            drop(self.cancel(check, "its lot has ended"));
        }
        match end {
            LotEnd::Passed | LotEnd::Unchecked => {
                let delivers_all = end == LotEnd::Passed || !self.state.follows(Rule::EarlyChecks);
                for &job in &jobs {
                    match delivers_all || self.job(job)?.spec.delivers_unchecked() {
                        true => self.deliver_result(job, lot.report(job, jobs.len(), end == LotEnd::Passed))?,
                        false => self.give_up_result(job, Cause::Failed, self.not_repeatable())?,
                    }
                }
            }
            LotEnd::Wrong { job, is_first } => {
                self.rate(lot.worker, job, Fact::WrongResult);
                self.reject_lot(&lot, &jobs, is_first, &format!("its result for job {job} is wrong"))?;
            }
            LotEnd::Unconfirmed(check) => {
                self.reject_lot(&lot, &jobs, jobs.len() == 1, &format!("check {check} did not complete"))?;
            }
            LotEnd::Unpaid => {
                let detail = "its deposit is being withdrawn, and the result has not passed its check".to_owned();
                let error = JobError { code: "deposit_withdrawn".to_owned(), detail };
                jobs.iter().try_for_each(|job| self.give_up_result(*job, Cause::Failed, error.clone()))?;
            }
        }
        self.forget_batch_if_over(lot.batch);
        Ok(())
    }

    /// Removes a lot, returns its unused checks to the budget, and counts it.
    fn remove_lot(&mut self, id: LotId, end: LotEnd, results: u64) -> Result<Arc<Lot>, Rejection> {
        self.seal_lot(id)?;
        let lot = Arc::clone(self.lot(id)?);
        self.state.lots.lots.remove(&id);
        self.set_fund(id, None);
        self.change_trials(lot.batch, |trials| trials.note_ended_lot(lot.worker, end == LotEnd::Passed));
        self.change_batch(lot.batch, |batch| {
            batch.lots -= 1;
            batch.used = batch.used.saturating_sub(lot.reserved.into()) + u64::from(lot.checks);
        });
        let totals = &mut self.state.lots.totals;
        totals.checks += u64::from(lot.checks);
        totals.cost = Price(totals.cost.0.saturating_add(lot.cost.0));
        let ended = match end {
            LotEnd::Passed => &mut totals.passed,
            LotEnd::Unchecked | LotEnd::Unpaid => &mut totals.unchecked,
            LotEnd::Wrong { .. } | LotEnd::Unconfirmed(_) => &mut totals.rejected,
        };
        ended.lots += u64::from(results > 0);
        ended.results += results;
        Ok(lot)
    }

    fn deliver_result(&mut self, id: JobId, report: LotReport) -> Step {
        let job = self.job(id)?;
        let Some((attempt, outcome)) = job.attempts.first().zip(job.held_result().cloned()) else { return Ok(()) };
        let key = job.output_key(outcome.output_sha256);
        let source = job.source;
        if report.has_passed {
            self.rate(outcome.worker, id, self.fact_of_accepted(id, attempt));
        }
        match self.state.ballots.get(&(id, key.sha256)).cloned() {
            Some(output) => drop(self.state.outputs.insert(id, output)),
            None => self.deliver_held_file(key, source),
        }
        self.meter(id, outcome.duration_ms)?;
        self.finish(id, Some(outcome.attempt), JobState::Completed, Cause::Completed, |job| {
            job.attempts.iter_mut().for_each(|it| it.voting = None);
            job.error = None;
            job.outcome = Some(outcome);
            job.spec.change_checking(|checking| checking.report = Some(report));
        })?;
        self.drop_held_file(key);
        Ok(())
    }

    /// `is_junk`: the first check failed, so strangers may try again. After a later one they may not: offered to
    /// strangers again and again, the jobs would end with the lot that got through.
    fn reject_lot(&mut self, lot: &Lot, jobs: &[JobId], is_junk: bool, why: &str) -> Step {
        self.change_batch(lot.batch, |batch| _ = batch.excluded.insert(lot.worker));
        self.change_worker(lot.worker, |worker| {
            worker.completed = worker.completed.saturating_sub(jobs.len() as u64);
            worker.failed = worker.failed.saturating_add(jobs.len() as u64);
        });
        let detail = format!("the results of worker {} do not count: {why}", lot.worker);
        let error = JobError { code: "result_rejected".to_owned(), detail };
        jobs.iter().try_for_each(|job| self.reject_result(*job, is_junk, &error))
    }

    fn reject_result(&mut self, id: JobId, is_junk: bool, error: &JobError) -> Step {
        let job = self.job(id)?;
        let Some(worker) = job.held_result().map(|result| result.worker) else { return Ok(()) };
        let has_fallback = self.has_trusted_fallback(job);
        self.drop_result(id, error, |job| {
            job.spec.change_checking(|checking| {
                checking.rejected.push(worker);
                checking.needs_trusted |= !is_junk;
                count_waste(checking, has_fallback);
            });
        })?;
        self.fail_if_uncheckable(id).transpose().map(drop)
    }

    /// Ends a job whose held result cannot be checked. Its worker is neither paid nor rated.
    pub(super) fn give_up_result(&mut self, id: JobId, cause: Cause, error: JobError) -> Step {
        let Some(worker) = self.job(id)?.held_result().map(|result| result.worker) else { return Ok(()) };
        self.change_worker(worker, |worker| worker.completed = worker.completed.saturating_sub(1));
        self.drop_result(id, &error, |_| {})?;
        if self.job(id)?.state.is_final() {
            Ok(())
        } else {
            self.finish(id, None, JobState::Failed, cause, |_| {}).map(drop)
        }
    }

    /// Removes a held result. The job then waits for a worker, unless it was cancelled.
    fn drop_result(&mut self, id: JobId, error: &JobError, change: impl FnOnce(&mut Job)) -> Step {
        let job = self.job(id)?;
        let Some(&Outcome { attempt, output_sha256, .. }) = job.held_result() else { return Ok(()) };
        let key = job.output_key(output_sha256);
        // A held job has an error only if it was cancelled.
        let cancelled = job.error.clone();
        let now = self.state.now;
        self.drop_voted_outputs(id);
        self.transition(id, Some(attempt), Cause::Rejected, |job| {
            job.error = Some(error.clone().into());
            change(job);
            give_up(job, attempt, now);
        })?;
        self.drop_held_file(key);
        cancelled.map_or(Ok(()), |cancelled| self.cancel(id, &cancelled.detail).map(drop))
    }
}
