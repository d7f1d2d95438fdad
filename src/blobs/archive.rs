//! Directories as tar archives.
//!
//! Invariants
//!
//! * Equal trees give equal bytes: entries are sorted, and have no times, owners or modes except the executable bit.
//! * There are only regular files and directories. Anything else is an error, and no link is followed.
//! * Unpacking writes only into a directory that it creates, and leaves nothing behind after an error.
//! * An archive takes at most its own size on disk, and a block for each entry. [`Limits`] bound the entries.

#[cfg(test)]
pub(crate) mod tests;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::fcntl::OFlag;
use tar::{EntryType, Header};

use super::disk;

/// Most files and directories.
pub const ENTRIES_MAX: usize = 100_000;

/// Most bytes of a path in an archive.
pub(super) const PATH_MAX: usize = 1_024;

/// Most bytes between the contents of two entries. The library holds long names in memory.
const HEADERS_MAX: u64 = 64 << 10;

const BUFFER: usize = 256 << 10;

/// The disk space that a directory or a small file takes, in bytes.
const DISK_BLOCK: u64 = 4 << 10;

/// Bytes that are copied between two checks whether to stop.
const COPY_STEP: u64 = 4 << 20;

/// The limit that the archives of one job share, and a way to stop their unpacking.
pub struct Limits<'a> {
    entries_left: usize,
    stop: &'a AtomicBool,
}

impl<'a> Limits<'a> {
    /// For files of `bytes` in all. Their entries take at most that much space again, beside that of [`ENTRIES_MAX`].
    pub fn new(bytes: u64, stop: &'a AtomicBool) -> Self {
        let more = usize::try_from(bytes / DISK_BLOCK).unwrap_or(usize::MAX);
        Self { entries_left: ENTRIES_MAX.saturating_add(more), stop }
    }
}

/// Like [`io::copy`], but fails soon after `stop` is set. Blocking.
///
/// # Errors
///
/// Those of `from` and `to`, or the stop.
pub fn copy(from: &mut impl Read, to: &mut impl Write, stop: &AtomicBool) -> io::Result<u64> {
    let mut copied = 0;
    while !stop.load(Ordering::Relaxed) {
        match io::copy(&mut from.take(COPY_STEP), to)? {
            COPY_STEP => copied += COPY_STEP,
            rest => return Ok(copied + rest),
        }
    }
    Err(stopped())
}

fn stopped() -> io::Error {
    io::Error::other("stopped")
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:?} is neither a regular file nor a directory: links are not followed")]
    Special(PathBuf),
    #[error("{0:?} leads out of the directory, is longer than {PATH_MAX} bytes, or occurs twice")]
    Path(PathBuf),
    #[error("there are more than {ENTRIES_MAX} files and directories")]
    TooMany,
    #[error("the archives of the job have too many files and directories for their size")]
    TooManyInAll,
    #[error("the archive would have more than {0} bytes")]
    TooLarge(u64),
    #[error("{0:?} changed while it was read")]
    Changed(PathBuf),
    #[error("this is no complete tar archive without compression")]
    Malformed,
    #[error("the archive needs {size} bytes, and only {free} are free on the disk")]
    NoRoom { size: u64, free: u64 },
    #[error("{path:?}: {error}")]
    Disk { path: PathBuf, error: io::Error },
}

impl Error {
    /// Whether this machine is the cause, and not the archive or the tree.
    pub fn is_of_the_disk(&self) -> bool {
        matches!(self, Self::NoRoom { .. } | Self::Disk { .. })
    }
}

pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Disk { path: path.to_owned(), error }
}

/// Whether [`pack`] has written this file. Its first entry marks it.
pub fn is_packed(file: &Path) -> bool {
    let mut first = [0; 512];
    File::open(file).and_then(|mut file| file.read_exact(&mut first)).is_ok() && first == *marker().as_bytes()
}

/// Reads one file with a short name, and skips the others. `None` if the bytes are no archive with that file.
pub fn read_file<T>(archive: impl Read + Seek, name: &str, read: impl FnOnce(&mut dyn Read) -> T) -> Option<T> {
    let mut archive = tar::Archive::new(archive);
    let mut entries = archive.entries_with_seek().ok()?.raw(true).map_while(Result::ok);
    entries.find(|entry| *entry.path_bytes() == *name.as_bytes()).map(|mut file| read(&mut file))
}

pub(super) fn marker() -> Header {
    let mut header = header(EntryType::Directory, true, 0);
    // Both names fit their fields.
    let _ = (header.set_path("."), header.set_username("ciro"));
    header.set_cksum();
    header
}

