//! Commands on stored files, and what the life of a job does to its files.

use std::sync::Arc;

use super::Applier;
use crate::basics::feature_level::{MARKET, Rule};
use crate::basics::ids::JobId;
use crate::command::{Applied, Rejection, Reply};
use crate::files::{
    Copies, File, FileCommand, FileError, FileKey, FileRef, IDLE_MS, Kind, Place, Removals, Unstored, is_majority,
};
use crate::jobs::job::{JobSpec, Source};
use crate::jobs::messages::Complete;

impl Applier<'_> {
    pub(super) fn file(&mut self, command: &FileCommand) -> Reply {
        let now = self.state.now;
        match *command {
            FileCommand::Put { key, size, kind, ref copies } => self.put_file(key, size, kind, copies)?,
            FileCommand::Renew { key, kind } => {
                let file = self.known_file(key)?;
                self.set_file(key, Some(File { kind: file.kind.with(kind), used_at: now, is_spare: false, ..file }));
            }
            FileCommand::Downloaded(key) => {
                let file = self.known_file(key)?;
                self.set_file(key, Some(File { is_spare: true, ..file }));
            }
            FileCommand::Delivered(key) => self.set_file(key, Some(self.state.spare_at_once(self.known_file(key)?))),
            FileCommand::Remove(key) if self.state.holds_file(&key) => {
                return Err(FileError::InUse(key.sha256).into());
            }
            FileCommand::Remove(key) if self.state.files.unstored.contains(&key) => self.set_unstored(key, None),
            FileCommand::Remove(key) => {
                self.known_file(key)?;
                self.remove_files([key], |removals| &mut removals.requested);
            }
            FileCommand::Expire { most } => {
                let expired: Vec<FileKey> = self.state.expired_files(now).take(most as usize).collect();
                self.remove_files(expired, |removals| &mut removals.expired);
            }
            FileCommand::AcceptOutput { job, attempt, ref copies } => {
                return self.accept_output(job, attempt, copies.as_ref());
            }
            FileCommand::Save { ref save, ref copies } => return self.save(save, copies),
            FileCommand::Checkpoint(ref command) => return self.checkpoint(command),
            FileCommand::LastSave(ref command) => return self.last_save(&command.0, &command.1),
            FileCommand::ReleaseRun { job, ref release } => return self.release_run(job, release),
            FileCommand::SetQuotas(quotas) => self.state.files.quotas = quotas,
            FileCommand::Evict { bytes } => {
                let evicted = self.state.spare_on_members(bytes).unwrap_or_default();
                self.remove_files(evicted, |removals| &mut removals.evicted);
            }
            FileCommand::ForgetOutput(key) => self.set_unstored(key, None),
        }
        Ok(Applied::Files)
    }

    /// Files do not age while the cluster is stopped. `gap_ms` is the time since the last entry of the log.
    pub(super) fn postpone_expiry_after_stop(&mut self, gap_ms: u64) {
        if gap_ms > IDLE_MS + IDLE_MS / 2 && self.state.follows(Rule::FilesAgeWhileRunning) {
            self.state.files.postpone_expiry(gap_ms);
        }
    }

    fn known_file(&self, key: FileKey) -> Result<File, FileError> {
        self.state.files.get(&key).filter(|file| file.kind != Kind::Secrets).ok_or(FileError::Unknown(key.sha256))
    }

    pub(super) fn set_file(&mut self, key: FileKey, file: Option<File>) {
        match file {
            Some(file) => self.state.files.insert(key, file),
            None => self.state.files.remove(&key),
        }
        self.touched.files.insert(key);
        if file.is_none_or(|file| file.place != Place::Parts)
            && let Some(parts) = self.state.files.take_parts(key)
        {
            parts.iter().for_each(|part| self.drop_unused(key.beside(part), Kind::Part));
        }
    }

    /// Removes a file of this kind that nothing holds. One that its client has begun to download is spare, and stays until
    /// its room is needed.
    pub(super) fn drop_unused(&mut self, key: FileKey, kind: Kind) {
        let is_unused = self.state.files.get(&key).is_some_and(|file| file.kind == kind && !file.is_spare);
        if is_unused && !self.state.holds_file(&key) {
            self.set_file(key, None);
        }
    }

    /// Removes entries, and counts them under `reason`.
    pub(super) fn remove_files(
        &mut self,
        keys: impl IntoIterator<Item = FileKey>,
        reason: fn(&mut Removals) -> &mut u64,
    ) {
        for key in keys {
            if self.state.level >= MARKET && self.known_file(key).is_ok() {
                *reason(&mut self.state.files.removals) += 1;
            }
            self.set_file(key, None);
        }
    }

    pub(super) fn set_unstored(&mut self, key: FileKey, output: Option<Unstored>) {
        match output {
            Some(output) => self.state.files.unstored.insert(key, output),
            None => self.state.files.unstored.remove(&key),
        };
        self.touched.files.insert(key);
    }

    /// Notes the large output of a job that has just completed: for its children, and if the cluster lacks it.
    pub(super) fn note_output(&mut self, id: JobId) {
        let Some(job) = self.state.jobs.get(&id).filter(|_| self.state.level >= MARKET) else { return };
        let Some(outcome) = job.outcome.as_ref().filter(|outcome| outcome.kept) else { return };
        let key = FileKey::of(job.source, outcome.output_sha256);
        let output = Unstored { job: id, worker: outcome.worker, size: outcome.output_size, since: self.state.now };
        let files = &self.state.files;
        if files.get(&key).is_none() && (files.unstored.len() as u64) < files.quotas.files {
            self.set_unstored(key, Some(output));
        }
        if self.state.children(id).next().is_some() {
            self.set_parent_output(id, Some(key));
        }
    }

    pub(super) fn put_file(&mut self, key: FileKey, size: u64, kind: Kind, copies: &Copies) -> Result<(), FileError> {
        let place = match copies {
            Copies::Members(holders) if is_majority(holders, &self.state.members.voters()) => Place::Members,
            Copies::Members(_) => return Err(FileError::TooFewCopies),
            Copies::Bucket(object) => Place::Bucket(*object),
        };
        if kind != Kind::Secrets || self.state.level < MARKET {
            let evicted = self.state.room_for_file(key, size)?;
            self.remove_files(evicted, |removals| &mut removals.evicted);
        }
        // Whoever brings the bytes of an output that only its worker had, brings that output.
        let kind = if self.state.files.unstored.remove(&key).is_some() { kind.with(Kind::Output) } else { kind };
        let kind = self.state.files.get(&key).map_or(kind, |file| file.kind.with(kind));
        self.set_file(key, Some(File { size, kind, place, used_at: self.state.now, is_spare: false }));
        Ok(())
    }

    /// Lets a result wait until its output is copied from the worker. The first result of an attempt counts.
    pub(super) fn await_copy_of_output(&mut self, result: &Complete) -> Reply {
        let (id, attempt) = (result.job, result.attempt);
        self.current_attempt(id, attempt, Some(result.worker))?;
        if self.state.files.produced_by(id, attempt).is_some() {
            return Ok(Applied::Unchanged);
        }
        self.reconnect_attempt(id, attempt)?;
        self.started(id, attempt, result.worker)?;
        self.state.files.produced.insert((id, attempt), Arc::new(result.clone()));
        Ok(Applied::Job { job: id, state: self.job(id)?.state })
    }

    fn accept_output(&mut self, id: JobId, attempt: u32, copies: Option<&Copies>) -> Reply {
        let (job, _) = self.current_attempt(id, attempt, None)?;
        let kind = if job.lot().is_some() { Kind::Held } else { Kind::Output };
        let no_result = || Rejection::Invalid(format!("attempt {attempt} of job {id} has no result"));
        let result = self.state.files.produced_by(id, attempt).cloned().ok_or_else(no_result)?;
        if let Some(copies) = copies {
            self.put_file(job.output_key(result.output_sha256), result.kept_size, kind, copies)?;
        }
        self.accept_result(&result)
    }

    /// Gives a held output to its client. The bytes already count in the quotas.
    pub(super) fn deliver_held_file(&mut self, held: FileKey, source: Source) {
        let Some(file) = self.state.files.get(&held) else { return };
        let key = FileKey::of(source, held.sha256);
        let kind = self.state.files.get(&key).map_or(Kind::Output, |known| known.kind.with(Kind::Output));
        self.set_unstored(key, None);
        self.set_file(key, Some(File { kind, used_at: self.state.now, is_spare: false, ..file }));
    }

    /// Removes a held output, unless another job holds the same bytes.
    pub(super) fn drop_held_file(&mut self, held: FileKey) {
        if self.state.files.get(&held).is_some() && !self.state.holds_file(&held) {
            self.set_file(held, None);
        }
    }

    /// Forgets the results of attempts that have ended.
    pub(super) fn drop_produced(&mut self, id: JobId) {
        let waiting = self.state.files.produced.after(Some((id, 0))).map(|(key, _)| *key);
        let has_ended =
            |(_, attempt): &(JobId, u32)| self.job(id).ok().and_then(|job| job.held_attempt(*attempt)).is_none();
        let ended: Vec<(JobId, u32)> = waiting.take_while(|(job, _)| *job == id).filter(has_ended).collect();
        ended.iter().for_each(|key| drop(self.state.files.produced.remove(key)));
    }

    /// Fails unless the job's owner has all its files.
    pub(super) fn check_files(&self, source: Source, spec: &JobSpec) -> Result<(), FileError> {
        let secrets = spec.secrets_file();
        if secrets.is_some() && !self.state.access.is_closed() && !spec.is_for_known_workers() {
            return Err(FileError::SecretsInOpenCluster);
        }
        spec.input_files().try_for_each(|named @ FileRef { sha256, size }| {
            let is_secret = secrets == Some(named);
            match self.state.files.get(&FileKey::of(source, sha256)) {
                Some(file) if file.size == size && (file.kind == Kind::Secrets) == is_secret => Ok(()),
                _ if is_secret => Err(FileError::SecretsDeleted),
                _ => Err(FileError::Missing { sha256, size }),
            }
        })
    }

    /// Starts the time of the files of a job that has ended, and removes its secrets.
    pub(super) fn release_files(&mut self, id: JobId) {
        let Some(job) = self.state.jobs.get(&id) else { return };
        let saved = job.spec.checkpoints().iter().map(|it| FileKey::of(job.source, it.file.sha256));
        for key in job.needed_files().chain(saved).collect::<Vec<_>>() {
            let Some(file) = self.state.files.get(&key) else { continue };
            let is_spare = file.is_spare || matches!(file.kind, Kind::Upload | Kind::Checkpoint);
            let stays = file.kind != Kind::Secrets || self.state.holds_file(&key);
            self.set_file(key, stays.then_some(File { used_at: self.state.now, is_spare, ..file }));
        }
        self.keep_last_checkpoint(id);
    }
}
