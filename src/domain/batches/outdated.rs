//! Tells whether a member of a batch was made from results that are no longer current.
//!
//! A job whose parents were chosen by a tag notes that [`Stage`], and the stages before it. So a new input in the first
//! stage outdates all later ones, also after retention has removed the parents. Other parents are looked up in memory.

use serde::{Deserialize, Serialize};

use super::{NAME_MAX, Place};
use crate::dependencies::ParentOutput;
use crate::extension::find_extension;
use crate::{Digest, Job, JobId, JobSpec, State};

/// Most stages that a job notes.
pub const STAGES_MAX: usize = 64;

/// A batch of the same client, as it was when a later stage was made from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub tag: Box<str>,
    /// That of its list; 0 without one.
    pub revision: u64,
    /// The [digest](super::digest_of) of its members.
    pub members: Digest,
}

/// Why a member is outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated<'a> {
    /// An update has changed the members of this earlier stage, or has not finished.
    Stage(&'a str),
    /// This parent has left its batch, or has completed after the job had run without its output.
    Parent(JobId),
}

impl Stage {
    pub(crate) fn are_valid(stages: &[Self]) -> bool {
        stages.len() <= STAGES_MAX && stages.iter().all(|stage| (1..=NAME_MAX).contains(&stage.tag.len()))
    }
}

impl JobSpec {
    pub fn stages(&self) -> &[Stage] {
        find_extension!(self, Stages).map_or(&[], |all| all)
    }

    /// The parents without whose outputs the job has run.
    pub fn lacking_parents(&self) -> impl Iterator<Item = JobId> {
        let outputs = self.output_parents().zip(self.parent_outputs().unwrap_or_default());
        outputs.filter(|(_, output)| **output == ParentOutput::MISSING).map(|(parent, _)| parent)
    }
}

impl State {
    /// The earlier stages of a member. An update that has kept the job has renewed them.
    pub fn stages_of<'a>(&'a self, job: &'a Job, tag: &str) -> &'a [Stage] {
        match self.batches.place(job, tag) {
            Place::Listed(list, _) => &list.stages,
            Place::Joined | Place::Left => job.spec.stages(),
        }
    }

    /// `None` also for a job that has left the batch.
    pub fn outdated<'a>(&'a self, job: &'a Job, tag: &str) -> Option<Outdated<'a>> {
        let (stages, index, time) = match self.batches.place(job, tag) {
            Place::Listed(list, _) => (&*list.stages, list.revision, list.at),
            Place::Joined => (job.spec.stages(), job.submitted_index, job.submitted_at),
            Place::Left => return None,
        };
        if let Some(stage) = stages.iter().find(|stage| *stage.tag != *tag && self.has_changed(job, stage)) {
            return Some(Outdated::Stage(&stage.tag));
        }
        let is_of_stage =
            |parent: &&Job| stages.iter().any(|stage| parent.spec.tags.iter().any(|it| **it == *stage.tag));
        let has_left = |id: &JobId| {
            let named = self.job(*id).map(AsRef::as_ref).filter(|parent| !is_of_stage(parent));
            self.batches.is_replaced_since(*id, time) || named.is_some_and(|parent| self.has_left_since(parent, index))
        };
        let has_output = |id: &JobId| self.job(*id).is_some_and(|parent| parent.outcome.is_some());
        let parent = job.spec.output_parents().find(has_left).or_else(|| job.spec.lacking_parents().find(has_output));
        parent.map(Outdated::Parent)
    }

    fn has_changed(&self, job: &Job, stage: &Stage) -> bool {
        let Some(list) = self.batches.list(job.source, &stage.tag) else { return false };
        list.is_open || (list.revision != stage.revision && list.digest != stage.members)
    }

    /// Whether an update after this log index has left the job out of the batch of its first tag.
    fn has_left_since(&self, job: &Job, index: u64) -> bool {
        let Some(tag) = job.spec.tags.first() else { return false };
        let is_updated = self.batches.list(job.source, tag).is_some_and(|list| list.revision > index);
        is_updated && self.batches.has_left(job, Some(tag))
    }
}