pub(super) fn header(kind: EntryType, is_executable: bool, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(if is_executable { 0o755 } else { 0o644 });
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// The entries of an archive by their paths. Each directory comes right before its entries.
pub type Entries = BTreeMap<PathBuf, Content>;

pub enum Content {
    Directory,
    /// The regular file with the bytes and the executable bit.
    File(PathBuf),
    Text(String),
}

/// The bytes that an entry with a content of `size` bytes takes in an archive.
pub(super) fn entry_bytes(name: &Path, size: u64) -> u64 {
    let with_header = |bytes: u64| 512 + bytes.next_multiple_of(512);
    let length = name.as_os_str().len() as u64;
    with_header(size) + if length > 100 { with_header(length + 1) } else { 0 }
}

/// Writes an archive. The contents of the files may have `max_bytes`. Blocking.
///
/// # Errors
///
/// See [`Error`]. A part of the archive may have been written.
pub fn pack(entries: &Entries, out: impl Write, max_bytes: u64) -> Result<(), Error> {
    if entries.len() > ENTRIES_MAX {
        return Err(Error::TooMany);
    }
    let (mut builder, root) = (tar::Builder::new(BufWriter::with_capacity(BUFFER, out)), Path::new("."));
    builder.append(&marker(), io::empty()).map_err(at(root))?;
    let mut bytes = 0u64;
    for (name, content) in entries {
        match content {
            _ if name.as_os_str().len() > PATH_MAX => return Err(Error::Path(name.clone())),
            Content::Directory => {
                append(&mut builder, header(EntryType::Directory, true, 0), name, &mut io::empty()).map_err(at(name))?
            }
            Content::Text(text) => {
                let header = header(EntryType::Regular, false, text.len() as u64);
                append(&mut builder, header, name, &mut text.as_bytes()).map_err(at(name))?;
            }
            Content::File(path) => {
                let about = fs::symlink_metadata(path).map_err(at(path))?;
                bytes =
                    bytes.checked_add(about.len()).filter(|sum| *sum <= max_bytes).ok_or(Error::TooLarge(max_bytes))?;
                let header = header(EntryType::Regular, about.permissions().mode() & 0o100 != 0, about.len());
                append_file(&mut builder, path, name, header)?;
            }
        }
    }
    builder.into_inner().and_then(|mut out| out.flush()).map_err(at(root))
}

/// The bytes of an entry before its content. `file` has the size and the executable bit, or is `None` for a directory.
pub(super) fn head(name: &Path, file: Option<(u64, bool)>) -> io::Result<Vec<u8>> {
    let entry = match file {
        Some((size, is_executable)) => header(EntryType::Regular, is_executable, size),
        None => header(EntryType::Directory, true, 0),
    };
    let mut builder = tar::Builder::new(Vec::new());
    append(&mut builder, entry, name, &mut io::empty())?;
    Ok(std::mem::take(builder.get_mut()))
}

/// Writes the name as it is. The library's own way refuses long names that are not UTF-8.
pub(super) fn append(
    builder: &mut tar::Builder<impl Write>,
    mut entry: Header,
    name: &Path,
    content: &mut dyn Read,
) -> io::Result<()> {
    let (name, field) = (name.as_os_str().as_bytes(), &mut entry.as_old_mut().name);
    if name.len() > field.len() {
        let long = header(EntryType::GNULongName, false, name.len() as u64 + 1);
        append(builder, long, Path::new("././@LongLink"), &mut name.chain(&[0][..]))?;
    }
    field.iter_mut().zip(name).for_each(|(to, byte)| *to = *byte);
    entry.set_cksum();
    builder.append(&entry, content)
}

pub(super) fn append_file(
    builder: &mut tar::Builder<impl Write>,
    path: &Path,
    name: &Path,
    header: Header,
) -> Result<(), Error> {
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let file = File::options().read(true).custom_flags(flags.bits()).open(path).map_err(at(path))?;
    let mut content = BufReader::with_capacity(BUFFER, file).take(header.size().map_err(at(path))?);
    append(builder, header, name, &mut content).map_err(at(path))?;
    let has_grown = content.get_mut().read(&mut [0]).map_err(at(path))? > 0;
    if content.limit() > 0 || has_grown { Err(Error::Changed(name.to_owned())) } else { Ok(()) }
}

/// Creates the directory `root` with the contents of the file `archive`. Blocking.
///
/// # Errors
///
/// See [`Error`].
pub fn unpack(archive: &Path, root: &Path) -> Result<(), Error> {
    unpack_within(archive, root, &mut Limits::new(0, &AtomicBool::new(false)))
}

/// As [`unpack`], for one of several archives. Blocking.
///
/// # Errors
///
/// See [`Error`].
pub fn unpack_within(archive: &Path, root: &Path, limits: &mut Limits<'_>) -> Result<(), Error> {
    unpack_except(archive, root, limits, &|_| false)
}

pub(super) fn unpack_except(
    archive: &Path,
    root: &Path,
    limits: &mut Limits<'_>,
    is_skipped: &dyn Fn(&Path) -> bool,
) -> Result<(), Error> {
    let file = File::open(archive).map_err(at(archive))?;
    let size = file.metadata().map_err(at(archive))?.len();
    fs::create_dir(root).map_err(at(root))?;
    let free = disk::space(root).map_err(at(root))?.free_bytes;
    let mut tree = Tree { root, entries: 0, created: 0, size, free, limits };
    let unpacked =
        tree.count(0).and_then(|()| unpack_into(BufReader::with_capacity(BUFFER, file), &mut tree, is_skipped));
    if unpacked.is_err() {
        // The first error says more than one of this.
        let _ = fs::remove_dir_all(root);
    }
    unpacked
}

fn unpack_into(source: impl Read, tree: &mut Tree<'_, '_>, is_skipped: &dyn Fn(&Path) -> bool) -> Result<(), Error> {
    let allowed = &Cell::new(HEADERS_MAX);
    let mut archive = tar::Archive::new(Limited { source, allowed });
    for entry in archive.entries().map_err(|_| Error::Malformed)? {
        let mut entry = entry.map_err(|_| Error::Malformed)?;
        let name = entry.path().map_err(|_| Error::Malformed)?.into_owned();
        let (size, is_executable) = (entry.size(), entry.header().mode().is_ok_and(|mode| mode & 0o100 != 0));
        allowed.set(size);
        tree.entries += 1;
        match entry.header().entry_type() {
            _ if tree.entries > ENTRIES_MAX + 1 => return Err(Error::TooMany),
            EntryType::XGlobalHeader => {}
            EntryType::Directory | EntryType::Regular if is_skipped(&name) => {
                copy(&mut entry, &mut io::sink(), tree.limits.stop).map_err(at(&name))?;
            }
            EntryType::Directory => tree.directory(&name)?,
            EntryType::Regular => {
                let mut file = BufWriter::with_capacity(BUFFER, tree.file(&name, is_executable)?);
                let copied = copy(&mut entry, &mut file, tree.limits.stop).map_err(at(&name))?;
                file.flush().map_err(at(&name))?;
                (copied == size).then_some(()).ok_or(Error::Malformed)?;
            }
            _ => return Err(Error::Special(name)),
        }
        allowed.set(HEADERS_MAX);
    }
    // The library takes the end of its input for the end of the archive, which is a block of zeros.
    let mut last = [1; 512];
    let has_end = archive.into_inner().read_exact(&mut last).is_ok() && last == [0; 512];
    has_end.then_some(()).ok_or(Error::Malformed)
}

/// A reader that ends after the `allowed` bytes.
struct Limited<'a, R> {
    source: R,
    allowed: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = (&mut self.source).take(self.allowed.get()).read(buffer)?;
        self.allowed.set(self.allowed.get() - read as u64);
        Ok(read)
    }
}

