//! Snapshot files: the state as of one log position.
//!
//! A file is `magic | length | metadata | state | BLAKE3 of all before`. It is written under a temporary name, synced
//! and renamed, and the directory is synced. So a file with the final name is complete. The newest two are kept.
//!
//! A damaged file is set aside. At the start the older one replaces it, if the log still reaches back to it; while
//! the node runs, a new one is written. An intact file that this build can not read is left alone, for the build that
//! wrote it, and the start fails.

pub(super) mod install;
pub(super) mod receiver;
pub(super) mod streaming;

use std::fs;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blake3::Hasher;
use ciro_domain::State;

use super::codec::{decode, encode};
use super::types::{LogId, SnapshotMeta, TypeConfig};

pub(super) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, File>;

const MAGIC: &[u8; 8] = b"ciroSNP1";
const KEPT: usize = 2;
/// File name extensions of complete snapshots, and of those found damaged.
const WHOLE: &str = "snapshot";
const DAMAGED: &str = "damaged";
/// The metadata holds a membership, which is small. A greater length means damage.
const META_MAX: u32 = 1 << 20;
/// Length of the checksum at the end of the file.
pub(super) const HASH: usize = 32;

/// The directory of the snapshot files.
#[derive(Clone, Debug)]
pub(super) struct Directory(Arc<Path>);

/// A snapshot on disk. A received one is removed when dropped, unless it was kept.
#[derive(Debug, Default)]
pub(super) struct File {
    pub path: PathBuf,
    /// Whether the file still has its temporary name.
    received: bool,
}

impl File {
    pub fn received(path: PathBuf) -> Self {
        Self { path, received: true }
    }

    /// Sets a damaged file aside. A file that can not be read for another reason, such as too many open files, stays:
    /// it may be intact, and without it the node could not start again if the log begins after it.
    pub fn set_aside(&self, error: &io::Error) {
        if !is_damage(error) {
            return;
        }
        if let Err(error) = set_aside(&self.path, error) {
            tracing::warn!(path = %self.path.display(), %error, "cannot rename a damaged snapshot");
        }
    }
}

impl Drop for File {
    fn drop(&mut self) {
        if self.received {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Directory {
    /// Opens the directory, and deletes files of interrupted writes or transfers.
    pub fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        // Otherwise a power failure could remove the directory with all snapshots, after the log before them was
        // purged.
        path.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())?;
        for entry in fs::read_dir(path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "part") {
                fs::remove_file(path)?;
            }
        }
        Ok(Self(path.into()))
    }

    /// The temporary name of an incomplete file.
    pub fn part(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.part"))
    }

