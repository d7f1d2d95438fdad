//! Attempts of a job, and votes on its result.
//!
//! A job with redundancy k is awarded to k workers, each with its own attempt number. An attempt that delivers a result
//! has voted and waits for the others. The job is decided once more than half of k votes agree, on an output digest
//! or on "this job cannot be run"; the remaining attempts are then cancelled. If no majority is possible any more, or
//! no worker was found for a long time, the round ends without a decision: all its attempts end, and the next round
//! begins if the job may fail again.
//!
//! From feature level 4 on, a round without a possible majority first gets up to [`EXTRA_ATTEMPTS_MAX`] more attempts,
//! and keeps its votes. The votes of trusted workers outweigh those of strangers.
//!
//! A job without redundancy has one attempt, and no vote except a [held result](crate::trust::check).
//!
//! An attempt is disconnected while its worker is offline. Other workers may be awarded its place;
//! until one is, the worker may return and continue the attempt.
//!
//! Invariants
//!
//! * A worker has at most one attempt, and so one vote, per round of a job.
//! * A vote never changes.
//! * There are at most [`Job::attempts_max`] attempts and votes together, disconnected attempts included.
//! * An attempt is disconnected exactly as long as its worker is offline.
//!
//! Absent: consequences for the workers, which `apply` decides.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::extension::JobExtension;
use super::job::{Award, Cause, Job, JobError, JobState, Outcome};
use crate::basics::feature_level::Rule;
use crate::basics::felt::Felt;
use crate::basics::ids::{Digest, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::messages::Complete;
use crate::market::score::Nearness;
use crate::workers::worker::Worker;

/// How long votes wait for another worker, in milliseconds, before the round ends. Waiting votes take up space that
/// other jobs with redundancy need.
pub const STALLED_MS: u64 = 300_000;

/// Attempts that split votes can add to one round.
pub const EXTRA_ATTEMPTS_MAX: u8 = 2;

/// One award and its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub number: u32,
    pub award: Award,
    /// Only with redundancy, while disconnected, or while its result is held.
    pub voting: Option<Box<AttemptVote>>,
}

/// The additional data of an attempt with redundancy, or of one that is disconnected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptVote {
    /// Declared location of the worker at the time of the award; only with redundancy.
    pub region: String,
    pub country: String,
    pub vote: Option<Vote>,
    /// Since when the attempt has voted, or has been disconnected if it has no vote.
    pub waits_since: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vote {
    Output(Outcome),
    /// The attempt failed, and its worker says that a retry cannot help.
    Failure(JobError),
}

/// Result of counting the votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tally {
    /// A majority is still possible.
    Open,
    /// A majority delivered this output.
    Agreed(Digest),
    /// A majority says that the job cannot be run.
    Fails(JobError),
    /// No majority is possible any more.
    Hung,
}

impl Vote {
    /// The decision that the vote asks for.
    fn alone(&self) -> Tally {
        match self {
            Self::Output(outcome) => Tally::Agreed(outcome.output_sha256),
            Self::Failure(error) => Tally::Fails(error.clone()),
        }
    }

    fn supports(&self, tally: &Tally) -> bool {
        match (self, tally) {
            (Self::Output(outcome), Tally::Agreed(digest)) => outcome.output_sha256 == *digest,
            (Self::Failure(_), Tally::Fails(_)) => true,
            _ => false,
        }
    }
}

impl Attempt {
    pub fn vote(&self) -> Option<&Vote> {
        self.voting.as_ref()?.vote.as_ref()
    }

    /// The output that the attempt voted for.
    pub fn output(&self) -> Option<&Outcome> {
        match self.vote()? {
            Vote::Output(outcome) => Some(outcome),
            Vote::Failure(_) => None,
        }
    }

    pub fn voted_at(&self) -> Option<Timestamp> {
        self.vote().and(self.voting.as_ref()?.waits_since)
    }
}

impl Job {
    /// Number of workers that run the job independently.
    pub fn redundancy(&self) -> usize {
        usize::from(self.spec.redundancy.max(1))
    }

    pub fn extra_attempts(&self) -> u8 {
        self.spec.extra_attempts().unwrap_or(0)
    }

    /// Number of attempts in the current round.
    pub fn attempts_max(&self) -> usize {
        self.redundancy() + usize::from(self.extra_attempts())
    }

