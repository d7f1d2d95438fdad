//! The interface of this module for the rest of the node: submit, read, wait, find the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ciro_base::{caller, clock};
use ciro_domain::access::{Caller, Decided, Premises};
use ciro_domain::command::Reply;
use ciro_domain::money::chain::ChainCommand;
use ciro_domain::state::archive::Archived;
use ciro_domain::{Command, JobId, JobState, NodeId, State, Timestamp};
use ciro_storage as storage;
use tokio::sync::watch;

use super::codec::{Blob, Encoded, encode};
use super::context::NodeContext;
use super::deadline;
use super::leadership::transfer;
use super::preamble;
use super::proposal::Scope;
use super::proposal_queue::{CommandBatch, ProposalQueue, RECORD_BYTES};
use super::trackers::clocks::RealTime;
use super::trackers::hand_over::HandedOver;
use super::{
    ArchiveView, Committed, Ends, Error, Leadership, NodeSummary, SegmentFile, Status, StorageView, Unreadable,
    linearizable_read, status,
};

/// Largest encoded command. Twice the usual size of a log entry, and below the mesh's frame limit.
const COMMAND_BYTES: usize = 2 << 20;

/// Access to the replicated log and state. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub(super) context: Arc<NodeContext>,
    pub(super) proposals: ProposalQueue,
}

impl Handle {
    /// Commits one command, on the leader directly or forwarded over one hop. It is applied here on return.
    ///
    /// # Errors
    ///
    /// See [`Error`]: only [`Error::Unknown`] leaves open whether the command took effect.
    pub async fn submit(&self, command: Command, limit: Duration) -> Result<(u64, Reply), Error> {
        let committed = self.commit(vec![command], Scope::Anywhere, limit).await?;
        let reply = committed.replies.into_iter().next();
        let missing = || Error::Unknown(format!("committed at {}, but the reply is missing", committed.index));
        Ok((committed.index, reply.ok_or_else(missing)?))
    }

    /// Commits commands in order, in as few log entries as their size allows (not atomically).
    ///
    /// # Errors
    ///
    /// As [`Self::submit`]; [`Error::Unknown`] also if some took effect and others did not.
    pub async fn submit_many(&self, commands: Vec<Command>, limit: Duration) -> Result<Committed, Error> {
        self.commit(commands, Scope::Anywhere, limit).await
    }

    /// Like [`Self::submit_many`], but never forwards, and commits only in `term`: for leader duties.
    ///
    /// # Errors
    ///
    /// [`Error::NoLeader`] if this node does not lead in exactly that term; else as [`Self::submit_many`].
    pub async fn submit_as_leader(
        &self,
        term: u64,
        commands: Vec<Command>,
        limit: Duration,
    ) -> Result<Committed, Error> {
        let scope = Scope::Term(term);
        if !self.proposals.admits(scope) {
            return Err(Error::NoLeader);
        }
        self.commit(commands, scope, limit).await
    }

    /// Appends a log entry without commands, to advance the time in the log. Only in this term.
    ///
    /// # Errors
    ///
    /// As [`Handle::submit_as_leader`].
    pub async fn append_tick(&self, term: u64, limit: Duration) -> Result<(), Error> {
        let commands = Encoded { count: 0, bytes: Blob(Bytes::new()) };
        let nothing = CommandBatch { commands, submits: false, urgent: true };
        self.proposals.submit(nothing, Scope::Term(term), limit, false).await.map(drop)
    }

    /// Commits the commands. Those of a client's request get their caller, which the API's router stores in the task
    /// that runs the handler: see [`caller`].
    async fn commit(&self, mut commands: Vec<Command>, scope: Scope, limit: Duration) -> Result<Committed, Error> {
        let deadline = clock::instant() + deadline::shorten(limit)?;
        self.check_room(commands.iter().any(is_submit))?;
        let needed = commands.iter().map(Command::level).max().unwrap_or_default();
        if self.reach_level(needed, limit).await? < needed {
            return Err(Error::NeedsLevel(needed));
        }
        if let Some(caller) = caller::current() {
            commands = with_caller(commands, caller, caller::premises());
        }
        self.commit_all(&commands, scope, deadline).await
    }

