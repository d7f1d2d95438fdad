//! The replicated state in memory, and how it follows the log.
//!
//! Each entry changes [`State`] under a lock that is held for that entry only. A snapshot clones the state (its
//! records are shared) and writes the clone on a low-priority thread, so `apply` never waits for it. Segments that
//! `apply` seals go to the archive; `apply` waits for the archive only when the disk is far behind. A snapshot is
//! written after all segments that it names are on disk. After a restart the newest snapshot is loaded and the log is
//! replayed from there.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::metrics;
use ciro_domain::apply::Position;
use ciro_domain::command::Reply;
use ciro_domain::{State, Timestamp};
use ciro_storage::Store;
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::archive::{self, Archive};
use super::codec::way_out;
use super::snapshot::{self, Directory, Snapshot};
use super::trackers::snapshots::Snapshots;
use super::trackers::state_hashes::{HashHistory, Hashes};
use super::types::{Entry, LogId, Membership, SnapshotMeta, TypeConfig};

/// Raft with this state machine.
pub(super) type Node = openraft::Raft<TypeConfig, Machine>;

/// Disk space that must stay free while a snapshot is written.
const SNAPSHOT_ROOM: u64 = 64 << 20;

/// The applied state, for readers outside Raft. Cheap to clone.
#[derive(Clone)]
pub(super) struct AppliedState {
    shared: Arc<Shared>,
}

struct Shared {
    state: RwLock<State>,
    /// The last frozen view, reused while it is still held and nothing new was applied.
    view: Mutex<Weak<State>>,
    marks: HashHistory,
    index: watch::Sender<u64>,
    /// The state's clock and [`State::has_attempts`], outside of its lock, because callers may hold that lock.
    now: AtomicU64,
    has_attempts: AtomicBool,
}

impl AppliedState {
    fn new(state: State) -> Self {
        let index = watch::Sender::new(state.applied());
        let now = state.now().0.into();
        let has_attempts = state.has_attempts().into();
        let (view, marks) = (Mutex::default(), HashHistory::default());
        Self { shared: Arc::new(Shared { state: RwLock::new(state), view, marks, index, now, has_attempts }) }
    }

    pub fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(&self.shared.state.read())
    }

    pub fn view(&self) -> Arc<State> {
        let mut cached = self.shared.view.lock();
        let index = self.read(State::applied);
        match cached.upgrade() {
            Some(view) if view.applied() == index => view,
            _ => {
                let view = Arc::new(self.read(State::clone));
                *cached = Arc::downgrade(&view);
                view
            }
        }
    }

    /// The applied index, for waiting on changes.
    pub fn index(&self) -> watch::Receiver<u64> {
        self.shared.index.subscribe()
    }

    /// The state's clock.
    pub fn now(&self) -> Timestamp {
        Timestamp(self.shared.now.load(Ordering::Acquire))
    }

    pub fn has_attempts(&self) -> bool {
        self.shared.has_attempts.load(Ordering::Acquire)
    }

    /// The state hashes at the last marks, for comparison with other members.
    pub fn hashes(&self) -> Hashes {
        self.shared.marks.all()
    }

    /// Changes the state without a log entry, as faulty memory does.
    #[cfg(test)]
    pub fn falsify(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.shared.state.write());
    }

    fn change<R>(&self, index: u64, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.shared.state.write();
        let result = change(&mut state);
        self.shared.marks.pass(index, state.hash());
        self.shared.now.store(state.now().0, Ordering::Release);
        self.shared.has_attempts.store(state.has_attempts(), Ordering::Release);
        drop(state);
        self.shared.index.send_replace(index);
        result
    }
}

/// Rejects a state of a feature level that this build does not know: it would be misread.
fn check_level(state: &State, newest: u32) -> io::Result<()> {
    if state.level() <= newest {
        return Ok(());
    }
    let what = format!("the cluster is at feature level {}; {}", state.level(), way_out(newest));
    Err(io::Error::new(io::ErrorKind::Unsupported, what))
}

