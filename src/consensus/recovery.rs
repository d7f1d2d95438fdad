//! Changes to the store of a stopped node: starting a cluster from a given state, and continuing alone after the
//! other members are lost.
//!
//! Both end the same way: the store holds a snapshot at one log position, with the members of the new cluster in it,
//! and a log that begins after it. To Raft that is a member whose log was compacted up to there.
//!
//! This is safe for a restored backup because:
//!
//! * Every node of the new cluster begins with the same snapshot, at the same position, with the same members, as if
//!   the same prefix of a log had been committed on all of them.
//! * The saved vote is for nobody, in the snapshot's term. So nobody can be elected in that term, and no two
//!   different entries can have the snapshot's position.
//! * The identities differ from those of the old cluster, so the members of both neither accept nor count each other.
//!
//! A survivor continues its log: everything in it is applied, committed or not. What only the lost members had is
//! lost; the operator decides that. The new term is far above any that the old members can have reached. The old
//! members are recorded as dismissed, see [`super::handshake`]: one that comes back is told so, and stops. Two of
//! three old members that come back without ever reaching the survivor can not be told, and are a majority of the old
//! cluster.
//!
//! Order of writes: a mark that a recovery is under way; the vote and the dismissed members; the snapshot; the log
//! positions, with the mark removed. A node with the mark does not start: it would make the members stop that it has
//! recorded as dismissed, without being a cluster of its own. Such a recovery must be repeated.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::apply::restore::Sinks;
use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::state::archive::Segment;
use ciro_domain::{Digest, NodeId, State, Timestamp};
use ciro_storage::{Batch, Store};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};

use super::archive::{self, Files};
use super::codec::encode;
use super::handshake;
use super::log_store::{self, LogStore};
use super::membership::initial_members;
use super::snapshot::Directory;
use super::state_machine::Machine;
use super::stores::open_files;
use super::types::{LogId, LogTerm, Membership, SnapshotMeta, Vote};
use super::{Error, Member};

/// Entries that are read and applied at a time.
const APPLY_BATCH: u64 = 1_024;

/// The archive segments of a stopped node.
pub struct Segments(Files);

impl Segments {
    /// Opens the store's directory of segments. Blocking.
    ///
    /// # Errors
    ///
    /// The disk's errors.
    pub fn open(store: &Store) -> Result<Self, Error> {
        Files::open(store.file_dir().join(archive::DIR)).map(Self).map_err(|error| unwritable(&error))
    }

    /// Stores a segment durably. Blocking.
    ///
    /// # Errors
    ///
    /// The disk's errors.
    pub fn keep(&self, segment: &Segment, bytes: &[u8]) -> Result<(), Error> {
        self.0.write(segment, bytes).map_err(|error| unwritable(&error))
    }
}

/// Writes `state` to a new store, as the initial state of `members`: `/…/p2p/<id>` multiaddrs, including `node`.
///
/// # Errors
///
/// [`Error::Setup`] if the store is not new or the members are invalid, else the disk's errors.
pub async fn found(store: &Store, node: NodeId, members: &[String], state: &State) -> Result<(), Error> {
    let members = initial_members::parse(members)?;
    if !members.contains_key(&node) {
        return Err(Error::Setup(format!("this node {node} is not among the members")));
    }
    let tasks = Tasks::new();
    let log = LogStore::open(store, &tasks).map_err(|error| unreadable(&error))?;
    let directory = Directory::open(&store.file_dir().join("snapshots")).map_err(|error| unwritable(&error))?;
    let used = !log.is_pristine().map_err(|error| unreadable(&error))?
        || directory.newest_len().map_err(|error| unreadable(&error))? > 0;
    tasks.cancel();
    if used {
        return Err(Error::Setup("the store already has data: a new cluster needs an empty one".into()));
    }
    vote(store, Vote::new(state.applied_term(), NodeId::default()))?;
    let mut state = state.clone();
    state.forget_members();
    write_state(store, &directory, state, members).await
}

fn vote(store: &Store, vote: Vote) -> Result<(), Error> {
    let bytes = encode(&vote).map_err(|error| unwritable(&error))?;
    Ok(store.tree(log_store::META)?.put(log_store::VOTE, &bytes)?)
}

/// Writes the snapshot, then the log positions after it.
async fn write_state(
    store: &Store,
    directory: &Directory,
    mut state: State,
    members: BTreeMap<NodeId, String>,
) -> Result<(), Error> {
    store.barrier().await?;
    let position = LogId::new(LogTerm::new(state.applied_term()), state.applied());
    let voters: BTreeSet<NodeId> = members.keys().copied().collect();
    state.reset_raft_members(&voters, &members);
    let membership = openraft::Membership::new(vec![voters], members)
        .map_err(|error| Error::Setup(format!("the list of members is not valid: {error}")))?;
    let meta =
        SnapshotMeta { last_log_id: Some(position), last_membership: Membership::new(Some(position), membership) };
    directory.write(&meta, &state).map_err(|error| unwritable(&error))?;
    let bytes = encode(&position).map_err(|error| unwritable(&error))?;
    let mut batch = Batch::default();
    batch.put(log_store::PURGED, &bytes);
    batch.put(log_store::COMMITTED, &bytes);
    batch.delete(log_store::RECOVERING);
    store.tree(log_store::META)?.apply(batch)?;
    Ok(store.barrier().await?)
}

