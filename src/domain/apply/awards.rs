//! Records the award of a job to a worker, which begins an attempt.
//!
//! The leader has decided the award on an older state. So the log checks again that the job still waits, that the price
//! is allowed, and that the worker can take it.

use super::Applier;
use super::jobs::next_attempt;
use crate::basics::ids::{JobId, Price, WorkerId};
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::attempt::{Attempt, AttemptVote};
use crate::jobs::job::{Award, Cause, Job};
use crate::market::auction::{PackedEvidence, verify};
use crate::market::score::weights;
use crate::workers::matching::misfits;
use crate::workers::reputation::is_banned;
use crate::workers::worker::{Liveness, Worker};

impl Applier<'_> {
    /// If the job's balance cannot pay for the award, that is noted, and the job is unchanged.
    pub(super) fn assign(
        &mut self,
        id: JobId,
        attempt: u32,
        worker: WorkerId,
        price: Price,
        lease_ms: u64,
        evidence: Option<&PackedEvidence>,
    ) -> Reply {
        let job = self.job(id)?;
        self.check_open(job, attempt)?;
        self.check_price(job, worker, price, evidence).map_err(Rejection::Invalid)?;
        let known = self.state.workers.get(&worker).ok_or(Rejection::UnknownWorker(worker))?;
        self.check_available(known, job, evidence).map_err(|why| Rejection::NotAvailable { worker, why })?;
        self.check_holding(job)?;
        if let Some(needed) = self.unpayable(job, known, price) {
            self.note_shortage(id, Some(needed));
            return Ok(Applied::Unchanged);
        }

        let now = self.state.now;
        let lease_until = now.after_ms(lease_ms);
        let evidence = evidence.cloned();
        self.begin_attempt(
            id,
            attempt,
            Award { worker, price, assigned_at: now, started_at: None, lease_until, evidence },
        )
    }

    /// Checks that the job waits for the attempt with this number.
    fn check_open(&self, job: &Job, attempt: u32) -> Result<(), Rejection> {
        let now = self.state.now;
        if job.state.is_final() {
            return Err(Rejection::Finished { job: job.id, state: job.state });
        }
        let is_overdue = job.spec.deadline.is_some_and(|deadline| deadline <= now);
        if !job.needs_attempt() || job.next_attempt_at > now || is_overdue || !self.state.has_vote_capacity(job) {
            return Err(Rejection::NotOpen { job: job.id });
        }
        let next = next_attempt(job);
        if attempt != next {
            return Err(Rejection::StaleAttempt { job: job.id, sent: attempt, current: next });
        }
        Ok(())
    }

    /// Checks that the job offers the price, and that the evidence proves the award: see [`verify`].
    fn check_price(
        &self,
        job: &Job,
        worker: WorkerId,
        price: Price,
        evidence: Option<&PackedEvidence>,
    ) -> Result<(), String> {
        let ceiling = job.ceiling(self.state.now);
        if let Some(most) = ceiling.filter(|most| price > *most) {
            return Err(format!("price {price} is above the job's ceiling {most}"));
        }
        let Some(packed) = evidence else { return Ok(()) };
        let evidence = packed.open(worker, price).ok_or("the evidence of the award can not be read")?;
        verify(ceiling, &weights(&job.spec), worker, price, &evidence)
    }

    /// Fails with the reason if a worker cannot get a job. Its current load is not in the log, so only the leader
    /// checks that requirement.
    fn check_available(&self, worker: &Worker, job: &Job, evidence: Option<&PackedEvidence>) -> Result<(), String> {
        let max = worker.capabilities.max_parallel_jobs;
        match worker.verdict {
            Liveness::Online => {}
            Liveness::Unhealthy => return Err("it is unhealthy".to_owned()),
            Liveness::Offline => return Err("it is offline".to_owned()),
        }
        if worker.draining {
            return Err("it is draining".to_owned());
        }
        if is_banned(worker, self.state.now) {
            return Err("it is banned".to_owned());
        }
        if job.has_worker(worker.id) {
            return Err("it has a run of the job already".to_owned());
        }
        if self.state.free_slots(worker) == 0 && !self.state.has_waiting_slot(worker, job, evidence) {
            return Err(format!("it holds its most of {max} jobs"));
        }
        if let Some(wanted) = job.spec.resources().filter(|wanted| !self.state.free_resources(worker).covers(*wanted)) {
            return Err(format!("resources: wanted {wanted}, free {}", self.state.free_resources(worker)));
        }
        misfits(&job.spec, worker, None).first().map_or(Ok(()), |misfit| Err(misfit.to_string()))
    }

    /// Adds the attempt to the job, with the facts about its worker that the bill and the vote will need.
    fn begin_attempt(&mut self, id: JobId, number: u32, award: Award) -> Reply {
        let job = self.job(id)?;
        let worker = award.worker;
        let known = self.state.workers.get(&worker).ok_or(Rejection::UnknownWorker(worker))?;
        let voting = (job.spec.redundancy > 1).then(|| {
            let region = known.location.region.clone();
            let country = known.location.country.clone();
            Box::new(AttemptVote { region, country, ..AttemptVote::default() })
        });
        let is_trusted = known.standing.is_trusted;
        let payout_address = known.capabilities.payout_address;
        let token_prices = known.capabilities.token_prices(&job.spec);
        let is_billed_by_time = self.state.access.is_closed() && known.capabilities.rent(&job.spec).0 > 0;
        let level = self.state.level;

        let lot = if job.spec.check().is_some() { self.enter_lot(id, worker)? } else { None };
        self.evict_disconnected_attempt(id)?;
        self.note_shortage(id, None);
        self.choose_start(id, number, worker)?;
        self.transition(id, Some(number), Cause::Awarded, |job| {
            job.attempt = number;
            // Most jobs never have a second attempt.
            job.attempts.reserve_exact(1);
            job.attempts.push(Attempt { number, award, voting });
            job.spec.change_checking(|checking| checking.lot = lot);
            job.spec.meter_by_default(is_billed_by_time);
            job.record_payee(worker, payout_address);
            if token_prices.is_some() {
                job.change_tokens(number, |it| it.prices = token_prices);
            }
            if is_trusted {
                job.set_trusted(number, true, level);
            }
            job.state = job.state_of_attempts();
        })
    }
}
