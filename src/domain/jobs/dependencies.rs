//! Jobs that wait for others.
//!
//! A child names its parents when it is submitted. It is not offered to workers until the leader releases it, when all
//! parents have completed. The release records the digests of the outputs that the child gets as files or as its
//! input. A child may allow failed parents: then it waits only for their end, and lacks their outputs.
//!
//! Parents may have moved to the archive, which `apply` can not read. So the leader looks at them, and `apply` checks
//! its commands against the parents that are in memory. Likewise a submission lists its [`EndedParent`]s.
//!
//! Invariants
//!
//! * A parent was accepted before its child, so there are no cycles.
//! * A parent and its child have the same [`Owner`].
//! * A child that is not released has no attempt, and is in no queue.

mod queries;

use serde::{Deserialize, Serialize};

use super::extension::JobExtension;
use super::job::{Job, JobSpec, JobState, Outcome};
use crate::basics::ids::{Digest, JobId};
use crate::files::{Attachment, FileRef, Owner};

/// Most parents of a job, and most outputs that it gets.
pub const PARENTS_MAX: usize = 4_096;

/// The code of a child's error if a parent has failed or was cancelled.
pub const PARENT_FAILED: &str = "parent_failed";

/// The code of a child's error if the cluster no longer has a parent or its output.
pub const PARENT_LOST: &str = "parent_lost";

/// The URI of an input that is a parent's output. Its digest and size are set with the release.
pub const INPUT_URI: &str = "ciro:output";

/// Outputs of parents that a job gets under one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputsOf {
    /// Empty for the job's input.
    pub name: String,
    pub jobs: Box<[JobId]>,
    /// A directory has the outputs under their positions, from `0000` on. Otherwise there is one job.
    pub is_directory: bool,
}

impl OutputsOf {
    pub fn input(parent: JobId) -> Self {
        Self { name: String::new(), jobs: [parent].into(), is_directory: false }
    }

    pub fn is_input(&self) -> bool {
        self.name.is_empty() && !self.is_directory
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentOutput {
    pub file: FileRef,
    /// It is a stored file. Otherwise it is kept with the parent.
    pub is_stored: bool,
}

impl ParentOutput {
    /// Stands for the output of a parent that has not completed. No bytes have this digest.
    pub const MISSING: Self = Self { file: FileRef { sha256: Digest([0; 32]), size: 0 }, is_stored: false };

    pub fn of(parent: &Job) -> Self {
        parent.outcome.as_ref().map_or(Self::MISSING, Self::of_outcome)
    }

    fn of_outcome(outcome: &Outcome) -> Self {
        Self { file: FileRef { sha256: outcome.output_sha256, size: outcome.output_size }, is_stored: outcome.kept }
    }
}

/// A parent that had ended when a node looked it up for a submission, and has the submitter's owner. By the time of
/// `apply` it may be in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedParent {
    pub job: JobId,
    /// The digest of its output, if that is too large to be kept with the job.
    pub output: Option<Digest>,
}

impl EndedParent {
    pub fn of(parent: &Job) -> Self {
        let large = parent.outcome.as_ref().filter(|outcome| outcome.kept);
        Self { job: parent.id, output: large.map(|outcome| outcome.output_sha256) }
    }

    /// `all` is sorted.
    pub(crate) fn find(all: &[Self], job: JobId) -> Option<Self> {
        all.get(all.binary_search_by_key(&job, |parent| parent.job).ok()?).copied()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildCommand {
    /// All parents have completed. `outputs` are in the order of [`JobSpec::output_parents`].
    Release { job: JobId, outputs: Box<[ParentOutput]> },
    /// This parent has failed or was cancelled, or (`None`) is not known.
    Fail { job: JobId, parent: JobId, state: Option<JobState> },
    /// As [`Self::Release`], if one of the outputs is not [trusted](Job::is_result_trusted).
    ReleaseUntrusted { job: JobId, outputs: Box<[ParentOutput]> },
}

impl ChildCommand {
    /// Releases a child. `parents` are those whose outputs it gets, in their order.
    pub fn release(job: JobId, parents: &[&Job]) -> Self {
        let outputs = parents.iter().map(|parent| ParentOutput::of(parent)).collect();
        let is_untrusted = parents.iter().any(|parent| parent.outcome.is_some() && !parent.is_result_trusted());
        match is_untrusted {
            true => Self::ReleaseUntrusted { job, outputs },
            false => Self::Release { job, outputs },
        }
    }
}

impl JobSpec {
    /// Lets the job wait for other parents, and get their outputs.
    pub fn replace_parents(&mut self, new_id: impl Fn(JobId) -> JobId) {
        for extension in &mut self.extensions {
            match extension {
                JobExtension::After(parents) => {
                    *parents = parents
                        .iter()
                        .map(|id| new_id(*id))
                        .collect::<std::collections::BTreeSet<_>>()
                        .into_iter()
                        .collect();
                }
                JobExtension::OutputsOf(all) => {
                    all.iter_mut().flat_map(|of| &mut of.jobs).for_each(|id| *id = new_id(*id))
                }
                _ => {}
            }
        }
    }
}

/// What is due for a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Wait,
    Release,
    /// See [`ChildCommand::Fail`].
    Fail(JobId, Option<JobState>),
    /// The child has failed with a parent, which was retried since.
    Retry,
}

impl JobSpec {
    pub fn add_ended_parents(&mut self, parents: Vec<EndedParent>) {
        if !parents.is_empty() {
            self.set_extension(JobExtension::EndedParents(parents.into()));
        }
    }

