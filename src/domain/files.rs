//! The list of the files that the cluster stores. Their bytes are not in the log.
//! This folder has stored files, and how jobs name them. It may use `basics`, `access` and `jobs`.
//!
//! An entry belongs to an [`Owner`]. Receipts and Kafka records show digests, so a digest alone gives no access: an
//! owner gets an entry only by delivering the bytes.
//!
//! Invariants
//!
//! * Every input of an unfinished job has an entry. The job holds it, and nothing removes it.
//! * An entry is made only within the [`Quotas`].
//! * Only spare files are removed before their time. From feature level 9 on, that time passes only while the cluster runs.
//!
//! From feature level 4 on, a job that waits for its parents also holds their outputs, secrets are outside the quotas,
//! and the output of a completed job either gets an entry or is listed as [`Unstored`].

mod job_inputs;
mod outputs;
mod parts;
mod queries;
pub mod shared;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::basics::plural::counted;
use serde::{Deserialize, Serialize};

pub use self::job_inputs::{
    ANY_VARIABLE, ATTACHMENTS_MAX, AcceptedInputs, Attachment, ENV_BYTES, FileRef, PROJECT, SCHEME, TREES, URI,
    is_attachment_name, is_reserved_variable, is_variable_name,
};
pub use self::outputs::Unstored;
pub use self::parts::PARTS_MAX;
use super::access::ClientId;
use crate::basics::cow_map::{Map, Set};
use crate::basics::feature_level::MARKET;
use crate::basics::ids::{Digest, JobId, NodeId};
use crate::basics::time::Timestamp;
use crate::jobs::job::Source;
use crate::jobs::messages::Complete;
use crate::jobs::project_run::last_save;
use crate::jobs::project_run::unfetched::Release;

/// The slowest link that is supported, in bytes per millisecond: 128 kbit/s.
pub const RATE_MIN: u64 = 16;

/// An owner may have at most this many times the free room.
const SHARE: u64 = 9;

/// How long a downloaded output is safe from eviction, in milliseconds, and at most a quarter of its time. A proxy may
/// have taken bytes that its client never got.
const OUTPUT_SAFE_MS: u64 = 6 * 3_600_000;

/// A leader writes an entry at least this often, in milliseconds. So a much longer gap in the log was a stop of the
/// cluster, or a jump of its clock.
pub const IDLE_MS: u64 = 3_600_000;

/// How long secrets wait for their job, in milliseconds.
const SECRETS_WAIT_MS: u64 = 60_000;

/// Whose file it is: a client, or [`Self::SHARED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner(pub [u8; 8]);

impl Owner {
    /// Callers without a token, jobs from Kafka and from the chain, and tokens of the client `kafka`.
    pub const SHARED: Self = Self([0; 8]);

