//! The bytes of stored files in a backup, each in a section of its own that is named after its digest.
//!
//! A file may be lost, or removed while the backup is written. Its section then has another digest than its name, and
//! does not count. Secrets and files in a bucket are never in a backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use ciro_domain::files::{FileRef, Kind, Place, Usage};
use ciro_domain::{Digest, State};

use super::Error;
use super::format::{self, Section};
use super::read::Backup;

const PREFIX: &str = "file ";

/// Writes the bytes of a file, or as many as there are if the cluster no longer has all. Blocking.
pub type Source<'a> = &'a dyn Fn(FileRef, &mut dyn Write) -> io::Result<()>;

/// The files whose bytes a restored node needs.
pub fn listed(state: &State) -> Vec<FileRef> {
    let needed =
        state.files().after(None).filter(|(_, file)| file.place == Place::Members && file.kind != Kind::Secrets);
    let sizes: BTreeMap<Digest, u64> = needed.map(|(key, file)| (key.sha256, file.size)).collect();
    sizes.into_iter().map(|(sha256, size)| FileRef { sha256, size }).collect()
}

pub(super) fn section_name(sha256: Digest) -> String {
    format!("{PREFIX}{}", hex::encode(sha256.0))
}

impl Section {
    pub fn is_of_a_file(&self) -> bool {
        self.name.starts_with(PREFIX)
    }
}

impl Backup {
    /// The sections that have a whole file.
    pub fn files(&self) -> impl Iterator<Item = &Section> {
        self.written.sections.iter().filter(|section| section.name == section_name(section.sha256))
    }

    /// The files that the backup has, and those that it only lists.
    pub fn files_included_and_lacking(&self) -> (Usage, Usage) {
        let usage = |sizes: Vec<u64>| Usage { files: sizes.len() as u64, bytes: sizes.iter().sum() };
        let included: BTreeMap<Digest, u64> = self.files().map(|section| (section.sha256, section.raw)).collect();
        let lacking = listed(&self.state).into_iter().filter(|file| !included.contains_key(&file.sha256));
        (usage(included.values().copied().collect()), usage(lacking.map(|file| file.size).collect()))
    }
}

/// Reads one of [`Backup::files`] from the checked backup at `path`. The caller compares the digest.
///
/// # Errors
///
/// The backup cannot be read.
pub fn open(path: &Path, section: &Section) -> Result<impl Read + use<>, Error> {
    format::open(File::open(path)?, section)
}
