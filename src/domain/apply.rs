//! Applies log entries; nothing else changes the state.
//! This folder has every change of the state. It may use `basics`, `membership`, `access`, `files`, `jobs`, `journal`,
//! `market`, `money`, `trust`, `workers`, `command` and `state`.
//!
//! The commands of an entry are applied in order, and each sees the effect of those before it. A rejected
//! command changes nothing. After the last command, the state is cut back to its limits, and everything that
//! has changed enters the rolling hash.
//! Once two nodes differ anywhere, their hashes differ from then on.
//!
//! Invariants
//!
//! * Deterministic: only the state and the entry are read.
//! * The clock never runs backwards, whatever time an entry has.
//! * Every change of a job goes through [`Applier::change`], which updates the indexes. Every change of its
//!   state or workers goes through [`Applier::transition`], which also writes history and journal.

mod access;
mod accounts;
mod attempt_end;
mod awards;
mod batches;
mod blame;
mod books;
mod budgets;
mod callbacks;
mod chain;
mod checkpoints;
mod checks;
mod children;
mod disconnected_attempts;
mod feature_level;
mod files;
mod hash;
mod jobs;
mod kafka;
mod ledger;
mod lot_ends;
mod lots;
mod membership;
mod models;
mod payouts;
mod project_runs;
mod repairs;
pub mod restore;
pub(super) mod retention;
mod retry;
mod shares;
mod ssh;
mod tickets;
mod trials;
mod trust;
mod vault;
mod votes;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::access::{ClientId, TokenId, WriteKey};
use super::command::{Applied, Command, LogEntry, Rejection, Reply};
use super::files::FileKey;
use super::journal::Event;
use super::state::{State, name_of};
use crate::basics::feature_level::{EXTENSIONS, MARKET, needs};
use crate::basics::felt::Felt;
use crate::basics::ids::{Digest, JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::declaration::Part;
use crate::command::validate;
use crate::jobs::attempt_end::End;
use crate::jobs::batches::BatchKey;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Cause, HISTORY_MAX, Job, JobState, Transition};
use crate::journal::kafka::Partition;
use crate::money::books::payouts::{Payee, PaymentId};
use crate::money::vault::DepositKey;
use crate::state::index::{IndexEntries, state_index};
use crate::trust::lots::{BatchId, LotId};
use crate::workers::matching::Class;

/// Maximum length of an error's detail and of a reason, in bytes. Longer text is cut at a character boundary.
const DETAIL_MAX: usize = 4 << 10;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

impl State {
    /// Applies one log entry and returns one reply per command, in order.
    ///
    /// The caller must apply each entry exactly once, in log order.
    pub fn apply(&mut self, position: Position, entry: &LogEntry) -> Vec<Reply> {
        // The clock moves on, and the jobs whose retry is due enter the queue.
        let gap_ms = entry.at.since(self.now);
        self.now = self.now.max(entry.at);
        let jobs = &self.jobs;
        self.index.promote(self.now, self.level, &mut self.shares, |id| jobs.get(&id));

        // Whatever else depends on the time catches up.
        let mut applier = Applier { state: self, position, touched: Touched::default(), released: BTreeSet::new() };
        applier.postpone_expiry_after_stop(gap_ms);
        applier.note_time_lost_by_restore();
        applier.decay_reputations();

        let replies: Vec<Reply> = entry.commands.iter().map(|command| applier.whole_command(command)).collect();

        // The state is cut back to its limits, and the changes enter the hash.
        applier.strip_evidence();
        applier.archive();
        let touched = applier.touched;
        self.journal.trim(self.limits.journal_keep, self.limits.journal_max);
        self.advance(position, entry.at, &touched, &replies);
        if self.cluster_id == 0 {
            self.cluster_id = name_of(&self.hash);
        }
        replies
    }

    /// Records that an entry without commands was applied: a leader's blank entry or a membership change.
    pub fn skip(&mut self, position: Position) {
        self.advance(position, Timestamp::default(), &Touched::default(), &[]);
    }
}

