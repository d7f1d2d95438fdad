//! The files of a run stay until its client says that it has them, or gives them up.
//!
//! A download proves nothing: the client may fail to unpack it. So the client *confirms* the archives by their digests.
//! An archive that arrives later makes the run unfetched again.
//!
//! Invariants
//!
//! * An unfetched run holds its files, and stays in memory, where it can still change.
//! * Only a client that has a token and has promised to confirm has unfetched runs.
//! * A client with more than a quarter of the store in such runs starts no further one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::last_save::{self, LastSave, Need, Offer, Place};
use crate::files::{FileError, FileKey, FileRef, Owner};
use crate::workers::worker::Liveness;
use crate::{Digest, Job, JobId, JobSpec, State, WorkerId};

/// A client's unfetched runs may have this part of the store.
const STORE_SHARE: u64 = 4;
/// They may be this part of the finished jobs that memory holds.
const MEMORY_SHARE: usize = 10;
/// The runs that a refusal names.
const NAMED_MAX: usize = 5;

/// The shared files whose names begin so have a run's code and its record. They stay with its files.
const CODE: &str = ".ciro-code";

/// The digests of one confirmation: the last saves, the checkpoint, an older worker's kept save, and the result.
pub const CONFIRMED_MAX: usize = last_save::LISTED_MAX + 3;

/// What has become of a run's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    /// The client has unpacked these archives, or newer ones in their place.
    Fetched(Box<[Digest]>),
    Removed,
}

impl JobSpec {
    pub fn are_files_removed(&self) -> bool {
        self.files_released() == Some(&Release::Removed)
    }

    pub(crate) fn has_fetched(&self, sha256: Digest) -> bool {
        matches!(self.files_released(), Some(Release::Fetched(all)) if all.contains(&sha256))
    }
}

impl Job {
    /// Whether the job's files stay until its client confirms them.
    pub fn awaits_confirmation(&self) -> bool {
        self.spec.confirms_fetch() && Owner::of(self.source) != Owner::SHARED
    }

    pub fn is_unfetched(&self) -> bool {
        self.awaits_confirmation() && self.state.is_final() && self.attempt > 0 && !self.is_released()
    }

    /// Whether the client has confirmed every archive of the run, or has given them up.
    pub fn is_released(&self) -> bool {
        match self.spec.files_released() {
            None => false,
            Some(Release::Removed) => true,
            Some(Release::Fetched(all)) => self.archives().all(|file| all.contains(&file.sha256)),
        }
    }

    /// Whether the job has ended, and its record must still be able to change.
    pub(crate) fn is_pinned(&self) -> bool {
        self.is_unfetched() || (self.state.is_final() && self.spec.last_saves().iter().any(LastSave::is_on_worker))
    }

    /// The archives with what the run has written, wherever they are.
    pub(crate) fn archives(&self) -> impl Iterator<Item = FileRef> {
        let on_workers = self.spec.last_saves().iter().filter(|save| save.is_on_worker()).map(|save| save.offer.file);
        let on_older_worker = self.spec.unsaved().and_then(|unsaved| unsaved.kept);
        self.archives_for_store().chain(on_workers).chain(on_older_worker)
    }

    /// Those that the store has, or should have.
    pub(crate) fn archives_for_store(&self) -> impl Iterator<Item = FileRef> {
        let saved = self.saved().filter(|_| self.lacks_whole_result()).map(|checkpoint| checkpoint.file);
        let last_saves = self.spec.stored_last_saves().map(|offer| offer.file);
        let outcome = self.outcome.iter().filter(|outcome| outcome.kept);
        let result = outcome.map(|outcome| FileRef { sha256: outcome.output_sha256, size: outcome.output_size });
        saved.into_iter().chain(last_saves).chain(result)
    }

    /// The files that a job holds after its end. Without a whole save, the earlier versions are those it started from.
    pub(crate) fn files_held_after_end(&self) -> Vec<FileKey> {
        let mut files = Vec::from_iter(self.spec.last_saves().iter().flat_map(LastSave::arrived_parts).copied());
        if self.is_unfetched() {
            files.extend(self.archives_for_store());
            files.extend(self.spec.resume_from().filter(|_| self.saved().is_none()));
            let uploaded = self.spec.shared().iter().filter(|item| self.spec.uri_of(item).is_none());
            files.extend(uploaded.filter(|item| item.name.starts_with(CODE)).map(|item| item.file));
        }
        files.iter().map(|file| FileKey::of(self.source, file.sha256)).collect()
    }
}

