//! Votes on the result of a job with redundancy.
//!
//! A *voting round* is the attempts whose results are compared with each other. If they reach no majority, the round ends,
//! and the job is retried with a new one.
//!
//! Workers that voted with the majority are rated as if they had run the job alone; workers that voted for another
//! output are rated for a wrong result. Attempts without a vote at the decision are not rated, nor are the votes of a
//! round without a majority, since nobody knows which result was right.

use std::sync::Arc;

use super::Applier;
use super::jobs::start;
use crate::basics::feature_level::MARKET;
use crate::basics::ids::{Digest, JobId};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Reply};
use crate::jobs::attempt::{Attempt, EXTRA_ATTEMPTS_MAX, Tally, Vote};
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, Job, JobError, JobState};
use crate::jobs::retry_delay::retry_delay_ms;
use crate::workers::matching::may_win;
use crate::workers::reputation::{Fact, is_banned, is_late};
use crate::workers::worker::{Liveness, Worker};

impl Applier<'_> {
    /// Records the vote of an attempt, and decides the job if possible. `output` has the bytes of an inline output.
    pub(super) fn vote(&mut self, id: JobId, attempt: u32, vote: Vote, output: &[u8]) -> Reply {
        self.record_vote(id, attempt, Cause::Voted, vote, output)?;
        self.count_votes(id, Some(attempt))
    }

    pub(super) fn record_vote(&mut self, id: JobId, attempt: u32, cause: Cause, vote: Vote, output: &[u8]) -> Reply {
        let now = self.state.now;
        if let Vote::Output(outcome) = &vote
            && !outcome.kept
        {
            let key = (id, outcome.output_sha256);
            if !self.state.ballots.contains(&key) {
                self.state.ballots.insert(key, Arc::from(output));
            }
        }
        self.transition(id, Some(attempt), cause, |job| {
            start(job, attempt, now);
            cast(job, attempt, vote, now);
            job.state = job.state_of_attempts();
        })
    }

    /// `last` is the attempt that has just voted.
    fn count_votes(&mut self, id: JobId, last: Option<u32>) -> Reply {
        let job = self.job(id)?;
        let extra_attempts = job.extra_attempts();
        match job.tally() {
            Tally::Open => Ok(Applied::Job { job: id, state: job.state }),
            Tally::Agreed(digest) => self.accept_majority(id, digest),
            Tally::Fails(error) => {
                self.finish(id, last, JobState::Failed, Cause::Failed, |job| job.error = Some(error.into()))
            }
            // The vote is split. One more attempt may break the tie, if a further worker exists.
            Tally::Hung
                if self.state.level >= MARKET
                    && extra_attempts < EXTRA_ATTEMPTS_MAX
                    && self.voters_left(job).next().is_some() =>
            {
                self.change(id, |job| job.spec.set_extension(JobExtension::ExtraAttempts(extra_attempts + 1)))
            }
            Tally::Hung => self.end_round_undecided(id),
        }
    }

    /// The workers that could still get an attempt in the job's round.
    fn voters_left(&self, job: &Job) -> impl Iterator<Item = &Arc<Worker>> {
        let takes_jobs = |worker: &&Arc<Worker>| {
            worker.verdict == Liveness::Online && !worker.draining && !is_banned(worker, self.state.now)
        };
        self.state.workers().filter(takes_jobs).filter(|it| !job.has_worker(it.id) && may_win(&job.spec, it, None))
    }

    /// Handles a voting round that has found no worker for its missing attempts for a long time.
    pub(super) fn end_stalled_round(&mut self, id: JobId) -> Reply {
        let job = self.job(id)?;
        let now = self.state.now;
        let is_busy = |worker: &Arc<Worker>| worker.is_proven() && self.state.jobs_of(worker.id).is_some();
        match job.tally() {
            _ if self.state.level < MARKET => self.end_round_undecided(id),
            // The votes were waiting for a trusted worker, whose attempt has failed. Now they decide.
            Tally::Agreed(_) | Tally::Fails(_) => {
                let last_voter = job.attempts.iter().rfind(|attempt| attempt.vote().is_some());
                self.count_votes(id, last_voter.map(|attempt| attempt.number))
            }
            // A proven worker is only busy, so the round keeps waiting for it.
            _ if job.needs_attempt() && self.voters_left(job).any(is_busy) => {
                self.change(id, |job| job.next_attempt_at = now)
            }
            _ => self.end_round_undecided(id),
        }
    }

    /// Completes a job with the output that the majority delivered.
    fn accept_majority(&mut self, id: JobId, digest: Digest) -> Reply {
        let job = self.job(id)?;
        let votes: Vec<Attempt> = job.attempts.iter().filter(|it| it.output().is_some()).cloned().collect();
        let agreed = |attempt: &&Attempt| attempt.output().is_some_and(|vote| vote.output_sha256 == digest);
        // Prefer a result with an inline output: if only workers have the output, its size is not verified.
        let here = |attempt: &&Attempt| agreed(attempt) && attempt.output().is_some_and(|vote| !vote.kept);
        let first = votes.iter().find(here).or_else(|| most_agreed(votes.iter().filter(agreed)));
        let (number, outcome) = (first.map(|it| it.number), first.and_then(Attempt::output).cloned());
        let output = self.state.ballots.get(&(id, digest)).cloned();
        if let Some(output) = output {
            self.state.outputs.insert(id, output);
        }
        let reply = self.finish(id, number, JobState::Completed, Cause::Completed, |job| {
            job.error = None;
            job.outcome = outcome;
        })?;
        for attempt in &votes {
            self.judge_vote(id, attempt, agreed(&attempt));
        }
        Ok(reply)
    }

    fn judge_vote(&mut self, id: JobId, attempt: &Attempt, agrees: bool) {
        let worker = attempt.award.worker;

        self.change_worker(worker, |worker| {
            let counter = if agrees { &mut worker.completed } else { &mut worker.failed };
            *counter = counter.saturating_add(1);
        });
        self.rate(worker, id, if agrees { self.fact_of_accepted(id, attempt) } else { Fact::WrongResult });
    }

    /// Whether an accepted vote came in time.
    pub(super) fn fact_of_accepted(&self, id: JobId, attempt: &Attempt) -> Fact {
        let copied = attempt.output().filter(|vote| vote.kept).map_or(0, |vote| vote.output_size);
        let voted_at = attempt.voted_at().unwrap_or_default();
        let voted_at = self.job(id).map_or(voted_at, |job| self.without_delays(job, attempt, copied, voted_at));
        if is_late(&attempt.award, voted_at) { Fact::Late } else { Fact::Completed }
    }

    /// Ends a round without a majority: the next round follows, or the job fails.
    fn end_round_undecided(&mut self, id: JobId) -> Reply {
        let job = self.job(id)?;
        let attempts_of_round = u32::try_from(job.redundancy()).unwrap_or(u32::MAX);
        let failures = job.failures.saturating_add(attempts_of_round).min(job.failures_max());
        let delay = retry_delay_ms(&job.spec.retry, id, job.rounds(failures));
        let error = no_quorum(job);
        if failures >= job.failures_max() {
            return self.finish(id, None, JobState::Failed, Cause::NoQuorum, |job| {
                job.failures = failures;
                job.error = Some(error.into());
            });
        }
        let next = self.state.now.after_ms(delay);
        self.drop_disconnected(id, None)?;
        self.drop_voted_outputs(id);
        self.transition(id, None, Cause::NoQuorum, |job| {
            job.failures = failures;
            job.error = Some(error.into());
            job.clear_round();
            job.state = job.state_of_attempts();
            job.next_attempt_at = next;
        })
    }

    /// Drops the outputs that were voted for.
    pub(super) fn drop_voted_outputs(&mut self, id: JobId) {
        let Some(job) = self.state.jobs.get(&id) else { return };
        for (digest, _) in job.undecided() {
            self.state.ballots.remove(&(id, digest));
        }
    }
}

