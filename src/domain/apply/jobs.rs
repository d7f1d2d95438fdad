//! Commands on jobs: submission, the reports about attempts, and the end.
//!
//! Every message about an attempt carries its number. [`Applier::current_attempt`] rejects those about attempts that
//! are not in force.

use std::sync::Arc;

use super::{Applier, cut};
use crate::basics::feature_level::{EXTENSIONS, Rule};
use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Rejection, Reply};
use crate::files::RATE_MIN;
use crate::jobs::attempt::{Attempt, Vote};
use crate::jobs::attempt_end::End;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Award, Cause, Job, JobError, JobSpec, JobState, Outcome, Source, Transition};
use crate::jobs::messages::{Complete, Submit};
use crate::jobs::phase::Phase;
use crate::journal::Event;
use crate::market::fair_queueing::{Owner, share};
use crate::money::chain::Policy;
use crate::state::index::{IndexEntries, text_bytes};
use crate::workers::reputation::{Fact, is_late};

impl Applier<'_> {
    pub(super) fn submit(&mut self, submit: &Submit) -> Reply {
        let id = submit.id;
        if let Some(job) = self.state.jobs.get(&id) {
            let same = job.fingerprint == submit.fingerprint;
            return if same {
                Ok(Applied::Submitted { job: id, created: false })
            } else {
                Err(Rejection::Conflict { job: id })
            };
        }
        match self.state.idempotency_keys.get(id) {
            Some((known, _)) if known != submit.fingerprint => return Err(Rejection::Conflict { job: id }),
            Some((_, segment)) if self.state.archive.keeps(segment) => {
                return Ok(Applied::Submitted { job: id, created: false });
            }
            Some(_) => return Err(Rejection::Forgotten { job: id }),
            None => {}
        }
        self.check_files(submit.source, &submit.spec)?;
        if submit.spec.confirms_fetch() {
            self.state.room_for_run(crate::files::Owner::of(submit.source))?;
        }
        self.check_claim(submit.source, &submit.spec)?;
        self.check_parents(submit)?;
        self.ensure_checkable(id, &submit.spec)?;
        let bytes = submit.payload.as_ref().map_or(0, Vec::len) + text_bytes(&submit.spec);
        self.room_for(submit.source, &self.with_deposit(&submit.spec), bytes)?;
        // Jobs from the chain are already paid for, and later payments are read only after they are accepted.
        if submit.source != Source::Chain {
            self.room_for_client(submit.source, &submit.spec)?;
        }
        self.insert_job(submit);
        if submit.spec.check().is_some() {
            self.join_batch(id)?;
        }
        Ok(Applied::Submitted { job: id, created: true })
    }

    pub(super) fn insert_job(&mut self, submit: &Submit) {
        let id = submit.id;
        let mut job = self.new_job(submit);
        job.spec.set_backing(self.state.backing());
        if job.spec.is_metered() && self.state.follows(Rule::OwnersPrice) {
            job.spec.set_extension(JobExtension::OwnersPrice);
        }
        let is_known = matches!(job.source, Source::Client(_)) && self.state.access.is_closed();
        if is_known && self.state.follows(Rule::KnownClients) {
            job.spec.set_extension(JobExtension::KnownClient);
        }
        self.note_split_start(job.source, &mut job.spec);
        let entries = IndexEntries::of(&job, self.state.now, self.state.level);
        self.state.index.change(None, Some(&entries), &mut self.state.shares);
        self.state.jobs.insert(id, Arc::new(job));
        if submit.spec.awaits_parents() {
            self.note_parent_outputs(id, submit.spec.ended_parents());
        }
        if let Some(payload) = &submit.payload {
            self.state.payloads.insert(id, Arc::from(payload.as_slice()));
        }
        self.state.submitted_total = self.state.submitted_total.saturating_add(1);
        self.touched.jobs.insert(id);
        let event = Event::Job { job: id, state: JobState::Pending, attempt: 0, cause: Cause::Submitted, worker: None };
        self.state.journal.append(self.state.now, self.position.index, self.position.term, event);
    }

    /// Fails unless the backlog has room for another job with this many bytes. The backlog also limits the number of
    /// classes, which are the different sets of requirements: in all, and for each client.
    pub(super) fn room_for(&self, source: Source, spec: &JobSpec, bytes: usize) -> Result<(), Rejection> {
        let (limits, index) = (&self.state.limits, &self.state.index);
        let all = [
            (index.active.len() + 1, self.limit_for(spec, limits.backlog)),
            (index.backlog_bytes.saturating_add(bytes), self.limit_for(spec, limits.backlog_bytes)),
            (self.counted_classes_with(spec), limits.classes_in_all),
        ];
        if let Some((_, limit)) = all.iter().find(|(wanted, limit)| wanted > limit) {
            return Err(Rejection::BacklogFull { limit: u64::try_from(*limit).unwrap_or(u64::MAX) });
        }
        if self.state.classes_with(source, spec) > limits.classes {
            return Err(Rejection::ClientFull { client: spec.client_address.clone() });
        }
        self.room_beside_sinks()
    }

    /// Fails unless the client may have more jobs: see [`crate::market::fair_queueing`].
    pub(super) fn room_for_client(&self, source: Source, spec: &JobSpec) -> Result<(), Rejection> {
        let (limits, index) = (&self.state.limits, &self.state.index);
        let owner = Owner::of(source, spec, self.state.level);
        let (client, flow) = self.state.shares.backlogs(owner);
        let fits = |of_client, of_flow, taken, all| {
            let most = share(taken, all);
            of_client <= most && (owner.flow == owner.client || of_flow <= share(of_client, most))
        };
        let fair = fits(client.jobs, flow.jobs, index.active.len(), limits.backlog)
            && fits(client.bytes, flow.bytes, index.backlog_bytes, limits.backlog_bytes);
        if fair { Ok(()) } else { Err(Rejection::ClientFull { client: spec.client_address.clone() }) }
    }

    /// Fails unless the data that is kept for lagging sinks leaves room for another job.
    pub(super) fn room_beside_sinks(&self) -> Result<(), Rejection> {
        let Some(kept) = self.state.overfull() else { return Ok(()) };
        Err(match self.state.journal.slowest() {
            Some((sink, _)) => Rejection::SinkLags { sink, kept },
            None => Rejection::BacklogFull { limit: kept.limit },
        })
    }

    fn new_job(&self, submit: &Submit) -> Job {
        let now = self.state.now;
        let submitted = Transition {
            index: self.position.index,
            term: self.position.term,
            at: now,
            state: JobState::Pending,
            attempt: 0,
            cause: Cause::Submitted,
            worker: None,
        };
        Job {
            id: submit.id,
            spec: submit.spec.without_ended_parents(),
            fingerprint: submit.fingerprint,
            source: submit.source,
            state: JobState::Pending,
            attempt: 0,
            failures: 0,
            attempts: Vec::new(),
            outcome: None,
            error: None,
            submitted_at: now,
            queued_at: now,
            submitted_index: self.position.index,
            finished_at: None,
            awaits_chain: awaits_chain(submit),
            next_attempt_at: now,
            callback: None,
            history: vec![submitted],
        }
    }

    pub(super) fn cancel(&mut self, id: JobId, reason: &str) -> Reply {
        let job = self.job(id)?;
        let error = JobError { code: "cancelled".to_owned(), detail: cut(reason) };
        match job.phase(self.state.now) {
            Phase::Ended(JobState::Cancelled) => Ok(Applied::Unchanged),
            Phase::Ended(state) => Err(Rejection::Finished { job: id, state }),
            _ if self.is_needed_check(job) => Err(Rejection::IsCheck(id)),
            // The work is done. The job completes if its lot passes, and is cancelled otherwise.
            Phase::Held => self.change(id, |job| job.error = Some(error.into())),
            Phase::AwaitsParents
            | Phase::AwaitsChain
            | Phase::Delayed
            | Phase::Open
            | Phase::Active
            | Phase::Disconnected
            | Phase::AwaitsVotes => self.interrupt(id, JobState::Cancelled, Cause::Cancelled, error),
        }
    }

    pub(super) fn note_calls(&mut self, id: JobId, note: crate::jobs::calls::CallsNote) -> Reply {
        self.current_attempt(id, note.attempt, None)?;
        self.change(id, |job| job.note_calls(note))
    }

    pub(super) fn started(&mut self, id: JobId, number: u32, worker: WorkerId) -> Reply {
        let (_, attempt) = self.current_attempt(id, number, Some(worker))?;
        if attempt.award.started_at.is_some() {
            return Ok(Applied::Unchanged);
        }
        let now = self.state.now;
        self.transition(id, Some(number), Cause::Started, |job| {
            start(job, number, now);
            job.state = job.state_of_attempts();
        })
    }

    /// Extends a lease. It is never shortened: a renewal that was delayed must not undo a later one.
    pub(super) fn renew(&mut self, id: JobId, number: u32, lease_ms: u64) -> Reply {
        self.current_attempt(id, number, None)?;
        let (now, term) = (self.state.now, self.position.term);
        let until = now.after_ms(lease_ms);
        let keeps_time = self.state.follows(Rule::KnownTime);
        self.change(id, |job| {
            if keeps_time {
                job.confirm_attempt(now, term, |job, attempt| job.known_ms(attempt, now, term));
            }
            if let Some(award) = award_of(job, number) {
                award.lease_until = award.lease_until.max(until);
            }
        })
    }

    pub(super) fn expire(&mut self, id: JobId, attempt: u32) -> Reply {
        let award = &self.current_attempt(id, attempt, None)?.1.award;
        let (worker, until) = (award.worker, award.lease_until);
        if until > self.state.now {
            return Err(Rejection::LeaseHolds { job: id });
        }
        let detail = match self.state.follows(Rule::OutageIsNotLate) {
            true => format!("worker {worker} has neither renewed its lease nor delivered a result"),
            false => format!("worker {worker} was not heard of until {}", until.0),
        };
        let error = JobError { code: "lease_expired".to_owned(), detail };
        self.end_attempt(id, attempt, worker, End::Lost { error, cause: Cause::LeaseExpired })
    }

    pub(super) fn decline(&mut self, id: JobId, attempt: u32, worker: WorkerId) -> Reply {
        let job = self.current_attempt(id, attempt, Some(worker))?.0;
        let is_handed_back = job.state == JobState::Running && job.spec.save_every_secs().is_some();
        if !(is_handed_back && self.state.follows(Rule::CheckpointHistory)) {
            self.rate(worker, id, Fact::Declined);
        }
        self.end_attempt(id, attempt, worker, End::Returned)
    }

    pub(super) fn complete(&mut self, complete: &Complete) -> Reply {
        let is_repeated = self.job(complete.job)?.has_taken(complete);
        if is_repeated {
            return Ok(Applied::Unchanged);
        }
        if let Some(reply) = self.fail_without_verdict(complete) {
            return reply;
        }
        let needs_copy = complete.kept_size > 0 && self.state.level >= EXTENSIONS;
        if needs_copy { self.await_copy_of_output(complete) } else { self.accept_result(complete) }
    }

    /// The time at which an attempt would have ended without outages, and without the transfers of its files on the
    /// slowest link.
    pub(super) fn without_delays(&self, job: &Job, attempt: &Attempt, output_size: u64, end: Timestamp) -> Timestamp {
        let is_excused = self.state.follows(Rule::OutageIsNotLate);
        let end =
            Timestamp(end.0.saturating_sub(if is_excused { job.disconnected_ms(attempt.number, end) } else { 0 }));
        let transfers_ms = job.spec.download_ms().saturating_add(output_size / RATE_MIN);
        if self.state.level >= EXTENSIONS { Timestamp(end.0.saturating_sub(transfers_ms)) } else { end }
    }

    /// Takes a worker's result. It is held for a check, or counts as a vote, or else completes the job.
    pub(super) fn accept_result(&mut self, complete: &Complete) -> Reply {
        let id = complete.job;
        let (job, attempt) = self.current_attempt(id, complete.attempt, Some(complete.worker))?;
        let ended_at = self.without_delays(job, attempt, complete.kept_size, self.state.now);
        let (compared, late) = (job.spec.redundancy > 1, is_late(&attempt.award, ended_at));
        let outcome = Outcome {
            attempt: complete.attempt,
            worker: complete.worker,
            output_sha256: complete.output_sha256,
            output_size: complete.output_size(),
            kept: complete.kept_size > 0,
            exit_code: complete.exit_code,
            duration_ms: complete.duration_ms,
            signature: complete.signature.as_slice().into(),
        };
        let kept = outcome.kept;
        // An output that the worker keeps is checked by the nodes that fetch it.
        if !kept && Digest::of(&complete.output) != complete.output_sha256 {
            return Err(Rejection::Invalid("output_sha256 is not of the output".to_owned()));
        }
        let to_blame = self.workers_at_fault(job, complete.worker);
        let lot = job.lot();
        let now = self.state.now;
        if job.hourly_part(attempt).is_some() {
            self.change(id, |job| job.record_hourly_time(complete.attempt, complete.duration_ms, now))?;
        }
        self.reconnect_attempt(id, complete.attempt)?;
        if let Some(lot) = lot {
            return self.hold_result(id, lot, outcome, &complete.output);
        }
        if compared {
            return self.vote(id, complete.attempt, Vote::Output(outcome), &complete.output);
        }
        if !kept {
            self.state.outputs.insert(id, Arc::from(complete.output.as_slice()));
        }
        // In a checked batch, a trusted result may run once more, to show that the program is deterministic.
        self.repeat_if_needed(id, &outcome)?;
        self.meter(id, complete.duration_ms)?;
        let reply = self.finish(id, Some(complete.attempt), JobState::Completed, Cause::Completed, |job| {
            start(job, complete.attempt, now);
            job.error = None;
            job.outcome = Some(outcome);
        })?;
        self.change_worker(complete.worker, |worker| worker.completed = worker.completed.saturating_add(1));
        self.rate(complete.worker, id, if late { Fact::Late } else { Fact::Completed });
        for worker in to_blame {
            self.rate(worker, id, Fact::FailedByWorker);
        }
        Ok(reply)
    }

    pub(super) fn pass_deadline(&mut self, id: JobId) -> Reply {
        let job = self.job(id)?;
        if job.state.is_final() {
            return Err(Rejection::Finished { job: id, state: job.state });
        }
        if job.spec.deadline.is_none_or(|deadline| deadline > self.state.now)
            || !job.phase(self.state.now).awaits_result()
        {
            let stalled = job.vote_stalls_at().is_some_and(|at| at <= self.state.now);
            return if stalled { self.end_stalled_round(id) } else { Err(Rejection::DeadlineAhead { job: id }) };
        }
        let error = JobError {
            code: "deadline_exceeded".to_owned(),
            detail: format!("the deadline passed while the job was {}", job.state.as_str()),
        };
        self.interrupt(id, JobState::Failed, Cause::DeadlinePassed, error)
    }

    pub(super) fn job(&self, id: JobId) -> Result<&Job, Rejection> {
        self.state.jobs.get(&id).map(Arc::as_ref).ok_or(Rejection::UnknownJob(id))
    }

    /// The job and its attempt with this number, if that is in force and, when given, `worker` holds it.
    pub(super) fn current_attempt(
        &self,
        id: JobId,
        number: u32,
        worker: Option<WorkerId>,
    ) -> Result<(&Job, &Attempt), Rejection> {
        let job = self.job(id)?;
        if job.state.is_final() {
            return Err(Rejection::Finished { job: id, state: job.state });
        }
        // A pending job is waiting for its next attempt.
        let current = if job.state == JobState::Pending { next_attempt(job) } else { job.attempt };
        let attempt = job.held_attempt(number).ok_or(Rejection::StaleAttempt { job: id, sent: number, current })?;
        match worker {
            Some(worker) if worker != attempt.award.worker => Err(Rejection::WrongWorker { job: id, worker }),
            _ => Ok((job, attempt)),
        }
    }
}

pub(super) fn next_attempt(job: &Job) -> u32 {
    job.attempt.saturating_add(1)
}

fn award_of(job: &mut Job, attempt: u32) -> Option<&mut Award> {
    job.attempts.iter_mut().find(|it| it.number == attempt).map(|it| &mut it.award)
}

pub(super) fn start(job: &mut Job, attempt: u32, now: Timestamp) {
    if let Some(award) = award_of(job, attempt) {
        award.started_at.get_or_insert(now);
    }
}

/// Whether the job must be registered on chain before it may run.
fn awaits_chain(submit: &Submit) -> bool {
    submit.spec.settlement.is_some_and(|terms| terms.policy == Policy::RegisterBeforeDistribution)
}