    pub(crate) fn without_ended_parents(&self) -> Self {
        let mut spec = self.clone();
        if !self.ended_parents().is_empty() {
            spec.remove_extensions(|extension| matches!(extension, JobExtension::EndedParents(_)));
        }
        spec
    }

    /// The parent of each output that the job gets.
    pub fn output_parents(&self) -> impl Iterator<Item = JobId> {
        self.outputs_of().iter().flat_map(|outputs| outputs.jobs.iter().copied())
    }

    /// The job whose output is this job's input.
    pub fn input_parent(&self) -> Option<JobId> {
        self.outputs_of().iter().find(|of| of.is_input())?.jobs.first().copied()
    }

    /// Whether the job fails if a parent is in this state. `None`: the parent is not known.
    pub fn fails_with(&self, parent: JobId, state: Option<JobState>) -> bool {
        match state {
            Some(JobState::Failed | JobState::Cancelled) => {
                !self.allows_failed_parents() || self.input_parent() == Some(parent)
            }
            other => other.is_none(),
        }
    }

    /// Records the outputs of the parents.
    pub(crate) fn release(&mut self, outputs: &[ParentOutput]) {
        let of_input = self.input_parent();
        let input = self.output_parents().zip(outputs).find(|(parent, _)| Some(*parent) == of_input);
        if let Some((_, output)) = input {
            (self.input.sha256, self.input.size) = (output.file.sha256, output.file.size);
        }
        self.set_extension(JobExtension::Released(outputs.into()));
    }

    /// The outputs that a released job gets as files, each with its parent and its path.
    pub fn output_attachments(&self) -> impl Iterator<Item = (JobId, Attachment)> {
        let paths = self.outputs_of().iter().flat_map(|OutputsOf { name, jobs, is_directory }| {
            (0..jobs.len()).map(move |at| if *is_directory { format!("{name}/{at:04}") } else { name.clone() })
        });
        let outputs = self.parent_outputs().unwrap_or_default();
        let all = self.output_parents().zip(paths.zip(outputs));
        let present = all.filter(|(_, (name, output))| !name.is_empty() && **output != ParentOutput::MISSING);
        present.map(|(parent, (name, output))| (parent, Attachment { name, file: output.file, unpack: false }))
    }

    /// Whether the job's command gets a directory of files.
    pub fn has_files(&self) -> bool {
        !self.attachments().is_empty()
            || !self.shared().is_empty()
            || !self.outputs_of().iter().all(OutputsOf::is_input)
            || self.is_judge()
    }

    pub fn awaits_parents(&self) -> bool {
        !self.parents().is_empty() && self.parent_outputs().is_none()
    }
}

impl Job {
    /// Whether a change of a parent can change this job.
    pub(crate) fn follows_parents(&self) -> bool {
        let has_failed_with_parent = || self.error.as_ref().is_some_and(|error| error.code == PARENT_FAILED);
        self.spec.awaits_parents()
            && (self.state == JobState::Pending || (self.state == JobState::Failed && has_failed_with_parent()))
    }

    pub fn may_be_child_of(&self, parent: &Self) -> bool {
        Owner::of(self.source) == Owner::of(parent.source)
    }

    /// `state_of` gives the state of a parent; `None` if it is not known.
    pub fn verdict(&self, state_of: impl Fn(JobId) -> Option<JobState>) -> Verdict {
        if !self.follows_parents() {
            return Verdict::Wait;
        }
        let has_failed = self.state == JobState::Failed;
        let mut verdict = if has_failed { Verdict::Retry } else { Verdict::Release };
        for &parent in self.spec.parents() {
            match state_of(parent) {
                state if self.spec.fails_with(parent, state) => {
                    return if has_failed { Verdict::Wait } else { Verdict::Fail(parent, state) };
                }
                Some(state) if !state.is_final() && !has_failed => verdict = Verdict::Wait,
                _ => {}
            }
        }
        verdict
    }
}