/// Makes appends and truncations durable before a snapshot replaces log entries. If entries of an older leader
/// reappeared behind such a snapshot, the node could not start again.
async fn sync_log(store: &Store) -> io::Result<()> {
    store.barrier().await.map_err(io::Error::other)
}

/// The state machine that Raft drives.
pub(super) struct Machine {
    applied: AppliedState,
    last: Option<LogId>,
    membership: Membership,
    directory: Directory,
    archive: Archive,
    /// Number of snapshots that are being written.
    checkpoints: Arc<AtomicU64>,
    store: Store,
    /// The highest feature level that this node supports.
    newest_level: u32,
    /// Records whether snapshots can be written.
    noted: Arc<Snapshots>,
    tasks: Tasks,
}

impl Machine {
    /// Loads the newest snapshot. Blocking.
    pub fn open(
        directory: Directory,
        store: &Store,
        newest_level: u32,
        noted: Arc<Snapshots>,
        tasks: &Tasks,
    ) -> io::Result<Self> {
        let (meta, state) = directory.load_newest()?.unwrap_or_default();
        check_level(&state, newest_level)?;
        let archive = Archive::open(store.file_dir().join(archive::DIR))?;
        archive.follow(&state);
        Ok(Self {
            newest_level,
            applied: AppliedState::new(state),
            last: meta.last_log_id,
            membership: meta.last_membership,
            directory,
            archive,
            checkpoints: Arc::default(),
            store: store.clone(),
            noted,
            tasks: tasks.clone(),
        })
    }

    /// The last applied entry.
    pub fn last(&self) -> Option<LogId> {
        self.last
    }

    pub fn applied(&self) -> AppliedState {
        self.applied.clone()
    }

