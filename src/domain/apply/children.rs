//! Commands on jobs that wait for others: see [`crate::jobs::dependencies`].

use std::sync::Arc;

use super::Applier;
use crate::basics::feature_level::{LEVEL_7, MARKET};
use crate::basics::ids::JobId;
use crate::command::{Applied, Rejection, Reply};
use crate::files::{FileKey, Kind, Owner};
use crate::jobs::dependencies::{ChildCommand, EndedParent, PARENT_FAILED, PARENT_LOST, ParentOutput};
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, Job, JobError, JobState};
use crate::jobs::messages::Submit;
use crate::jobs::project_run::next_step::Start;

impl Applier<'_> {
    /// Fails unless the cluster has all parents of a new job. The job of another owner counts as unknown.
    pub(super) fn check_parents(&self, submit: &Submit) -> Result<(), Rejection> {
        let ended = submit.spec.ended_parents();
        let is_known = |parent: &JobId| match self.state.jobs.get(parent) {
            Some(parent) => Owner::of(parent.source) == Owner::of(submit.source),
            None if self.state.level >= MARKET => EndedParent::find(ended, *parent).is_some(),
            None => {
                self.state.idempotency_keys.get(*parent).is_some_and(|(_, segment)| self.state.archive.keeps(segment))
            }
        };
        let unknown = submit.spec.parents().iter().find(|parent| !is_known(parent));
        unknown.map_or(Ok(()), |parent| Err(Rejection::UnknownParent(*parent)))
    }

    /// Notes the large outputs of a child's completed parents. `ended` has those that may have left memory.
    pub(super) fn note_parent_outputs(&mut self, id: JobId, ended: &[EndedParent]) {
        let Some(child) = self.state.jobs.get(&id).filter(|_| self.state.level >= MARKET).cloned() else { return };
        for &parent in child.spec.parents() {
            let in_memory = self.state.jobs.get(&parent).map(|parent| EndedParent::of(parent));
            if let Some(sha256) = in_memory.or(EndedParent::find(ended, parent)).and_then(|parent| parent.output) {
                self.set_parent_output(parent, Some(FileKey::of(child.source, sha256)));
            }
        }
    }

    /// Forgets the outputs of those parents of a job that have no other children.
    pub(super) fn forget_parent_outputs(&mut self, id: JobId) {
        if let Some(child) = self.state.jobs.get(&id).map(Arc::clone) {
            self.forget_outputs_for(&child);
        }
    }

    pub(super) fn forget_outputs_for(&mut self, child: &Job) {
        for &parent in child.spec.parents() {
            if self.state.files.parent_outputs.contains(&parent) && self.state.children(parent).next().is_none() {
                self.set_parent_output(parent, None);
            }
        }
    }

    pub(super) fn set_parent_output(&mut self, parent: JobId, key: Option<FileKey>) {
        self.state.files.set_parent_output(parent, key);
        self.touched.parent_outputs.insert(parent);
    }

    pub(super) fn child(&mut self, command: &ChildCommand) -> Reply {
        let (ChildCommand::Release { job: id, .. }
        | ChildCommand::ReleaseUntrusted { job: id, .. }
        | ChildCommand::Fail { job: id, .. }) = *command;
        let child = self.job(id)?;
        if child.state != JobState::Pending || !child.spec.awaits_parents() {
            return Ok(Applied::Unchanged);
        }
        match *command {
            ChildCommand::Release { ref outputs, .. } => self.release(id, outputs, None),
            ChildCommand::ReleaseUntrusted { ref outputs, .. } => {
                self.release(id, outputs, Some(JobExtension::UntrustedInputs))
            }
            // The parent was retried after the leader had looked at it.
            ChildCommand::Fail { parent, state, .. } if self.job(parent).is_ok_and(|it| Some(it.state) != state) => {
                Ok(Applied::Unchanged)
            }
            ChildCommand::Fail { parent, state, .. }
                if child.spec.allows_failed_parents() && !child.spec.fails_with(parent, state) =>
            {
                Ok(Applied::Unchanged)
            }

            ChildCommand::Fail { parent, state: Some(state), .. } => {
                let ended = if state == JobState::Cancelled { "was cancelled" } else { "has failed" };
                let detail = match child.spec.starts_from().and_then(|earlier| self.state.job(earlier)) {
                    Some(earlier) if earlier.id == parent => {
                        format!("{}, whose files it needs, {ended}", earlier.label())
                    }
                    _ => format!("job {parent}, which this job waited for, {ended}"),
                };
                self.fail_child(id, PARENT_FAILED, detail)
            }
            ChildCommand::Fail { parent, state: None, .. } => {
                self.fail_child(id, PARENT_LOST, format!("job {parent}, which this job waited for, is not known"))
            }
        }
    }

    fn release(&mut self, id: JobId, outputs: &[ParentOutput], mark: Option<JobExtension>) -> Reply {
        let child = self.job(id)?;
        let blocks = |parent: &Job| !parent.state.is_final() || child.spec.fails_with(parent.id, Some(parent.state));
        let is_open = |parent: &JobId| self.job(*parent).is_ok_and(blocks);
        // The parent was retried, and has completed, after the leader had looked at it.
        let is_outdated = |(parent, output): (JobId, &ParentOutput)| {
            *output == ParentOutput::MISSING && self.job(parent).is_ok_and(|parent| parent.outcome.is_some())
        };
        if child.spec.parents().iter().any(is_open)
            || child.spec.output_parents().count() != outputs.len()
            || child.spec.output_parents().zip(outputs).any(is_outdated)
        {
            return Err(Rejection::Invalid(format!("the parents of job {id} have not completed with these outputs")));
        }
        let is_there = |output: &ParentOutput| {
            let file = || self.state.files.get(&FileKey::of(child.source, output.file.sha256));
            !output.is_stored || file().is_some_and(|file| file.size == output.file.size && file.kind != Kind::Secrets)
        };
        let lost = child.spec.output_parents().zip(outputs).find(|(_, output)| !is_there(output));
        if let Some((parent, _)) = lost {
            let detail =
                format!("the cluster does not store the output of job {parent}: it did not fit, or was removed");
            return self.fail_child(id, PARENT_LOST, detail);
        }
        let has_failed = |parent: &JobId| self.job(*parent).is_ok_and(|parent| parent.state != JobState::Completed);
        let failed: Box<[JobId]> = child.spec.parents().iter().copied().filter(has_failed).collect();
        let failed = (self.state.level >= LEVEL_7 && !failed.is_empty()).then_some(JobExtension::FailedParents(failed));
        let mut spec = child.spec.clone();
        match self.state.start_of(child) {
            None => spec.release(outputs),
            Some(Start::From { archive, is_trusted }) => {
                spec.release(&[outputs, &[archive]].concat());
                if archive.is_stored {
                    spec.set_extension(JobExtension::ResumeFrom(archive.file));
                    self.note_split_start(child.source, &mut spec);
                }
                if !is_trusted {
                    spec.set_extension(JobExtension::UntrustedInputs);
                }
            }
            Some(Start::Later) => return Err(Rejection::Invalid(format!("job {id} waits for a last save"))),
            Some(Start::Never(code, detail)) => return self.fail_child(id, code, detail),
        }
        let now = self.state.now;
        self.change(id, |job| {
            job.spec = spec;
            mark.into_iter().chain(failed).for_each(|mark| job.spec.set_extension(mark));
            (job.queued_at, job.next_attempt_at, job.error) = (now, now, None);
        })
    }

    fn fail_child(&mut self, id: JobId, code: &str, detail: String) -> Reply {
        let error = JobError { code: code.to_owned(), detail };
        self.finish(id, None, JobState::Failed, Cause::Failed, |job| job.error = Some(error.into()))
    }
}
