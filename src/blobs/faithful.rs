//! Tar archives with times, modes and links, for a program that unpacks them with `tar`.
//!
//! Nothing here reads such an archive: nodes and workers unpack only those of [`super::archive`].

use std::fs::File;
use std::io::{self, BufWriter, Read as _, Seek as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use tar::{EntryType, Header};

use super::archive::{Error, append, append_file, at, header};

pub struct Entry<'a> {
    pub name: PathBuf,
    pub content: Content<'a>,
    pub mode: u32,
    /// The time of the last change, since 1970.
    pub nanoseconds: i128,
    /// That time for a `tar` that reads no extended headers.
    pub seconds: u64,
}

pub enum Content<'a> {
    Directory,
    Empty,
    File(PathBuf),
    Open(&'a File),
    /// A symbolic link with this text.
    Link(PathBuf),
    /// A further name of this earlier entry.
    HardLink(PathBuf),
}

/// Writes the entries in their order. Blocking.
///
/// # Errors
///
/// A file cannot be read or has changed its size, or the disk has failed.
pub fn pack(entries: &[Entry<'_>], out: impl Write) -> Result<(), Error> {
    let mut builder = tar::Builder::new(BufWriter::new(out));
    for entry in entries {
        add(&mut builder, entry)?;
    }
    builder.into_inner().and_then(|mut out| out.flush()).map_err(at(Path::new(".")))
}

fn add(builder: &mut tar::Builder<impl Write>, entry: &Entry<'_>) -> Result<(), Error> {
    let name = &entry.name;
    add_time(builder, entry.nanoseconds.max(0)).map_err(at(name))?;
    let head = |kind, size| {
        let mut head = header(kind, false, size);
        head.set_mode(entry.mode);
        head.set_mtime(entry.seconds);
        head
    };
    let added = match &entry.content {
        Content::Directory => append(builder, head(EntryType::Directory, 0), name, &mut io::empty()),
        Content::Empty => append(builder, head(EntryType::Regular, 0), name, &mut io::empty()),
        Content::Link(text) => add_link(builder, head(EntryType::Symlink, 0), name, text),
        Content::HardLink(first) => add_link(builder, head(EntryType::Link, 0), name, first),
        Content::Open(file) => add_open(builder, head(EntryType::Regular, 0), name, file),
        Content::File(path) => {
            let size = path.symlink_metadata().map_err(at(path))?.len();
            return append_file(builder, path, name, head(EntryType::Regular, size));
        }
    };
    added.map_err(at(name))
}

/// The library's own extended header has no name, which BusyBox takes for the end of the archive.
fn add_time(builder: &mut tar::Builder<impl Write>, nanoseconds: i128) -> io::Result<()> {
    let field = format!(" mtime={}.{:09}\n", nanoseconds / 1_000_000_000, nanoseconds % 1_000_000_000);
    // The length counts its own two digits.
    let record = format!("{}{field}", field.len() + 2);
    append(builder, header(EntryType::XHeader, false, record.len() as u64), Path::new("time"), &mut record.as_bytes())
}

fn add_open(builder: &mut tar::Builder<impl Write>, mut head: Header, name: &Path, mut file: &File) -> io::Result<()> {
    file.rewind()?;
    head.set_size(file.metadata()?.len());
    append(builder, head, name, &mut file)
}

/// Writes the text as it is. The library's own way would change `a//b` and `a/.`.
fn add_link(builder: &mut tar::Builder<impl Write>, mut head: Header, name: &Path, text: &Path) -> io::Result<()> {
    let text = text.as_os_str().as_bytes();
    let field = &mut head.as_old_mut().linkname;
    if text.len() >= field.len() {
        let long = header(EntryType::GNULongLink, false, text.len() as u64 + 1);
        append(builder, long, Path::new("././@LongLink"), &mut text.chain(&[0][..]))?;
    }
    field.iter_mut().zip(text).for_each(|(to, byte)| *to = *byte);
    append(builder, head, name, &mut io::empty())
}