    /// Commits the commands that raise the cluster to the floor. They have no caller, which old levels would refuse.
    pub(super) async fn submit_below_floor(&self, raises: &[Command], limit: Duration) -> Result<Committed, Error> {
        self.commit_all(raises, Scope::Anywhere, clock::instant() + limit).await
    }

    async fn commit_all(&self, commands: &[Command], scope: Scope, deadline: Instant) -> Result<Committed, Error> {
        let applied = self.read(State::applied);
        let mut all = Committed { index: applied, term: 0, replies: Vec::with_capacity(commands.len()) };
        let batches = pack(commands, self.proposals.proposal_commands_max())?;
        for (number, batch) in batches.into_iter().enumerate() {
            let left = deadline.saturating_duration_since(clock::instant());
            let committed = self.proposals.submit(batch, scope, left, number > 0).await;
            let committed = committed.map_err(|error| partly(error, all.replies.len()))?;
            (all.index, all.term) = (committed.index, committed.term);
            all.replies.extend(committed.replies);
        }
        Ok(all)
    }

    /// Refuses new jobs while the disk has no room for them.
    pub(super) fn check_room(&self, submits: bool) -> Result<(), Error> {
        if submits && self.context.free_bytes()? < self.context.options.min_free_bytes {
            return Err(storage::Error::Full(self.context.store.file_dir().to_owned()).into());
        }
        Ok(())
    }

    /// Free bytes of the disk above the limit at which new jobs are refused.
    ///
    /// # Errors
    ///
    /// The disk can not be read.
    pub fn disk_room(&self) -> Result<u64, Error> {
        self.context.room()
    }

    /// Whether this node may lack the log entry by which its cluster requires tokens.
    pub fn is_token_rule_unknown(&self) -> bool {
        let is_new = self.context.options.new_cluster_requires_tokens
            && self.read(|state| preamble::is_before_admission(state, self.context.node));
        let is_replaying = self.context.tokens_ahead && !self.context.recovered.load(Ordering::Acquire);
        is_new || (is_replaying && !self.read(State::requires_tokens))
    }

    /// The log's clock: the time stamp that this node would give an entry now. Takes no lock on the state.
    pub fn log_now(&self) -> Timestamp {
        self.context.log_now()
    }

    pub fn real_time(&self) -> RealTime {
        self.context.real_time()
    }

    /// What the clocks show, if that was far ahead of the log at a start or a jump, and may still turn out to be wrong.
    pub fn doubted_time(&self) -> Option<Timestamp> {
        self.context.time().doubted
    }

    /// The time by which files and finished jobs expire: the earlier one, if clocks disagree.
    pub fn deletion_time(&self) -> Timestamp {
        let log = self.log_now();
        self.context.time().for_deletion(log)
    }

