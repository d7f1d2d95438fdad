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
//! * Files leave [`Options::min_free_bytes`] of their disk free.

mod bucket;
mod copies;
mod disk;
mod leader_duties;
mod outputs;
mod read;
mod repair;
mod requests;
#[cfg(test)]
mod sim;
mod store;
mod uploads;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::files::{FileError, Quotas};
use ciro_domain::{Command, Digest, Rejection};
use ciro_mesh as mesh;
use parking_lot::Mutex;

pub use bucket::Options as BucketOptions;
pub use read::Parts;
pub use uploads::Upload;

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
    /// Files that this node should have, and has failed to copy so far.
    pub missing: u64,
    /// Files that no member has any more, or that the bucket has lost.
    pub lost: u64,
    /// On the leader: outputs of settled jobs that wait for room.
    pub outputs_without_room: u64,
    /// Why the last request to the bucket failed.
    pub bucket_error: Option<String>,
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
    downloads: copies::Downloads,
    repair: repair::Progress,
    /// The outputs of [`View::outputs_without_room`].
    without_room: Mutex<std::collections::BTreeSet<(ciro_domain::JobId, u32)>>,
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
/// The directory can not be used, or the bucket's address is not valid.
pub fn open(options: Options) -> std::io::Result<Opened> {
    let bucket = options.bucket.as_ref().map(bucket::Bucket::new).transpose()?;
    Ok(Opened { disk: disk::Disk::open(&options)?, bucket, options })
}

impl Opened {
    pub fn start(self, client: consensus::Handle, mesh: mesh::Handle, tasks: &Tasks) -> Files {
        let Self { options, disk, bucket } = self;
        let (uploads, downloads, repair, without_room) = Default::default();
        let shared = Shared {
            client,
            mesh,
            tasks: tasks.clone(),
            options,
            disk,
            bucket,
            uploads,
            downloads,
            repair,
            without_room,
        };
        let files = Files(Arc::new(shared));
        tasks.spawn_until_stopped("files-copy", files.clone().copy_missing());
        tasks.spawn_until_stopped("files-delete", files.clone().delete_unnamed());
        tasks.spawn_until_stopped("files-verify", files.clone().verify_copies());
        files
    }
}

impl Files {
    pub fn view(&self) -> View {
        let (missing, lost) = self.0.repair.counts();
        let outputs_without_room = self.0.without_room.lock().len() as u64;
        View {
            missing,
            lost,
            outputs_without_room,
            bucket_error: self.0.bucket.as_ref().and_then(bucket::Bucket::error),
        }
    }

    async fn commit(&self, command: impl Into<Command>) -> Result<(), Error> {
        let (_, reply) = self.0.client.submit(command.into(), LOG_LIMIT).await?;
        reply.map(drop).map_err(Error::Refused)
    }
}
