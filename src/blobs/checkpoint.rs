//! Packs the outputs of a job that is paused. A file that it may be writing keeps its version from the last archive.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::archive::{self, Content, Entries, Error, at};
use crate::outputs::Outputs;

/// The entries of a checkpoint. All methods block.
pub struct Listing {
    entries: Entries,
    /// The names of the files that are being written.
    pub open: BTreeSet<PathBuf>,
    /// Differs after any other entry has changed.
    pub stamp: u64,
}

impl Listing {
    /// `is_open` gets the name and the inode of each file.
    ///
    /// # Errors
    ///
    /// The directory is gone or a link, or the disk has failed.
    pub fn of(outputs: &Outputs<'_>, is_open: impl Fn(&Path, u64) -> bool) -> Result<Self, Error> {
        if !outputs.root.symlink_metadata().is_ok_and(|about| about.is_dir()) {
            return Err(Error::Special("outputs".into()));
        }
        let (mut entries, mut open, mut stamp) = (outputs.entries()?, BTreeSet::new(), DefaultHasher::new());
        for (name, content) in &entries {
            name.hash(&mut stamp);
            let Content::File(path) = content else { continue };
            let about = path.symlink_metadata().map_err(at(name))?;
            if is_open(name, about.ino()) {
                open.insert(name.clone());
            } else {
                (about.ino(), about.len(), about.ctime(), about.ctime_nsec()).hash(&mut stamp);
            }
        }
        entries.retain(|name, _| !open.contains(name));
        Ok(Self { entries, open, stamp: stamp.finish() })
    }

    /// Writes the new file `to`, unless there is nothing to save.
    ///
    /// # Errors
    ///
    /// The disk has failed, or the files are too large.
    pub fn pack(mut self, previous: Option<&Path>, to: &Path, max_bytes: u64) -> Result<Option<File>, Error> {
        if let Some(previous) = previous.filter(|_| !self.open.is_empty()) {
            self.add_earlier_versions(previous).map_err(at(previous))?;
        }
        if self.entries.is_empty() {
            return Ok(None);
        }
        let packed = archive::pack(&self.entries, File::create_new(to).map_err(at(to))?, max_bytes);
        packed.inspect_err(|_| drop(std::fs::remove_file(to)))?;
        File::open(to).map(Some).map_err(at(to))
    }

    fn add_earlier_versions(&mut self, previous: &Path) -> io::Result<()> {
        for entry in tar::Archive::new(File::open(previous)?).entries_with_seek()? {
            let entry = entry?;
            let path = entry.path()?;
            let name = path.strip_prefix(".").unwrap_or(&path);
            if entry.header().entry_type().is_file() && self.open.contains(name) {
                let (offset, is_executable) = (entry.raw_file_position(), entry.header().mode()? & 0o100 != 0);
                let part = Content::Part { of: previous.to_owned(), offset, size: entry.size(), is_executable };
                self.entries.insert(name.to_owned(), part);
            }
        }
        Ok(())
    }
}
