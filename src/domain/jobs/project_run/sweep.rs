//! Sweeps: runs of one command with different values. For limits, shares and bills they are ordinary runs.
//!
//! Invariant: of a sweep's runs with the same callback URL, only the last one to end calls back. Each earlier one passes its
//! [`Tally`] to one that has not ended, so the count is right also when those have left memory.

use serde::{Deserialize, Serialize};

use crate::files::Owner;
use crate::jobs::extension::JobExtension;
use crate::{Digest, Job, JobId, JobSpec, JobState, State};

/// In bytes. The name is also a tag.
pub const NAME_MAX: usize = 64;
pub const VALUES_BYTES_MAX: usize = 64 << 10;
/// The commands of one run, and the values of one command.
pub const COMMANDS_MAX: usize = 64;
pub const VALUES_MAX: usize = 32;

/// A run's place in a sweep. It is only shown: the job's input says what runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    pub name: String,
    /// For each command of the run, texts such as `seed=1`.
    pub values: Vec<Vec<String>>,
}

/// Runs that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub completed: u32,
    pub failed: u32,
    pub cancelled: u32,
}

/// Equal for the runs that share one callback.
pub(crate) type Group = (Owner, Digest);

impl Sweep {
    pub fn is_valid(&self) -> bool {
        (1..=NAME_MAX).contains(&self.name.len())
            && (1..=COMMANDS_MAX).contains(&self.values.len())
            && self.values.iter().all(|values| (1..=VALUES_MAX).contains(&values.len()))
            && self.values.iter().flatten().all(|value| value.contains('='))
            && self.text_bytes() <= VALUES_BYTES_MAX
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.name.len() + self.values.iter().flatten().map(|value| value.len() + size_of::<String>()).sum::<usize>()
    }
}

impl Tally {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            completed: self.completed.saturating_add(other.completed),
            failed: self.failed.saturating_add(other.failed),
            cancelled: self.cancelled.saturating_add(other.cancelled),
        }
    }

    pub(crate) fn of_one(state: JobState) -> Self {
        Self {
            completed: (state == JobState::Completed).into(),
            failed: (state == JobState::Failed).into(),
            cancelled: (state == JobState::Cancelled).into(),
        }
    }
}

impl JobSpec {
    /// Removes the tally that other runs have passed to this one.
    pub(crate) fn take_tally(&mut self) -> Tally {
        let passed = self.sweep_tally();
        if passed.is_some() {
            self.remove_extensions(|extension| matches!(extension, JobExtension::SweepTally(_)));
        }
        passed.unwrap_or_default()
    }

    pub(crate) fn add_tally(&mut self, more: Tally) {
        let sum = self.take_tally().plus(more);
        self.set_extension(JobExtension::SweepTally(sum));
    }
}

impl Job {
    /// `None` unless the job is in a sweep, and has a callback URL.
    pub(crate) fn callback_group(&self) -> Option<Group> {
        let url = self.spec.callback_url.as_ref()?;
        let name = &self.spec.sweep()?.name;
        Some((Owner::of(self.source), Digest::of(format!("{url} {name}").as_bytes())))
    }
}

impl State {
    pub(crate) fn unfinished_run_of(&self, group: Group) -> Option<JobId> {
        // No job has the nil id.
        let (found, job) = self.index.calling_sweeps.keys_after(Some((group, JobId([0; 16])))).next()?;
        (*found == group).then_some(*job)
    }
}
