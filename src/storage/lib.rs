//! Durable key-value storage: sled, plus the guarantees that sled alone does not give.
//!
//! The store knows keys and values, not what they mean. One directory belongs to one process, one format version and
//! one owner (the node id); all are checked when it is opened.
//!
//! Durability: a write is readable when the call returns, but durable only when a [`Store::barrier`] that began after
//! it has completed. The `flush` of sled 0.34 calls `sync_file_range`, which survives `kill -9` but not power loss.
//! So a barrier is a flush, **then** `fdatasync` of the `db` file, shared by all waiting callers on one thread. A
//! failed barrier is final: all later barriers and writes fail with the same error. Reads continue. The node has to
//! stop.
//!
//! After a power loss, sled finds the end of its log only if its segments have become durable in order. A write that
//! begins a new segment waits for that (segments.rs). And sled starts in two steps, with a sync between them
//! (interrupted.rs).
//!
//! The directory contains:
//!
//! ```text
//! store.toml   format version, owner, incarnation (identity.rs)
//! mark         the last write that was acknowledged as durable (durable_mark.rs)
//! lock         held by the process that has the store open (open.rs)
//! ballast      disk space that is released when the disk is full (ballast.rs)
//! db/          sled
//! files/       files outside the trees, such as snapshots
//! ```
//!
//! Damage: every value has a checksum that is verified when it is read. Opening reads all values, and compares them
//! with what was written (checksum_seal.rs) and acknowledged (durable_mark.rs). It accepts what a crash may leave,
//! and refuses anything else. So opening takes time in proportion to the size of the trees.
//!
//! Deliberately absent: `flush_async` (it deadlocks), transactions across trees (order the writes instead, all trees
//! share one log), and repair: damaged data is refused, and replaced by a copy from another node.

mod ballast;
mod checksum_seal;
mod dirs;
mod durable_mark;
mod identity;
mod interrupted;
mod open;
mod segments;
mod sync;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tree;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

pub use self::open::{OpenOptions, check_key, is_opening};
pub use self::tree::{Batch, KEY_MAX, Pair, Range, Tree, VALUE_MAX};
use ciro_domain::NodeId;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Refused(String),
    #[error("{action} in {path}", path = .path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<std::io::Error>,
    },
    #[error("the disk under {path} is full: make room there", path = .0.display())]
    Full(PathBuf),
    #[error("stored data is damaged: {0}. {WAY_OUT}")]
    Damaged(String),
}

/// What to do when data is lost. The rest of it, or an older copy, lacks votes and entries that other nodes rely on.
pub const WAY_OUT: &str = "Do not start this node with the remaining data or an older copy; the cluster continues \
     without it. To recover, run `ciro-coordinator cluster remove` with this node's id and \
     `ciro-coordinator cluster invite` on another node. Here, move the whole data directory away, including node.key, \
     and start with `--join`: the node returns with a new identity and fetches everything from the others";

impl Error {
    /// Data that is no longer usable. `what` names the file and the damage.
    pub fn damaged(what: String) -> Self {
        Self::Damaged(what)
    }

    /// The error of `action` in `path`; a full disk gets its own variant.
    fn io(action: &'static str, path: &Path, source: std::io::Error) -> Self {
        use std::io::ErrorKind;
        match source.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::Full(path.to_owned()),
            _ => Self::Io { action, path: path.to_owned(), source: Arc::new(source) },
        }
    }

    fn sled(action: &'static str, path: &Path, source: sled::Error) -> Self {
        use std::io::ErrorKind;
        match source {
            // The file is truncated, or has content that sled never wrote: this is damage, not a failing disk.
            sled::Error::Io(source) if matches!(source.kind(), ErrorKind::UnexpectedEof | ErrorKind::InvalidData) => {
                Self::Damaged(format!("{action} in {}: {source}", path.display()))
            }
            sled::Error::Io(source) => Self::io(action, path, source),
            sled::Error::CollectionNotFound(_) => Self::Refused(format!("{action}: the tree was dropped")),
            sled::Error::Unsupported(detail) => Self::Refused(format!("{action}: {detail}")),
            sled::Error::ReportableBug(detail) => Self::Damaged(format!("{action}: {detail}")),
            sled::Error::Corruption { at, .. } => Self::Damaged(format!("{action}: bad bytes at {at:?}")),
        }
    }
}

/// An open store. Cheap to clone; closed when the last clone and its last [`Tree`] are dropped.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    dir: PathBuf,
    files: PathBuf,
    incarnation: u128,
    trees: Mutex<BTreeMap<String, Arc<tree::Shared>>>,
    /// Dropped before `db` and `_lock`, so that its thread ends before sled is closed and the lock released.
    sync: sync::Thread,
    ledger: checksum_seal::ChecksumLedger,
    db: sled::Db,
    _lock: Arc<open::Lock>,
}

impl Store {
    /// Opens or creates the store in `dir` for `owner`, with a ballast of 16 MiB. Blocking.
    ///
    /// Refuses a directory that belongs to another node, has a newer format, is in use by another process, or is
    /// damaged. The error says what to do.
    pub fn open(dir: &Path, owner: NodeId) -> Result<Self, Error> {
        OpenOptions::new().ballast_bytes(open::BALLAST_SMALL).open(dir, owner)
    }

    /// A random number from the creation of the directory. It distinguishes stores of the same node id.
    pub fn incarnation(&self) -> u128 {
        self.inner.incarnation
    }

