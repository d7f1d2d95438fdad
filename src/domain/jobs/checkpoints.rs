//! Jobs whose directory `outputs` is stored while they run, so that a later attempt continues from it.
//!
//! Such a job is [metered](crate::money::metering), and may owe several workers. Bids are for the whole timeout, as usual. An
//! attempt runs only as long as the rest of `max_price` buys at its bid.
//!
//! Invariants
//!
//! * Only the newest attempt saves, and its saves count in the order of their numbers.
//! * The checkpoint that the next attempt starts from is stored. [`history`] says which others are.
//! * All attempts together are owed at most `max_price`, and belong to at most [`PAYEES_MAX`] workers.
//! * A job that is not resumable gets no award after its first checkpoint.

pub mod history;
mod warnings;

use serde::{Deserialize, Serialize};

use crate::files::{Copies, FileRef};
use crate::jobs::attempt::Attempt;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Cause;
use crate::jobs::project_run::Unsaved;
use crate::money::bill::by_worker;
use crate::money::metering::{bought_ms, charge};
use crate::{Job, JobId, JobSpec, Price, Timestamp, WorkerId};

/// The feature of workers that save the outputs of containers. For a command, see [`feature_of`].
pub const FEATURE: &str = "checkpoints";
/// The features of workers that continue a checkpoint in parts, and that give a job the time to save that it asks for.
pub const PARTS: &str = "checkpoint_parts";
pub const GRACE: &str = "save_grace";
pub const GRACE_MAX_SECS: u32 = 3_600;
/// The error code of a job that can pay for no further attempt.
pub const BUDGET_USED: &str = "budget_used";
/// Why a save is refused that comes too late.
pub const ATTEMPT_ENDED: &str = "the attempt has ended";
pub(crate) const MAX_PRICE_USED: &str = "the attempts have used up max_price";
/// The contract pays at most this many workers for one job.
pub const PAYEES_MAX: usize = 8;
/// Bounds the record of a job whose workers ask for nothing.
pub const PAID_ATTEMPTS_MAX: usize = 64;
/// Saves of an attempt beside one for each interval: before and after its program is stopped, and one for drift.
const EXTRA_SAVES: u64 = 3;

/// The feature of workers that save the outputs of this job type's command.
pub fn feature_of(kind: &str) -> String {
    format!("{FEATURE}:{kind}")
}

/// A worker's request to store a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Save {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    /// Counts the saves of the attempt, from 1.
    pub number: u32,
    pub file: FileRef,
    /// The attempt's run time when the checkpoint was packed.
    pub used_ms: u64,
}

/// The steps of a save from [`Rule::CheckpointHistory`](crate::basics::feature_level::Rule::CheckpointHistory) on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SaveCommand {
    /// The worker has delivered a part of a large checkpoint.
    Part { save: Save, part: FileRef, copies: Copies },
    /// Records a checkpoint. `left_out` names the files that it lacks, or has in an earlier version.
    Whole { save: Save, content: Content, left_out: String },
    /// The job's newest checkpoint has the final outputs of this attempt, which its result is too small for.
    Final { job: JobId, attempt: u32, worker: WorkerId },
    /// The save with this number was given up. `why` has the cause and the fix.
    Failed { job: JobId, attempt: u32, worker: WorkerId, number: u32, why: String },
    /// As `Failed`, for the last save of a [run](crate::jobs::project_run)'s attempt.
    LastFailed { job: JobId, unsaved: Unsaved, why: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    One(Copies),
    /// Only for a checkpoint above the limit for one file.
    Parts(Vec<FileRef>),
    /// The proposer has read these parts, and they have the checkpoint's digest.
    VerifiedParts(Vec<FileRef>),
}

impl Content {
    pub(crate) fn parts(&self) -> &[FileRef] {
        match self {
            Self::One(_) => &[],
            Self::Parts(parts) | Self::VerifiedParts(parts) => parts,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub attempt: u32,
    pub number: u32,
    pub file: FileRef,
    pub at: Timestamp,
    /// It is given up, because attempts have failed to start from it.
    pub is_suspect: bool,
}

/// An attempt, without the evidence of its award, and the time that it is paid for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaidAttempt {
    pub attempt: Attempt,
    pub used_ms: u64,
}

/// Both lists are in the order of the attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saving {
    pub checkpoints: Vec<Checkpoint>,
    pub paid: Vec<PaidAttempt>,
}

impl Saving {
    /// The record of a job that is retried by command. It owes nothing, and continues from its newest checkpoint.
    pub(crate) fn restarted(&self) -> Self {
        let newest = self.checkpoints.last().map(|last| Checkpoint { is_suspect: false, ..*last });
        Self { checkpoints: newest.into_iter().collect(), paid: vec![] }
    }
}

impl JobSpec {
    pub fn saves(&self) -> bool {
        self.save_every_secs().is_some()
    }

    pub fn is_resumable(&self) -> bool {
        !self.is_not_resumable()
    }

    /// Whether the job has an option that only jobs with checkpoints may have.
    pub(crate) fn needs_checkpoints(&self) -> bool {
        self.resume_from().is_some() || self.save_grace_secs().is_some() || self.is_run() || !self.is_resumable()
    }

    /// Does nothing for a job that does not save.
    pub(crate) fn change_saving(&mut self, change: impl FnOnce(&mut Saving)) {
        if self.saves() {
            let mut saving = self.saving().cloned().unwrap_or_default();
            change(&mut saving);
            self.set_extension(JobExtension::Saving(saving.into()));
        }
    }

