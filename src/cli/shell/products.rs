//! Remembers the files that trusted lines have written and that git ignores, so that later lines can get them.
//!
//! A file is a product only while it has the bytes that this client took from an answer. A link is none, because it
//! would make another file travel. If a record cannot be read or written, its file stays here like other ignored ones.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ciro_base::{files, hash};

use super::changes::{Change, Edit};
use crate::connection::login_file::user_file;
use crate::uploads::git::ignored_among;
use crate::uploads::tree::is_excluded;

#[derive(Clone)]
pub(super) struct Products {
    pub here: PathBuf,
    /// Has the shape of the working directory, and a file with the digest of each product.
    pub records: PathBuf,
}

impl Products {
    pub fn of_user(here: &Path) -> Option<Self> {
        let cache = user_file(("XDG_CACHE_HOME", ".cache"), "ciro-coordinator/written", |name| std::env::var_os(name))?;
        Some(Self { here: here.to_owned(), records: cache.join(here.strip_prefix("/").ok()?) })
    }

    /// Records changes that have been made.
    pub fn note(&self, changes: &[Change]) {
        let made = changes.iter().filter(|change| matches!(change.edit, Edit::MakeDirectory | Edit::Write(_)));
        let made = Vec::from_iter(made.filter_map(|it| Some((it.local.strip_prefix(&self.here).ok()?, it))));
        let names = Vec::from_iter(made.iter().map(|(name, _)| *name));
        let ignored = ignored_among(&self.here, &names).unwrap_or_default();
        for (name, change) in made {
            if ignored.contains(name) && !is_excluded(&self.here, name, &[]) {
                self.record(name, change);
            }
        }
    }

    fn record(&self, name: &Path, change: &Change) -> Option<()> {
        if change.edit == Edit::MakeDirectory {
            return files::make_directory(&self.records.join(name)).ok();
        }
        let Edit::Write(bytes) = &change.edit else { return None };
        files::make_directory(files::parent(&self.record_of(name))).ok()?;
        fs::write(self.record_of(name), digest(bytes)?).ok()
    }

    /// The name, and the entries below it as far as lines have written into those directories.
    pub fn with_entries(&self, name: &Path) -> Vec<PathBuf> {
        let listing = self.here.join(name).read_dir().ok().filter(|_| self.has(name));
        let names = listing.into_iter().flatten().flatten().map(|entry| name.join(entry.file_name()));
        names.flat_map(|name| self.with_entries(&name)).chain([name.to_owned()]).collect()
    }

    pub fn has(&self, name: &Path) -> bool {
        let Ok(about) = self.here.join(name).symlink_metadata() else { return false };
        let is_unchanged = |record| about.is_file() && digest(&self.here.join(name)) == Some(record);
        about.is_dir() && self.records.join(name).is_dir() || fs::read(self.record_of(name)).is_ok_and(is_unchanged)
    }

    fn record_of(&self, name: &Path) -> PathBuf {
        let mut record = self.records.join(name).into_os_string();
        record.push(".sha256");
        record.into()
    }
}

fn digest(file: &Path) -> Option<Vec<u8>> {
    Some(hash::of_reader(File::open(file).ok()?).ok()?.sha256.0.into())
}