impl State {
    /// The runs that have ended, and are unfetched or have a last save on a worker. `None`: those of all owners.
    pub fn pinned_runs(&self, owner: Option<Owner>) -> impl Iterator<Item = &Job> {
        // No job has the nil id.
        let pinned = self.index.pinned.keys_after(owner.map(|owner| (owner, JobId([0; 16]))));
        let of_owner = pinned.take_while(move |(own, _)| owner.is_none_or(|owner| owner == *own));
        of_owner.filter_map(|(_, id)| self.job(*id).map(AsRef::as_ref))
    }

    pub fn unfetched_runs(&self, owner: Option<Owner>) -> impl Iterator<Item = &Job> {
        self.pinned_runs(owner).filter(|job| job.is_unfetched())
    }

    /// The last saves that only their workers have, and that are not on their way.
    pub fn kept_saves<'a>(&self, job: &'a Job) -> impl Iterator<Item = &'a Offer> {
        let is_online = |id| self.worker(id).is_some_and(|worker| worker.verdict != Liveness::Offline);
        let is_kept = move |save: &&LastSave| match save.place {
            Place::Arriving(_) => !is_online(save.offer.worker),
            Place::Kept(_) => true,
            Place::Stored | Place::Checkpoint | Place::Gone(_) => false,
        };
        let kept = job.spec.last_saves().iter().filter(is_kept).map(|save| &save.offer);
        kept.filter(|offer| job.need_of(offer) == Ok(Need::Wanted))
    }

    /// Names each kept save of a run that has ended, as in "train-k7m2x on pc-3".
    pub fn names_of_kept_saves(&self) -> Vec<String> {
        let kept = self.pinned_runs(None).flat_map(|job| self.kept_saves(job).map(move |offer| (job, offer)));
        kept.map(|(job, offer)| format!("{} on {}", job.label(), self.worker_label(offer.worker))).collect()
    }

    /// The worker's name, or else its id.
    pub fn worker_label(&self, id: WorkerId) -> String {
        let name = self.worker(id).and_then(|worker| worker.capabilities.name());
        name.map_or_else(|| id.to_string(), str::to_owned)
    }

    /// The bytes that a run's archives take in the store. Parts that they have in common count once.
    pub fn stored_bytes_of(&self, job: &Job) -> u64 {
        let keys = job.archives_for_store().map(|file| FileKey::of(job.source, file.sha256));
        let pieces = keys.flat_map(|key| self.files().pieces(key));
        let distinct: BTreeSet<(FileKey, u64)> = pieces.map(|(key, file)| (key, file.size)).collect();
        distinct.iter().map(|(_, size)| size).sum()
    }

    /// The most bytes of unfetched runs with which a client may start another one.
    pub fn unfetched_bytes_max(&self) -> u64 {
        self.files().quotas().total_bytes / STORE_SHARE
    }

    /// # Errors
    ///
    /// The owner has too much in unfetched runs to start another one.
    pub fn room_for_run(&self, owner: Owner) -> Result<(), FileError> {
        let mut runs = Vec::from_iter(self.unfetched_runs(Some(owner)).map(|job| (self.stored_bytes_of(job), job)));
        let bytes: u64 = runs.iter().map(|(bytes, _)| bytes).sum();
        let count = runs.len();
        let what = if bytes > self.unfetched_bytes_max() {
            format!("take {}, which is more than a quarter of the store", mebibytes(bytes))
        } else if count >= (self.limits.finished / MEMORY_SHARE).max(1) {
            format!("are {count}, which is the limit")
        } else {
            return Ok(());
        };
        runs.sort_by_key(|(bytes, job)| (std::cmp::Reverse(*bytes), job.id));
        let named = runs.iter().take(NAMED_MAX).map(|(bytes, job)| format!("{} ({})", job.label(), mebibytes(*bytes)));
        Err(FileError::Unfetched(format!("{what}; the largest: {}", Vec::from_iter(named).join(", "))))
    }
}

impl Job {
    /// The job's name, or else its id.
    pub fn label(&self) -> String {
        self.spec.name().map_or_else(|| self.id.to_string(), str::to_owned)
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}