    pub fn archive(&self) -> Archive {
        self.archive.clone()
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether nothing was ever applied.
    pub fn is_blank(&self) -> bool {
        self.last.is_none()
    }

    /// Whether the disk has room for a snapshot of twice the last one's size.
    fn has_room(&self) -> io::Result<bool> {
        let wanted = self.directory.newest_len()?.saturating_mul(2).saturating_add(SNAPSHOT_ROOM);
        Ok(self.store.free_bytes().map_err(io::Error::other)? >= wanted)
    }

    /// `begun`: when the state machine turned to this entry.
    pub fn apply_one(&mut self, entry: Entry, begun: Instant) -> io::Result<Vec<Reply>> {
        let position = Position { index: entry.log_id.index, term: entry.log_id.leader_id.term };
        let replies = match entry.payload {
            EntryPayload::Normal(proposal) => {
                let record = proposal.record(self.newest_level)?;
                let archive = &self.archive;
                let replies = self.applied.change(position.index, |state| {
                    let replies = state.apply(position, &record);
                    archive.queue_segments(state);
                    replies
                });
                let beside_checkpoint = self.checkpoints.load(Ordering::Relaxed) > 0;
                metrics::apply_took(begun.elapsed(), record.commands.len(), beside_checkpoint);
                self.applied.read(|state| check_level(state, self.newest_level))?;
                replies
            }
            EntryPayload::Blank => {
                self.applied.change(position.index, |state| state.skip(position));
                Vec::new()
            }
            EntryPayload::Membership(membership) => {
                let nodes = membership.nodes().map(|(node, address)| (*node, address.clone())).collect();
                let configs = membership.get_joint_config().clone();
                self.membership = Membership::new(Some(entry.log_id), membership);
                self.applied.change(position.index, |state| state.set_raft_members(position, &configs, &nodes));
                Vec::new()
            }
        };
        self.last = Some(entry.log_id);
        Ok(replies)
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = snapshot::File;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let begun = clock::instant();
            self.archive.write_excess(&self.tasks).await?;
            let replies = self.apply_one(entry, begun)?;
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }

    /// A snapshot that fills the disk would stop the node, again after every restart. Without room it is postponed
    /// and requested again, see [`super::leadership`].
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        match self.has_room() {
            Ok(false) if !force => {
                self.noted.mark_failed("not enough disk space for a snapshot");
                tracing::warn!("snapshot postponed: not enough disk space; the log grows until there is enough");
                return None;
            }
            Err(error) => tracing::warn!(%error, "cannot check the disk space for a snapshot"),
            Ok(_) => {}
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let begun = clock::instant();
        let state = Some(self.applied.view());
        metrics::checkpoint_froze(begun.elapsed());
        Builder {
            meta: SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() },
            state,
            directory: self.directory.clone(),
            archive: self.archive.clone(),
            checkpoints: self.checkpoints.clone(),
            store: self.store.clone(),
            noted: self.noted.clone(),
            tasks: self.tasks.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: snapshot::File) -> io::Result<()> {
        sync_log(&self.store).await?;
        let directory = self.directory.clone();
        let (wanted, newest, archive) = (meta.clone(), self.newest_level, self.archive.clone());
        let load = move || {
            let (found, state) = snapshot::load(&file.path)?;
            check_level(&state, newest)?;
            if found != wanted {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot is not the announced one"));
            }
            // The snapshot names segments that the log has sealed here, and the log will be purged.
            archive.flush()?;
            directory.keep(file, &wanted)?;
            archive.follow(&state);
            archive.snapshotted(state.archive().dropped());
            Ok(state)
        };
        let state = self.tasks.spawn_blocking(load).await.map_err(io::Error::other)??;
        self.noted.mark_written();
        let index = meta.last_log_id.map_or(0, |id| id.index);
        self.applied.shared.marks.forget();
        let old = self.applied.change(index, |current| std::mem::replace(current, state));
        // Freeing a large state takes long: not under the lock, and not on an async thread.
        self.tasks.spawn_blocking(move || drop(old));
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        tracing::info!(index, "snapshot installed");
        Ok(())
    }

    /// Raft stops a leader that has no snapshot for a slow member. While a damaged snapshot is being replaced, Raft
    /// gets an older one or an empty one, and neither is sent: see [`snapshot::streaming`].
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let newest = self.directory.newest().unwrap_or_else(|error| {
            self.noted.mark_damaged(clock::instant(), &error);
            None
        });
        let awaited = || self.noted.damaged().map(|_| Default::default());
        Ok(newest.or_else(awaited).map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// A frozen state that is to be written to a file.
pub(super) struct Builder {
    meta: SnapshotMeta,
    /// `None` once it is written.
    state: Option<Arc<State>>,
    directory: Directory,
    archive: Archive,
    checkpoints: Arc<AtomicU64>,
    store: Store,
    noted: Arc<Snapshots>,
    tasks: Tasks,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = snapshot::File;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let begun = clock::instant();
        sync_log(&self.store).await?;
        // Freeing a large state takes long: the thread that writes it does that, not the one that drops this builder.
        let state = self.state.take().ok_or_else(|| io::Error::other("a builder writes one snapshot"))?;
        let (directory, meta) = (self.directory.clone(), self.meta.clone());
        let (running, dropped) = (self.checkpoints.clone(), state.archive().dropped());
        let write = move || {
            running.fetch_add(1, Ordering::Relaxed);
            let written = directory.write(&meta, &state);
            drop(state);
            running.fetch_sub(1, Ordering::Relaxed);
            written
        };
        // Only the part that takes no lock runs at low priority: `apply` needs the archive's locks.
        let archive = self.archive.clone();
        self.tasks.spawn_blocking(move || archive.flush()).await.map_err(io::Error::other)??;
        let snapshot = Tasks::background("snapshot", write)?.await.map_err(io::Error::other)??;
        let archive = self.archive.clone();
        self.tasks.spawn_blocking(move || archive.snapshotted(dropped)).await.map_err(io::Error::other)?;
        self.noted.mark_written();
        let index = self.meta.last_log_id.map_or(0, |id| id.index);
        tracing::info!(index, took_ms = begun.elapsed().as_millis(), "snapshot written");
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}
