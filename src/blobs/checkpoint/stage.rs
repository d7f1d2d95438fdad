//! The copies of a job's files that its next checkpoint is made of.
//!
//! Invariants
//!
//! * A file is copied only if it has changed, and its earlier copy goes first unless an archive still reads it.
//! * A file that is being rewritten keeps its earlier copy. Without one it is left out.
//! * After the job's end, a copy is a hard link if the file system allows that. So the last save needs no room.
//! * The copies can be [released](Stage::release) at any time. No later archive then lacks a file because of that.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ciro_base::clock;

use super::copy::{Copy, Directory};
use super::list::{List, Time, modified};
use super::open_files::OpenFiles;
use super::packed::{Entry, Packed, open, open_without_links};
use crate::archive::{self, Content, Error, at};
use crate::outputs::{Outputs, Tree};

/// A file that has lost this many bytes and a hundredth of its size may be half written. A smaller write is atomic.
const SHRUNK_BYTES: u64 = 512;

/// How a process has a file open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writing {
    /// Only to write, as for a file that is written anew from its start.
    Plain,
    /// To read and write: see [`OpenFiles`].
    ReadWrite,
    /// Mapped, or to append. Programs that keep such files are built for a power cut.
    CrashSafe,
}

pub struct Stage {
    directory: Arc<Directory>,
    /// The time between two checkpoints.
    interval: Duration,
    /// By the paths of the job's files, as are the looks.
    versions: BTreeMap<PathBuf, Version>,
    looks: BTreeMap<PathBuf, Look>,
    open_files: OpenFiles,
    copies_made: u64,
    has_job_ended: bool,
    is_released: Arc<AtomicBool>,
    /// The sizes of the files whose whole versions have no copy, by their paths.
    uncopied: BTreeMap<PathBuf, u64>,
}

/// The room for the copies of a listing, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Need {
    /// Beyond what the stage has now.
    pub more: u64,
    /// Of the job's largest file. It may write such a file again at any moment.
    pub largest: u64,
}

struct Version {
    copy: Arc<Copy>,
    modified: Time,
    /// `None` if the file was open: a write through a mapping need not change it.
    stamp: Option<Stamp>,
}

/// Differs after a closed file has changed.
type Stamp = (u64, u64, Time, Time);

/// An open file as it was at some time.
struct Look {
    inode: u64,
    size: u64,
    digest: blake3::Hash,
    at: Instant,
}

/// The directory of a paused job.
pub struct Listing {
    root: PathBuf,
    tree: Tree,
    /// The files that can be saved, and whether they are open.
    finished: BTreeMap<PathBuf, (Metadata, bool)>,
    /// The names of the files that are being rewritten.
    pub unfinished: BTreeSet<PathBuf>,
}

impl Listing {
    /// The names of the entries that a checkpoint lacks, or has in an earlier version.
    pub fn left_out(&self) -> impl Iterator<Item = &PathBuf> {
        self.unfinished.iter().chain(&self.tree.lacking)
    }

    fn is_unfinished(&self, path: &Path) -> bool {
        path.strip_prefix(&self.root).is_ok_and(|name| self.unfinished.contains(name))
    }
}