    pub fn checkpoints(&self) -> &[Checkpoint] {
        self.saving().map_or(&[], |saving| &saving.checkpoints)
    }

    /// The checkpoints that are not given up, newest first.
    pub fn usable_checkpoints(&self) -> impl Iterator<Item = &Checkpoint> {
        self.checkpoints().iter().rev().filter(|checkpoint| !checkpoint.is_suspect)
    }

    /// The archive that the next attempt finds in `outputs`.
    pub fn start_checkpoint(&self) -> Option<FileRef> {
        self.stored_start().or(self.inline_start().map(|(_, file)| file))
    }

    pub(crate) fn stored_start(&self) -> Option<FileRef> {
        self.usable_checkpoints().next().map(|checkpoint| checkpoint.file).or(self.resume_from())
    }
}

impl Job {
    pub fn paid_attempts(&self) -> &[PaidAttempt] {
        self.spec.saving().map_or(&[], |saving| &saving.paid)
    }

    /// How long an attempt may last: the timeout, or less if earlier attempts have used a part of `max_price`. The rest
    /// must also pay the fixed part of the bid.
    pub fn time_limit_ms(&self, attempt: &Attempt) -> u64 {
        let earlier = self.saved_lines().filter(|line| line.attempt.number < attempt.number);
        let spent: Price = earlier.map(|line| line.amount).sum();
        let left = self.spec.max_price.map_or(u128::MAX, |most| most.0.saturating_sub(spent.0));
        let hourly_part = self.hourly_part(attempt).filter(|_| self.spec.saves());
        let price_of_timeout = hourly_part.map_or(attempt.award.price, |part| part.amount);
        let fixed_part = attempt.award.price.minus(price_of_timeout);
        let left_for_time = Price(left).minus(fixed_part);
        bought_ms(price_of_timeout, left_for_time, self.spec.timeout_secs)
    }

    /// Why the job can pay for no further attempt, if so.
    pub fn budget_obstacle(&self) -> Option<&'static str> {
        let last = self.paid_attempts().last()?;
        let shares = by_worker(self.saved_lines());
        let spent: Price = shares.values().copied().sum();
        let second = charge(last.attempt.award.price, 1_000, self.spec.timeout_secs);
        if self.spec.max_price.is_some_and(|most| most.0.saturating_sub(spent.0) < second.0) {
            Some(MAX_PRICE_USED)
        } else if shares.values().filter(|amount| amount.0 > 0).count() >= PAYEES_MAX {
            Some("8 workers are owed, which is the limit for one job")
        } else {
            (self.paid_attempts().len() >= PAID_ATTEMPTS_MAX).then_some("the job has had 64 attempts")
        }
    }

    /// False once a job that is not resumable has a checkpoint of its own. Its program would overwrite that work.
    pub fn may_start_again(&self) -> bool {
        self.spec.is_resumable() || self.spec.checkpoints().is_empty()
    }

    pub fn has_saved(&self, attempt: u32) -> bool {
        self.spec.checkpoints().last().is_some_and(|checkpoint| checkpoint.attempt == attempt)
    }

    /// Whether the last save of the attempt in force has failed.
    pub fn has_failed_to_save(&self) -> bool {
        let failure = self.spec.save_notes().and_then(|notes| notes.failure.as_ref());
        failure.is_some_and(|failure| self.attempts_in_force().any(|it| it.number == failure.of.0))
    }

    /// Whether the checkpoint must be stored. That is false if it repeats an earlier one, which is no error.
    ///
    /// # Errors
    ///
    /// Why the checkpoint is refused.
    pub fn wants(&self, save: &Save, now: Timestamp) -> Result<bool, &'static str> {
        let is_current = self.awaits_save(save.attempt, save.worker, save.number, now)?;
        Ok(is_current && self.spec.start_checkpoint() != Some(save.file))
    }

    /// Whether a save with this number comes after the newest checkpoint. That is false for a message that comes late
    /// or twice.
    ///
    /// # Errors
    ///
    /// Why the worker may not save at all.
    pub fn awaits_save(
        &self,
        attempt: u32,
        worker: WorkerId,
        number: u32,
        now: Timestamp,
    ) -> Result<bool, &'static str> {
        self.check_may_save(attempt, worker, number, now)?;
        let newest = self.spec.checkpoints().last();
        Ok(newest.is_none_or(|newest| newest.id() < (attempt, number)))
    }

    /// Only the job's newest attempt may save, and at most about twice as often as the job asks for.
    fn check_may_save(&self, attempt: u32, worker: WorkerId, number: u32, now: Timestamp) -> Result<(), &'static str> {
        let every_secs = self.spec.save_every_secs().ok_or("the job has no checkpoints")?;
        let newest = self.attempts.last().filter(|it| it.number == attempt && it.award.worker == worker);
        let newest = newest.ok_or(ATTEMPT_ENDED)?;

        // An attempt that a cancel or the deadline has ended may still store its last saves.
        let last_cause = self.history.last().map(|line| line.cause);
        let is_interrupted = matches!(last_cause, Some(Cause::Cancelled | Cause::DeadlinePassed));
        if self.state.is_final() && !is_interrupted {
            return Err(ATTEMPT_ENDED);
        }

        // Half the interval leaves room for a log whose clock has stood still.
        let half_interval_ms = u64::from(every_secs) * 500;
        let elapsed_ms = self.finished_at.unwrap_or(now).since(newest.award.assigned_at);
        if u64::from(number) > elapsed_ms / half_interval_ms + EXTRA_SAVES {
            return Err("the attempt saves too often");
        }
        Ok(())
    }
}
