//! The bytes of stored files: uploads, large outputs and secrets. [`ciro_domain::files`] has their list.
//!
//! Every member keeps every file, so there is no placement and no rebalancing. With a bucket, the bytes are there
//! instead, and a node has them only on their way.
//!
//! Invariants
//!
//! * A file gets its entry only when a majority of the voters, or the bucket, has its bytes on disk.
//! * A node that confirms a copy keeps it for [`Options::copy_grace`], in which the entry is made. After that it deletes
//!   the copy only if a current state does not name it.
//! * Damage deletes nothing. A copy is replaced only by a whole one.
//! * Nothing is deleted in a directory that may be another cluster's.
//! * Files leave [`Options::min_free_bytes`] of their disk free.

mod bucket;
mod census;
mod checkpoints;
mod copies;
mod copy_order;
mod directory;
mod disk;
mod download;
mod inventory;
mod last_saves;
mod leader_duties;
mod outputs;
mod quotas;
mod read;
mod relay;

mod repair;
mod requests;
mod room;
mod senders;
#[cfg(test)]
mod sim;
mod store;
mod unstored;
mod uploads;
mod verify;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::files::{FileError, Object, Quotas, Usage};
use ciro_domain::membership::DesiredRole;
use ciro_domain::{Command, Digest, Rejection};
use ciro_mesh as mesh;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use bucket::Options as BucketOptions;
pub use directory::{Directory, Start};
pub use read::Parts;
pub use relay::Upload;
pub use verify::CopyState;

const THIS_NODE: &str = "this node";