    /// Reads this node's applied state. Keep `look` short: `apply` waits meanwhile.
    pub fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        self.context.applied.read(look)
    }

    /// A frozen view of the state, for longer work.
    pub fn view(&self) -> Arc<State> {
        self.context.applied.view()
    }

    /// An archived job, in a state of its own like [`Self::view`]; `None`: there is no such job in the archive.
    ///
    /// Look in the state first: a job is always in the state or in the archive.
    ///
    /// # Errors
    ///
    /// The job's segment is missing or damaged here; another member may have it.
    pub async fn load_archived(&self, id: JobId) -> Result<Option<State>, Unreadable> {
        let client = self.clone();
        let stopping = |_| Unreadable { segment: String::new(), why: "this node is shutting down".to_owned() };
        self.context.tasks.spawn_blocking(move || client.load_archived_blocking(id)).await.map_err(stopping)?
    }

    /// [`Self::load_archived`] for blocking callers.
    ///
    /// # Errors
    ///
    /// As [`Self::load_archived`].
    pub fn load_archived_blocking(&self, id: JobId) -> Result<Option<State>, Unreadable> {
        Ok(self.archived(id)?.map(|archived| self.read(|state| state.with_archived_job(archived))))
    }

    /// An archived job. Blocking.
    ///
    /// # Errors
    ///
    /// As [`Self::load_archived`].
    pub fn archived(&self, id: JobId) -> Result<Option<Archived>, Unreadable> {
        self.context.archive.get(id)
    }

    /// The final state of an archived job; `None`: there is no such job in the archive.
    pub fn archived_state(&self, id: JobId) -> Option<JobState> {
        self.context.archive.state_of(id)
    }

    /// At most `most` archived jobs after `cursor` in id order, with their final states.
    ///
    /// # Errors
    ///
    /// A segment is missing here, and another member may have it.
    pub fn archived_after(&self, cursor: Option<JobId>, most: usize) -> Result<Vec<(JobId, JobState)>, Unreadable> {
        self.context.archive.ensure_listable()?;
        Ok(self.context.archive.after(cursor, most))
    }

    /// Whether no reachable member has the segment of this archived job.
    pub fn is_lost(&self, id: JobId) -> bool {
        self.context.archive.is_lost(id)
    }

    /// The last end of a job whose segment no reachable member has.
    pub fn lost_until(&self) -> Option<ciro_domain::Timestamp> {
        self.context.archive.lost_until()
    }

    /// Finished jobs of a view in the order of their ends, from memory and the archive. Blocking.
    ///
    /// # Errors
    ///
    /// A segment is missing or damaged here and another member may have it, or it was removed since the view was made.
    pub fn ended(&self, view: &State, wanted: &Ends) -> Result<Vec<Archived>, Unreadable> {
        self.context.archive.ended(view, wanted)
    }

    /// The files of the segments that a view names, whole and durable, except those that no member has any more.
    /// Together with the view they are a complete backup. Blocking. A new node imports them with [`super::Segments`].
    ///
    /// # Errors
    ///
    /// A segment is missing on this node, and another member may have it.
    pub fn segment_files(&self, view: &State) -> Result<Vec<SegmentFile>, Unreadable> {
        self.context.archive.files_of(view)
    }

    /// Counters of the archive on this node.
    pub fn archive(&self) -> ArchiveView {
        self.context.archive.view()
    }

    /// Linearizable read: waits until this node has applied everything that was committed before the call. Returns
    /// that index.
    ///
    /// # Errors
    ///
    /// [`Error::NoLeader`] or [`Error::Timeout`] if that took longer than `limit`.
    pub async fn wait_linearizable(&self, limit: Duration) -> Result<u64, Error> {
        linearizable_read::linearize(&self.context, limit).await
    }

    /// Like [`Self::wait_linearizable`], but relies on the leader's lease if [`super::Options::lease_reads`] is set:
    /// cheaper, and correct only as far as clocks are, see [`super::linearizable_read`].
    ///
    /// # Errors
    ///
    /// As [`Self::wait_linearizable`].
    pub async fn wait_linearizable_by_lease(&self, limit: Duration) -> Result<u64, Error> {
        if self.lease_reads() {
            linearizable_read::linearize_by_lease(&self.context, limit).await
        } else {
            self.wait_linearizable(limit).await
        }
    }

    pub fn lease_reads(&self) -> bool {
        self.context.options.lease_reads
    }

    /// The last leadership that this node handed over since it started.
    pub fn handed_over(&self) -> Option<HandedOver> {
        self.context.handed_over.lock().clone()
    }

    /// Waits until this node has applied `index`.
    ///
    /// # Errors
    ///
    /// [`Error::Timeout`] after `limit`.
    pub async fn wait_applied(&self, index: u64, limit: Duration) -> Result<(), Error> {
        self.context.wait_applied(index, limit).await
    }

    /// The applied index, for waiting on changes.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.context.applied.index()
    }

    /// Completes when the applied state satisfies `condition`, which is asked again after each change; never, if the
    /// node stops before.
    pub async fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let mut applied = self.applied();
        loop {
            applied.borrow_and_update();
            if self.read(&condition) {
                return;
            }
            if applied.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Records that `member` has the stored files of the state at log index `index`.
    pub fn record_file_copies(&self, member: NodeId, index: u64) {
        self.context.file_copies.record(member, index);
    }

    /// Records the leader's count of the copies, which the removal of a member considers.
    pub fn record_scarce_files(&self, scarce: crate::ScarceFiles) {
        *self.context.file_copies.scarce.lock() = scarce;
    }

    /// Whether the removal of a member waits for a count of the copies.
    pub fn wants_count_of_copies(&self) -> bool {
        self.context.file_copies.count_wanted_since.lock().is_some()
    }

    /// Notes that the result of a count that `began` then was recorded.
    pub fn note_copies_counted(&self, began: std::time::Instant) {
        self.context.file_copies.count_wanted_since.lock().take_if(|since| *since <= began);
    }

    pub fn scarce_files(&self) -> crate::ScarceFiles {
        *self.context.file_copies.scarce.lock()
    }

    /// Records why this node cannot store files. A leader then hands over, and other leaders do not choose this node.
    pub fn record_files_problem(&self, problem: Option<String>) {
        *self.context.file_copies.problem.lock() = problem;
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.context.leadership.subscribe()
    }

    pub fn summary(&self) -> NodeSummary {
        status::summary(&self.context)
    }

    pub fn status(&self) -> Status {
        status::status(&self.context)
    }

    /// Disk usage and sync times of this node.
    pub fn storage(&self) -> StorageView {
        StorageView {
            used_bytes: self.context.used.load(Ordering::Relaxed),
            free_bytes: self.context.free_bytes().unwrap_or(0),
            min_free_bytes: self.context.options.min_free_bytes,
            sync: self.context.store.sync_stats(),
        }
    }

    /// Moves leadership to `to`, or to the voter with the newest log.
    ///
    /// # Errors
    ///
    /// [`Error::Setup`] if `to` is not a voter; [`Error::Behind`] if it lacks too much of the log; [`Error::Timeout`]
    /// if no new leader was seen within `limit`.
    pub async fn transfer_leadership(&self, to: Option<NodeId>, limit: Duration) -> Result<NodeId, Error> {
        transfer::transfer(&self.context, to, deadline::shorten(limit)?).await
    }
}

