//! What the state says about files: which are needed, which have expired, and whether another one fits.

use std::sync::Arc;

use super::{File, FileError, FileKey, Files, Kind, OUTPUT_SAFE_MS, Owner, Place, SECRETS_WAIT_MS};
use crate::basics::feature_level::{MARKET, Rule};
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::jobs::job::Job;
use crate::state::State;

impl State {
    pub fn files(&self) -> &Files {
        &self.files
    }

    /// Whether an unfinished job or an unfetched run needs the file, or it is a part of another one.
    pub fn holds_file(&self, key: &FileKey) -> bool {
        self.index.held_files.contains(key)
            || self.files.wholes_with(*key).next().is_some()
            || self.files.parents_with_output(*key).any(|parent| self.index.awaited_outputs.contains(&parent))
    }

    /// Whether the file is removed early if room is needed, unless a job holds it.
    pub fn is_spare(&self, file: &File) -> bool {
        let is_young_output = file.kind == Kind::Output && self.now < file.used_at.after_ms(self.output_safe_ms());
        file.is_spare && !(is_young_output && self.level >= MARKET)
    }

    /// An output as if it were old enough to be spare. A file that is also an upload stays as it is.
    pub(crate) fn spare_at_once(&self, file: File) -> File {
        let used_at = file.used_at.min(Timestamp(self.now.0.saturating_sub(self.output_safe_ms())));
        if file.kind == Kind::Output { File { is_spare: true, used_at, ..file } } else { file }
    }

    fn output_safe_ms(&self) -> u64 {
        OUTPUT_SAFE_MS.min(self.files.quotas.keep_ms / 4)
    }

    /// The files that may be evicted, oldest first. A checkpoint that no job holds is one.
    fn spare_files(&self) -> impl Iterator<Item = FileKey> {
        let is_left_over = |file: &File| file.kind >= Kind::Checkpoint && self.follows(Rule::CheckpointHistory);
        let marked = self.files.spare.keys().filter_map(|(_, key)| Some((*key, self.files.get(key)?)));
        let spare =
            marked.filter(move |(key, file)| (self.is_spare(file) || is_left_over(file)) && !self.holds_file(key));
        spare.map(|(key, _)| key)
    }

    /// The oldest spare files that take `bytes` on a member's disk. `None` if all of them take less.
    pub fn spare_on_members(&self, bytes: u64) -> Option<Vec<FileKey>> {
        let mut spare = self.spare_files().filter(|key| !self.files.is_in_bucket(*key));
        let (mut evicted, mut freed) = (vec![], 0u64);
        while freed < bytes {
            let key = spare.next()?;
            freed = self.freed_with(key, &evicted).iter().map(|(_, it)| it.own_size()).fold(freed, u64::saturating_add);
            evicted.push(key);
        }
        Some(evicted)
    }

    /// The entry of a completed job's large output, as long as there is one.
    pub fn stored_output(&self, job: &Job) -> Option<(FileKey, File)> {
        let outcome = job.outcome.as_ref().filter(|outcome| outcome.kept)?;
        let key = FileKey::of(job.source, outcome.output_sha256);
        let file = self.files.get(&key).filter(|file| file.size == outcome.output_size && file.kind == Kind::Output)?;
        Some((key, file))
    }

    /// The inline output that a job holds for its check.
    pub fn held_output(&self, job: JobId) -> Option<&Arc<[u8]>> {
        self.ballots.get(&(job, self.job(job)?.held_result()?.output_sha256))
    }

    /// The files whose time is over at `now`.
    pub fn expired_files(&self, now: Timestamp) -> impl Iterator<Item = FileKey> {
        let Files { by_use, secrets, quotas, .. } = &self.files;
        let expired =
            [(secrets, SECRETS_WAIT_MS), (by_use, quotas.keep_ms)].into_iter().flat_map(move |(order, keep_ms)| {
                order.keys().take_while(move |(used_at, _)| used_at.after_ms(keep_ms) <= now)
            });
        expired.map(|(_, key)| *key).filter(|key| !self.holds_file(key))
    }

    /// The spare files that must go, oldest first, so that `key` can get an entry of `size` bytes.
    ///
    /// # Errors
    ///
    /// The quota that does not allow the entry.
    pub fn room_for_file(&self, key: FileKey, size: u64) -> Result<Vec<FileKey>, FileError> {
        let (files, quotas) = (&self.files, self.files.quotas);
        if size > quotas.file_bytes {
            return Err(FileError::TooLarge { size, limit: quotas.file_bytes });
        }
        if files.get(&key).is_some_and(|file| file.size == size && file.place != Place::Parts) {
            return Ok(vec![]);
        }
        self.room_for_bytes(key.owner, size)
    }

    /// As [`Self::room_for_file`], for new bytes in any number of files.
    ///
    /// # Errors
    ///
    /// The quota that does not allow them.
    pub fn room_for_bytes(&self, owner: Owner, size: u64) -> Result<Vec<FileKey>, FileError> {
        let (files, quotas) = (&self.files, self.files.quotas);
        let tally = if self.level >= MARKET { &files.without_secrets } else { &files.with_secrets };
        let (mut all, mut own, mut evicted) = (tally.all, tally.of(owner), vec![]);
        let mut spare = self.spare_files();
        while let Err(refusal) = quotas.admit(all, own, size, self.level) {
            let oldest = spare.next().ok_or(refusal)?;
            for (_, file) in self.freed_with(oldest, &evicted) {
                all = all.minus(file.own_size());
                own = if oldest.owner == owner { own.minus(file.own_size()) } else { own };
            }
            evicted.push(oldest);
        }
        Ok(evicted)
    }
}
