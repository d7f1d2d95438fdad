//! One [shared](ciro_domain::files::shared) file or directory on disk. All functions block.
//!
//! Single files are hard links into the cache, so a model's weights are written once. Nothing has write permission,
//! which stops accidents of a command unless it runs as root. Sizes and times show the others.

use std::fs::{self, Metadata, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ciro_blobs::archive;
use ciro_blobs::blob_store::{BlobStore, Pin, Reserved};
use ciro_domain::files::Attachment;

use super::workspace::allow_running;
use super::{Failure, remove_tree};

#[derive(Debug)]
pub struct SharedTree {
    directory: PathBuf,
    stamp: u64,
    /// The hard links, with their stamps. A command can change these files through another tree.
    links: Vec<(PathBuf, u64)>,
    /// Whether a command has had it. A container cannot change it.
    was_exposed: AtomicBool,
    /// The cache counts the linked files through their pins, and the unpacked ones through the reserved room.
    pins: Vec<Pin>,
    reserved: Option<Reserved>,
}

fn no_room(error: impl std::fmt::Display) -> Failure {
    Failure::retryable("input_no_room", format!("write the shared files: {error}"))
}

impl SharedTree {
    /// Creates `directory`. The first item is the top one.
    pub fn build(directory: PathBuf, items: Vec<(Attachment, Pin)>, cache: &BlobStore) -> Result<Self, Failure> {
        ciro_base::files::make_directory(&directory).map_err(no_room)?;
        let (links, pins) = (vec![], vec![]);
        let mut tree = Self { directory, stamp: 0, links, was_exposed: false.into(), pins, reserved: None };
        for (item, pin) in items {
            if item.unpack {
                tree.unpack(&item, pin, cache)?;
            } else {
                tree.link(&item, pin)?;
            }
        }
        let protect = |entry: &fs::DirEntry, about: &Metadata| {
            fs::set_permissions(
                entry.path(),
                Permissions::from_mode(if about.mode() & 0o100 == 0 { 0o444 } else { 0o555 }),
            )
        };
        walk(&tree.directory, protect).map_err(no_room)?;
        tree.stamp = tree.current_stamp().map_err(no_room)?;
        Ok(tree)
    }

    fn unpack(&mut self, item: &Attachment, pin: Pin, cache: &BlobStore) -> Result<(), Failure> {
        archive::unpack(&pin.path(), &self.path()).map_err(|error| match error.is_of_the_disk() {
            true => no_room(error),
            false => Failure::permanent("input_refused", format!("unpack {}: {error}", item.name)),
        })?;
        // The tree may take the archive's room.
        drop(pin);
        let mut bytes = 0;
        let count = |_: &fs::DirEntry, about: &Metadata| {
            bytes += about.len().max(1).next_multiple_of(4_096);
            Ok(())
        };
        walk(&self.directory, count).map_err(no_room)?;
        self.reserved = Some(cache.reserve(bytes).map_err(no_room)?);
        Ok(())
    }

    fn link(&mut self, item: &Attachment, pin: Pin) -> Result<(), Failure> {
        let to: PathBuf = self.path().join(item.top_and_rest().1).components().collect();
        let linked =
            fs::create_dir_all(ciro_base::files::parent(&to)).and_then(|()| match fs::hard_link(pin.path(), &to) {
                // Some file systems have no hard links.
                Err(error) if error.kind() != ErrorKind::AlreadyExists => fs::copy(pin.path(), &to).map(drop),
                linked => linked,
            });
        self.pins.push(pin);
        let about = linked.and_then(|()| allow_running(&to)).and_then(|()| to.symlink_metadata());
        about.map(|about| self.links.push((to, stamp_of(&about)))).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
                Failure::permanent("input_refused", format!("{} occurs twice in the shared files", item.name))
            }
            _ => no_room(error),
        })
    }

    /// For a read-only mount.
    pub fn path(&self) -> PathBuf {
        self.directory.join("content")
    }

    /// The path for a command.
    pub fn expose(&self) -> PathBuf {
        self.was_exposed.store(true, Ordering::Relaxed);
        self.path()
    }

    pub fn is_unchanged(&self) -> bool {
        if self.was_exposed.load(Ordering::Relaxed) {
            return self.current_stamp().is_ok_and(|stamp| stamp == self.stamp);
        }
        self.path().exists() && self.has_unchanged_links()
    }

    pub fn has_unchanged_links(&self) -> bool {
        self.links.iter().all(|(path, stamp)| path.symlink_metadata().is_ok_and(|about| stamp_of(&about) == *stamp))
    }

    /// The order of the entries does not matter.
    fn current_stamp(&self) -> io::Result<u64> {
        let mut sum = 0_u64;
        walk(&self.directory, |_, about| {
            sum = sum.wrapping_add(stamp_of(about));
            Ok(())
        })?;
        Ok(sum)
    }
}

impl Drop for SharedTree {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        // The next start removes what is left.
        if tokio::runtime::Handle::try_current().is_ok() {
            drop(ciro_base::tasks::Tasks::new().spawn_blocking(move || remove_tree(&directory)));
        }
    }
}

/// The ctime does not count, because each new hard link changes it.
fn stamp_of(about: &Metadata) -> u64 {
    let mut hash = DefaultHasher::new();
    (about.ino(), about.len(), about.mtime(), about.mtime_nsec()).hash(&mut hash);
    hash.finish()
}

/// Follows no links.
fn walk(root: &Path, mut visit: impl FnMut(&fs::DirEntry, &Metadata) -> io::Result<()>) -> io::Result<()> {
    let mut left = vec![root.to_owned()];
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let about = entry.metadata()?;
            visit(&entry, &about)?;
            left.extend(about.is_dir().then(|| entry.path()));
        }
    }
    Ok(())
}
