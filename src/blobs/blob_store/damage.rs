//! Files whose blocks do not match the digests beside them.
//!
//! Either of the two may be wrong, so such a file is only suspect until its SHA-256 was computed. If that is right, the
//! digests of its blocks are written again. Otherwise the file is set aside under another name. Its intact blocks stay
//! readable, because they may be the last ones, until a whole file replaces it or it is discarded.

use std::io;
use std::time::SystemTime;

use ciro_base::files;
use ciro_base::hash::Hasher;
use ciro_base::tasks::Tasks;
use ciro_domain::Digest;

use super::names::{BLOCKS, DAMAGED};
use super::{BLOCK, BlobStore, Missing, parts, reader};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// No damage is known.
    Sound,
    Suspect,
    SetAside,
}

impl BlobStore {
    pub fn condition(&self, digest: &Digest) -> Option<Condition> {
        self.lock().files.get(digest).map(|entry| entry.condition)
    }

    /// When the file was last written, by anybody.
    pub fn modified(&self, digest: &Digest) -> Option<SystemTime> {
        self.path(digest).metadata().and_then(|about| about.modified()).ok()
    }

    /// Notes that a block could not be read. Returns whether that is news.
    pub fn suspect(&self, digest: &Digest) -> bool {
        self.change_condition(digest, Condition::Sound, Condition::Suspect)
    }

    fn change_condition(&self, digest: &Digest, from: Condition, to: Condition) -> bool {
        let mut index = self.lock();
        let entry = index.files.get_mut(digest).filter(|entry| entry.condition == from);
        entry.map(|entry| entry.condition = to).is_some()
    }

    /// Decides on a suspect file by its SHA-256: it becomes sound, or is set aside. `progress` gets the bytes read.
    ///
    /// # Errors
    ///
    /// The file cannot be read for another reason than damage, or its digests cannot be written.
    pub async fn examine(&self, digest: &Digest, progress: impl Fn(u64)) -> io::Result<()> {
        let Some(size) = self.size(digest) else { return Ok(()) };
        let (mut whole, mut sums) = (Hasher::default(), Vec::new());
        for (offset, length) in parts(0..size, BLOCK) {
            let mut next = whole.clone();
            let hashed = reader::blocking(self.path(digest), move |path| {
                let block = reader::read_unchecked(path, offset, length.into())?;
                next.update(&block);
                Ok((next, blake3::hash(&block)))
            });
            let sum;
            (whole, sum) = match hashed.await {
                Ok(hashed) => hashed,
                Err(Missing::File(error)) => return Err(error),
                Err(_) => break,
            };
            sums.extend_from_slice(sum.as_bytes());
            progress(length.into());
        }
        if whole.digest() != *digest {
            self.set_aside(digest);
            return Ok(());
        }
        let (draft, path) = (self.draft_path().with_extension(BLOCKS), self.path(digest).with_extension(BLOCKS));
        let write = move || files::publish(&draft, &path, files::USUAL, |file| io::Write::write_all(file, &sums));
        Tasks::new().spawn_blocking(write).await??;
        self.change_condition(digest, Condition::Suspect, Condition::Sound);
        Ok(())
    }

    /// Does nothing if a whole file has replaced the suspect one meanwhile.
    fn set_aside(&self, digest: &Digest) {
        let (path, mut index) = (self.path(digest), self.lock());
        let Some(entry) = index.files.get_mut(digest).filter(|entry| entry.condition == Condition::Suspect) else {
            return;
        };
        entry.condition = Condition::SetAside;
        // The file may be gone, or its volume read-only. Then the next process finds the damage again.
        let _ = std::fs::rename(&path, path.with_extension(DAMAGED));
    }
}