    /// Drops the attempts and votes of the current round.
    pub(crate) fn clear_round(&mut self) {
        use JobExtension::{ContextAbove, ExtraAttempts, Streamed, Suspects};
        self.attempts = Vec::new();
        self.spec.remove_extensions(|it| matches!(it, ExtraAttempts(_) | Streamed | Suspects(_) | ContextAbove(_)));
    }

    /// Whether the worker of this attempt was trusted while it ran.
    pub fn was_trusted(&self, attempt: u32) -> bool {
        self.spec.trusted_attempts().contains(&attempt)
    }

    /// Whether the worker of the [leading attempt](Self::leading_attempt) was trusted.
    pub fn has_trusted_worker(&self) -> bool {
        self.leading_attempt().is_some_and(|it| self.was_trusted(it.number))
    }

    /// Whether a stranger has made a checkpoint of the job, or an output that it got from a parent.
    pub fn rests_on_strangers(&self) -> bool {
        let is_own = |attempt| self.leading_attempt().is_some_and(|it| it.number == attempt);
        let mut earlier =
            self.paid_attempts().iter().map(|paid| paid.attempt.number).filter(|attempt| !is_own(*attempt));
        self.spec.has_untrusted_inputs() || earlier.any(|attempt| !self.was_trusted(attempt))
    }

    /// Whether trusted workers have made the job's result, and all that it rests on.
    pub fn is_result_trusted(&self) -> bool {
        self.has_trusted_worker() && !self.rests_on_strangers()
    }

    /// Also forgets the attempts that the history no longer has, unless they have saved work.
    pub(crate) fn set_trusted(&mut self, attempt: u32, is_trusted: bool, level: u32) {
        let has_saved = |attempt| {
            level >= Rule::TrustedInputs.level() && self.paid_attempts().iter().any(|it| it.attempt.number == attempt)
        };
        let is_known = |attempt| self.worker_of(attempt).is_some() || has_saved(attempt);
        let others = self.spec.trusted_attempts().iter().copied().filter(|it| *it != attempt && is_known(*it));
        let attempts = others.chain(is_trusted.then_some(attempt)).collect();
        self.spec.set_extension(JobExtension::TrustedAttempts(attempts));
    }

    /// Number of equal votes that decide.
    pub fn quorum(&self) -> usize {
        self.redundancy() / 2 + 1
    }

    /// Number of failed attempts after which the job fails. A round without a majority counts as one failure per
    /// attempt.
    pub fn failures_max(&self) -> u32 {
        self.spec.retry.max_attempts.saturating_mul(u32::from(self.spec.redundancy.max(1)))
    }

    /// Number of rounds that this many failures amount to, rounded up.
    pub(crate) fn rounds(&self, failures: u32) -> u32 {
        failures.div_ceil(u32::from(self.spec.redundancy.max(1)))
    }

    /// Attempts without a vote of an unfinished job, disconnected ones included.
    pub fn held_attempts(&self) -> impl Iterator<Item = &Attempt> {
        let going = !self.state.is_final();
        self.attempts.iter().filter(move |attempt| going && attempt.vote().is_none())
    }

    /// Attempts whose workers are online.
    pub fn attempts_in_force(&self) -> impl Iterator<Item = &Attempt> {
        self.held_attempts().filter(|it| !it.is_disconnected())
    }

    /// The disconnected attempt whose place the next award takes, since the job has no room for another attempt.
    pub(crate) fn attempt_to_replace(&self) -> Option<&Attempt> {
        self.held_attempts().find(|it| it.is_disconnected()).filter(|_| self.attempts.len() >= self.attempts_max())
    }

    /// The held attempt with this number.
    pub fn held_attempt(&self, attempt: u32) -> Option<&Attempt> {
        self.held_attempts().find(|it| it.number == attempt)
    }

    /// The attempt that this worker holds.
    pub fn attempt_of(&self, worker: WorkerId) -> Option<&Attempt> {
        self.held_attempts().find(|it| it.award.worker == worker)
    }

