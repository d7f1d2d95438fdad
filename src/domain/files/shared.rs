//! Files that a job only reads, so that a worker unpacks them once for any number of jobs.
//!
//! An item `model` is a file or an archive. Items such as `model/part-1.bin` add single files to that directory, so
//! the directory may be larger than one file can be.

use std::collections::BTreeMap;

use super::job_inputs::{ATTACHMENTS_MAX, Attachment, is_attachment_name};
use crate::JobSpec;
use crate::extension::find_extension;

/// The feature of workers that take such files.
pub const FEATURE: &str = "shared";
pub const ITEMS_MAX: usize = 512;
/// Longest name with its path, in bytes.
pub const PATH_MAX: usize = 255;

impl Attachment {
    /// The name among the job's files, and the path below it, which may be empty.
    pub fn top_and_rest(&self) -> (&str, &str) {
        self.name.split_once('/').unwrap_or((&self.name, ""))
    }
}

/// Whether the items make trees below different names. A colon in such a name would end the path of a mount.
pub fn are_valid(items: &[Attachment]) -> bool {
    let unpacks: BTreeMap<&str, bool> = items.iter().map(|item| (item.name.as_str(), item.unpack)).collect();
    let is_valid = |item: &Attachment| {
        let (top, rest) = item.top_and_rest();
        let has_place = rest.is_empty() || (!item.unpack && unpacks.get(top) == Some(&true));
        has_place && item.name.len() <= PATH_MAX && item.name.split('/').all(is_attachment_name) && !top.contains(':')
    };
    let tops = unpacks.keys().filter(|name| !name.contains('/')).count();
    unpacks.len() == items.len() && items.len() <= ITEMS_MAX && tops <= ATTACHMENTS_MAX && items.iter().all(is_valid)
}

impl JobSpec {
    pub fn shared(&self) -> &[Attachment] {
        find_extension!(self, Shared).map_or(&[], |all| all)
    }
}
