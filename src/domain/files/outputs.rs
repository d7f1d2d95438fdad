//! The outputs of completed jobs that need more than an entry: those that children wait for, and those that only their
//! workers have.

use serde::{Deserialize, Serialize};

use super::{FileKey, Files};
use crate::basics::ids::{JobId, WorkerId};
use crate::basics::time::Timestamp;

/// An output for which the cluster had no room when its job completed. The leader copies it later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unstored {
    /// The last job with this output, and its worker.
    pub job: JobId,
    pub worker: WorkerId,
    pub size: u64,
    pub since: Timestamp,
}

impl Files {
    /// The outputs that only their workers have, after `cursor`.
    pub fn unstored_after(&self, cursor: Option<FileKey>) -> impl Iterator<Item = (FileKey, Unstored)> {
        self.unstored.after(cursor).map(|(key, output)| (*key, *output))
    }

    pub fn is_unstored(&self, key: &FileKey) -> bool {
        self.unstored.contains(key)
    }

    pub fn unstored_count(&self) -> usize {
        self.unstored.len()
    }

    /// The jobs with children whose output this file is.
    pub(super) fn parents_with_output(&self, key: FileKey) -> impl Iterator<Item = JobId> {
        // No job has the nil id.
        let links = self.parents_by_output.keys_after(Some((key, JobId([0; 16]))));
        links.take_while(move |(output, _)| *output == key).map(|(_, parent)| *parent)
    }

    pub(crate) fn set_parent_output(&mut self, parent: JobId, key: Option<FileKey>) {
        if let Some(earlier) = self.parent_outputs.remove(&parent) {
            self.parents_by_output.remove(&(earlier, parent));
        }
        if let Some(key) = key {
            self.parent_outputs.insert(parent, key);
            self.parents_by_output.add((key, parent));
        }
    }
}
