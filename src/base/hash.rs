//! SHA-256 of large data, in ring's assembly. On ARM, and on x86 without SHA instructions, `sha2` runs portable code
//! that takes twice as long.
//!
//! Hashing blocks. On a node or a worker, it belongs on a blocking thread.

use std::io::{self, BufReader, Read};

use ciro_domain::Digest;
use ciro_domain::files::FileRef;
use ring::digest::{Context, SHA256};

const READ_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub struct Hasher(Context);

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The digest of the bytes so far.
    pub fn digest(&self) -> Digest {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.0.clone().finish().as_ref());
        Digest(digest)
    }
}

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl std::fmt::Debug for Hasher {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Hasher")
    }
}

impl io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads to the end, and returns digest and size.
///
/// # Errors
///
/// Those of the reader.
pub fn of_reader(reader: impl Read) -> io::Result<FileRef> {
    let mut hasher = Hasher::default();
    let size = io::copy(&mut BufReader::with_capacity(READ_BYTES, reader), &mut hasher)?;
    Ok(FileRef { sha256: hasher.digest(), size })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_equals_that_of_the_portable_code() {
        for size in [0, 1, 55, 56, 64, READ_BYTES, 2 * READ_BYTES + 1] {
            let bytes: Vec<u8> = (0..=250).cycle().take(size).collect();
            assert_eq!(of_reader(&bytes[..]).unwrap(), FileRef { sha256: Digest::of(&bytes), size: size as u64 });
        }
    }
}