impl Stage {
    /// Creates `directory`.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn create(directory: PathBuf, interval: Duration) -> Result<Self, Error> {
        ciro_base::files::make_directory(&directory).map_err(at(&directory))?;
        Ok(Self {
            directory: Arc::new(Directory(directory)),
            interval,
            versions: BTreeMap::new(),
            looks: BTreeMap::new(),
            open_files: OpenFiles::default(),
            copies_made: 0,
            has_job_ended: false,
            is_released: Arc::default(),
            uncopied: BTreeMap::new(),
        })
    }

    /// Deletes all copies, also those that an archive still reads.
    pub fn release(&mut self) {
        std::mem::take(&mut self.is_released).store(true, Ordering::Relaxed);
        let versions = std::mem::take(&mut self.versions);
        self.uncopied.extend(versions.into_iter().map(|(path, version)| (path, version.copy.size)));
        for copy in fs::read_dir(&self.directory.0).into_iter().flatten().flatten() {
            // What cannot be removed goes at the worker's next start.
            let _ = fs::remove_file(copy.path());
        }
    }

    /// In place of [`Self::pack`]: the files are not copied, and the stage gives up its room.
    pub fn skip(&mut self, listing: &Listing) {
        self.release();
        self.uncopied.extend(listing.finished.iter().map(|(path, (about, _))| (path.clone(), about.len())));
    }

    pub fn need(&self, listing: &Listing) -> Need {
        if self.has_job_ended {
            return Need::default();
        }
        let sizes = || listing.finished.values().map(|(about, _)| about.len());
        let replaced = self.versions.iter().filter(|(path, _)| !listing.is_unfinished(path));
        let freed = replaced.map(|(_, version)| version.copy.size).fold(0, u64::saturating_add);
        let more = sizes().fold(0, u64::saturating_add).saturating_sub(freed);
        Need { more, largest: sizes().max().unwrap_or(0) }
    }

    /// The names of the files below `root` that are empty, or much smaller than their last whole versions.
    pub fn shrunk_files(&self, root: &Path) -> BTreeSet<PathBuf> {
        let copied = self.versions.iter().map(|(path, version)| (path, version.copy.size));
        let sizes = copied.chain(self.uncopied.iter().map(|(path, size)| (path, *size)));
        let has_shrunk = |(path, before): &(&PathBuf, u64)| {
            let least_loss = (before / 100).max(SHRUNK_BYTES).min(*before).max(1);
            path.symlink_metadata()
                .is_ok_and(|about| about.is_file() && before.saturating_sub(about.len()) >= least_loss)
        };
        sizes.filter(has_shrunk).filter_map(|(path, _)| Some(path.strip_prefix(root).ok()?.to_owned())).collect()
    }

    /// The caller promises that nothing writes to the job's files any more.
    pub fn note_end_of_job(&mut self) {
        self.has_job_ended = true;
    }

    /// `writing` gets the name and the inode of each file.
    ///
    /// # Errors
    ///
    /// The directory is gone or a link, or the disk has failed.
    pub fn list(
        &mut self,
        outputs: &Outputs<'_>,
        writing: impl Fn(&Path, u64) -> Option<Writing>,
    ) -> Result<Listing, Error> {
        let (tree, mut finished, mut unfinished) = (outputs.tree()?, BTreeMap::new(), BTreeSet::new());
        for (name, content) in tree.entries.iter().filter(|(name, _)| !tree.is_copy(name)) {
            let Content::File(path) = content else { continue };
            let about = path.symlink_metadata().map_err(at(name))?;
            let writing = writing(name, about.ino());
            if self.is_being_rewritten(path, &about, writing).map_err(at(name))? {
                unfinished.insert(name.clone());
            } else {
                finished.insert(path.clone(), (about, writing.is_some()));
            }
        }
        let is_open = |path: &Path| match finished.get(path) {
            Some((_, is_open)) => *is_open,
            None => path.strip_prefix(outputs.root).is_ok_and(|name| unfinished.contains(name)),
        };
        self.looks.retain(|path, _| is_open(path));
        self.open_files.retain(is_open);
        Ok(Listing { root: outputs.root.to_owned(), tree, finished, unfinished })
    }

    fn is_being_rewritten(&mut self, path: &Path, about: &Metadata, writing: Option<Writing>) -> io::Result<bool> {
        let can_be_saved = match writing {
            Some(Writing::Plain) => self.has_only_grown(path, about)?,
            Some(Writing::ReadWrite) => {
                let saved = self.versions.get(path).map(|version| open(&version.copy.path())).transpose()?;
                self.open_files.can_be_saved(path, &open(path)?, saved.as_ref(), self.interval)?
            }
            Some(Writing::CrashSafe) | None => true,
        };
        Ok(!can_be_saved)
    }

    /// Whether the file begins with its saved version, or has grown since a look that is old enough.
    ///
    /// A file that is written anew grows too. So that look must be a tenth of the interval old, and half of it if the file
    /// would replace another version.
    fn has_only_grown(&mut self, path: &Path, about: &Metadata) -> io::Result<bool> {
        let saved = self.versions.get(path).map(|version| &version.copy);
        if let Some(copy) = saved.filter(|copy| copy.size <= about.len())
            && digest(&copy.path(), copy.size)? == digest(path, copy.size)?
        {
            return Ok(true);
        }
        let age = self.interval / if saved.is_some() { 2 } else { 10 };
        match self.looks.get(path).filter(|look| look.inode == about.ino() && (1..=about.len()).contains(&look.size)) {
            Some(look) if look.at.elapsed() < age => return Ok(false),
            Some(look) if digest(path, look.size)? == look.digest => return Ok(look.size < about.len()),
            _ => {}
        }
        let (at, digest) = (clock::instant(), digest(path, about.len())?);
        self.looks.insert(path.to_owned(), Look { inode: about.ino(), size: about.len(), digest, at });
        Ok(false)
    }

    /// Copies what has changed. The job must still be paused. After an error, the stage has no copies.
    ///
    /// # Errors
    ///
    /// The disk has failed, the files have more than `max_bytes`, or one that is being rewritten has lost its copy.
    pub fn pack(&mut self, listing: &Listing, max_bytes: u64, stop: &AtomicBool) -> Result<Packed, Error> {
        let had_content = |name: &&PathBuf| self.uncopied.get(&listing.root.join(name)).is_some_and(|size| *size > 0);
        if let Some(name) = listing.unfinished.iter().find(had_content) {
            return Err(Error::Changed(name.clone()));
        }
        let packed = self.copy_changed(listing, max_bytes, stop);
        match packed {
            Ok(_) => self.uncopied.clear(),
            Err(_) => self.skip(listing),
        }
        packed
    }

    fn copy_changed(&mut self, listing: &Listing, max_bytes: u64, stop: &AtomicBool) -> Result<Packed, Error> {
        let Listing { root, tree, finished, .. } = listing;
        if finished.values().map(|(about, _)| about.len()).fold(0, u64::saturating_add) > max_bytes {
            return Err(Error::TooLarge(max_bytes));
        }
        self.versions.retain(|path, version| match finished.get(path) {
            Some((about, is_open)) => !is_open && version.stamp == Some(stamp(about)),
            None => listing.is_unfinished(path),
        });
        for (path, (about, is_open)) in finished {
            if !self.versions.contains_key(path) {
                let copy = self.copy(path, about, stop).map_err(at(path.strip_prefix(root).unwrap_or(path)))?;
                let version = Version { copy, modified: modified(about), stamp: (!is_open).then(|| stamp(about)) };
                self.versions.insert(path.clone(), version);
            }
        }
        let entries = tree.entries.iter().filter_map(|(name, content)| match content {
            Content::File(path) => Some((name.clone(), Entry::Copy(Arc::clone(&self.versions.get(path)?.copy)))),
            Content::Text(text) => Some((name.clone(), Entry::Text(text.clone()))),
            Content::Directory => Some((name.clone(), Entry::Directory)),
        });
        let list = List::of_tree(root, tree, |path| Some(self.versions.get(path)?.modified))?;
        Ok(Packed::new(entries, list.encode()))
    }

    fn copy(&mut self, path: &Path, about: &Metadata, stop: &AtomicBool) -> io::Result<Arc<Copy>> {
        self.copies_made += 1;
        let (directory, is_executable) = (Arc::clone(&self.directory), about.mode() & 0o100 != 0);
        let is_released = Arc::clone(&self.is_released);
        let copy = Copy { directory, number: self.copies_made, size: about.len(), is_executable, is_released };
        if self.has_job_ended && link(path, about, &copy.path())? {
            return Ok(Arc::new(copy));
        }
        if archive::copy(&mut open_without_links(path)?.take(copy.size), &mut File::create_new(copy.path())?, stop)?
            < copy.size
        {
            return Err(io::Error::other("it changed while it was read"));
        }
        Ok(Arc::new(copy))
    }
}

/// Returns whether `to` is now the listed file. If it is not, it does not exist.
fn link(path: &Path, listed: &Metadata, to: &Path) -> io::Result<bool> {
    if fs::hard_link(path, to).is_err() {
        return Ok(false);
    }
    let linked = to.symlink_metadata()?;
    let is_same = linked.is_file() && (linked.ino(), linked.len()) == (listed.ino(), listed.len());
    if is_same && open(to).is_ok() {
        return Ok(true);
    }
    fs::remove_file(to).map(|()| false)
}

/// The digest of the first `size` bytes of a file.
fn digest(path: &Path, size: u64) -> io::Result<blake3::Hash> {
    Ok(blake3::Hasher::new().update_reader(open(path)?.take(size))?.finalize())
}

fn stamp(about: &Metadata) -> Stamp {
    (about.ino(), about.len(), modified(about), (about.ctime(), about.ctime_nsec()))
}
