//! The file of one stream of a log: its first bytes, and a ring of its last ones.
//!
//! ```text
//! size u64, big endian · is result u8 · first HEAD bytes · ring of the last TAIL bytes
//! ```
//!
//! Offsets count the bytes that were printed, so they stay valid when the ring overwrites itself. All functions block.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use ciro_base::wire::proto::mesh::v1::LogPart;

/// Bytes kept from the start of a stream, and from its end.
pub(super) const HEAD: u64 = 64 << 10;
pub(super) const TAIL: u64 = 4 << 20;

const HEADER: usize = 9;

/// The position in the file of the byte at `offset`, and how many bytes follow there without a jump.
fn locate(offset: u64) -> (u64, u64) {
    let (position, end) = if offset < HEAD { (offset, HEAD) } else { (HEAD + (offset - HEAD) % TAIL, HEAD + TAIL) };
    (HEADER as u64 + position, end - position)
}

/// Writes the bytes that were printed from `offset` on. Readers see them after [`write_header`].
pub(super) fn write(file: &File, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let (position, room) = locate(offset);
        let (now, later) = bytes.split_at(bytes.len().min(usize::try_from(room).unwrap_or(usize::MAX)));
        file.write_all_at(now, position)?;
        (offset, bytes) = (offset + now.len() as u64, later);
    }
    Ok(())
}

pub(super) fn write_header(file: &File, size: u64, is_result: bool) -> io::Result<()> {
    file.write_all_at(&[&size.to_be_bytes()[..], &[is_result.into()]].concat(), 0)
}

/// Reads up to `length` bytes from `offset` on, or from the next offset that the file still has.
pub(super) fn read(file: &File, offset: u64, length: u32) -> io::Result<(LogPart, Vec<u8>)> {
    let mut header = [0; HEADER];
    file.read_exact_at(&mut header, 0)?;
    let [size @ .., is_result] = header;
    let size = u64::from_be_bytes(size);
    let offset = if offset < HEAD { offset } else { offset.max(size.saturating_sub(TAIL)) };
    let (position, room) = locate(offset);
    let length = size.saturating_sub(offset).min(room).min(length.into());
    let mut data = vec![0; usize::try_from(length).unwrap_or_default()];
    file.read_exact_at(&mut data, position)?;
    Ok((LogPart { offset, size, is_result: is_result != 0, ..LogPart::default() }, data))
}