    /// Whether another attempt is to be awarded, now or at `next_attempt_at`. Replacing a disconnected attempt counts
    /// as a failure, so one must be left.
    pub fn needs_attempt(&self) -> bool {
        let disconnected = self.attempts.iter().filter(|it| it.is_disconnected()).count();
        let unsaved = self.attempts.iter().filter(|it| it.is_disconnected() && !self.has_saved(it.number)).count();
        let lost = u32::try_from(unsaved).unwrap_or(u32::MAX);
        !self.awaits_chain
            && !self.spec.awaits_parents()
            && !self.state.is_final()
            && self.attempts.len() - disconnected < self.attempts_max()
            && self.failures.saturating_add(lost) < self.failures_max()
            && self.budget_obstacle().is_none()
            && !self.spec.is_streamed()
            && self.may_start_again()
    }

    /// Whether the worker already has an attempt or a vote of this job.
    pub fn has_worker(&self, worker: WorkerId) -> bool {
        self.attempts.iter().any(|it| it.award.worker == worker)
    }

    /// The worker that was awarded an attempt. For an old one it may be forgotten.
    pub fn worker_of(&self, number: u32) -> Option<WorkerId> {
        let attempt = self.attempts.iter().find(|it| it.number == number).map(|it| it.award.worker);
        let mut awards = self.history.iter().rev().filter(|line| line.cause == Cause::Awarded);
        attempt.or_else(|| awards.find(|line| line.attempt == number)?.worker)
    }

    /// The attempts that their workers reported as failed, as far as the history has them.
    pub fn failed_attempts(&self) -> impl Iterator<Item = (u32, WorkerId)> {
        let failed = self.history.iter().filter(|line| matches!(line.cause, Cause::Retry | Cause::Failed));
        failed.filter_map(|line| Some((line.attempt, line.worker?)))
    }

    pub fn has_failed_on(&self, worker: WorkerId) -> bool {
        self.failed_attempts().any(|(_, failed_on)| failed_on == worker)
    }

    /// Workers that gave the job up since it was submitted or last reopened.
    pub(crate) fn given_up_by(&self) -> BTreeSet<WorkerId> {
        self.left_by(Cause::Failed)
    }

    /// Workers whose attempts since then ended with `cause` and left the job pending.
    pub(crate) fn left_by(&self, cause: Cause) -> BTreeSet<WorkerId> {
        let lines = self.history.iter().rev().take_while(|line| line.cause != Cause::Reopened);
        let left = lines.filter(|line| line.cause == cause && line.state == JobState::Pending);
        left.filter_map(|line| line.worker).collect()
    }

    /// All accepted results.
    fn taken(&self) -> impl Iterator<Item = &Outcome> {
        self.outcome.iter().chain(self.attempts.iter().filter_map(Attempt::output))
    }

    /// Whether the result repeats one that was accepted.
    pub fn has_taken(&self, complete: &Complete) -> bool {
        let sent = (complete.attempt, complete.worker, complete.output_sha256);
        self.taken().any(|taken| (taken.attempt, taken.worker, taken.output_sha256) == sent)
    }

    /// Whether this worker has delivered a result of this attempt.
    pub fn has_result(&self, attempt: u32, worker: WorkerId) -> bool {
        self.taken().any(|taken| (taken.attempt, taken.worker) == (attempt, worker))
    }

    /// When the voting round ends if no further attempt is awarded. Only for jobs with votes and no attempt in force.
    pub(crate) fn vote_stalls_at(&self) -> Option<Timestamp> {
        if self.spec.redundancy <= 1 || self.state.is_final() || self.attempts_in_force().next().is_some() {
            return None;
        }
        let voted = self.attempts.iter().filter_map(Attempt::voted_at).max()?;
        Some(voted.max(self.next_attempt_at).after_ms(STALLED_MS))
    }

    /// The attempt that represents the job: the one with the accepted result, else the newest in force, else the last
    /// attempt of a finished job.
    pub fn leading_attempt(&self) -> Option<&Attempt> {
        let accepted = self.outcome.as_ref().map(|outcome| outcome.attempt);
        let ended = self.attempts.last().filter(|_| self.state.is_final());
        let newest = || self.attempts_in_force().last().or(ended);
        self.attempts.iter().find(|it| Some(it.number) == accepted).or_else(newest)
    }

    /// Whether the result of an attempt is the job's.
    pub fn counts(&self, attempt: &Attempt) -> bool {
        match (&self.outcome, attempt.output()) {
            (None, _) => false,
            (Some(accepted), Some(vote)) => vote.output_sha256 == accepted.output_sha256,
            (Some(accepted), None) => attempt.number == accepted.attempt,
        }
    }

