//! Reads what `runner.sh` has made of a line, or what a cheat has sent in its place. Nothing in it is believed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use ciro_blobs::outputs::NOTICE;

use super::names::{OR_RUN, below};
use super::view::{SECOND, Time};
use crate::error::{Failure, Kind};

/// The longest file that is read whole, in bytes.
const LIST_MAX: u64 = 64 << 20;

pub(super) const STARTED: &str = ".started";
pub(super) const ENDED: &str = ".ended";

/// The unpacked result of a job.
pub(super) struct Report {
    directory: PathBuf,
    pub status: u8,
}

/// The worker's entries by their places, before and after the line.
pub(super) struct Listings {
    pub before: BTreeMap<PathBuf, Listed>,
    pub after: BTreeMap<PathBuf, Listed>,
    pub link_texts: BTreeMap<PathBuf, PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub kind: EntryKind,
    /// With the bits for setuid, setgid and sticky.
    pub mode: u32,
    /// The number of hard links.
    pub names: u64,
    pub time: Time,
    pub user: u32,
    pub group: u32,
    pub inode: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    File,
    Directory,
    Link,
    Special,
}

impl Report {
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        let status = String::from_utf8_lossy(&read(&directory.join("status"))).trim().parse();
        let status = status.map_err(|_| Failure::new(Kind::Failed, "the worker's result has no exit code"))?;
        Ok(Self { directory: directory.to_owned(), status })
    }

    pub fn output(&self) -> PathBuf {
        self.directory.join("stdout")
    }

    pub fn has_read_input(&self) -> bool {
        self.directory.join("read").exists()
    }

    /// The lines of standard error that may say that a file is missing.
    pub fn complaints(&self) -> Vec<u8> {
        read(&self.directory.join("missing"))
    }

    /// The file with the new bytes of this place, if the line has written any.
    pub fn file(&self, place: &Path) -> Option<PathBuf> {
        Some(self.directory.join("files").join(place)).filter(|file| file.is_file())
    }

    /// `None` if the line had no files and has written none.
    pub fn listings(&self) -> Result<Option<Listings>, Failure> {
        if self.directory.join(NOTICE).exists() {
            return Err(Failure::new(Kind::Failed, "the worker could not return all files, so nothing was written")
                .hint(format!("let the line write fewer or smaller files{OR_RUN}")));
        } else if self.directory.join("empty").exists() {
            return Ok(None);
        }
        let links = read(&self.directory.join("links"));
        let fields = Vec::from_iter(links.split(|byte| *byte == 0).map(|field| Path::new(OsStr::from_bytes(field))));
        let link_texts =
            fields.as_chunks().0.iter().filter_map(|&[link, text]| Some((below(link)?, text.to_owned()))).collect();
        let before = listing(&read(&self.directory.join("before"))).ok_or_else(incomplete)?;
        let after = listing(&read(&self.directory.join("after"))).ok_or_else(incomplete)?;
        let is_whole = self.directory.join("files").is_dir() && after.contains_key(Path::new(ENDED));
        is_whole.then_some(Some(Listings { before, after, link_texts })).ok_or_else(incomplete)
    }
}

pub(super) fn incomplete() -> Failure {
    Failure::new(Kind::Failed, "the worker could not list the line's files, so nothing was written").hint(
        "a name may have a line break, or a directory is unreadable. An image needs find, stat, sha256sum and readlink",
    )
}

/// Empty if there is no such file.
pub(super) fn read(file: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = File::open(file).and_then(|file| file.take(LIST_MAX).read_to_end(&mut bytes));
    bytes
}

fn listing(text: &[u8]) -> Option<BTreeMap<PathBuf, Listed>> {
    let mut entries = BTreeMap::new();
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let (about, name) = line.strip_suffix(b"\n")?.split_at(line.iter().position(|byte| *byte == b'|')?);
        let place = below(Path::new(OsStr::from_bytes(&name[1..])))?;
        entries.insert(place, listed(std::str::from_utf8(about).ok()?)?);
    }
    entries.remove(Path::new(""));
    Some(entries)
}

/// Reads a text such as `81a4 1 1700000000 0:0 12 2023-11-14 22:13:20.250000000 +0000`.
fn listed(text: &str) -> Option<Listed> {
    let mut fields = text.split(' ');
    let mode = u32::from_str_radix(fields.next()?, 16).ok()?;
    let names = fields.next()?.parse().ok()?;
    let seconds: i64 = fields.next()?.parse().ok()?;
    let (user, group) = fields.next()?.split_once(':')?;
    let inode = fields.next()?.parse().ok()?;
    let fraction = text.split_once('.').and_then(|(_, after)| after.get(..9)?.parse::<u32>().ok());
    let kind = match mode >> 12 {
        0o10 => EntryKind::File,
        0o04 => EntryKind::Directory,
        0o12 => EntryKind::Link,
        _ => EntryKind::Special,
    };
    let time = Time::from(seconds) * SECOND + Time::from(fraction.unwrap_or(0));
    Some(Listed { kind, mode: mode & 0o7777, names, time, user: user.parse().ok()?, group: group.parse().ok()?, inode })
}