    /// Loads the newest intact snapshot. Damaged ones are set aside.
    pub fn load_newest(&self) -> io::Result<Option<(SnapshotMeta, State)>> {
        for path in self.list(WHOLE)?.into_iter().rev() {
            match load(&path) {
                Ok(loaded) => return Ok(Some(loaded)),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => set_aside(&path, &error)?,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Names the damaged files that were set aside, for a message.
    pub fn damaged(&self) -> io::Result<String> {
        let paths = self.list(DAMAGED)?;
        let names = paths.iter().filter_map(|path| Some(path.file_name()?.to_string_lossy()));
        let names: Vec<_> = names.collect();
        Ok(if names.is_empty() { String::new() } else { format!("; damaged and renamed: {}", names.join(", ")) })
    }

    /// The newest snapshot's metadata and file.
    ///
    /// # Errors
    ///
    /// The file can not be read. If it was damaged, it has been set aside.
    pub fn newest(&self) -> io::Result<Option<(SnapshotMeta, File)>> {
        let Some(path) = self.list(WHOLE)?.pop() else {
            return Ok(None);
        };
        let file = File { path, received: false };
        let head = fs::File::open(&file.path).and_then(|mut open| read_head(&mut open));
        let (meta, _) = head.inspect_err(|error| file.set_aside(error))?;
        Ok(Some((meta, file)))
    }

    /// Writes a snapshot of `state`. Blocking.
    pub fn write(&self, meta: &SnapshotMeta, state: &State) -> io::Result<File> {
        let part = File::received(self.part(&format!("build-{}", name(meta.last_log_id.as_ref()))));
        let mut out = Hashing { inner: BufWriter::new(fs::File::create(&part.path)?), hash: Hasher::new() };
        let head = encode(meta)?;
        out.write_all(MAGIC)?;
        out.write_all(&u32::try_from(head.len()).map_err(io::Error::other)?.to_be_bytes())?;
        out.write_all(&head)?;
        state.write_to(&mut out).map_err(io::Error::other)?;
        let Hashing { mut inner, hash } = out;
        inner.write_all(hash.finalize().as_bytes())?;
        inner.into_inner()?.sync_all()?;
        self.keep(part, meta)
    }

    /// Gives a complete, verified file its final name, durably, and deletes the oldest files. Blocking.
    pub fn keep(&self, mut file: File, meta: &SnapshotMeta) -> io::Result<File> {
        let path = self.0.join(format!("{}.{WHOLE}", name(meta.last_log_id.as_ref())));
        if file.path != path {
            if file.received {
                fs::rename(&file.path, &path)?;
            } else {
                fs::copy(&file.path, &path)?;
                fs::File::open(&path)?.sync_all()?;
            }
        }
        fs::File::open(&self.0)?.sync_all()?;
        file.received = false;
        file.path = path;
        self.prune()?;
        Ok(file)
    }

    fn prune(&self) -> io::Result<()> {
        // Damaged files are limited too: a disk that damages one after the other must not be filled by them.
        for kind in [WHOLE, DAMAGED] {
            let mut paths = self.list(kind)?;
            let old = paths.len().saturating_sub(KEPT);
            for path in paths.drain(..old) {
                // An installed snapshot and one just built may prune at the same time.
                match fs::remove_file(path) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Bytes of the newest snapshot; 0 if there is none.
    pub fn newest_len(&self) -> io::Result<u64> {
        self.list(WHOLE)?.pop().map_or(Ok(0), |path| fs::metadata(path).map(|meta| meta.len()))
    }

    /// Snapshots of a kind, oldest first.
    fn list(&self, kind: &str) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == kind) {
                paths.push(path);
            }
        }
        paths.sort();
        Ok(paths)
    }
}

/// Reads and verifies a file. Blocking.
///
/// # Errors
///
/// `InvalidData` if the file is damaged; `Unsupported` if it is intact, but not readable by this build.
pub(super) fn load(path: &Path) -> io::Result<(SnapshotMeta, State)> {
    let mut file = fs::File::open(path)?;
    let body = check(&mut file)?;
    file.seek(SeekFrom::Start(0))?;
    parse(file, body).map_err(|error| {
        let what = format!("{}: intact, but not readable by this build: {error}", path.display());
        io::Error::new(io::ErrorKind::Unsupported, what)
    })
}

fn parse(mut file: fs::File, body: u64) -> io::Result<(SnapshotMeta, State)> {
    let (meta, used) = read_head(&mut file)?;
    let mut input = BufReader::new(file).take(body.saturating_sub(used));
    let state = State::read_from(&mut input).map_err(io::Error::other)?;
    Ok((meta, state))
}

/// Verifies the checksum, and returns the length of the data before it.
fn check(file: &mut fs::File) -> io::Result<u64> {
    let body = file.metadata()?.len().checked_sub(HASH as u64).ok_or_else(|| damaged("too short".into()))?;
    let mut hash = Hasher::new();
    let mut input = BufReader::with_capacity(256 << 10, &*file);
    let copied = io::copy(&mut (&mut input).take(body), &mut hash)?;
    let mut expected = [0; HASH];
    input.read_exact(&mut expected)?;
    if copied == body && *hash.finalize().as_bytes() == expected { Ok(body) } else { Err(altered()) }
}

/// The metadata, and the number of bytes before the state.
fn read_head(file: &mut fs::File) -> io::Result<(SnapshotMeta, u64)> {
    let mut head = [0; 12];
    file.read_exact(&mut head)?;
    let (magic, length) = head.split_at(8);
    if magic != MAGIC {
        return Err(damaged("not a snapshot in a supported format".into()));
    }
    let length = u32::from_be_bytes([length[0], length[1], length[2], length[3]]);
    if length > META_MAX {
        return Err(damaged("the metadata is too long".into()));
    }
    let mut meta = vec![0; length as usize];
    file.read_exact(&mut meta)?;
    Ok((decode(&meta)?, 12 + u64::from(length)))
}

/// File names sort by log position.
fn name(last: Option<&LogId>) -> String {
    let (index, term) = last.map_or((0, 0), |id| (id.index, id.leader_id.term));
    format!("{index:020}-{term:020}")
}

/// Renames a damaged snapshot, so that it can be examined.
fn set_aside(path: &Path, error: &io::Error) -> io::Result<()> {
    tracing::error!(path = %path.display(), %error, "snapshot is damaged: renaming it");
    fs::rename(path, path.with_extension(DAMAGED))
}

/// Whether an error means that the file's content is damaged, and not that reading failed.
fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
    // `InvalidInput`: the file is too short for a checksum.
    matches!(error.kind(), InvalidData | InvalidInput | UnexpectedEof)
}

/// The error for a wrong checksum.
pub(super) fn altered() -> io::Error {
    damaged("the checksum does not match".into())
}

fn damaged(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

struct Hashing<W> {
    inner: W,
    hash: Hasher,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