/// Applies the commands of one log entry, and records what they touch.
struct Applier<'a> {
    state: &'a mut State,
    position: Position,
    touched: Touched,
    /// The clients with an *excess* whose balances the current command may have changed. An excess is money that running
    /// jobs had reserved when an administrator lowered the balance. It is taken back as soon as they release it.
    released: BTreeSet<ClientId>,
}

/// The parts of the state that an entry has changed or removed.
#[derive(Default)]
struct Touched {
    jobs: BTreeSet<JobId>,
    workers: BTreeSet<WorkerId>,
    partitions: BTreeSet<Partition>,
    letters: BTreeSet<u64>,
    settlements: BTreeSet<JobId>,
    notices: BTreeSet<u64>,
    /// The bookkeeping of settlement.
    chain: bool,
    /// The list of members and invitations.
    members: bool,
    /// The archive, or what retention removed.
    archive: bool,
    /// Access, except its tokens.
    access: bool,
    tokens: BTreeSet<TokenId>,
    tickets: BTreeSet<Digest>,
    refused_keys: BTreeSet<WriteKey>,
    replaced: BTreeSet<JobId>,
    lists: BTreeSet<BatchKey>,
    files: BTreeSet<FileKey>,
    parent_outputs: BTreeSet<JobId>,
    /// The quotas and sums of files.
    file_totals: bool,
    /// Keys in the lists of trusted, blocked and departed workers.
    standings: BTreeSet<WorkerId>,
    batches: BTreeSet<BatchId>,
    trials: BTreeSet<BatchId>,
    lots: BTreeSet<LotId>,
    accounts: BTreeSet<WorkerId>,
    balances: BTreeSet<ClientId>,
    shortages: BTreeSet<Class>,
    /// The vault, except its deposits and payees.
    vault: bool,
    deposits: BTreeSet<DepositKey>,
    payees: BTreeSet<Felt>,
    earnings: BTreeSet<Payee>,
    payments: BTreeSet<PaymentId>,
}

impl Touched {
    /// Below [`EXTENSIONS`] only the code of a command marks its part, because the hash of those levels is fixed.
    fn add(&mut self, part: Part) {
        match part {
            Part::Records => {}
            Part::Settlement => self.chain = true,
            Part::Access => self.access = true,
            Part::Members => self.members = true,
            Part::Archive => self.archive = true,
            Part::Files => self.file_totals = true,
        }
    }
}

