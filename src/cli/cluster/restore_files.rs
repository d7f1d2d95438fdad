//! Writes the stored files of a backup into the directory of a restored node.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use ciro_backup::format::Section;
use ciro_backup::read::Backup;
use ciro_blobs::blob_store::BlobStore;
use ciro_files::Directory;

use super::backup::refused;
use crate::error::{Failure, Kind, cannot};
use crate::terminal::output;

const PART: usize = 1 << 20;

/// Files that the directory has already are replaced, since they may be damaged.
pub async fn write(backup: &Backup, path: &Path, directory: &Path) -> Result<(), Failure> {
    let (included, _) = backup.files_included_and_lacking();
    if included.files == 0 {
        return Ok(());
    }
    let _locked = Directory::lock(directory).map_err(|error| Failure::new(Kind::Refused, error.to_string()))?;
    let blobs =
        BlobStore::open(directory, u64::MAX, Duration::MAX).map_err(|error| cannot("open", directory, &error))?;
    let bar = output::byte_progress(included.bytes, "restoring files", true);
    for section in backup.files() {
        write_one(&blobs, path, section, &bar).await?;
    }
    bar.finish_and_clear();
    Ok(())
}

async fn write_one(
    blobs: &BlobStore,
    path: &Path,
    section: &Section,
    bar: &indicatif::ProgressBar,
) -> Result<(), Failure> {
    let unwritable = |error| Failure::because("write a stored file", &error);
    let mut bytes = ciro_backup::files::open(path, section).map_err(|error| refused(path, &error))?;
    let (mut draft, mut part) = (blobs.draft().await.map_err(unwritable)?, vec![0; PART]);
    while let length @ 1.. = bytes.read(&mut part).map_err(|error| cannot("read", path, &error))? {
        draft.write(&part[..length]).await.map_err(unwritable)?;
        bar.inc(length as u64);
    }
    if draft.digest().await.map_err(unwritable)? != section.sha256 {
        return Err(Failure::new(Kind::Mismatch, format!("{} has changed since it was checked", path.display())));
    }
    draft.keep().await.map(drop).map_err(unwritable)
}
