//! Decides whether the changes that a worker reports may be made here, and makes them.
//!
//! Invariants
//!
//! * If one change is refused, none is made.
//! * No worker writes a path that the line or `--out` has not named, through a link that neither has named, or to a
//!   private name such as `.git`.
//! * A worker that is not trusted replaces a file only after `>`, `-o` or `--out`, and adds none to a directory that
//!   exists unless its whole path is named. So it can neither rewrite a script, nor put a `GNUmakefile` beside it.
//! * A file that has changed here since it was sent is not replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ciro_base::clock;
use ciro_base::files::parent;
use ciro_blobs::archive::{Content, Entries};
use ciro_blobs::outputs::NOTICE;
use tempfile::TempPath;

use super::names::{Names, here, shown};
use crate::error::{Failure, Kind, cannot};
use crate::tree::is_private;

/// The longest list of names that is read from a result, in bytes.
const LIST_MAX: u64 = 64 << 20;

pub(super) struct Rules<'a> {
    pub names: &'a Names,
    pub is_trusted: bool,
    /// A file that is not named is dropped, and does not fail the line.
    pub drops_others: bool,
}

/// The inode, the size, and the time of the last write in seconds and nanoseconds.
type Version = (u64, u64, i64, i64);

/// This machine's files when the line was sent.
pub(super) struct Sent {
    /// With true for a directory.
    entries: BTreeMap<PathBuf, bool>,
    /// Of the sent files and of all words. `None`: it did not exist.
    versions: BTreeMap<PathBuf, Option<Version>>,
    at_ms: u64,
}

enum Change {
    Directory,
    Write,
    /// The line has written the same bytes.
    Touch,
}

fn version(path: &Path) -> Option<Version> {
    here(path).metadata().ok().map(|about| (about.ino(), about.len(), about.mtime(), about.mtime_nsec()))
}

impl Sent {
    pub fn of(names: &Names, entries: &Entries) -> Self {
        let versions = entries.keys().chain(&names.words).map(|path| (path.clone(), version(path))).collect();
        let entries = entries.iter().map(|(path, it)| (path.clone(), matches!(it, Content::Directory))).collect();
        Self { entries, versions, at_ms: clock::now().0 }
    }

    fn has_changed(&self, path: &Path) -> bool {
        let now = version(path);
        let is_newer = |(.., secs, nanos): Version| {
            u64::try_from(secs * 1_000 + nanos / 1_000_000).is_ok_and(|ms| ms > self.at_ms)
        };
        self.versions.get(path).map_or(now.is_some_and(is_newer), |then| *then != now)
    }
}

/// `result` is what `runner.sh` has made, or what a cheat has sent in its place.
pub(super) fn apply(result: &Path, rules: &Rules<'_>, sent: &Sent) -> Result<(), Failure> {
    let tree = result.join("tree");
    let mut returned = BTreeMap::new();
    list(&tree, Path::new(""), &mut returned)
        .map_err(|error| cannot("read the worker's", Path::new("tree"), &error))?;
    check_whole(result, &returned, sent)?;
    let mut changes = Vec::new();
    for (path, is_directory) in &returned {
        let change = if *is_directory { rules.for_directory(path)? } else { rules.for_file(path, &tree, sent)? };
        changes.extend(change.map(|change| (path.as_path(), change)));
    }
    write(&tree, &changes)
}

/// Whether each entry below `tree` is a directory.
fn list(tree: &Path, below: &Path, found: &mut BTreeMap<PathBuf, bool>) -> io::Result<()> {
    for entry in tree.join(below).read_dir()? {
        let entry = entry?;
        let (path, is_directory) = (below.join(entry.file_name()), entry.file_type()?.is_dir());
        if is_directory {
            list(tree, &path, found)?;
        }
        found.insert(path, is_directory);
    }
    Ok(())
}

/// Fails if the line has done something that cannot be repeated here.
fn check_whole(result: &Path, returned: &BTreeMap<PathBuf, bool>, sent: &Sent) -> Result<(), Failure> {
    if let Some(other) = names_in(&result.join("others")).first() {
        return Err(refusal(other, "is a link or a special file", "make it with a local shell"));
    }
    if result.join(NOTICE).exists() {
        return Err(Failure::new(Kind::Failed, "the worker could not return all files, so nothing was written"));
    }
    let kept = names_in(&result.join("kept"));
    let is_there = |path: &PathBuf, was: &bool| returned.get(path).map_or(kept.contains(path), |is| is == was);
    match sent.entries.iter().find(|(path, was_directory)| !is_there(path, was_directory)) {
        Some((path, _)) => Err(refusal(path, "was deleted or renamed by the line", "do that with a local shell")),
        None => Ok(()),
    }
}

fn names_in(file: &Path) -> BTreeSet<PathBuf> {
    let mut text = Vec::new();
    let _ = File::open(file).and_then(|file| file.take(LIST_MAX).read_to_end(&mut text));
    let lines = text.split(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(b"./"));
    lines.map(|name| OsStr::from_bytes(name).into()).collect()
}

fn refusal(path: &Path, why: &str, fix: &str) -> Failure {
    Failure::new(Kind::Failed, format!("{} {why}, so nothing was written", shown(path))).hint(fix)
}

/// The nearest of `names` that is `path` or above it.
fn covering<'a>(names: &BTreeSet<PathBuf>, path: &'a Path) -> Option<&'a Path> {
    path.ancestors().find(|above| names.contains(*above))
}