fn cast(job: &mut Job, number: u32, vote: Vote, now: Timestamp) {
    let attempt = job.attempts.iter_mut().find(|it| it.number == number);
    if let Some(voting) = attempt.map(|it| it.voting.get_or_insert_default()) {
        voting.vote = Some(vote);
        voting.waits_since = Some(now);
    }
}

fn no_quorum(job: &Job) -> JobError {
    let votes = job.attempts.iter().filter(|it| it.vote().is_some()).count();
    let (wanted, asked) = (job.quorum(), job.attempts_max());
    let why = match job.tally() {
        Tally::Open => "and nobody was found to go on",
        _ => "and they can not agree any more",
    };
    let detail = format!("{votes} of {asked} workers answered, {wanted} must agree, {why}");
    JobError { code: "no_quorum".to_owned(), detail }
}

/// The first attempt that reports the most common output size.
fn most_agreed<'a>(attempts: impl Iterator<Item = &'a Attempt> + Clone) -> Option<&'a Attempt> {
    let size = |attempt: &Attempt| attempt.output().map(|vote| vote.output_size);
    let named = |wanted: &Attempt| attempts.clone().filter(|it| size(it) == size(wanted)).count();
    let most = attempts.clone().map(named).max()?;
    attempts.clone().find(|it| named(it) == most)
}
