//! The links of a checkpoint, and the order of its modification times.
//!
//! The list follows the end of the archive, where readers of tar do not look. Its items go from the oldest to the newest:
//!
//! ```text
//! item* · zeros up to a full block · bytes of the items (u64, little-endian) · "ciro-ls1"
//! item = ("=" if as old as the item before, else ">") · name · NUL · target of a link, or nothing · NUL
//! ```
//!
//! Invariants, since a stranger may have written the list
//!
//! * Links are made after all files, and only in real directories.
//! * A target goes up no further than to the root, and from there only down. So no chain of links leads outside.
//! * A link whose target does not exist is removed.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::AtomicBool;

use ciro_base::clock;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use crate::archive::{self, Content, ENTRIES_MAX, Error, Limits, PATH_MAX, at};
use crate::outputs::Tree;

const MAGIC: &[u8; 8] = b"ciro-ls1";
const FOOTER_BYTES: usize = 16;
/// The oldest items of a longer list are left out: they keep no time, and links stay copies.
const BYTES_MAX: usize = 32 << 20;

/// Seconds and nanoseconds.
pub(super) type Time = (i64, i64);

#[derive(Default)]
pub(super) struct List(Vec<Item>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    /// In a list that was read, only the order of these has a meaning.
    modified: Time,
    name: PathBuf,
    target: Option<PathBuf>,
}

/// Creates the directory `root` as it was at a checkpoint. An archive without a list is only unpacked.
///
/// # Errors
///
/// See [`Error`].
pub fn restore(archive: &Path, root: &Path, stop: &AtomicBool) -> Result<(), Error> {
    let list = List::read(archive).map_err(at(archive))?;
    let links: BTreeSet<&Path> = list.links().map(|(name, _)| name).collect();
    let is_copy = |name: &Path| name.ancestors().any(|above| links.contains(above));
    archive::unpack_except(archive, root, &mut Limits::new(0, stop), &is_copy)?;
    list.make_links(root)?;
    list.set_times(root);
    Ok(())
}

/// Whether a file ends as a checkpoint does.
pub fn is_checkpoint(archive: &Path) -> bool {
    let read_end = || {
        let (file, mut end) = (File::open(archive)?, [0; MAGIC.len()]);
        let offset = file.metadata()?.len().saturating_sub(end.len() as u64);
        file.read_exact_at(&mut end, offset).map(|()| end)
    };
    read_end().is_ok_and(|end| end == *MAGIC)
}

impl List {
    /// `time_of` has the time of a file, by its path. It is `None` for one that the archive lacks.
    pub fn of_tree(root: &Path, tree: &Tree, time_of: impl Fn(&Path) -> Option<Time>) -> Result<Self, Error> {
        let on_disk = |name: &Path| root.join(name).symlink_metadata().map(|about| modified(&about)).map_err(at(name));
        let mut list = Self::default();
        for (name, content) in tree.entries.iter().filter(|(name, _)| !tree.is_copy(name)) {
            match content {
                Content::File(path) => time_of(path).into_iter().for_each(|time| list.add(name, time)),
                Content::Directory => list.add(name, on_disk(name)?),
                Content::Text(_) => {}
            }
        }
        for (name, target) in &tree.links {
            list.add_link(name, on_disk(name)?, root.join(name).read_link().map_err(at(name))?, target);
        }
        Ok(list)
    }

    pub fn add(&mut self, name: &Path, modified: Time) {
        self.0.push(Item { modified, name: name.to_owned(), target: None });
    }

    /// The link keeps its `written` target if that is safe, and else leads straight to the one `resolved` below the root.
    pub fn add_link(&mut self, name: &Path, modified: Time, written: PathBuf, resolved: &Path) {
        let up: PathBuf = name.components().skip(1).map(|_| Component::ParentDir).collect();
        let straight = Some(up.join(resolved)).filter(|path| *path != Path::new("")).unwrap_or_else(|| ".".into());
        let target = if stays_inside(name, &written) { written } else { straight };
        self.0.push(Item { modified, name: name.to_owned(), target: Some(target) });
    }