impl Rules<'_> {
    fn for_directory(&self, path: &Path) -> Result<Option<Change>, Failure> {
        let is_parent = self.names.words.iter().chain(&self.names.results).any(|named| named.starts_with(path));
        if path.is_dir() || !(is_parent && !is_private(path) || self.is_named(path)?) {
            return Ok(None);
        } else if path.symlink_metadata().is_ok() {
            return Err(refusal(path, "is a directory on the worker, but not here", "remove it first"));
        } else if !is_parent && !self.may_create(path) {
            return Err(distrust(path, "created"));
        }
        Ok(Some(Change::Directory))
    }

    fn for_file(&self, path: &Path, tree: &Path, sent: &Sent) -> Result<Option<Change>, Failure> {
        let was_sent = sent.entries.contains_key(path);
        let is_same = was_sent && is_equal(path, &tree.join(path)).unwrap_or(false);
        if (is_same && self.nearest_name(path).is_none()) || !self.is_named(path)? {
            return Ok(None);
        } else if sent.has_changed(path) {
            return Err(refusal(path, "has changed here while the line ran", "let each line write files of its own"));
        } else if is_same {
            return Ok(Some(Change::Touch));
        }
        match path.symlink_metadata() {
            Ok(_) if !path.is_file() => Err(refusal(path, "is a file on the worker, but not here", "remove it first")),
            // After `>>`, the worker's file would lack what this one has.
            Ok(_) if !was_sent && self.names.words.contains(path) => {
                Err(refusal(path, "was not sent", "take it out of .ciroignore and --exclude"))
            }
            Ok(_) if !self.may_replace(path) => Err(distrust(path, "replaced")),
            Err(_) if !self.may_create(path) => Err(distrust(path, "created")),
            _ => Ok(Some(Change::Write)),
        }
    }

    fn nearest_name<'a>(&self, path: &'a Path) -> Option<&'a Path> {
        covering(&self.names.words, path).max(covering(&self.names.results, path))
    }

    /// False if the path is dropped.
    fn is_named(&self, path: &Path) -> Result<bool, Failure> {
        let Some(named) = self.nearest_name(path) else {
            let fix = "name it with --out, or add --drop-others";
            return if self.drops_others { Ok(false) } else { Err(refusal(path, "is not named by the line", fix)) };
        };
        let has_link = path.ancestors().take_while(|above| *above != named).any(Path::is_symlink);
        if is_private(path) || has_link {
            return Err(refusal(path, "is private, or behind a link", "write it with a local shell"));
        }
        Ok(true)
    }

    /// No change has been made yet, so a directory that does not exist is new.
    fn may_create(&self, path: &Path) -> bool {
        let is_new_word = |above: &Path| self.names.words.contains(above) && here(above).symlink_metadata().is_err();
        self.is_trusted || covering(&self.names.results, path).is_some() || path.ancestors().any(is_new_word)
    }

    fn may_replace(&self, path: &Path) -> bool {
        self.is_trusted || covering(&self.names.results, path).is_some() || self.names.targets.contains(path)
    }
}

fn distrust(path: &Path, done: &str) -> Failure {
    let fix = format!("allow it with --out {}, or use --trusted", shown(path));
    refusal(path, &format!("may be {done} only by a trusted worker"), &fix)
}

fn is_executable(about: &fs::Metadata) -> bool {
    about.mode() & 0o100 != 0
}

fn is_equal(one: &Path, other: &Path) -> io::Result<bool> {
    let (a, b) = (one.metadata()?, other.metadata()?);
    let digest = |path: &Path| {
        let mut hash = <sha2::Sha256 as sha2::Digest>::new();
        io::copy(&mut File::open(path)?, &mut hash).map(|_| sha2::Digest::finalize(hash))
    };
    Ok(a.len() == b.len() && is_executable(&a) == is_executable(&b) && digest(one)? == digest(other)?)
}

/// All files are copied beside their places before the first is renamed, so a full disk changes none.
fn write(tree: &Path, changes: &[(&Path, Change)]) -> Result<(), Failure> {
    let mut copies = Vec::new();
    for (path, change) in changes {
        let done = match change {
            Change::Directory => fs::create_dir_all(path),
            Change::Write => copy_beside(&tree.join(path), path).map(|copy| copies.push(copy)),
            Change::Touch => touch(path),
        };
        done.map_err(|error| cannot("write", path, &error))?;
    }
    copies.into_iter().try_for_each(|(copy, to)| copy.persist(&to).map_err(|it| cannot("write", &to, &it.error)))
}

/// Returns the copy and its place. A link that the line has named stays, and its target is replaced.
fn copy_beside(from: &Path, path: &Path) -> io::Result<(TempPath, PathBuf)> {
    let (to, about) = (path.canonicalize().unwrap_or_else(|_| here(path)), from.metadata()?);
    let usual = fs::Permissions::from_mode(if is_executable(&about) { 0o777 } else { 0o666 });
    let mut copy = tempfile::Builder::new().prefix(".ciro-").permissions(usual).tempfile_in(parent(&to))?;
    if let Some(old) = to.metadata().ok().filter(|old| is_executable(old) == is_executable(&about)) {
        copy.as_file().set_permissions(fs::Permissions::from_mode(old.mode() & 0o777))?;
    }
    io::copy(&mut File::open(from)?, copy.as_file_mut())?;
    Ok((copy.into_temp_path(), to))
}

fn touch(path: &Path) -> io::Result<()> {
    use nix::sys::time::TimeSpec;
    Ok(nix::sys::stat::futimens(File::open(path)?, &TimeSpec::UTIME_OMIT, &TimeSpec::UTIME_NOW)?)
}