/// Time limit for a commit or a linearizable read.
const LOG_LIMIT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct Options {
    pub directory: PathBuf,
    /// Those of the leader count. `total_bytes` 0: the default, but at most a quarter of the volume.
    pub quotas: Quotas,
    pub min_free_bytes: u64,
    /// How long a copy stays without an entry.
    pub copy_grace: Duration,
    pub bucket: Option<BucketOptions>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(Rejection),
    #[error("the received bytes have the digest {0}")]
    Digest(Digest),
    #[error("this node has the first {0} bytes of the file")]
    Offset(u64),
    #[error("too many uploads are under way on this node")]
    Busy,
    #[error("the disk of {0} has no room for the file")]
    NoRoom(&'static str),
    #[error("the disk of {0} has failed")]
    DiskFailed(&'static str),
    /// A failure that may be over at a later try.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0} has lost the file")]
    Lost(&'static str),
}

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        Self::Refused(error.into())
    }
}

impl From<consensus::Error> for Error {
    fn from(error: consensus::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// What this node knows about its files.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Files that this node should have, and may still copy. Those of an upload under way do not count.
    pub missing: Usage,
    /// Files that no member has any more, or that the bucket has lost.
    pub lost: u64,
    /// Whether this node has files to compare with the list, and has not done so since its start.
    pub is_unchecked: bool,
    /// The leader's last count of the files with fewer copies than a majority of the voters.
    pub below_majority: u64,
    /// On the leader: outputs of settled jobs that wait for room.
    pub outputs_without_room: u64,
    /// Outputs of completed jobs that only their workers have.
    pub unstored_outputs: u64,
    /// Why the last write to this node's disk failed.
    pub disk_error: Option<String>,
    /// Why the last request to the bucket failed.
    pub bucket_error: Option<String>,
    /// A limit that this node has configured differently from the one in force.
    pub differing_limit: Option<String>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Files(Arc<Shared>);

struct Shared {
    client: consensus::Handle,
    mesh: mesh::Handle,
    tasks: Tasks,
    options: Options,
    disk: disk::Disk,
    bucket: Option<bucket::Bucket>,
    uploads: uploads::Uploads,
    saves: checkpoints::Saves,
    downloads: download::Downloads,
    uplink: Mutex<copy_order::Uplink>,
    /// When this node last sent a part of a file, or told a worker that its uplink is free.
    sent_at: Mutex<Option<std::time::Instant>>,
    repair: repair::Progress,
    inventory: Mutex<inventory::Inventory>,
    lost_objects: Mutex<BTreeSet<Object>>,
    /// The outputs of [`View::outputs_without_room`].
    without_room: Mutex<BTreeSet<(ciro_domain::JobId, u32)>>,
    /// Since when this node cannot store outputs.
    problem_since: Mutex<Option<Instant>>,
    is_directory_own: AtomicBool,
    /// Why the directory is another cluster's.
    refusal: watch::Sender<Option<String>>,
    // One task at a time does each of these.
    comparing: tokio::sync::Mutex<()>,
    examining: tokio::sync::Mutex<()>,
    making_room: tokio::sync::Mutex<()>,
}

/// The directory and the bucket, before the node takes part in its cluster.
pub struct Opened {
    options: Options,
    disk: disk::Disk,
    bucket: Option<bucket::Bucket>,
}

/// Blocking.
///
/// # Errors
///
/// The directory can not be used or is not this node's, or the bucket's address is not valid.
pub fn open(options: Options, start: Start) -> std::io::Result<Opened> {
    let bucket = options.bucket.as_ref().map(bucket::Bucket::new).transpose()?;
    let disk = disk::Disk::open(&options)?;
    disk.directory.begin(start, disk.blobs.digests().len())?;
    Ok(Opened { options, disk, bucket })
}

impl Opened {
    pub fn start(self, client: consensus::Handle, mesh: mesh::Handle, tasks: &Tasks) -> Files {
        let Self { options, disk, bucket } = self;
        let found = disk.blobs.digests();
        let files = Files(Arc::new(Shared {
            client,
            mesh,
            tasks: tasks.clone(),
            options,
            inventory: Mutex::new(inventory::Inventory::new(disk.directory.lacks_first_copies())),
            disk,
            bucket,
            uploads: Default::default(),
            saves: Default::default(),
            downloads: Default::default(),
            uplink: Mutex::new(copy_order::Uplink::new(clock::instant())),
            sent_at: Mutex::default(),
            repair: Default::default(),
            lost_objects: Default::default(),
            without_room: Default::default(),
            problem_since: Default::default(),
            is_directory_own: Default::default(),
            refusal: Default::default(),
            comparing: Default::default(),
            examining: Default::default(),
            making_room: Default::default(),
        }));
        tasks.spawn_until_stopped("files-start", files.clone().take_stock(found));
        tasks.spawn_until_stopped("files-copy", files.clone().copy_missing());
        tasks.spawn_until_stopped("files-delete", files.clone().delete_unnamed());
        tasks.spawn_until_stopped("files-verify", files.clone().verify_copies());
        tasks.spawn_until_stopped("files-bucket", files.clone().watch_bucket());

        tasks.spawn_until_stopped("files-disk", files.clone().watch_disk());
        files
    }
}

impl Files {
    pub fn view(&self) -> View {
        let (has_files, unstored) =
            self.0.client.read(|state| (state.files().are_any_on_members(), state.files().unstored_count()));
        let (missing, lost, is_current) = {
            let inventory = self.0.inventory.lock();
            (
                inventory.missing(|sha256| !self.0.downloads.is_of_upload(sha256)),
                inventory.lost_count(),
                inventory.is_current(),
            )
        };
        View {
            missing,
            lost: lost + self.0.lost_objects.lock().len() as u64,
            is_unchecked: has_files && !is_current,
            below_majority: if has_files { self.0.client.scarce_files().below_majority } else { 0 },
            outputs_without_room: self.0.without_room.lock().len() as u64,
            unstored_outputs: unstored as u64,
            disk_error: self.0.disk.failure(),
            bucket_error: self.0.bucket.as_ref().and_then(bucket::Bucket::error),
            differing_limit: self.differing_limit(),
        }
    }

    /// Whether this node is a new voter that still copies the files that it found, and makes progress.
    pub fn makes_first_copies(&self) -> bool {
        let own = self.0.mesh.id();
        let is_learner = self
            .0
            .client
            .read(|state| state.members().known(own).is_some_and(|it| it.desired_role == DesiredRole::Learner));
        self.0.inventory.lock().makes_first_copies(clock::instant()) && !is_learner
    }

    /// Completes if the directory turns out to be another cluster's, with the reason. The node must stop then.
    pub async fn refused(&self) -> std::io::Error {
        let mut refusal = self.0.refusal.subscribe();
        let why = refusal.wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        std::io::Error::other(why.unwrap_or_default())
    }

    async fn commit(&self, command: impl Into<Command>) -> Result<(), Error> {
        let (_, reply) = self.0.client.submit(command.into(), LOG_LIMIT).await?;
        reply.map(drop).map_err(Error::Refused)
    }
}
