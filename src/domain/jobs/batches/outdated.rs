//! Tells whether a member of a batch was made from results that are no longer current.
//!
//! A job whose parents were chosen by a tag notes that [`Stage`], and the stages before it. So a new input in the first
//! stage outdates all later ones, also after retention has removed the parents. All other changes are found among
//! the ancestors in memory, and count if they are later than the choice of the member.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{NAME_MAX, Place};
use crate::jobs::dependencies::ParentOutput;
use crate::{Digest, Job, JobId, JobSpec, JobState, State, Timestamp};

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
    /// This parent has left its batch, is outdated itself, or has completed after the job had run without it.
    Parent(JobId),
}

impl Stage {
    pub(crate) fn are_valid(stages: &[Self]) -> bool {
        stages.len() <= STAGES_MAX && stages.iter().all(|stage| (1..=NAME_MAX).contains(&stage.tag.len()))
    }
}

impl JobSpec {
    /// The parents that had failed when the job was released. Below level 7, only those with outputs are known.
    pub fn lacking_parents(&self) -> impl Iterator<Item = JobId> {
        let outputs = self.output_parents().zip(self.parent_outputs().unwrap_or_default());
        let missing = outputs.filter(|(_, output)| **output == ParentOutput::MISSING).map(|(parent, _)| parent);
        missing.chain(self.failed_parents().iter().copied())
    }
}

/// Answers for the jobs of one request. It looks at each ancestor once.
pub struct Outdating {
    /// For each ancestor: when something that it was made from has last changed.
    changes: BTreeMap<JobId, Option<Timestamp>>,
    has_completed_in_archive: Box<dyn Fn(JobId) -> bool + Send>,
}

impl Default for Outdating {
    fn default() -> Self {
        Self::new(|_| false)
    }
}

impl Outdating {
    pub fn new(has_completed_in_archive: impl Fn(JobId) -> bool + Send + 'static) -> Self {
        Self { changes: BTreeMap::new(), has_completed_in_archive: Box::new(has_completed_in_archive) }
    }

    /// `None` also for a job that has left the batch.
    pub fn of<'a>(&mut self, state: &'a State, job: &'a Job, tag: &str) -> Option<Outdated<'a>> {
        let (stages, chosen_at) = match state.batches.place(job, tag) {
            Place::Listed(list, _) => (&*list.stages, list.at),
            Place::Joined => (job.spec.stages(), job.submitted_at),
            Place::Left => return None,
        };
        if let Some(stage) = stages.iter().find(|stage| *stage.tag != *tag && state.stage_change(job, stage).is_some())
        {
            return Some(Outdated::Stage(&stage.tag));
        }
        let late = job.spec.lacking_parents().find(|parent| self.completion(state, *parent).is_some());
        let has_changed = |parent: &JobId| self.parent_change(state, *parent, stages, STAGES_MAX) >= Some(chosen_at);
        late.or_else(|| job.spec.parents().iter().copied().find(has_changed)).map(Outdated::Parent)
    }

    /// When a parent was replaced, or became outdated. One that was chosen by one of `stages` counts only in that batch.
    fn parent_change(&mut self, state: &State, id: JobId, stages: &[Stage], depth: usize) -> Option<Timestamp> {
        let marked = state.batches.replaced.0.get(&id).copied();
        let Some(parent) = state.job(id) else { return marked };
        let is_of_stage = stages.iter().any(|stage| parent.spec.tags.iter().any(|tag| **tag == *stage.tag));
        let left = parent.spec.tags.first().filter(|tag| !is_of_stage && state.batches.has_left(parent, Some(tag)));
        let left_at = left.and_then(|tag| state.batches.list(parent.source, tag)).map(|list| list.at);
        marked.max(left_at).max(self.change_before(state, parent, depth))
    }

    fn change_before(&mut self, state: &State, job: &Job, depth: usize) -> Option<Timestamp> {
        if job.spec.parents().is_empty() || depth == 0 {
            return None;
        } else if let Some(known) = self.changes.get(&job.id) {
            return *known;
        }
        let stages = job.spec.tags.first().map_or(&[][..], |tag| state.stages_of(job, tag));
        let of_stages = stages.iter().filter_map(|stage| state.stage_change(job, stage)).max();
        let late = job.spec.lacking_parents().filter_map(|parent| self.completion(state, parent)).max();
        let parents = job.spec.parents().iter();
        let of_parents = parents.filter_map(|parent| self.parent_change(state, *parent, stages, depth - 1)).max();
        *self.changes.entry(job.id).or_insert(of_stages.max(late).max(of_parents))
    }

    /// The archive does not tell the time without a read, so its jobs count as completed now.
    fn completion(&self, state: &State, id: JobId) -> Option<Timestamp> {
        match state.job(id) {
            Some(job) => job.finished_at.filter(|_| job.state == JobState::Completed),
            None => (self.has_completed_in_archive)(id).then_some(state.now),
        }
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

    /// The time of the last update of a stage whose members are no longer those that the job has noted.
    fn stage_change(&self, job: &Job, stage: &Stage) -> Option<Timestamp> {
        let list = self.batches.list(job.source, &stage.tag)?;
        let differs = list.revision != stage.revision && list.digest != stage.members;
        if list.is_open { Some(self.now) } else { differs.then_some(list.at) }
    }
}
