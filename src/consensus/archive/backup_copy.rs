//! Copying of segments for a backup, with a check of each digest.
//!
//! Serving jobs reads single records, so damage elsewhere in a segment stays unnoticed. A full copy finds it and
//! fails. The segment is then fetched from another member, or marked as lost, so that the next backup succeeds.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use ciro_domain::state::archive::Segment;
use ciro_domain::{Digest, State};
use sha2::{Digest as _, Sha256};

use super::files::Error;
use super::{Archive, Unreadable};

/// Bytes that are copied at a time.
const PART: usize = 64 << 10;

/// Prevents the deletion of a backup's segment files, even if retention drops them before they are copied.
pub(super) struct Hold {
    archive: Archive,
    numbers: RangeInclusive<u64>,
}

impl Hold {
    pub fn has(&self, number: u64) -> bool {
        self.numbers.contains(&number)
    }
}

/// A segment's file for a backup. It is not deleted while this value exists.
#[derive(Clone)]
pub struct SegmentFile {
    segment: Arc<Segment>,
    hold: Arc<Hold>,
}

impl SegmentFile {
    pub(super) fn new(segment: Arc<Segment>, hold: Arc<Hold>) -> Self {
        Self { segment, hold }
    }

    pub fn number(&self) -> u64 {
        self.segment.number
    }

    /// Copies the whole file. The copy is valid only on success. Blocking.
    ///
    /// # Errors
    ///
    /// Errors of `out` and of the disk. A damaged segment is also reported to the archive.
    pub fn copy(&self, out: &mut dyn Write) -> io::Result<()> {
        let archive = &self.hold.archive;
        let path = archive.shared.files.path(&self.segment);
        copy(&path, &self.segment, out).map_err(|trouble| match trouble {
            Error::Damaged(why) => io::Error::other(archive.note_of(&self.segment, why)),
            Error::Disk(error) => error,
        })
    }
}

impl Archive {
    /// Prevents the deletion of a state's segment files until the result is dropped.
    pub(super) fn hold(&self, state: &State) -> Arc<Hold> {
        let numbers = state.archive().dropped() + 1..=state.archive().last();
        let hold = Arc::new(Hold { archive: self.clone(), numbers });
        let mut holds = self.holds();
        holds.retain(|hold| hold.strong_count() > 0);
        holds.push(Arc::downgrade(&hold));
        hold
    }

    /// Reports a damaged segment to the archive.
    fn note_of(&self, segment: &Segment, why: &'static str) -> Unreadable {
        match self.held(segment) {
            Some(held) => self.note(&held, Error::Damaged(why)),
            // The segment was dropped meanwhile, and is no longer needed.
            None => Unreadable { segment: segment.name(), why: why.to_owned() },
        }
    }
}

fn copy(path: &Path, segment: &Segment, out: &mut dyn Write) -> Result<(), Error> {
    let mut file = File::open(path).map_err(Error::of)?.take(segment.bytes);
    let (mut hash, mut part) = (Sha256::new(), vec![0; PART]);
    loop {
        let read = file.read(&mut part).map_err(Error::of)?;
        let Some(bytes) = part.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
        hash.update(bytes);
        out.write_all(bytes).map_err(Error::Disk)?;
    }
    match Digest(hash.finalize().into()) == segment.sha256 {
        true => Ok(()),
        false => Err(Error::Damaged("it differs from what was written")),
    }
}
