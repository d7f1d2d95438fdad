//! Reads parts of files, each in one blocking call that also checks their blocks.
//!
//! A slow link asks for parts that are smaller than a block. So a checked block stays in memory until its end is read.
//!
//! Invariant: a part that begins at a block's start is read from the disk, so a search for damage sees it.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_domain::Digest;
use nix::errno::Errno;

use super::names::{BLOCKS, DAMAGED};
use super::{BLOCK, BlobStore, Missing, parts};

/// Most blocks in memory.
const BEGUN_MAX: usize = 16;

/// The checked blocks whose end has not been read, by file and offset. The oldest is first.
#[derive(Debug, Default)]
pub(super) struct BegunBlocks(VecDeque<((Digest, u64), Bytes)>);

impl BlobStore {
    /// Reads `length` bytes at `offset`, and checks every block that they touch.
    ///
    /// # Errors
    ///
    /// See [`Missing`].
    pub async fn read(&self, digest: &Digest, offset: u64, length: u32) -> Result<Bytes, Missing> {
        let pin = self.pin(digest).ok_or(Missing::Gone)?;
        let size = self.size(digest).ok_or(Missing::Gone)?;
        let end = offset.checked_add(length.into()).filter(|end| *end <= size).ok_or(Missing::Range)?;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let (start, stop) = (offset / BLOCK * BLOCK, end.next_multiple_of(BLOCK).min(size));
        let is_one_block = stop - start <= BLOCK;
        let begun = self.0.begun.lock().get((*digest, start)).filter(|_| is_one_block && offset > start);
        let blocks = match begun {
            Some(block) => block,
            None => blocking(pin.path(), move |path| read_checked(path, start, stop - start)).await?,
        };
        self.0.begun.lock().set((*digest, start), (is_one_block && end < stop).then(|| blocks.clone()));
        let from = usize::try_from(offset - start).map_err(|_| Missing::Range)?;
        Ok(blocks.slice(from..from + length as usize))
    }

    /// Reads a whole file, and checks every block.
    ///
    /// # Errors
    ///
    /// See [`Missing`].
    pub async fn verify(&self, digest: &Digest) -> Result<(), Missing> {
        let size = self.size(digest).ok_or(Missing::Gone)?;
        for (offset, length) in parts(0..size, 4 * BLOCK) {
            self.read(digest, offset, length).await?;
        }
        Ok(())
    }

    /// Reads bytes as they are on the disk, also of a file that was set aside.
    ///
    /// # Errors
    ///
    /// See [`Missing`].
    pub async fn read_unchecked(&self, digest: &Digest, offset: u64, length: u64) -> Result<Vec<u8>, Missing> {
        blocking(self.path(digest), move |path| read_unchecked(path, offset, length)).await
    }
}

impl BegunBlocks {
    fn get(&self, key: (Digest, u64)) -> Option<Bytes> {
        self.0.iter().find(|(other, _)| *other == key).map(|(_, block)| block.clone())
    }

    fn set(&mut self, key: (Digest, u64), block: Option<Bytes>) {
        self.0.retain(|(other, _)| *other != key);
        self.0.extend(block.map(|block| (key, block)));
        if self.0.len() > BEGUN_MAX {
            self.0.pop_front();
        }
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    path: std::path::PathBuf,
    read: impl FnOnce(&Path) -> Result<T, Missing> + Send + 'static,
) -> Result<T, Missing> {
    Tasks::new().spawn_blocking(move || read(&path)).await.map_err(io::Error::other)?
}

/// Reads whole blocks.
fn read_checked(path: &Path, offset: u64, length: u64) -> Result<Bytes, Missing> {
    let bytes = read_unchecked(path, offset, length)?;
    let sums = read_at(&path.with_extension(BLOCKS), offset / BLOCK * 32, length.div_ceil(BLOCK) * 32);
    let sums = sums.map_err(spoiled)?;
    let blocks = bytes.chunks(usize::try_from(BLOCK).unwrap_or(usize::MAX));
    let is_intact = |(block, sum): (&[u8], &[u8])| blake3::hash(block) == *sum || Digest::of(block).0 == sum;
    if blocks.zip(sums.chunks(32)).all(is_intact) { Ok(bytes.into()) } else { Err(Missing::Damaged) }
}

pub(super) fn read_unchecked(path: &Path, offset: u64, length: u64) -> Result<Vec<u8>, Missing> {
    // The file may be set aside, and then replaced, between two of these.
    for path in [path, &path.with_extension(DAMAGED), path] {
        match read_at(path, offset, length) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => return read.map_err(spoiled),
        }
    }
    Err(Missing::Damaged)
}

fn read_at(path: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

/// An indexed file that is missing, too short, or on a sector that the disk cannot read counts as damaged.
fn spoiled(error: io::Error) -> Missing {
    let is_bad_sector =
        error.raw_os_error().is_some_and(|code| matches!(Errno::from_raw(code), Errno::EIO | Errno::EBADMSG));
    match error.kind() {
        _ if is_bad_sector => Missing::Damaged,
        io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Missing::Damaged,
        _ => Missing::File(error),
    }
}