    /// The sum of the bids of the job's attempts; after completion, only of those whose result counts.
    pub fn price(&self) -> Option<Price> {
        let attempts = self.attempts.iter().filter(|it| self.state != JobState::Completed || self.counts(it));
        (!self.attempts.is_empty()).then(|| attempts.map(|it| it.award.price).sum())
    }

    /// How close a worker is to those that already run the job. `paid_to` returns the payout account of a worker.
    pub fn nearness(&self, worker: &Worker, paid_to: impl Fn(WorkerId) -> Option<Felt>) -> Nearness {
        let same = |ours: &str, theirs: &str| !ours.is_empty() && ours == theirs;
        let (there, payee) = (&worker.location, worker.capabilities.payout_address);
        let near = |attempt: &Attempt| {
            let voting = attempt.voting.as_ref().filter(|_| !attempt.is_disconnected())?;
            Some(if payee.is_some() && payee == paid_to(attempt.award.worker) {
                Nearness::Operator
            } else if same(&voting.region, &there.region) {
                Nearness::Region
            } else if same(&voting.country, &there.country) {
                Nearness::Country
            } else {
                Nearness::Apart
            })
        };
        self.attempts.iter().filter_map(near).max().unwrap_or_default()
    }

    /// The state of an unfinished job, as it follows from its attempts.
    pub(crate) fn state_of_attempts(&self) -> JobState {
        if self.attempts_in_force().next().is_none() {
            return JobState::Pending;
        }
        let started = self.attempts_in_force().any(|it| it.award.started_at.is_some());
        if started { JobState::Running } else { JobState::Assigned }
    }

    /// Every inline output that was voted for, once, with its size in bytes.
    pub(crate) fn undecided(&self) -> impl Iterator<Item = (Digest, usize)> {
        let inline = || self.attempts.iter().filter_map(Attempt::output).filter(|outcome| !outcome.kept);
        inline().enumerate().filter_map(move |(place, outcome)| {
            let digest = outcome.output_sha256;
            let first = inline().take(place).all(|other| other.output_sha256 != digest);
            first.then(|| (digest, usize::try_from(outcome.output_size).unwrap_or(usize::MAX)))
        })
    }

    /// The majority of all votes decides, unless trusted workers contradict it or still could.
    pub(crate) fn tally(&self) -> Tally {
        let by_number = self.tally_by_number();
        let trusted = || self.attempts.iter().filter(|it| self.was_trusted(it.number) && !it.is_disconnected());
        let votes = || trusted().filter_map(Attempt::vote);
        let support = |tally: &Tally| votes().filter(|vote| vote.supports(tally)).count();
        if by_number == Tally::Open || trusted().next().is_none() || support(&by_number) * 2 > trusted().count() {
            return by_number;
        }
        if votes().count() < trusted().count() {
            return Tally::Open;
        }
        let majority = votes().map(Vote::alone).find(|tally| support(tally) * 2 > votes().count());
        // Strangers only break a tie between trusted workers.
        majority.unwrap_or(if support(&by_number) > 0 { by_number } else { Tally::Hung })
    }

    fn tally_by_number(&self) -> Tally {
        let mut outputs: BTreeMap<Digest, usize> = BTreeMap::new();
        let (mut failures, mut failed) = (0, None);
        for vote in self.attempts.iter().filter_map(Attempt::vote) {
            match vote {
                Vote::Output(outcome) => *outputs.entry(outcome.output_sha256).or_default() += 1,
                Vote::Failure(error) => {
                    failures += 1;
                    failed.get_or_insert(error);
                }
            }
        }
        let cast = outputs.values().sum::<usize>() + failures;
        let most = outputs.iter().max_by_key(|(_, votes)| **votes);
        let lead = most.map_or(0, |(_, votes)| *votes).max(failures);
        match (most, failed) {
            (Some((digest, votes)), _) if *votes >= self.quorum() => Tally::Agreed(*digest),
            (_, Some(error)) if failures >= self.quorum() => Tally::Fails(error.clone()),
            _ if lead + self.attempts_max().saturating_sub(cast) >= self.quorum() => Tally::Open,
            _ => Tally::Hung,
        }
    }
}
