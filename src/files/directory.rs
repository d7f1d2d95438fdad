//! Whose directory it is: a lock for the process, and a mark for the cluster.
//!
//! A node deletes the copies that its cluster does not list. In the directory of another cluster that would be all of
//! them. So it deletes nothing until it knows that the directory is its own, and stops if it is not.
//!
//! | the directory has | the node |
//! |---|---|
//! | the mark of its cluster, or no stored file | takes it |
//! | stored files, and the node founds a cluster | refuses it at once |
//! | no mark, and the node has run before, as after an upgrade | adopts it |
//! | no mark, and a file that its cluster lists | adopts it |
//! | anything else | refuses it |
//!
//! The mark names the cluster's origin, which a restore keeps. So a restored node adopts the directory of an old one.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use ciro_base::files;

const LOCK: &str = "lock";

/// The start of a mark's name, which ends with the cluster's origin.
const MARK: &str = "cluster-";

/// Marks files that a node with a new data directory found. They are not its own, whatever it becomes.
const UNKNOWN: &str = "cluster-unknown";

/// Exists until a new member has made its first copies.
const FIRST_COPIES: &str = "first-copies";

/// The way in which a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// It has run before, or was restored.
    Continues,
    /// Its data directory is new, and it may find a cluster that exists.
    MayJoin,
    Founds,
}

/// Locked as long as this exists.
pub struct Directory {
    path: PathBuf,
    /// `None` on a read-only volume.
    _lock: Option<File>,
}

impl Directory {
    /// Blocking.
    ///
    /// # Errors
    ///
    /// The directory cannot be created, or another process uses it.
    pub fn lock(path: &Path) -> io::Result<Self> {
        files::make_directory(path)?;
        let lock = match File::options().write(true).create(true).truncate(false).open(path.join(LOCK)) {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => None,
            opened => Some(opened?),
        };
        match lock.as_ref().map_or(Ok(()), File::try_lock) {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::Error(error)) => Err(error),
            Err(TryLockError::WouldBlock) => Err(io::Error::other(format!(
                "another process uses {}: give each node a files.directory of its own",
                path.display()
            ))),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Decides what can be decided before the node knows its cluster. `stored`: the number of files in the directory.
    pub(super) fn begin(&self, start: Start, stored: usize) -> io::Result<()> {
        match start {
            Start::Continues => return Ok(()),
            Start::Founds if stored > 0 => {
                return Err(io::Error::other(format!(
                    "{} has {stored} stored files, but the data directory is new, so this node would found another \
                     cluster and delete them. Check that node.data_dir is right and mounted. To start with a new \
                     cluster, move the files away",
                    self.path.display()
                )));
            }
            Start::MayJoin if stored > 0 && self.marks()?.is_empty() => self.create(UNKNOWN)?,
            Start::MayJoin | Start::Founds => {}
        }
        self.create(FIRST_COPIES)
    }

    /// Takes the directory for a cluster. `stored` files were in it at the start, and `is_any_listed` says whether the
    /// cluster lists one of them. Blocking.
    ///
    /// The inner error says why the directory is another cluster's.
    pub(super) fn claim(&self, origin: u32, stored: usize, is_any_listed: bool) -> io::Result<Result<(), String>> {
        let (own, marks) = (format!("{MARK}{origin:08x}"), self.marks()?);
        if !marks.contains(&own) {
            let is_foreign = |mark: &String| mark != UNKNOWN || !is_any_listed;
            if stored > 0 && marks.iter().any(is_foreign) {
                return Ok(Err(format!(
                    "{} has {stored} stored files of another cluster, which this node would delete. Check node.data_dir \
                     and files.directory. To adopt the directory, and lose these files, remove {} in it",
                    self.path.display(),
                    marks.join(" and ")
                )));
            }
            self.create(&own)?;
        }
        marks.iter().filter(|mark| **mark != own).try_for_each(|mark| files::remove(&self.path.join(mark))).map(Ok)
    }

    pub(super) fn lacks_first_copies(&self) -> bool {
        self.path.join(FIRST_COPIES).exists()
    }

    pub(super) fn note_first_copies_ended(&self) -> io::Result<()> {
        files::remove(&self.path.join(FIRST_COPIES))
    }

    /// Writes, syncs and removes a small file. Blocking.
    pub(super) fn try_writing(&self) -> io::Result<()> {
        let probe = self.path.join("write-test");
        files::replace(&probe, b"test").and_then(|()| files::remove(&probe))
    }

    fn marks(&self) -> io::Result<Vec<String>> {
        let is_id = |id: &str| id.len() == 8 && u32::from_str_radix(id, 16).is_ok();
        let mut marks = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name().into_string().ok();
            marks.extend(name.filter(|name| name == UNKNOWN || name.strip_prefix(MARK).is_some_and(is_id)));
        }
        Ok(marks)
    }

    /// An empty file takes no block, so this also works on a full volume.
    fn create(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        File::create(&path).and_then(|_| files::sync_parent(&path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = Directory::lock(dir.path()).unwrap();
        assert!(Directory::lock(dir.path()).err().unwrap().to_string().contains("another process uses"));
        drop(first);
        Directory::lock(dir.path()).unwrap();
    }

    #[test]
    fn files_are_adopted_after_an_upgrade_but_not_by_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::lock(dir.path()).unwrap();
        let takes = |cluster, stored, is_any_listed| directory.claim(cluster, stored, is_any_listed).unwrap().is_ok();
        assert!(directory.begin(Start::Founds, 3).is_err());
        assert!(takes(1, 3, false), "the directory of an earlier release has no mark");
        assert!(!takes(2, 3, false) && !takes(2, 3, true) && takes(1, 3, false));
        assert!(takes(2, 0, false) && !takes(1, 3, false), "a directory without files changes its owner");
    }

    #[test]
    fn files_without_a_mark_that_a_new_node_finds_stay_foreign_at_its_later_starts() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::lock(dir.path()).unwrap();
        directory.begin(Start::MayJoin, 3).unwrap();
        directory.begin(Start::Continues, 3).unwrap();
        assert!(directory.claim(2, 3, false).unwrap().unwrap_err().contains(UNKNOWN));
        assert!(directory.claim(1, 3, true).unwrap().is_ok(), "the right data directory is back");
    }
}