    pub fn of(source: Source) -> Self {
        match source {
            Source::Client(client) if client != ClientId::of("kafka") => Self(client.0),
            _ => Self::SHARED,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileKey {
    pub owner: Owner,
    pub sha256: Digest,
}

impl FileKey {
    pub fn of(source: Source, sha256: Digest) -> Self {
        Self { owner: Owner::of(source), sha256 }
    }

    /// The key of this file while it is a [held output](crate::trust::check). No caller has that owner.
    #[must_use]
    pub fn held(self) -> Self {
        Self { owner: Owner(self.owner.0.map(|byte| !byte)), ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub size: u64,
    pub kind: Kind,
    pub place: Place,
    pub used_at: Timestamp,
    /// Its owner has probably no more use for it: an upload after its job, or an output after its download.
    pub is_spare: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Upload,
    Output,
    /// The secrets of one job. They go to its workers only, and are removed when it ends.
    Secrets,
    /// An output that waits for the check of its lot. Only judges get it.
    Held,
    /// The saved outputs of an unfinished job, with no other use. Later checkpoints replace it.
    Checkpoint,
    /// A [part](parts) of a larger file, with no other use.
    Part,
}

impl Kind {
    /// Whether clients may list and read such files.
    pub fn is_visible(self) -> bool {
        matches!(self, Self::Upload | Self::Output | Self::Checkpoint)
    }

    /// The kind of an entry that is made again: the later one, except that any other use outlasts a checkpoint or a part.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        if self.max(other) >= Self::Checkpoint { self.min(other) } else { self.max(other) }
    }
}

/// Where the bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// On every member, and on a majority of the voters for certain.
    Members,
    Bucket(Object),
    /// In other entries: see [`parts`].
    Parts,
}

/// An object in a bucket. Its name is used once, so an object that is deleted is never needed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Object {
    /// The cluster that wrote it. A restored cluster has another id, and deletes no object of the old one.
    pub cluster_id: u64,
    pub uuid: [u8; 16],
}

/// The copies that were made of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Copies {
    Members(BTreeSet<NodeId>),
    Bucket(Object),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quotas {
    pub file_bytes: u64,
    pub total_bytes: u64,
    pub files: u64,
    /// How long a file stays after its last use.
    pub keep_ms: u64,
}

impl Default for Quotas {
    fn default() -> Self {
        Self { file_bytes: 2 << 30, total_bytes: 20 << 30, files: 100_000, keep_ms: 7 * 86_400_000 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileCommand {
    /// Makes an entry. Refused unless the copies are on a majority of the voters, or in a bucket.
    Put {
        key: FileKey,
        size: u64,
        kind: Kind,
        copies: Copies,
    },
    /// Starts the time of an entry anew, in place of storing the same bytes again.
    Renew {
        key: FileKey,
        kind: Kind,
    },
    /// An output was downloaded whole, or the download of a checkpoint begins.
    Downloaded(FileKey),
    Remove(FileKey),
    /// Removes up to this many files whose time is over.
    Expire {
        most: u32,
    },
    /// Accepts the result that waits in [`Files::produced`]. With `copies`, its output gets an entry in the same step.
    AcceptOutput {
        job: JobId,
        attempt: u32,
        copies: Option<Copies>,
    },
    SetQuotas(Quotas),
    /// Removes spare files from the members, oldest first, because a disk lacks this many bytes.
    Evict {
        bytes: u64,
    },
    /// Gives up on an [`Unstored`] output.
    ForgetOutput(FileKey),
    /// Makes an entry for a checkpoint, and records it with its job.
    Save {
        save: Box<crate::jobs::checkpoints::Save>,
        copies: Copies,
    },
    /// An output was the answer to a request below `/v1`. Its client cannot ask for it there again, so it is spare at once.
    Delivered(FileKey),
    Checkpoint(Box<crate::jobs::checkpoints::SaveCommand>),
    LastSave(Box<(last_save::Offer, last_save::Step)>),
    /// The client of a run that has ended has fetched its files, or gives them up.
    ReleaseRun {
        job: JobId,
        release: Release,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FileError {
    #[error("there is no file {sha256} of {size} bytes")]
    Missing { sha256: Digest, size: u64 },
    #[error("there is no file {0}")]
    Unknown(Digest),
    #[error("file {0} is needed by an unfinished job or an unfetched run")]
    InUse(Digest),
    #[error("the file has {size} bytes, the limit is {limit}")]
    TooLarge { size: u64, limit: u64 },
    #[error("the store has no room for {size} more bytes: its limits are {bytes} bytes and {}", counted(.files, "file"))]
    Full { size: u64, bytes: u64, files: u64 },
    #[error("this client has its share of the store: {bytes} bytes in {}", counted(.files, "file"))]
    OwnerFull { bytes: u64, files: u64 },
    #[error("the voters have changed, and too few of them have the file")]
    TooFewCopies,
    #[error(
        "secrets are accepted only while the cluster is closed for unknown workers, or for trusted or named workers"
    )]
    SecretsInOpenCluster,
    #[error("the job's secrets were deleted when it ended: submit it again")]
    SecretsDeleted,
    #[error("the runs whose files you have not fetched {0}")]
    Unfetched(String),
}

impl FileError {
    pub fn code(&self) -> &'static str {
        match self {
            Self::Missing { .. } | Self::Unknown(_) | Self::SecretsDeleted => "unknown_file",
            Self::InUse(_) => "file_in_use",
            Self::TooLarge { .. } => "file_too_large",
            Self::Full { .. } | Self::OwnerFull { .. } => "files_full",
            Self::TooFewCopies => "files_unavailable",
            Self::SecretsInOpenCluster => "not_available",
            Self::Unfetched(_) => "unfetched_runs",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    pub files: u64,
    pub bytes: u64,
}

impl Usage {
    fn plus(self, size: u64) -> Self {
        Self { files: self.files + 1, bytes: self.bytes.saturating_add(size) }
    }

    fn minus(self, size: u64) -> Self {
        Self { files: self.files - 1, bytes: self.bytes.saturating_sub(size) }
    }
}

/// The usage of the whole store, and of each owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tally {
    all: Usage,
    owners: Map<Owner, Usage>,
}

impl Tally {
    fn of(&self, owner: Owner) -> Usage {
        self.owners.get(&owner).copied().unwrap_or_default()
    }

    fn change(&mut self, owner: Owner, size: u64, change: fn(Usage, u64) -> Usage) {
        self.all = change(self.all, size);
        match change(self.of(owner), size) {
            Usage { files: 0, .. } => self.owners.remove(&owner),
            left => self.owners.insert(owner, left),
        };
    }
}

/// How many entries were removed since feature level 4, by reason. Secrets are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals {
    pub expired: u64,
    pub evicted: u64,
    pub requested: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    pub(super) quotas: Quotas,
    pub(super) entries: Map<FileKey, File>,
    pub(super) produced: Map<(JobId, u32), Arc<Complete>>,
    /// The large output of each completed job that has children. It outlasts the job's move to the archive.
    pub(super) parent_outputs: Map<JobId, FileKey>,
    pub(super) unstored: Map<FileKey, Unstored>,
    pub(super) removals: Removals,
    pub(super) parts: Map<FileKey, Arc<[FileRef]>>,
    // The rest is computed from the above.
    wholes_by_part: Set<(FileKey, Digest)>,
    parents_by_output: Set<(FileKey, JobId)>,
    by_use: Set<(Timestamp, FileKey)>,
    spare: Set<(Timestamp, FileKey)>,
    secrets: Set<(Timestamp, FileKey)>,
    on_members: Set<(Digest, Owner)>,
    with_secrets: Tally,
    without_secrets: Tally,
}

impl Files {
    pub fn quotas(&self) -> Quotas {
        self.quotas
    }

    pub fn usage(&self) -> Usage {
        self.with_secrets.all
    }

    pub fn removals(&self) -> Removals {
        self.removals
    }

    pub fn usage_of(&self, owner: Owner) -> Usage {
        self.with_secrets.of(owner)
    }

    pub fn get(&self, key: &FileKey) -> Option<File> {
        self.entries.get(key).copied()
    }

    /// The entries after `cursor`, by owner and digest.
    pub fn after(&self, cursor: Option<FileKey>) -> impl Iterator<Item = (FileKey, File)> {
        self.entries.after(cursor).map(|(key, file)| (*key, *file))
    }

    /// Whether members must keep these bytes.
    pub fn is_on_members(&self, sha256: Digest) -> bool {
        let first = (sha256, Owner::SHARED);
        self.on_members.contains(&first)
            || self.on_members.keys_after(Some(first)).next().is_some_and(|(next, _)| *next == sha256)
    }

    /// The digests of the files that members keep, in order and without repeats.
    pub fn digests_on_members(&self) -> Vec<Digest> {
        let mut digests: Vec<Digest> = self.on_members.keys().map(|(sha256, _)| *sha256).collect();
        digests.dedup();
        digests
    }

    pub fn are_any_on_members(&self) -> bool {
        self.on_members.len() > 0
    }

    /// Results whose outputs are still on their workers only. Their attempts go on until the outputs are copied.
    pub fn produced(&self) -> impl Iterator<Item = &Arc<Complete>> {
        self.produced.iter().map(|(_, result)| result)
    }

    pub fn produced_by(&self, job: JobId, attempt: u32) -> Option<&Arc<Complete>> {
        self.produced.get(&(job, attempt))
    }

    /// Makes every file younger by this time, except secrets.
    pub(super) fn postpone_expiry(&mut self, by_ms: u64) {
        for (key, file) in self.entries.clone().iter().filter(|(_, file)| file.kind != Kind::Secrets) {
            self.insert(*key, File { used_at: file.used_at.after_ms(by_ms), ..*file });
        }
        for (key, output) in self.unstored.clone().iter() {
            self.unstored.insert(*key, Unstored { since: output.since.after_ms(by_ms), ..*output });
        }
    }

    pub(super) fn insert(&mut self, key: FileKey, file: File) {
        self.remove(&key);
        self.entries.insert(key, file);
        self.by_use.add((file.used_at, key));
        if file.is_spare || file.kind >= Kind::Checkpoint {
            self.spare.add((file.used_at, key));
        }
        if file.kind == Kind::Secrets {
            self.secrets.add((file.used_at, key));
        } else {
            self.without_secrets.change(key.owner, file.own_size(), Usage::plus);
        }
        if file.place == Place::Members {
            self.on_members.add((key.sha256, key.owner));
        }
        self.with_secrets.change(key.owner, file.own_size(), Usage::plus);
    }

    pub(super) fn remove(&mut self, key: &FileKey) {
        let Some(file) = self.entries.remove(key) else { return };
        for order in [&mut self.by_use, &mut self.spare, &mut self.secrets] {
            order.remove(&(file.used_at, *key));
        }
        self.on_members.remove(&(key.sha256, key.owner));
        self.with_secrets.change(key.owner, file.own_size(), Usage::minus);
        if file.kind != Kind::Secrets {
            self.without_secrets.change(key.owner, file.own_size(), Usage::minus);
        }
    }
}

/// Whether `holders` are more than half of `voters`.
pub fn is_majority(holders: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> bool {
    holders.intersection(voters).count() * 2 > voters.len()
}

impl Quotas {
    /// Below feature level 4 the share leaves out the new file, so that one owner can fill the store.
    fn admit(self, all: Usage, own: Usage, size: u64, level: u32) -> Result<(), FileError> {
        if all.bytes.saturating_add(size) > self.total_bytes || all.files >= self.files {
            return Err(FileError::Full { size, bytes: self.total_bytes, files: self.files });
        }
        let refusal = FileError::OwnerFull { bytes: own.bytes, files: own.files };
        let (all, own) = if level >= MARKET { (all.plus(size), own.plus(size)) } else { (all, own) };
        let is_fair = |own: u64, free: u64| own <= free.saturating_mul(SHARE);
        // A first file is no share of the number of files, or a store for one file would take none.
        let has_fair_number = is_fair(own.files, self.files - all.files) || own.files == 1;
        if is_fair(own.bytes, self.total_bytes - all.bytes) && has_fair_number { Ok(()) } else { Err(refusal) }
    }
}