/// What a survivor's store contains.
#[derive(Clone, Debug)]
pub struct Findings {
    pub node: NodeId,
    pub term: u64,
    /// The highest term in which the node voted.
    pub voted: u64,
    /// Index of the last log entry.
    pub last: u64,
    /// Highest index that is known to be committed; later entries may have been, too.
    pub committed: u64,
    /// Time stamp of the last log entry.
    pub at: Timestamp,
    pub members: Vec<Member>,
    /// Number of jobs that were ever accepted, up to the last log entry.
    pub jobs: u64,
    /// Number of those jobs in entries that are not known to be committed.
    pub jobs_uncommitted: u64,
}

/// A store whose log was applied to its end.
pub struct Survivor {
    store: Store,
    machine: Machine,
    directory: Directory,
    findings: Findings,
}

/// Reads the store of `node`. Changes nothing except what opening a store changes.
///
/// # Errors
///
/// [`Error::Setup`] if the store belongs to no cluster or to one that needs no recovery, or is damaged.
pub async fn survey(store: Store, node: NodeId) -> Result<Survivor, Error> {
    let tasks = Tasks::new();
    let read = read(&store, &tasks).await;
    tasks.cancel();
    let (machine, directory, progress) = read.map_err(|error| unreadable(&error))?;
    let membership = machine.membership().membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    if membership.get_node(&node).is_none() {
        return Err(Error::Setup(format!("{node} is not a member of the cluster in its data directory")));
    }
    if voters == BTreeSet::from([node]) && !is_recovering(&store)? {
        return Err(Error::Setup(format!("{node} is already the only voter: start it")));
    }
    let member = |(id, address): (&NodeId, &String)| Member {
        id: *id,
        address: address.clone(),
        voter: voters.contains(id),
        matched: None,
        newest_level: None,
        silence: None,
        dead: false,
        behind: None,
        late: false,
    };
    let members = membership.nodes().map(member).collect();
    let findings = machine.applied().read(|state| Findings {
        node,
        term: state.applied_term(),
        voted: progress.voted,
        last: state.applied(),
        committed: progress.committed,
        at: state.now(),
        members,
        jobs: state.submitted_total(),
        jobs_uncommitted: state.submitted_total().saturating_sub(progress.jobs_committed),
    });
    Ok(Survivor { store, machine, directory, findings })
}

struct Progress {
    voted: u64,
    committed: u64,
    jobs_committed: u64,
}

/// Applies the whole log, and determines how far it is known to be committed.
async fn read(store: &Store, tasks: &Tasks) -> std::io::Result<(Machine, Directory, Progress)> {
    let (mut log, mut machine, directory) = open_files(store, NEWEST, Default::default(), tasks)?;
    let voted = log.read_vote().await?.map_or(0, |vote| vote.leader_id.term);
    let known = log.read_committed().await?.map_or(0, |id| id.index);
    let end = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index + 1);
    let mut next = machine.applied().read(State::applied) + 1;
    if log.is_pristine()? && next == 1 {
        return Err(std::io::Error::other("the store is empty"));
    }
    let committed = known.max(next - 1);
    let mut jobs_committed = machine.applied().read(State::submitted_total);
    // The very first entry, which holds the members, has index 0.
    if next == 1 && machine.is_blank() {
        next = 0;
    }
    while next < end {
        let entries = log.entries_from(next, end.min(next + APPLY_BATCH))?;
        for entry in entries {
            next = entry.log_id.index + 1;
            machine.apply_one(entry, clock::instant())?;
            if next == committed + 1 {
                jobs_committed = machine.applied().read(State::submitted_total);
            }
        }
    }
    Ok((machine, directory, Progress { voted, committed, jobs_committed }))
}

/// Whether a recovery of this store was begun and not completed. Blocking.
pub(super) fn is_recovering(store: &Store) -> Result<bool, Error> {
    Ok(store.tree(log_store::META)?.get(log_store::RECOVERING)?.is_some())
}

impl Survivor {
    pub fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Makes the node the only voter of a cluster that continues with its log. Returns term and index of the new
    /// beginning.
    ///
    /// # Errors
    ///
    /// The disk's errors. The recovery can be repeated.
    pub async fn recover(self) -> Result<(u64, u64), Error> {
        let Findings { node, voted, ref members, .. } = self.findings;
        let own = members.iter().find(|member| member.id == node).map(|member| member.address.clone());
        // The snapshot will name the segments that the log sealed.
        self.machine.archive().flush().map_err(|error| unwritable(&error))?;
        let state = self.machine.applied().read(State::clone).restored(&Sinks::new(), voted, Digest::default());
        let state = state.map_err(|error| Error::Setup(error.to_string()))?;
        self.begin(&state).await?;
        let members = BTreeMap::from([(node, own.unwrap_or_default())]);
        let place = (state.applied_term(), state.applied());
        write_state(&self.store, &self.directory, state, members).await?;
        Ok(place)
    }

    /// Writes the mark of a recovery, then records the other members as dismissed.
    pub(super) async fn begin(&self, state: &State) -> Result<(), Error> {
        let Findings { node, ref members, .. } = self.findings;
        self.store.tree(log_store::META)?.put(log_store::RECOVERING, b"")?;
        self.store.barrier().await?;
        vote(&self.store, Vote::new_committed(state.applied_term(), node))?;
        handshake::dismiss(&self.store, members.iter().map(|member| member.id).filter(|id| *id != node))
    }
}

fn unreadable(error: &std::io::Error) -> Error {
    Error::Setup(format!("read the log: {error}"))
}

fn unwritable(error: &std::io::Error) -> Error {
    Error::Setup(format!("write the store: {error}"))
}