fn with_caller(commands: Vec<Command>, caller: Caller, premises: Option<Premises>) -> Vec<Command> {
    let wrap = |command| {
        // Only the audit needs the address, and submissions are not audited.
        let address = caller.address.filter(|_| !matches!(command, Command::Submit(_)));
        let caller = Caller { address, ..caller };
        match premises {
            Some(premises) => Command::Decided(Box::new(Decided { caller, premises, command })),
            None => Command::ByClient { caller, command: Box::new(command) },
        }
    };
    commands.into_iter().map(wrap).collect()
}

/// Encodes commands and packs them, in order, into batches that fit a log entry.
fn pack(commands: &[Command], commands_max: usize) -> Result<Vec<CommandBatch>, Error> {
    let mut batches = Vec::new();
    let mut open = Packing::default();
    for command in commands {
        let encoded = encode(command).map_err(|error| Error::Setup(format!("encode a command: {error}")))?;
        if encoded.len() > COMMAND_BYTES {
            return Err(Error::TooLarge { size: encoded.len(), limit: COMMAND_BYTES });
        }
        let full = open.bytes.len() + encoded.len() > RECORD_BYTES || open.count as usize >= commands_max;
        if open.count > 0 && full {
            batches.push(std::mem::take(&mut open).close());
        }
        open.count += 1;
        open.submits |= is_submit(command);
        open.urgent |= is_urgent(command);
        open.bytes.extend_from_slice(&encoded);
    }
    if open.count > 0 {
        batches.push(open.close());
    }
    Ok(batches)
}

#[derive(Default)]
struct Packing {
    count: u32,
    bytes: BytesMut,
    submits: bool,
    urgent: bool,
}

impl Packing {
    fn close(self) -> CommandBatch {
        let commands = Encoded { count: self.count, bytes: Blob(self.bytes.freeze()) };
        CommandBatch { commands, submits: self.submits, urgent: self.urgent }
    }
}

/// Whether a client waits for the command's effect. `Started` is not urgent: the worker knows already that the job
/// runs.
fn is_urgent(command: &Command) -> bool {
    !matches!(command, Command::Started { .. })
}

pub(super) fn is_submit(command: &Command) -> bool {
    match command {
        Command::Submit(_) | Command::Ingest(_) => true,
        Command::Chain(ChainCommand::EventsRead { jobs, .. }) => !jobs.is_empty(),
        Command::ByClient { command, .. } => is_submit(command),
        Command::Decided(decided) => is_submit(&decided.command),
        _ => false,
    }
}

/// Turns an error into [`Error::Unknown`] if some of the commands took effect before it.
fn partly(error: Error, done: usize) -> Error {
    if done == 0 {
        error
    } else {
        Error::Unknown(format!("{done} commands took effect, then an error followed: {error}"))
    }
}