impl Applier<'_> {
    /// Applies a command, and takes back the money that it has released before the next command can use it.
    fn whole_command(&mut self, command: &Command) -> Reply {
        let reply = self.command(command);
        self.take_back_excesses();
        reply
    }

    fn command(&mut self, command: &Command) -> Reply {
        validate::command(command).map_err(Rejection::Invalid)?;
        let level = command.level();
        if level > self.state.level {
            return Err(Rejection::Invalid(needs(level)));
        }
        if self.state.level >= EXTENSIONS {
            self.touched.add(command.part());
        }
        match command {
            Command::Submit(submit) => self.submit(submit),
            Command::Cancel { job, reason } => self.cancel(*job, reason),
            Command::Retry { job } => self.retry(*job),
            Command::RegisterWorker { worker, capabilities, location, version } => {
                self.register(*worker, capabilities, location, version)
            }
            Command::UnregisterWorker { worker } => self.unregister(*worker),
            Command::Drain { worker } => self.set_draining(*worker, true),
            Command::Resume { worker } => self.set_draining(*worker, false),
            Command::SetLiveness { worker, liveness } => self.set_liveness(*worker, *liveness),
            Command::Assign { job, attempt, worker, price, lease_ms, evidence } => {
                self.assign(*job, *attempt, *worker, *price, *lease_ms, evidence.as_ref())
            }
            Command::AssignHourly { job, attempt, worker, price, lease_ms, evidence, hourly_part } => {
                match self.assign(*job, *attempt, *worker, *price, *lease_ms, evidence.as_ref())? {
                    Applied::Unchanged => Ok(Applied::Unchanged),
                    _ => self.change(*job, |job| job.record_hourly_part(*hourly_part)),
                }
            }
            Command::Started { job, attempt, worker } => self.started(*job, *attempt, *worker),
            Command::Renew { job, attempt, lease_ms } => self.renew(*job, *attempt, *lease_ms),
            Command::Expire { job, attempt } => self.expire(*job, *attempt),
            Command::Decline { job, attempt, worker } => self.decline(*job, *attempt, *worker),
            Command::Complete(complete) => self.complete(complete),
            Command::Fail(fail) => self.fail(fail, None),
            Command::FailAfter { fail, duration_ms } => self.fail(fail, Some(*duration_ms)),
            Command::PassDeadline { job } => self.pass_deadline(*job),
            Command::Delivered { sink, through } => self.delivered(*sink, *through),
            Command::ForgetSink { sink } => self.forget_sink(*sink),
            Command::Ingest(ingest) => self.ingest(ingest),
            Command::SeekIntake { partition, next } => self.seek_intake(partition, *next),
            Command::ResetIntake { cluster } => self.reset_intake(cluster),
            Command::ReplayLetter { letter } => self.replay_letter(*letter),
            Command::DropLetter { letter } => self.drop_letter(*letter),
            Command::Chain(act) => self.chain(act),
            Command::CalledBack { event, called } => self.called_back(*event, called),
            Command::Retain(retain) => self.retain(retain),
            Command::Member(act) => self.member(act),
            Command::RaiseLevel { to } => self.raise_level(*to),
            Command::SetRules(rules) => self.set_rules(rules),
            Command::MarkPartitionStuck { partition, next } => self.mark_partition_stuck(partition, *next),
            Command::ByClient { caller, command } => self.by_client(*caller, None, command),
            Command::Decided(decided) => self.decided(decided),
            Command::Access(act) => self.access(act),
            Command::NoteEpochs(epochs) => self.note_epochs(epochs),
            Command::NotReady { job, attempt, worker } => self.end_attempt(*job, *attempt, *worker, End::Returned),
            Command::Streamed { job, attempt } => self.note_streamed(*job, *attempt),
            Command::Model(command) => self.model(command),
            Command::Replace { job } => self.replace(*job),
            Command::Batch(command) => self.batch(command),
            Command::NoteCalls { job, note } => self.note_calls(*job, *note),
            Command::Enter { job, .. } => self.enter(*job),
            Command::File(command) => self.file(command),
            Command::Child(command) => self.child(command),
            Command::Lot(command) => self.lot_command(command),
            Command::Vault(command) => self.vault(command),
            Command::SetCurrency(currency) => self.set_currency(currency.as_ref()),
        }
    }

    /// Changes a job and updates the indexes. Returns the job's state.
    fn change(&mut self, id: JobId, change: impl FnOnce(&mut Job)) -> Reply {
        let now = self.state.now;
        let job = self.state.jobs.get_mut(&id).ok_or(Rejection::UnknownJob(id))?;
        let was = IndexEntries::of(job, now, self.state.level);
        let job = Arc::make_mut(job);
        let followed_parents = job.follows_parents();
        change(job);
        let follows_parents = job.follows_parents();
        self.state.fence.lift(job);
        let state = job.state;
        self.state.index.change(
            Some(&was),
            Some(&IndexEntries::of(job, now, self.state.level)),
            &mut self.state.shares,
        );
        self.touched.jobs.insert(id);
        self.note_release(id);
        self.drop_produced(id);
        match (followed_parents, follows_parents) {
            (false, true) => self.note_parent_outputs(id, &[]),
            (true, false) => self.forget_parent_outputs(id),
            _ => {}
        }
        Ok(Applied::Job { job: id, state })
    }

    /// Changes a job, and adds the event to its history and to the journal. `attempt` is the one concerned, if any.
    fn transition(&mut self, id: JobId, attempt: Option<u32>, cause: Cause, change: impl FnOnce(&mut Job)) -> Reply {
        let (Position { index, term }, at) = (self.position, self.state.now);
        let mut event = None;
        let reply = self.change(id, |job| {
            let holder = concerned(job, attempt);
            change(job);
            let worker = concerned(job, attempt).or(holder);
            let (state, number) = (job.state, attempt.unwrap_or(job.attempt));
            remember(job, Transition { index, term, at, state, attempt: number, cause, worker });
            event = Some(Event::Job { job: id, state, attempt: number, cause, worker });
        })?;
        if let Some(event) = event {
            self.state.journal.append(at, index, term, event);
        }
        Ok(reply)
    }

    /// Ends a job. A failed job keeps its input for a retry. From feature level 4 on a completed one does too, since its
    /// result may turn out to be wrong.
    fn finish(
        &mut self,
        id: JobId,
        attempt: Option<u32>,
        state: JobState,
        cause: Cause,
        change: impl FnOnce(&mut Job),
    ) -> Reply {
        let now = self.state.now;
        let may_rerun = state == JobState::Completed && self.state.level >= MARKET;
        let keeps_input = may_rerun && self.state.payload(id).is_some_and(|bytes| !bytes.is_empty());
        self.drop_voted_outputs(id);
        self.drop_disconnected(id, attempt)?;
        let reply = self.transition(id, attempt, cause, |job| {
            job.state = state;
            job.finished_at = Some(now);
            if keeps_input {
                job.spec.set_extension(JobExtension::InputKept);
            }
            change(job);
        })?;
        if state != JobState::Failed && !keeps_input {
            self.state.payloads.remove(&id);
        }
        let ended = &mut self.state.ended_total[state_index(state)];
        *ended = ended.saturating_add(1);
        self.release_files(id);
        self.drop_earlier_last_saves(id)?;
        self.note_output(id);
        self.book_end(id);
        self.take_bill(id);
        self.create_callback(id);
        self.after_checked_end(id)?;
        Ok(reply)
    }

    /// Drops the award evidence of the oldest finished jobs beyond the limit.
    fn strip_evidence(&mut self) {
        while self.state.index.evidence_bytes > self.state.limits.evidence_bytes {
            let Some((&(_, id), ())) = self.state.index.evidenced.first() else { break };
            let stripped = self.change(id, |job| job.attempts.iter_mut().for_each(|it| it.award.evidence = None));
            if stripped.is_err() {
                break;
            }
        }
    }
}

/// The worker that a transition of a job concerns.
fn concerned(job: &Job, attempt: Option<u32>) -> Option<WorkerId> {
    let concerns = |number: u32| match attempt {
        Some(attempt) => number == attempt,
        None => job.spec.redundancy <= 1,
    };
    job.attempts.iter().find(|it| concerns(it.number)).map(|it| it.award.worker)
}

/// Removes an attempt. The next attempt may begin at `next`.
fn give_up(job: &mut Job, attempt: u32, next: Timestamp) {
    job.attempts.retain(|it| it.number != attempt);
    job.state = job.state_of_attempts();
    job.next_attempt_at = job.next_attempt_at.max(next);
}

/// Adds a transition to a job's history. At the limit, the oldest one after the first is dropped.
fn remember(job: &mut Job, line: Transition) {
    if job.history.len() >= HISTORY_MAX {
        job.history.remove(1);
    }
    job.history.push(line);
    if job.state.is_final() {
        job.history.shrink_to_fit();
    }
}

fn cut(text: &str) -> String {
    cut_to(text, DETAIL_MAX)
}

fn cut_to(text: &str, most: usize) -> String {
    text[..text.floor_char_boundary(most)].to_owned()
}