    /// Opens or creates a tree.
    pub fn tree(&self, name: &str) -> Result<Tree, Error> {
        let mut trees = self.inner.trees();
        let sled = self.inner.db.open_tree(name).map_err(|e| self.inner.fail("open tree", e))?;
        let shared = match trees.get(name) {
            Some(shared) => Arc::clone(shared),
            None => Arc::default(),
        };
        trees.insert(name.to_owned(), Arc::clone(&shared));
        Ok(Tree::new(sled, shared, Arc::clone(&self.inner)))
    }

    /// Removes a tree with its content. It is no error if the tree does not exist. Existing handles to it fail from
    /// then on.
    pub fn drop_tree(&self, name: &str) -> Result<(), Error> {
        self.inner.check()?;
        let mut trees = self.inner.trees();
        let gone = self.inner.db.open_tree(name).map_err(|e| self.inner.fail("open tree", e))?;
        let mut turn = self.inner.turn()?;
        turn.remove(tree::Scan::new(&gone, &self.inner.dir).sum()?);
        turn.seal(&self.inner, || self.inner.db.drop_tree(name).map(drop))?;
        trees.remove(name);
        Ok(())
    }

    /// The names of the trees that exist, in order.
    pub fn tree_names(&self) -> Vec<String> {
        let default = self.inner.db.name();
        let names =
            self.inner.db.tree_names().into_iter().filter(|name| *name != default && !checksum_seal::is_seal(name));
        let mut names: Vec<String> = names.map(|name| String::from_utf8_lossy(&name).into_owned()).collect();
        names.sort_unstable();
        names
    }

    /// Completes when everything written before this call is durable.
    ///
    /// May be dropped; the sync happens nevertheless.
    pub async fn barrier(&self) -> Result<(), Error> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        self.on_durable(move |result| {
            let _ = tx.send(result); // the waiter may have gone
        });
        rx.await.unwrap_or_else(|_| Err(sync::ended(&self.inner.dir)))
    }

    /// Completes when the next write need not wait for the disk. Without this call, a write that has to wait blocks its
    /// thread, see [`segments`].
    pub async fn ready_to_write(&self) -> Result<(), Error> {
        let entered = segments::of(segments::written(&self.inner.db)) > segments::of(self.inner.sync.durable());
        if entered { self.barrier().await } else { Ok(()) }
    }

    /// Like [`Self::barrier`], but calls `done` on the storage thread. Callbacks run in order.
    ///
    /// `done` must be short and must not wait for this store. With 16,384 callbacks waiting, the call blocks.
    pub fn on_durable(&self, done: impl FnOnce(Result<(), Error>) + Send + 'static) {
        self.inner.sync.submit(Box::new(done));
    }

    /// Completes with the first fatal error, at once if there was one.
    pub async fn failed(&self) -> Error {
        let failure = Arc::clone(self.inner.sync.failure());
        failure.wait().await
    }

    /// Bytes that this process may still write to the disk. The ballast counts as used.
    pub fn free_bytes(&self) -> Result<u64, Error> {
        dirs::free_bytes(&self.inner.dir)
    }

    /// Bytes used on disk by the trees and by [`Self::file_dir`], without the ballast. Blocking: reads the size of
    /// every file.
    pub fn used_bytes(&self) -> u64 {
        dirs::used_bytes(&self.inner.dir.join(dirs::DB)) + dirs::used_bytes(&self.inner.files)
    }

    /// Number and duration of recent barriers.
    pub fn sync_stats(&self) -> SyncStats {
        self.inner.sync.stats()
    }

    /// Like [`Self::sync_stats`], for syncs that ended after `begin`, and for one that has been running since before
    /// it.
    pub fn sync_stats_since(&self, begin: Instant) -> SyncStats {
        self.inner.sync.stats_since(begin)
    }

    /// The directory for files outside the trees, such as snapshots.
    pub fn file_dir(&self) -> &Path {
        &self.inner.files
    }
}

impl Inner {
    fn trees(&self) -> MutexGuard<'_, BTreeMap<String, Arc<tree::Shared>>> {
        self.trees.lock()
    }

    /// The fatal error of this store, if there was one.
    fn check(&self) -> Result<(), Error> {
        self.sync.failure().get().map_or(Ok(()), Err)
    }

    /// Excludes other writers until the guard is dropped.
    fn turn(&self) -> Result<checksum_seal::WriteGuard<'_>, Error> {
        let turn = self.ledger.turn();
        self.reach_segment()?;
        Ok(turn)
    }

    /// Waits until the header of the log's current segment is durable, see [`segments`]. Only for the one writer.
    fn reach_segment(&self) -> Result<(), Error> {
        loop {
            let current = segments::current(&self.db).map_err(|e| self.fail("write", e))?;
            let ahead = current - segments::of(self.sync.durable());
            if ahead <= 0 {
                return Ok(());
            }
            self.sync.wait()?;
            if ahead > 1 {
                segments::fill(&self.db).map_err(|e| self.fail("write", e))?;
            }
        }
    }

    /// Converts the error of a write. Errors of the disk are final.
    fn fail(&self, action: &'static str, source: sled::Error) -> Error {
        let error = Error::sled(action, &self.dir, source);
        match error {
            Error::Refused(_) => error,
            fatal => self.sync.failure().set(fatal),
        }
    }
}

/// Durations of the last syncs, of which 1,024 are stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncStats {
    /// Number of syncs since the store was opened, or in the selected period; one sync may serve many barriers.
    pub barriers: u64,
    pub p50_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}
