//! The names that a store makes in its directory. Any other name belongs to somebody else, and is left alone.
//!
//! | name | |
//! |---|---|
//! | `SHA` | a file, under its SHA-256 in hex |
//! | `SHA.blocks` | the digests of its blocks |
//! | `SHA.damaged` | a file that was set aside |
//! | `7.draft`, `7.blocks` | a file that is being written |

use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use ciro_domain::{Digest, Timestamp};

use super::{BLOCK, Condition};

pub(super) const DRAFT: &str = "draft";
pub(super) const BLOCKS: &str = "blocks";
pub(super) const DAMAGED: &str = "damaged";

/// A file that an earlier process or an operator left.
pub(super) struct Found {
    pub digest: Digest,
    pub size: u64,
    pub since: Timestamp,
    pub condition: Condition,
}

/// Lists the files of a directory, and removes what an interrupted write or removal left.
pub(super) fn scan(directory: &Path) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        let Some(name) = name.to_str().filter(|_| entry.file_type().is_ok_and(|kind| kind.is_file())) else { continue };
        let (stem, extension) = name.split_once('.').map_or((name, None), |(stem, rest)| (stem, Some(rest)));
        let (whole, aside) = (directory.join(stem), directory.join(stem).with_extension(DAMAGED));
        match (digest_in(stem), extension) {
            (Some(digest), None) => found.push(describe(digest, &path, None)?),
            (Some(digest), Some(DAMAGED)) if !whole.exists() => {
                found.push(describe(digest, &path, Some(Condition::SetAside))?);
            }
            (Some(_), Some(BLOCKS)) if !whole.exists() && !aside.exists() => remove(&path),
            (None, Some(DRAFT | BLOCKS)) if stem.parse::<u64>().is_ok() => remove(&path),
            _ => {}
        }
    }
    Ok(found)
}

fn digest_in(stem: &str) -> Option<Digest> {
    let digest = Digest(hex::decode(stem).ok()?.try_into().ok()?);
    (hex::encode(digest.0) == stem).then_some(digest)
}

/// Without a known `condition`, a file is suspect unless the digests of its blocks have the right length.
fn describe(digest: Digest, path: &Path, condition: Option<Condition>) -> io::Result<Found> {
    let about = path.metadata()?;
    let sums = path.with_extension(BLOCKS).metadata().ok().map(|sums| sums.len());
    let has_sums = sums == Some(about.len().div_ceil(BLOCK) * 32);
    let condition = condition.unwrap_or(if has_sums { Condition::Sound } else { Condition::Suspect });
    let since = about.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    let since = Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
    Ok(Found { digest, size: about.len(), since, condition })
}

/// A failure is only logged: the next start tries again.
pub(super) fn remove(path: &Path) {
    if let Err(error) = ciro_base::files::remove(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove file");
    }
}
