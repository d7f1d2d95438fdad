//! The [last saves](crate::executor::LastSave) in a data directory, for its owner. The worker may run meanwhile.

use std::io;
use std::path::Path;

use super::status::KeptSave;
use crate::executor::{LastSave, tree_bytes, work_directory};

impl KeptSave {
    pub(crate) fn of(save: &LastSave, bytes: u64) -> Self {
        Self {
            job: save.key.0,
            attempt: save.key.1,
            name: save.record.name.clone(),
            client: Some(save.record.client.clone()).filter(|client| !client.is_empty()),
            bytes,
            directory: save.outputs(),
            cause: String::new(),
        }
    }
}

/// Blocks.
pub fn list(data_dir: &Path) -> Vec<KeptSave> {
    let saves = LastSave::all(&work_directory(data_dir)).into_iter().filter(LastSave::has_files);
    saves.map(|save| KeptSave::of(&save, tree_bytes(&[save.outputs()], u64::MAX).unwrap_or(0))).collect()
}

/// The worker tells the cluster with its next offer. Blocks.
///
/// # Errors
///
/// The files cannot be deleted.
pub fn remove(data_dir: &Path, kept: &KeptSave) -> io::Result<()> {
    let saves = LastSave::all(&work_directory(data_dir));
    saves.iter().filter(|save| save.key == (kept.job, kept.attempt)).try_for_each(LastSave::remove_files)
}