/// A new directory that is being filled. It has no links, so a path without `..` stays in it.
struct Tree<'a, 'stop> {
    root: &'a Path,
    entries: usize,
    /// Files and directories, also those above an entry that have none of their own.
    created: usize,
    /// The size of the archive, and the free space before it, in bytes.
    size: u64,
    free: u64,
    limits: &'a mut Limits<'stop>,
}

impl Tree<'_, '_> {
    fn directory(&mut self, name: &Path) -> Result<(), Error> {
        let path: PathBuf = self.path(name)?.components().collect();
        let missing = path.ancestors().take_while(|above| !above.is_dir()).count();
        self.count(missing)?;
        fs::create_dir_all(path).map_err(|error| refusal(name, error))
    }

    fn file(&mut self, name: &Path, is_executable: bool) -> Result<File, Error> {
        let path = self.path(name)?;
        self.directory(name.parent().unwrap_or(name))?;
        self.count(1)?;
        let mode = if is_executable { 0o777 } else { 0o666 };
        File::options().write(true).create_new(true).mode(mode).open(path).map_err(|error| refusal(name, error))
    }

    fn path(&self, name: &Path) -> Result<PathBuf, Error> {
        let leads_down = name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        let fits = leads_down && name.as_os_str().len() <= PATH_MAX;
        if fits { Ok(self.root.join(name)) } else { Err(Error::Path(name.to_owned())) }
    }

    fn count(&mut self, more: usize) -> Result<(), Error> {
        self.created += more;
        let size = self.size + self.created as u64 * DISK_BLOCK;
        if self.limits.stop.load(Ordering::Relaxed) {
            return Err(at(self.root)(stopped()));
        } else if self.created > ENTRIES_MAX {
            return Err(Error::TooMany);
        } else if size > self.free {
            return Err(Error::NoRoom { size, free: self.free });
        }
        self.limits.entries_left = self.limits.entries_left.checked_sub(more).ok_or(Error::TooManyInAll)?;
        Ok(())
    }
}

/// Tells a name that no disk would take from a failure of this disk.
fn refusal(name: &Path, error: io::Error) -> Error {
    use io::ErrorKind::{AlreadyExists, InvalidFilename, InvalidInput, IsADirectory, NotADirectory, NotFound};
    match error.kind() {
        AlreadyExists | InvalidFilename | InvalidInput | IsADirectory | NotADirectory | NotFound => {
            Error::Path(name.to_owned())
        }
        _ => at(name)(error),
    }
}
