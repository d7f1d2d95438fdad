//! The size of the file system that a directory is on.

use std::io;
use std::path::Path;

#[derive(Clone, Copy, Debug)]
pub struct Space {
    pub total_bytes: u64,
    /// For users other than root.
    pub free_bytes: u64,
}

/// # Errors
///
/// The directory does not exist.
pub fn space(directory: &Path) -> io::Result<Space> {
    let system = nix::sys::statvfs::statvfs(directory)?;
    let bytes = |blocks: u64| blocks.saturating_mul(system.fragment_size());
    Ok(Space { total_bytes: bytes(system.blocks()), free_bytes: bytes(system.blocks_available()) })
}