    pub fn encode(mut self) -> Vec<u8> {
        self.0.sort();
        let (mut items, mut size) = (Vec::new(), 0);
        for (at, Item { modified, name, target }) in self.0.iter().enumerate().rev() {
            let mark = if at > 0 && self.0[at - 1].modified == *modified { b"=" } else { b">" };
            let target = target.as_ref().map_or(&[][..], |path| path.as_os_str().as_bytes());
            let item = [mark, name.as_os_str().as_bytes(), b"\0", target, b"\0"].concat();
            if size + item.len() > BYTES_MAX {
                break;
            }
            size += item.len();
            items.push(item);
        }
        let mut bytes: Vec<u8> = items.into_iter().rev().flatten().collect();
        bytes.resize((size + FOOTER_BYTES).next_multiple_of(512) - FOOTER_BYTES, 0);
        [&bytes[..], &(size as u64).to_le_bytes(), MAGIC].concat()
    }

    fn read(archive: &Path) -> io::Result<Self> {
        let (file, mut footer) = (File::open(archive)?, [[0; 8]; 2]);
        let end = file.metadata()?.len();
        let Some(last) = end.checked_sub(FOOTER_BYTES as u64) else { return Ok(Self::default()) };
        file.read_exact_at(footer.as_flattened_mut(), last)?;
        let size =
            usize::try_from(u64::from_le_bytes(footer[0])).ok().filter(|it| footer[1] == *MAGIC && *it <= BYTES_MAX);
        let start = size.and_then(|size| end.checked_sub((size + FOOTER_BYTES).next_multiple_of(512) as u64));
        let Some((size, start)) = size.zip(start) else { return Ok(Self::default()) };
        let mut bytes = vec![0; size];
        file.read_exact_at(&mut bytes, start)?;
        Ok(Self::decode(&bytes))
    }

    /// Leaves out the items that are not safe.
    fn decode(bytes: &[u8]) -> Self {
        let path = |bytes: &[u8]| PathBuf::from(OsStr::from_bytes(bytes));
        let (mut fields, mut items, mut rank) = (bytes.split(|byte| *byte == 0), Vec::new(), 0);
        while let Some(([mark, name @ ..], target)) = fields.next().zip(fields.next())
            && items.len() < ENTRIES_MAX
        {
            rank += i64::from(*mark != b'=');
            let target = (!target.is_empty()).then(|| path(target));
            let name: PathBuf = path(name).components().collect();
            let leads_down = name.components().all(|part| matches!(part, Component::Normal(_)));
            let is_name = leads_down && (1..=PATH_MAX).contains(&name.as_os_str().len());
            if is_name && target.as_ref().is_none_or(|target| stays_inside(&name, target)) {
                items.push(Item { modified: (rank, 0), name, target });
            }
        }
        Self(items)
    }

    fn links(&self) -> impl Iterator<Item = (&Path, &Path)> {
        self.0.iter().filter_map(|item| Some((item.name.as_path(), item.target.as_deref()?)))
    }

    fn make_links(&self, root: &Path) -> Result<(), Error> {
        use io::ErrorKind::{AlreadyExists, InvalidFilename};
        let is_real = |above: &Path| root.join(above).symlink_metadata().is_ok_and(|about| about.is_dir());
        let mut made = Vec::new();
        for (name, target) in self.links().filter(|(name, _)| name.ancestors().skip(1).all(is_real)) {
            match symlink(target, root.join(name)) {
                Err(error) if matches!(error.kind(), AlreadyExists | InvalidFilename) => {}
                linked => made.push(linked.map(|()| root.join(name)).map_err(at(name))?),
            }
        }
        made.retain(|link| !link.exists());
        made.iter().try_for_each(|link| fs::remove_file(link).map_err(at(link)))
    }

    /// The times are a second apart, and end before now: the clock of the last worker may have been ahead.
    fn set_times(&self, root: &Path) {
        let newest = self.0.last().map_or(0, |item| item.modified.0);
        let oldest = (clock::now().0 / 1_000).cast_signed() - 1 - newest;
        for item in &self.0 {
            let time = TimeSpec::new(oldest + item.modified.0, 0);
            // The list may name an entry that the archive does not have.
            let _ = utimensat(AT_FDCWD, &root.join(&item.name), &time, &time, UtimensatFlags::NoFollowSymlink);
        }
    }
}

pub(super) fn modified(about: &fs::Metadata) -> Time {
    (about.mtime(), about.mtime_nsec())
}

fn stays_inside(link: &Path, target: &Path) -> bool {
    let parts = || target.components().filter(|part| *part != Component::CurDir);
    let ups = parts().take_while(|part| *part == Component::ParentDir).count();
    ups < link.components().count() && parts().skip(ups).all(|part| matches!(part, Component::Normal(_)))
}
