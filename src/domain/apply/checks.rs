//! A lot from its close to its [end](super::lot_ends): the sample and its checks.
//!
//! The first check runs alone, so a worker that is always wrong costs two checks. The others follow together. A check
//! that contradicts its result is repeated, one at a time. A check that times out is repeated with twice the time.
//!
//! Invariants
//!
//! * A closed lot has an unfinished check, and the end of each check moves the lot on. So no leader has to.

use std::sync::Arc;

use super::Applier;
use super::lot_ends::LotEnd;
use crate::basics::feature_level::Rule;
use crate::basics::ids::{Digest, JobId, Price, WorkerId};
use crate::command::{Rejection, Reply};
use crate::jobs::job::{Cause, Job, JobError, JobSpec, JobState, Outcome, TIMEOUT_MAX_SECS};
use crate::jobs::messages::{Complete, Fail, Submit};
use crate::trust::check::{CheckOf, NO_VERDICT, verdict};
use crate::trust::lots::{Finding, Lot, LotId, STUCK_MS, Sampled};
use crate::workers::reputation::HOUR_MS;

type Step = Result<(), Rejection>;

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
        let sample = draw(self.state.held_in(id).collect(), seed, size, spare, self.state.follows(Rule::EarlyChecks));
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
        let claimed = job.held_result().map(Outcome::file);
        let spec = job.spec.for_check(CheckOf { job: job.id, lot, claimed, repeats });
        let name = [&seed.0[..], &job.id.0, &lot.to_be_bytes(), &[u8::from(repeats.is_some())]];
        let id = self.submit_check(job.id, spec, Digest::of(&name.concat()))?;
        self.change_lot(lot, |lot| lot.sample[place].check = Some(id));
        Ok(())
    }

    /// Adds a check of a job, whose id follows from the time and the fingerprint.
    pub(super) fn submit_check(&mut self, job: JobId, spec: JobSpec, fingerprint: Digest) -> Result<JobId, Rejection> {
        let random = std::array::from_fn(|at| fingerprint.0[at]);
        let id = JobId(uuid::Builder::from_unix_timestamp_millis(self.state.now.0, &random).into_uuid().into_bytes());
        let payload = self.state.payload(job).map(|bytes| bytes.to_vec());
        self.insert_job(&Submit { id, spec, payload, fingerprint, source: self.job(job)?.source });
        Ok(id)
    }

    /// Repeats a check without a result once, if it has timed out: its worker may only be slower than the stranger.
    fn on_check_failed(&mut self, check: &Job, id: LotId, place: usize) -> Step {
        let job = self.job(self.lot(id)?.sample[place].job)?;
        let has_timed_out = check.error.as_ref().is_some_and(|error| error.code == "timeout");
        let timeout_secs = job.spec.timeout_secs.saturating_mul(2).min(TIMEOUT_MAX_SECS);
        let is_repeated =
            self.state.follows(Rule::EarlyChecks) && has_timed_out && check.spec.timeout_secs < timeout_secs;
        let (Some(of), owed) = (check.spec.check_of().filter(|_| is_repeated), check.total_owed().unwrap_or_default())
        else {
            return self.end_lot(id, LotEnd::Unconfirmed(check.id));
        };
        let spec = JobSpec { timeout_secs, ..job.spec.for_check(*of) };
        if !self.refill_fund(id, owed) {
            return self.end_lot(id, LotEnd::Unconfirmed(check.id));
        }
        let again = self.submit_check(of.job, spec, Digest::of(&check.fingerprint.0))?;
        self.change_lot(id, |lot| {
            (lot.checks, lot.cost) = (lot.checks + u32::from(owed.0 > 0), lot.cost.plus(owed));
            lot.sample[place].check = Some(again);
        });
        Ok(())
    }

    /// Ends the held jobs that only wait for checks which find no worker. Other results take their places in the sample.
    pub(super) fn abandon_held_jobs(&mut self, id: LotId) -> Step {
        let (jobs, lot) = (self.state.abandoned_in(id, self.state.now), Arc::clone(self.lot(id)?));
        if jobs.is_empty() {
            return Ok(());
        }
        let (dropped, mut sample): (Vec<Sampled>, Vec<Sampled>) =
            lot.sample.iter().partition(|it| it.finding != Finding::Right && jobs.contains(&it.job));
        let detail =
            format!("the deadline has passed, and the result's check has found no worker for {} s", STUCK_MS / 1_000);
        for &job in &jobs {
            self.give_up_result(
                job,
                Cause::DeadlinePassed,
                JobError { code: "deadline_exceeded".to_owned(), detail: detail.clone() },
            )?;
        }
        // A doubt must not vanish with its job.
        let doubted = dropped.iter().find(|it| it.finding != Finding::Unknown).and_then(|it| it.check);
        if doubted.is_some() || self.state.held_in(id).next().is_none() {
            return self.end_lot(id, doubted.map_or(LotEnd::Unchecked, LotEnd::Unconfirmed));
        }
        let others = self.state.held_in(id).filter(|job| sample.iter().all(|it| it.job != job.id)).collect();
        sample.extend(draw(others, lot.seed, dropped.len(), 0, false));
        self.change_lot(id, |lot| lot.sample = sample);
        for check in dropped.iter().filter_map(|it| it.check) {
            drop(self.interrupt(
                check,
                JobState::Cancelled,
                Cause::Cancelled,
                JobError { code: "cancelled".to_owned(), detail: "its job has ended".to_owned() },
            ));
        }
        self.advance_lot(id)
    }

    /// Continues with the batch of a checked job that has ended, or with the lot of a check.
    pub(super) fn after_checked_end(&mut self, id: JobId) -> Step {
        let Some(job) = self.state.job(id) else { return Ok(()) };
        if let Some(checking) = job.spec.checking() {
            self.forget_batch_if_over(checking.batch);
        } else if let Some(batch) = job.spec.repeats_for() {
            self.on_repeat_ended(&Arc::clone(job), batch);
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
        let Some(outcome) = &check.outcome else { return self.on_check_failed(check, id, place) };
        let active_at = if self.state.follows(Rule::EarlyChecks) { self.state.now } else { lot.active_at };
        self.change_lot(id, |lot| {
            lot.active_at = active_at;
            lot.checks += 1;
            lot.cost = Price(lot.cost.0.saturating_add(check.total_owed().unwrap_or_default().0));
            lot.checkers.insert(outcome.worker);
        });
        let confirms = match check.spec.is_judge() {
            true => self.state.output(check.id).and_then(|output| verdict(output)) == Some(true),
            false => self.job(job)?.held_result().map(Outcome::file) == Some(outcome.file()),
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
}

/// Draws `size` of the jobs. Up to `spare` more are added that each have over 1/`size` of the lot's price or, `by_input`,
/// of its inputs, since a cheat would gain most on those.
fn draw(mut jobs: Vec<&Arc<Job>>, seed: Digest, size: usize, spare: usize, by_input: bool) -> Vec<Sampled> {
    let price = |job: &Job| job.price().unwrap_or_default().0;
    let bytes = |job: &Job| if by_input { own_bytes(job) } else { 0 };
    let share =
        |of: &dyn Fn(&Job) -> u128| jobs.iter().map(|job| of(job)).fold(0, u128::saturating_add) / size.max(1) as u128;
    let (price_share, bytes_share) = (share(&price), share(&bytes));
    jobs.sort_by_cached_key(|job| *blake3::keyed_hash(&seed.0, &job.id.0).as_bytes());
    let (drawn, others) = jobs.split_at(size.min(jobs.len()));
    let heavy = others.iter().filter(|job| price(job) > price_share || bytes(job) > bytes_share).take(spare);
    drawn.iter().chain(heavy).map(|job| Sampled { job: job.id, check: None, finding: Finding::Unknown }).collect()
}

/// The size of a job's input and files, without those that all jobs of its batch share.
fn own_bytes(job: &Job) -> u128 {
    let outputs = job.spec.output_attachments().map(|(_, output)| output.file.size);
    let files = job.spec.attachments().iter().map(|attachment| attachment.file.size).chain(outputs);
    files.chain([job.spec.input.size]).map(u128::from).sum()
}
