//! A lot from its close to its end: the sample, its checks, and the delivery or rejection of the results.
//!
//! The first check runs alone, so a worker that is always wrong costs two checks. The others follow together. A check
//! that contradicts its result is repeated, one at a time.
//!
//! Invariants
//!
//! * A closed lot has an unfinished check, and the end of each check moves the lot on. So no leader has to.
//! * A lot is removed before its remaining checks are cancelled, so their ends change nothing.

use std::sync::Arc;

use super::lots::count_waste;
use super::{Applier, give_up};
use crate::check::{CheckOf, LotReport, NO_VERDICT, verdict};
use crate::command::{Complete, Fail, Rejection, Reply, Submit};
use crate::files::FileRef;
use crate::ids::{Digest, JobId, Price, WorkerId};
use crate::job::{Cause, Job, JobError, JobState, Outcome};
use crate::lots::{Finding, Lot, LotId, Sampled};
use crate::reputation::{Fact, HOUR_MS};

type Step = Result<(), Rejection>;

/// How a lot ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LotEnd {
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
}

impl Applier<'_> {
    pub(super) fn close_lot(&mut self, id: LotId, seed: Digest) -> Step {
        let lot = self.lot(id)?;
        let Some(batch) = self.state.lots.batch(lot.batch) else { return Ok(()) };
        if self.state.index.lots.running.contains(&id) || (lot.is_closed() && !batch.is_stopped) {
            return Err(Rejection::Invalid(format!("lot {id} has running jobs, or is closed")));
        }
        if batch.is_stopped || self.state.held_in(id).next().is_none() {
            return self.end_lot(id, LotEnd::Unchecked);
        }
        let size = batch.check.sample_size() as usize;
        let spare = usize::try_from(batch.budget_left().min(self.payable_results(id))).unwrap_or(usize::MAX);
        let sample = draw(self.state.held_in(id).collect(), seed, size, spare);
        self.reserve_checks(id, u32::try_from(sample.len().saturating_sub(size)).unwrap_or(0))?;
        self.fund_sample(id, sample.len());
        self.seal_lot(id)?;
        self.change_lot(id, |lot| {
            lot.seed = seed;
            lot.sample = sample;
        });
        self.start_check(id, 0, None)
    }

    /// Submits a check of the result at `place` in the sample. It needs no room in the backlog.
    fn start_check(&mut self, lot: LotId, place: usize, repeats: Option<WorkerId>) -> Step {
        let Lot { sample, seed, .. } = &**self.lot(lot)?;
        let job = self.job(sample[place].job)?;
        let claimed = job.held_result().map(output_of);
        let spec = job.spec.for_check(CheckOf { job: job.id, lot, claimed, repeats });
        let name = [&seed.0[..], &job.id.0, &lot.to_be_bytes(), &[u8::from(repeats.is_some())]];
        let fingerprint = Digest::of(&name.concat());
        let random = std::array::from_fn(|at| fingerprint.0[at]);
        let id = JobId(uuid::Builder::from_unix_timestamp_millis(self.state.now.0, &random).into_uuid().into_bytes());
        let payload = self.state.payload(job.id).map(|bytes| bytes.to_vec());
        self.insert_job(&Submit { id, spec, payload, fingerprint, source: job.source });
        self.change_lot(lot, |lot| lot.sample[place].check = Some(id));
        Ok(())
    }

    /// Continues with the batch of a checked job that has ended, or with the lot of a check.
    pub(super) fn after_checked_end(&mut self, id: JobId) -> Step {
        let Some(job) = self.state.job(id) else { return Ok(()) };
        if let Some(checking) = job.spec.checking() {
            self.forget_batch_if_over(checking.batch);
        } else if let Some(of) = job.spec.check_of() {
            self.on_check_ended(&Arc::clone(job), of.lot)?;
        }
        Ok(())
    }

    /// Whether a lot needs this check. A client could otherwise cancel it, and not pay for the lot. A check that has waited
    /// for an hour may be cancelled, so that a batch can end after its trusted workers have gone.
    pub(super) fn is_needed_check(&self, job: &Job) -> bool {
        let is_stuck = job.state == JobState::Pending && self.state.now.since(job.queued_at) >= HOUR_MS;
        !is_stuck && job.spec.check_of().is_some_and(|of| self.state.lots.lot(of.lot).is_some())
    }

    /// Fails the attempt of a judge whose output is no verdict. `None` for any other result.
    pub(super) fn fail_without_verdict(&mut self, result: &Complete) -> Option<Reply> {
        let &Complete { job, attempt, worker, .. } = result;
        if !self.state.job(job)?.spec.is_judge() || verdict(&result.output).is_some() {
            return None;
        }
        let fail = Fail { job, attempt, worker, code: NO_VERDICT.to_owned(), detail: String::new(), retryable: true };
        Some(self.fail(&fail, None))
    }

    /// Takes the finding of a check that has ended.
    fn on_check_ended(&mut self, check: &Job, id: LotId) -> Step {
        let Some(lot) = self.state.lots.lot(id) else { return Ok(()) };
        let Some(place) = lot.sample.iter().position(|it| it.check == Some(check.id)) else { return Ok(()) };
        let Sampled { job, finding, .. } = lot.sample[place];
        let batch = lot.batch;
        let Some(outcome) = &check.outcome else { return self.end_lot(id, LotEnd::Unconfirmed(check.id)) };
        self.change_lot(id, |lot| {
            lot.checks += 1;
            lot.cost = Price(lot.cost.0.saturating_add(check.total_owed().unwrap_or_default().0));
            lot.checkers.insert(outcome.worker);
        });
        let confirms = match check.spec.is_judge() {
            true => self.state.output(check.id).and_then(|output| verdict(output)) == Some(true),
            false => self.job(job)?.held_result().map(output_of) == Some(output_of(outcome)),
        };
        let finding = match finding {
            Finding::Repeating { output } if !check.spec.is_judge() && output != outcome.output_sha256 => {
                self.change_batch(batch, |batch| batch.is_stopped = true);
                return self.end_lot(id, LotEnd::Unchecked);
            }
            _ if confirms => Finding::Right,
            Finding::Repeating { .. } => return self.end_lot(id, LotEnd::Wrong { job, is_first: place == 0 }),
            _ => Finding::Doubted { by: outcome.worker, output: outcome.output_sha256 },
        };
        self.change_lot(id, |lot| lot.sample[place].finding = finding);
        self.advance_lot(id)
    }

    /// Starts the checks that are due, or lets the lot pass.
    fn advance_lot(&mut self, id: LotId) -> Step {
        let sample = self.lot(id)?.sample.clone();
        if sample.iter().all(|it| it.finding == Finding::Right) {
            return self.end_lot(id, LotEnd::Passed);
        }
        if sample.iter().any(|it| matches!(it.finding, Finding::Repeating { .. })) {
            return Ok(());
        }
        for (place, sampled) in sample.iter().enumerate() {
            if let Finding::Doubted { by, output } = sampled.finding {
                self.change_lot(id, |lot| lot.sample[place].finding = Finding::Repeating { output });
                return self.start_check(id, place, Some(by));
            }
            if sampled.check.is_none() {
                self.start_check(id, place, None)?;
            }
        }
        Ok(())
    }

    fn end_lot(&mut self, id: LotId, end: LotEnd) -> Step {
        let jobs: Vec<JobId> = self.state.held_in(id).map(|job| job.id).collect();
        let lot = self.remove_lot(id, end, jobs.len() as u64)?;
        for check in lot.sample.iter().filter_map(|sampled| sampled.check) {
            // This fails for the checks that have ended.
            drop(self.cancel(check, "its lot has ended"));
        }
        match end {
            LotEnd::Passed | LotEnd::Unchecked => {
                for &job in &jobs {
                    self.deliver_result(job, lot.report(job, jobs.len(), end == LotEnd::Passed))?;
                }
            }
            LotEnd::Wrong { job, is_first } => {
                self.rate(lot.worker, job, Fact::WrongResult);
                self.reject_lot(&lot, &jobs, is_first, &format!("its result for job {job} is wrong"))?;
            }
            LotEnd::Unconfirmed(check) => {
                self.reject_lot(&lot, &jobs, jobs.len() == 1, &format!("check {check} did not complete"))?;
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
        self.change_batch(lot.batch, |batch| {
            batch.lots -= 1;
            batch.used = batch.used.saturating_sub(lot.reserved.into()) + u64::from(lot.checks);
        });
        let totals = &mut self.state.lots.totals;
        totals.checks += u64::from(lot.checks);
        totals.cost = Price(totals.cost.0.saturating_add(lot.cost.0));
        let ended = match end {
            LotEnd::Passed => &mut totals.passed,
            LotEnd::Unchecked => &mut totals.unchecked,
            LotEnd::Wrong { .. } | LotEnd::Unconfirmed(_) => &mut totals.rejected,
        };
        ended.lots += u64::from(results > 0);
        ended.results += results;
        Ok(lot)
    }

    fn deliver_result(&mut self, id: JobId, report: LotReport) -> Step {
        let job = self.job(id)?;
        let Some((run, outcome)) = job.runs.first().zip(job.held_result().cloned()) else { return Ok(()) };
        let key = job.output_key(outcome.output_sha256);
        let source = job.source;
        if report.has_passed {
            self.rate(outcome.worker, id, self.fact_of_accepted(id, run));
        }
        match self.state.ballots.get(&(id, key.sha256)).cloned() {
            Some(output) => drop(self.state.outputs.insert(id, output)),
            None => self.deliver_held_file(key, source),
        }
        self.meter(id, outcome.duration_ms)?;
        self.finish(id, Some(outcome.attempt), JobState::Completed, Cause::Completed, |job| {
            job.runs.iter_mut().for_each(|run| run.voting = None);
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
        let Some(&Outcome { attempt, worker, output_sha256, .. }) = job.held_result() else { return Ok(()) };
        let key = job.output_key(output_sha256);
        let has_fallback = self.has_trusted_fallback(job);
        // A held job has an error only if it was cancelled.
        let cancelled = job.error.clone();
        let now = self.state.now;
        self.drop_voted_outputs(id);
        self.transition(id, Some(attempt), Cause::Rejected, |job| {
            job.error = Some(error.clone().into());
            job.spec.change_checking(|checking| {
                checking.rejected.push(worker);
                checking.needs_trusted |= !is_junk;
                count_waste(checking, has_fallback);
            });
            give_up(job, attempt, now);
        })?;
        self.drop_held_file(key);
        cancelled.map_or(Ok(()), |cancelled| self.cancel(id, &cancelled.detail).map(drop))
    }
}

/// Draws `size` of the jobs. Up to `spare` more are added that each cost over 1/`size` of the lot, since a cheat would
/// gain most on those.
fn draw(mut jobs: Vec<&Arc<Job>>, seed: Digest, size: usize, spare: usize) -> Vec<Sampled> {
    let price = |job: &Job| job.price().unwrap_or_default().0;
    let share = jobs.iter().map(|job| price(job)).fold(0, u128::saturating_add) / size as u128;
    jobs.sort_by_cached_key(|job| *blake3::keyed_hash(&seed.0, &job.id.0).as_bytes());
    let (drawn, others) = jobs.split_at(size.min(jobs.len()));
    let expensive = others.iter().filter(|job| price(job) > share).take(spare);
    drawn.iter().chain(expensive).map(|job| Sampled { job: job.id, check: None, finding: Finding::Unknown }).collect()
}

fn output_of(outcome: &Outcome) -> FileRef {
    FileRef { sha256: outcome.output_sha256, size: outcome.output_size }
}
