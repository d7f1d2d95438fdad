//! The save that a worker makes at the end of each attempt of a run, however that has ended.
//!
//! Its worker offers it until the cluster has stored it, or no longer needs it. That may be long after the job's end.
//!
//! Invariants
//!
//! * An attempt has at most one last save, and a stored one is never replaced.
//! * A last save that may have half-written files never becomes a checkpoint. So no attempt starts from it, and it
//!   replaces no whole save.

use serde::{Deserialize, Serialize};

use crate::files::{Copies, FileRef};
use crate::jobs::checkpoints::Content;
use crate::jobs::extension::JobExtension;
use crate::{Digest, Job, JobId, JobSpec, Timestamp, WorkerId};

/// Bounds the record of a job. A worker keeps a further one until its owner removes it.
pub const LISTED_MAX: usize = 128;

/// The stored last saves that a job holds beside its checkpoints. It holds older ones until a later attempt has saved,
/// and that of its longest attempt until a later one has completed.
pub(crate) const HELD_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub job: JobId,
    pub attempt: u32,
    pub worker: WorkerId,
    pub file: FileRef,
    /// False if a file may be half written.
    pub is_whole: bool,
    /// The program has succeeded.
    pub is_final: bool,
    /// The attempt's run time.
    pub used_ms: u64,
    /// The entries that the archive lacks, as text.
    pub left_out: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastSave {
    pub offer: Offer,
    pub at: Timestamp,
    pub place: Place,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// On its worker, which has delivered these parts so far.
    Arriving(Vec<FileRef>),
    /// On its worker, because the cluster cannot store it for this reason.
    Kept(String),
    Stored,
    /// It has become a checkpoint of the job.
    Checkpoint,
    /// With the reason.
    Gone(String),
}

/// Each names the save by its offer. Only [`Self::Offered`] adds one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Offered,
    Part { part: FileRef, copies: Copies },
    Stored(Content),
    Kept(String),
    Gone(String),
}

/// What the cluster has to do with an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Wanted,
    /// A better copy is safe, or the client has given the files up. The worker may delete them.
    Needless(&'static str),
}

impl LastSave {
    pub fn is_on_worker(&self) -> bool {
        matches!(self.place, Place::Arriving(_) | Place::Kept(_))
    }

    pub fn arrived_parts(&self) -> &[FileRef] {
        if let Place::Arriving(parts) = &self.place { parts } else { &[] }
    }

    pub(crate) fn client_bytes(&self) -> usize {
        let why = if let Place::Kept(why) | Place::Gone(why) = &self.place { why.len() } else { 0 };
        size_of::<FileRef>() + self.offer.left_out.len() + why
    }
}

impl JobSpec {
    pub fn last_save(&self, attempt: u32) -> Option<&LastSave> {
        self.last_saves().iter().find(|save| save.offer.attempt == attempt)
    }

    /// The archives of the last saves that the store has beside the checkpoints, oldest first.
    pub fn stored_last_saves(&self) -> impl DoubleEndedIterator<Item = &Offer> {
        self.last_saves().iter().filter(|save| save.place == Place::Stored).map(|save| &save.offer)
    }

    pub(crate) fn change_last_saves(&mut self, change: impl FnOnce(&mut Vec<LastSave>)) {
        let mut saves = self.last_saves().to_vec();
        change(&mut saves);
        saves.sort_by_key(|save| save.offer.attempt);
        self.set_extension(JobExtension::LastSaves(saves.into()));
    }
}

impl Job {
    /// # Errors
    ///
    /// Why the worker may not make this offer.
    pub fn need_of(&self, offer: &Offer) -> Result<Need, &'static str> {
        let known = self.spec.last_save(offer.attempt);
        if !self.spec.is_run() || !self.has_had_attempt(offer.attempt, offer.worker) {
            return Err("the job has no such attempt");
        }
        if self.outcome.as_ref().is_some_and(|outcome| outcome.attempt > offer.attempt) {
            return Ok(Need::Needless("a later attempt has completed"));
        }
        if self.spec.are_files_removed() {
            return Ok(Need::Needless("the run's files were removed"));
        }
        if self.spec.has_fetched(offer.file.sha256) {
            return Ok(Need::Needless("its client has fetched it"));
        }
        if known.is_some_and(|known| !known.is_on_worker()) {
            return Ok(Need::Needless("the attempt has a last save"));
        }
        if known.is_none() && self.spec.last_saves().len() >= LISTED_MAX {
            return Err("the job has had too many attempts");
        }
        Ok(Need::Wanted)
    }

    fn has_had_attempt(&self, attempt: u32, worker: WorkerId) -> bool {
        let is_in_history = self.history.iter().any(|line| line.attempt == attempt && line.worker == Some(worker));
        let has_run = self.held_attempt(attempt).is_some_and(|it| it.award.worker == worker);
        let has_offered = self.spec.last_save(attempt).is_some_and(|save| save.offer.worker == worker);
        is_in_history || has_run || has_offered
    }

    /// Whether a last save becomes a checkpoint. A job that waits for another attempt has decided where that starts.
    pub(crate) fn takes_as_checkpoint(&self, offer: &Offer) -> bool {
        let is_newest =
            offer.attempt == self.attempt && (self.state.is_final() || self.held_attempt(offer.attempt).is_some());
        offer.is_whole && is_newest
    }

    /// Of those whose last save is stored. After a kill of the worker, only the periodic saves tell an attempt's length.
    pub(crate) fn longest_attempt_with_last_save(&self) -> Option<u32> {
        let length_ms = |offer: &&Offer| {
            let paid = self.paid_attempts().iter().find(|paid| paid.attempt.number == offer.attempt);
            offer.used_ms.max(paid.map_or(0, |paid| paid.used_ms))
        };
        self.spec.stored_last_saves().max_by_key(length_ms).map(|offer| offer.attempt)
    }

    /// Whether the job's own worker has delivered this archive as a save.
    pub fn has_saved_archive(&self, sha256: Digest) -> bool {
        let checkpoints = self.spec.checkpoints().iter().map(|checkpoint| checkpoint.file);
        let last_saves = self.spec.stored_last_saves().map(|offer| offer.file);
        checkpoints.chain(last_saves).any(|file| file.sha256 == sha256)
    }

    /// The stored last saves, and the parts of those that are arriving.
    pub(crate) fn files_of_last_saves(&self) -> impl Iterator<Item = FileRef> {
        let stored = self.spec.stored_last_saves().map(|offer| offer.file);
        let arrived = self.spec.last_saves().iter().flat_map(LastSave::arrived_parts).copied();
        stored.chain(arrived)
    }
}
