//! Files that a job only reads, so that a worker unpacks them once for any number of jobs.
//!
//! An item `model` is a file or an archive. Items such as `model/part-1.bin` add single files to that directory, so
//! the directory may be larger than one file can be. An item with a URI is not stored: each worker downloads it.

use std::collections::{BTreeMap, BTreeSet};

use super::job_inputs::{ATTACHMENTS_MAX, Attachment, is_attachment_name};
use crate::JobSpec;

/// The feature of workers that take such files.
pub const FEATURE: &str = "shared";
/// The feature of workers that download such files.
pub const URIS: &str = "shared_uris";
const URI_MAX: usize = 2_000;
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

pub fn are_valid_uris(uris: &BTreeMap<String, String>) -> bool {
    let is_valid = |uri: &String| uri.len() <= URI_MAX && uri.contains("://") && !uri.contains('\0');
    (1..=ATTACHMENTS_MAX).contains(&uris.len())
        && uris.iter().all(|(name, uri)| name.len() <= PATH_MAX && is_valid(uri))
}

impl JobSpec {
    pub fn uri_of(&self, item: &Attachment) -> Option<&String> {
        self.shared_uris()?.get(&item.name)
    }

    /// The shared items that a worker downloads from their URIs.
    pub fn shared_downloads(&self) -> impl Iterator<Item = &Attachment> {
        self.shared().iter().filter(|item| self.uri_of(item).is_some())
    }

    pub fn shared_schemes(&self) -> BTreeSet<&str> {
        self.shared_uris().into_iter().flatten().filter_map(|(_, uri)| Some(uri.split_once(':')?.0)).collect()
    }
}
