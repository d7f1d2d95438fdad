//! The disk of a simulated node, and the state that follows the log.
//!
//! Only synced data survives a crash. Apart from that, it implements the contract of `consensus::log_store` and
//! `consensus::state_machine` in memory.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_domain::State;
use ciro_domain::apply::Position;
use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::command::Reply;
use futures::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use openraft::{AsyncRuntime as _, EntryPayload, Instant as _};
use parking_lot::Mutex;

use super::runtime::{Instant, Runtime};
use super::{Incarnation, Simulated};
use crate::types::{Entry, LogId, Membership, SnapshotMeta, Vote};

type Snapshot = openraft::alias::SnapshotOf<Simulated, Bytes>;

#[derive(Clone, Default)]
struct Pages {
    vote: Option<Vote>,
    log: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    snapshot: Option<Snapshot>,
}

/// Written data, and the part of it that was synced.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<(Pages, Pages)>>);

impl Disk {
    /// The disk after a crash. Tasks of the crashed process keep the old copy, which nobody else sees.
    pub fn survivor(&self) -> Self {
        let (_, synced) = &*self.0.lock();
        Self(Arc::new(Mutex::new((synced.clone(), synced.clone()))))
    }

    fn with<T>(&self, look: impl FnOnce(&mut Pages) -> T) -> T {
        look(&mut self.0.lock().0)
    }

    /// Makes all data durable that was written before the end of this call, which takes `time`.
    async fn sync(&self, time: Duration) {
        Runtime::sleep(time).await;
        let (written, synced) = &mut *self.0.lock();
        synced.clone_from(written);
    }
}

/// The disk as Raft's log store.
#[derive(Clone)]
pub struct Log {
    pub disk: Disk,
    pub incarnation: Incarnation,
}

impl Log {
    fn with<T>(&self, look: impl FnOnce(&mut Pages) -> T) -> T {
        self.disk.with(look)
    }

    async fn sync(&self) {
        self.disk.sync(self.incarnation.world.with(|it| it.sync)).await;
    }
}

impl RaftLogReader<Simulated> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.with(|pages| pages.log.range(range).map(|(_, entry)| entry.clone()).collect()))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.with(|pages| pages.vote))
    }
}

impl RaftLogStorage<Simulated> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Simulated>> {
        Ok(self.with(|pages| {
            let last = pages.log.last_key_value().map(|(_, entry)| entry.log_id);
            LogState { last_purged_log_id: pages.purged, last_log_id: last.or(pages.purged) }
        }))
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if !vote.committed {
            self.incarnation.vote(|voter| voter.ballots.begin(Instant::now()));
        }
        self.with(|pages| pages.vote = Some(*vote));
        self.sync().await;
        self.incarnation.vote(|voter| {
            voter.ballots.end(Instant::now());
        });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.with(|pages| pages.committed = committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.with(|pages| pages.committed))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Simulated>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.with(|pages| pages.log.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))));
        let log = self.clone();
        Runtime::spawn(async move {
            log.sync().await;
            callback.io_completed(Ok(()));
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.with(|pages| drop(pages.log.split_off(&last.map_or(0, |id| id.index + 1))));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.with(|pages| {
            pages.purged = Some(upto);
            pages.log = pages.log.split_off(&(upto.index + 1));
        });
        Ok(())
    }
}

pub struct Machine {
    disk: Disk,
    incarnation: Incarnation,
    pub state: State,
    last: Option<LogId>,
    membership: Membership,
}

impl Machine {
    pub fn open(disk: Disk, incarnation: Incarnation) -> Self {
        let snapshot = disk.with(|pages| pages.snapshot.clone());
        let mut machine =
            Self { disk, incarnation, state: State::default(), last: None, membership: Membership::default() };
        snapshot.iter().for_each(|snapshot| machine.load(&snapshot.meta, &snapshot.snapshot));
        machine
    }

    fn load(&mut self, meta: &SnapshotMeta, bytes: &Bytes) {
        self.state = State::read_from(&mut &**bytes).unwrap();
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.incarnation.applied(&self.state);
    }

    fn follow(&mut self, entry: Entry) -> io::Result<Vec<Reply>> {
        let position = Position { index: entry.log_id.index, term: entry.log_id.leader_id.term };
        let mut replies = Vec::new();
        match entry.payload {
            EntryPayload::Blank => self.state.skip(position),
            EntryPayload::Normal(proposal) => replies = self.state.apply(position, &proposal.record(NEWEST)?),
            EntryPayload::Membership(membership) => {
                let nodes = membership.nodes().map(|(node, address)| (*node, address.clone())).collect();
                self.state.set_raft_members(position, membership.get_joint_config(), &nodes);
                self.membership = Membership::new(Some(entry.log_id), membership);
            }
        }
        self.last = Some(entry.log_id);
        self.incarnation.applied(&self.state);
        Ok(replies)
    }
}

impl RaftStateMachine<Simulated> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Simulated>>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let replies = self.follow(entry)?;
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let mut bytes = Vec::new();
        self.state.write_to(&mut bytes).unwrap();
        let meta = SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() };
        Builder {
            disk: Log { disk: self.disk.clone(), incarnation: self.incarnation.clone() },
            snapshot: Snapshot { meta, snapshot: bytes.into() },
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        self.load(meta, &snapshot);
        self.disk.with(|pages| pages.snapshot = Some(Snapshot { meta: meta.clone(), snapshot }));
        self.disk.sync(self.incarnation.world.with(|it| it.sync)).await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.disk.with(|pages| pages.snapshot.clone()))
    }
}

pub struct Builder {
    disk: Log,
    snapshot: Snapshot,
}

impl RaftSnapshotBuilder<Simulated> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.disk.with(|pages| pages.snapshot = Some(self.snapshot.clone()));
        self.disk.sync().await;
        Ok(self.snapshot.clone())
    }
}
