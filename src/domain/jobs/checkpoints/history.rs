//! The checkpoints that a job keeps, when it gives one up, and what it tells its client about them.
//!
//! A job lists its three newest checkpoints, and holds two of them. The third stays until its room is needed, so a store
//! for three has room for the next one.
//!
//! An attempt that fails at its start may have a bad checkpoint, or a broken machine. So the checkpoint is tried again,
//! and given up only when it has failed on two workers, or twice on the only one. What one worker alone has failed to
//! start from is tried again by the next other worker, unless the job has saved since.
//!
//! A job without [`Notes`] has the rules of feature level 4: it holds the last checkpoint of each attempt.

use serde::{Deserialize, Serialize};

use super::Checkpoint;
use crate::files::FileRef;
use crate::jobs::attempt_end::EARLY_MS;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Cause;
use crate::{Job, JobSpec, JobState, Timestamp, WorkerId};

/// Checkpoints that a job lists: of the usable ones, and of those that are given up.
pub const LISTED_MAX: usize = 3;
const HELD_MAX: usize = 2;
/// Gaps that a job remembers for checkpoints that it has used, and no longer lists.
const USED_GAPS_MAX: usize = 4;
/// Most bytes of a worker's text.
pub const TEXT_MAX: usize = 512;

/// The attempt of a checkpoint, and the number of its save.
pub type SaveId = (u32, u32);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    /// The job has had a checkpoint before those that it lists.
    pub has_older: bool,
    /// Each attempt that has failed to start from a listed checkpoint, by its worker.
    pub failed_starts: Vec<(SaveId, WorkerId)>,
    pub gaps: Vec<Gap>,
    /// The last save, if it has failed.
    pub failure: Option<Failure>,
    /// The parts that have arrived for the next checkpoint.
    pub arriving: Option<(SaveId, Vec<FileRef>)>,
    /// The attempt whose final outputs the newest checkpoint has.
    pub final_of: Option<u32>,
}

/// The files that a checkpoint lacks, or has in an earlier version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    pub of: SaveId,
    pub names: String,
    /// The last attempt that has started from the checkpoint.
    pub used_by: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub of: SaveId,
    pub at: Timestamp,
    pub why: String,
}

impl Checkpoint {
    pub fn id(&self) -> SaveId {
        (self.attempt, self.number)
    }
}

impl Notes {
    pub(crate) fn text_bytes(&self) -> usize {
        let names: usize = self.gaps.iter().map(|gap| gap.names.len()).sum();
        names + self.failure.as_ref().map_or(0, |failure| failure.why.len())
    }

    pub fn gap_of(&self, id: SaveId) -> Option<&Gap> {
        self.gaps.iter().find(|gap| gap.of == id)
    }

    pub fn failed_starts_of(&self, id: SaveId) -> impl Iterator<Item = WorkerId> + Clone {
        self.failed_starts.iter().filter(move |(of, _)| *of == id).map(|(_, worker)| *worker)
    }

    /// The parts that have arrived for this save.
    pub fn parts_of(&self, id: SaveId) -> &[FileRef] {
        self.arriving.as_ref().filter(|(of, _)| *of == id).map_or(&[], |(_, parts)| parts)
    }
}

impl JobSpec {
    pub(crate) fn change_notes(&mut self, change: impl FnOnce(&mut Notes)) {
        // Under the earlier rules, the saves before the last one of each attempt were dropped.
        let first = || Notes { has_older: self.checkpoints().iter().any(|it| it.number > 1), ..Notes::default() };
        let mut notes = self.save_notes().cloned().unwrap_or_else(first);
        change(&mut notes);
        self.set_extension(JobExtension::SaveNotes(notes.into()));
    }

    /// The checkpoints that are given up, newest first.
    pub fn given_up_checkpoints(&self) -> impl Iterator<Item = &Checkpoint> {
        self.checkpoints().iter().rev().filter(|checkpoint| checkpoint.is_suspect)
    }

    /// Removes checkpoints from the list, with the notes on them.
    pub(crate) fn forget_checkpoints(&mut self, is_forgotten: impl Fn(&Checkpoint) -> bool) {
        self.change_notes(|_| {});
        self.change_saving(|saving| saving.checkpoints.retain(|it| !is_forgotten(it)));
        let listed: Vec<SaveId> = self.checkpoints().iter().map(Checkpoint::id).collect();
        self.change_notes(|notes| {
            notes.failed_starts.retain(|(of, _)| listed.contains(of));
            notes.gaps.retain(|gap| gap.used_by.is_some() || listed.contains(&gap.of));
            notes.gaps.drain(..notes.gaps.len().saturating_sub(2 * LISTED_MAX + USED_GAPS_MAX));
        });
    }

    /// Forgets checkpoints for lack of room: in the list, or in the store.
    pub(crate) fn forget_older_checkpoints(&mut self, is_forgotten: impl Fn(&Checkpoint) -> bool) {
        let has_older = self.usable_checkpoints().any(&is_forgotten);
        self.change_notes(|notes| notes.has_older |= has_older);
        self.forget_checkpoints(is_forgotten);
    }

