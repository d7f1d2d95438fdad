//! The directory with the last save of a run's attempt.
//!
//! ```text
//! work/last-saves/JOB-ATTEMPT/record.json    written before the program starts
//!                            /outputs        moved here when it has ended, or when the worker starts again
//! ```
//!
//! So a last save needs no room, and outlasts the worker's process. [`crate::files::checkpoints`] delivers it.
//!
//! Invariants
//!
//! * Nothing writes to `outputs` once it is here.
//! * A record says that the files are whole only after they were synced.
//! * A directory without a record is the rest of a removal.
//!
//! All functions block.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_blobs::archive;
use ciro_blobs::checkpoint::Packed;
use ciro_blobs::outputs::{Omitted, Outputs, TEMPORARY, Temporary};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};
use serde::{Deserialize, Serialize};

use super::removal;
use crate::attempts::running_attempts::{Key, key_in_name};

/// In the workspace, so that it is on the disk of the attempts' directories.
pub(super) const DIRECTORY: &str = "last-saves";
const RECORD: &str = "record.json";
const OUTPUTS: &str = "outputs";
const REMOVED: &str = "removed";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// The run's name, and its client. That is empty without a token.
    pub name: Option<String>,
    pub client: String,
    /// The job's outputs below the workspace, and the path by which it knows them.
    pub source: PathBuf,
    pub seen_as: PathBuf,
    /// See [`Omitted::shared`].
    pub shared: Vec<PathBuf>,
    pub second_name: Option<String>,
    pub is_of_container: bool,
    /// The largest file that the cluster stores.
    pub file_max_bytes: u64,
    pub end: End,
}

/// The default is the end of an attempt whose worker was killed.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct End {
    /// No file is half written.
    pub is_whole: bool,
    /// The program has succeeded.
    pub is_final: bool,
    /// Above that of every other save of the attempt.
    pub number: u32,
    pub used_ms: u64,
}

#[derive(Clone, Debug)]
pub struct LastSave {
    pub key: Key,
    pub record: Record,
    /// Whether its archive lacks the run's temporary files.
    pub drops_temporary: bool,
    workspace: PathBuf,
    directory: PathBuf,
}

impl LastSave {
    /// # Errors
    ///
    /// The disk is full, or has failed.
    pub fn begin(workspace: &Path, key @ (job, attempt): Key, record: Record) -> io::Result<Self> {
        let directory = workspace.join(DIRECTORY).join(format!("{job}-{attempt}"));
        let save = Self { key, record, drops_temporary: false, workspace: workspace.to_owned(), directory };
        // A restored cluster may number an attempt as the old one did.
        if save.has_files() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        files::make_directory(&save.directory)?;
        save.write_record()?;
        Ok(save)
    }

    /// The last saves in a workspace, also those of attempts that still run.
    pub fn all(workspace: &Path) -> Vec<Self> {
        let read = |directory: PathBuf| {
            let key = key_in_name(directory.file_name()?)?;
            let record = serde_json::from_slice(&fs::read(directory.join(RECORD)).ok()?).ok()?;
            Some(Self { key, record, drops_temporary: false, workspace: workspace.to_owned(), directory })
        };
        directories(workspace).filter_map(read).collect()
    }

    /// Takes the outputs of the attempts that an earlier process has left. Their programs must have been killed.
    ///
    /// # Errors
    ///
    /// One cannot be moved. The caller must not clear the workspace then.
    pub(super) fn rescue_all(workspace: &Path) -> io::Result<()> {
        for rest in directories(workspace).filter(|directory| !directory.join(RECORD).exists()) {
            // It is in nobody's way.
            let _ = removal::remove(&rest);
        }
        for save in Self::all(workspace).iter().filter(|save| !save.has_files()) {
            match save.take_outputs() {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    pub fn outputs(&self) -> PathBuf {
        self.directory.join(OUTPUTS)
    }

    pub fn temporary_files(&self) -> PathBuf {
        self.outputs().join(TEMPORARY)
    }

    pub fn has_files(&self) -> bool {
        self.outputs().symlink_metadata().is_ok()
    }

    /// The error is `NotFound` if the job has removed its outputs, or has put something else in their place.
    pub(super) fn take_outputs(&self) -> io::Result<()> {
        let source = self.workspace.join(&self.record.source);
        let mut below = self.workspace.clone();
        for name in &self.record.source {
            below.push(name);
            if !below.symlink_metadata()?.is_dir() {
                return Err(io::ErrorKind::NotFound.into());
            }
            // The job may have taken these rights away. If this fails, the move says why.
            let _ = fchmodat(AT_FDCWD, &below, Mode::S_IRWXU, FchmodatFlags::FollowSymlink);
        }
        // This fails if the job has removed that directory, or has one of its name in its outputs.
        let _ = fs::rename(source.with_file_name(TEMPORARY), source.join(TEMPORARY));
        fs::rename(source, self.outputs())
    }

    /// # Errors
    ///
    /// The disk has failed.
    pub fn pack(&self) -> Result<Packed, archive::Error> {
        let temporary = if self.drops_temporary { Temporary::Dropped } else { Temporary::Kept };
        let Record { shared, second_name, .. } = self.record.clone();
        let omitted = Omitted { shared, is_run: true, second_name, temporary };
        let (root, seen_as) = (&self.outputs(), &self.record.seen_as);
        Packed::of_directory(&Outputs {
            root,
            seen_as,
            max_bytes: u64::MAX,
            leaves_out_large: false,
            omitted: &omitted,
        })
    }

    /// # Errors
    ///
    /// The disk is full, or has failed. The earlier record stays.
    pub fn write_record(&self) -> io::Result<()> {
        files::replace(&self.directory.join(RECORD), &serde_json::to_vec(&self.record)?)
    }

    /// Deletes the files, and leaves the record, so that the worker tells the cluster.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    pub fn remove_files(&self) -> io::Result<()> {
        // A part of the files must never pass for the save.
        fs::rename(self.outputs(), self.directory.join(REMOVED))?;
        removal::remove(&self.directory.join(REMOVED))
    }

    pub fn remove(&self) {
        let removed = files::remove(&self.directory.join(RECORD)).and_then(|()| removal::remove(&self.directory));
        if let Err(error) = removed {
            tracing::warn!(path = %self.directory.display(), %error, "cannot remove a last save");
        }
    }
}

fn directories(workspace: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(workspace.join(DIRECTORY)).into_iter().flatten().flatten().map(|entry| entry.path())
}