    pub(crate) fn add_checkpoint(&mut self, checkpoint: Checkpoint, left_out: String) {
        let gap = (!left_out.is_empty()).then_some(Gap { of: checkpoint.id(), names: left_out, used_by: None });
        self.change_notes(|notes| {
            notes.gaps.extend(gap);
            (notes.failure, notes.arriving, notes.final_of) = (None, None, None);
        });
        self.change_saving(|saving| saving.checkpoints.push(checkpoint));
        let kept = self.usable_checkpoints().take(LISTED_MAX).chain(self.given_up_checkpoints().take(LISTED_MAX));
        let kept: Vec<SaveId> = kept.map(Checkpoint::id).collect();
        self.forget_older_checkpoints(|it| !kept.contains(&it.id()));
    }

    pub(crate) fn set_given_up(&mut self, id: SaveId, is_given_up: bool) {
        self.change_saving(|saving| {
            saving.checkpoints.iter_mut().filter(|it| it.id() == id).for_each(|it| it.is_suspect = is_given_up);
        });
    }

    /// The newest checkpoint that was given up on the word of one worker other than this one, if the job has not saved
    /// since.
    pub(crate) fn doubted_by_another(&self, worker: WorkerId) -> Option<SaveId> {
        let notes = self.save_notes()?;
        let has_one_other_doubter = |id: &SaveId| {
            let mut doubters = notes.failed_starts_of(*id);
            doubters.next().is_some_and(|first| first != worker && doubters.all(|other| other == first))
        };
        self.checkpoints().iter().rev().take_while(|it| it.is_suspect).map(Checkpoint::id).find(has_one_other_doubter)
    }

    /// Notes that an attempt starts from the newest usable checkpoint.
    pub(crate) fn note_start(&mut self, attempt: u32) {
        let start = self.usable_checkpoints().next().map(Checkpoint::id);
        self.change_notes(|notes| {
            notes.gaps.iter_mut().filter(|gap| Some(gap.of) == start).for_each(|gap| gap.used_by = Some(attempt));
        });
    }
}

impl Job {
    /// The checkpoints that must stay while the job is unfinished, and the parts of the next one.
    pub(crate) fn held_checkpoints(&self) -> impl Iterator<Item = FileRef> {
        let notes = self.spec.save_notes();
        let listed = self.spec.checkpoints().iter().rev().filter(move |it| notes.is_none() || !it.is_suspect);
        let held = listed.take(if notes.is_some() { HELD_MAX } else { usize::MAX }).map(|it| it.file);
        let arriving =
            notes.and_then(|it| it.arriving.as_ref()).filter(|((attempt, _), _)| self.held_attempt(*attempt).is_some());
        held.chain(arriving.into_iter().flat_map(|(_, parts)| parts.iter().copied()))
    }

    /// The checkpoint that the job's client gets. If the job has failed, going back has not helped, so it is the newest.
    pub fn saved(&self) -> Option<&Checkpoint> {
        let has_gone_back = self.spec.save_notes().is_some() && self.state != JobState::Failed;
        self.spec.usable_checkpoints().next().filter(|_| has_gone_back).or(self.spec.checkpoints().last())
    }

    /// Whether the newest checkpoint has outputs that the job's result lacks.
    pub fn has_final_checkpoint(&self) -> bool {
        let final_of = self.spec.save_notes().and_then(|notes| notes.final_of);
        self.outcome.as_ref().is_some_and(|outcome| Some(outcome.attempt) == final_of)
    }

    /// Whether a checkpoint has the files of a program that has succeeded.
    pub fn is_final_checkpoint(&self, checkpoint: &Checkpoint) -> bool {
        let final_of = self.spec.save_notes().and_then(|notes| notes.final_of);
        final_of.is_some() && self.spec.checkpoints().last().is_none_or(|last| last == checkpoint)
    }

    /// The checkpoint that an attempt has failed to start from, unless the attempt has got further.
    ///
    /// A program that cannot load its state may still write a log, and so save at its exit. That does not count, unless the
    /// earlier attempt has failed by itself too: then its checkpoint is not from the middle of a write. A run that crashes
    /// later has got further, although its last save is no checkpoint.
    pub(crate) fn failed_start_from(&self, attempt: u32, used_ms: u64) -> Option<&Checkpoint> {
        let start = self.spec.usable_checkpoints().find(|it| it.attempt != attempt)?;
        if self.spec.last_save(attempt).is_some() && used_ms >= EARLY_MS.into() {
            return None;
        }
        let Some(own) = self.spec.checkpoints().last().filter(|it| it.attempt == attempt) else { return Some(start) };
        let is_of_failure =
            self.history.iter().any(|line| line.attempt == start.attempt && line.cause == Cause::Failed);
        (own.number == 1 && used_ms < EARLY_MS.into() && !is_of_failure).then_some(start)
    }
}
