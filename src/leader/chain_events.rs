//! Follows the contract's events: jobs that others submit on chain, and payments.
//!
//! Closed blocks are read in order, beginning after the last block that the replicated state names. The relevant events
//! of some blocks become one command. Most blocks have none: then progress is committed only now and then, and a
//! successor reads a few blocks again. No block is read before the contract's version is known.
//!
//! Each turn compares the hash of the last block that was read. If it has changed, the chain was reorganised: reading
//! goes back to the newest block that is still part of the chain. Reading an event twice is harmless, because a job is
//! identified by an id that follows from its event, and payments in abandoned blocks were taken back.
//!
//! Events are requested up to a block's hash and not its number. If several nodes share an address, one of them may
//! lag; asked by number, it would answer that there are no events.
//!
//! Absent: anything after a job was taken. It is scheduled and settled like any other job.

mod submitted_jobs;

use std::time::{Duration, Instant};

use ciro_base::clock::{self, Backoff};
use ciro_base::telemetry::alarms::{Alarm, AlarmKind};
use ciro_chain::{self as chain, ContractVersion, Event, EventKind, Handle};
use ciro_consensus as consensus;
use ciro_domain::basics::felt::U256;
use ciro_domain::command::Rejection;
use ciro_domain::money::chain::{Block, ChainCommand, ChainState, Payment, SubmittedJob, TAIL_MAX};
use ciro_domain::{Command, JobId, State};
use tracing::{debug, info, warn};

use super::chain_error::Error;
use super::{RETRY_DELAY, TermContext};

/// How often the chain is polled while settlement has work. The first interval applies until the log has the first
/// block: settlement waits for it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of blocks read at once, and the number of events above which fewer blocks are read.
const SPAN: u64 = 512;
const EVENTS: usize = 1_000;

/// Progress without relevant events is committed after this many blocks, or after this time.
const BLOCKS: u64 = 64;
const COMMIT_INTERVAL: Duration = Duration::from_secs(60);

/// The least time that a block must be missing to count as abandoned. Until then, the node that answers may only lag.
const MISSING_BLOCK_LIMIT: Duration = Duration::from_secs(5);

/// Exponential back-off after an error: first and longest pause, with up to 50 % jitter.
const BACKOFF_FIRST: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Consecutive errors before an alarm is raised.
const ERRORS: u32 = 3;

struct ChainEvents {
    term: TermContext,
    chain: Handle,
    alarm: Alarm,
    /// The last block that was read, committed or not.
    last: Option<Block>,
    recorded_at: Instant,
    /// Since when the node does not have the last block.
    missing: Option<Instant>,
    span: u64,
}

/// Runs until the term ends. Cancel-safe.
pub(super) async fn run(term: TermContext) {
    let Some(chain) = term.context.chain.clone() else { return };
    ChainEvents::new(term, chain).run().await;
}

impl ChainEvents {
    fn new(term: TermContext, chain: Handle) -> Self {
        let alarm = chain.alarm("follow");
        Self { term, chain, alarm, last: None, recorded_at: clock::instant(), missing: None, span: SPAN }
    }

    async fn run(mut self) {
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX);
        loop {
            match self.step().await {
                Ok(more) => {
                    self.alarm.set(None);
                    backoff.reset();
                    if more {
                        tokio::task::yield_now().await;
                    } else {
                        self.pause().await;
                    }
                }
                Err(Error::Chain(chain::Error::Stopping)) => return,
                Err(trouble) => {
                    self.failed(&trouble, backoff.failures());
                    backoff.pause().await;
                }
            }
        }
    }

    async fn pause(&self) {
        let is_ours = self.chain_state(|chain| chain.target().cloned()) == self.chain.target();
        if self.chain_state(|chain| chain.next_block().is_none()) {
            tokio::time::sleep(FIRST_POLL_INTERVAL).await;
        } else if is_ours && self.chain.view().generation().is_some() {
            self.chain.pause(POLL_INTERVAL, self.chain.options().timing.idle).await;
        } else {
            // Such a turn asks nothing.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn failed(&mut self, trouble: &Error, failures: u32) {
        debug!(error = %trouble, source = ?std::error::Error::source(trouble), "reading the contract's events again");
        let told = match trouble {
            Error::Refused(refusal) if refusal.is_for_room() => {
                (AlarmKind::NoRoom, format!("jobs from the chain are not accepted now: {refusal}"))
            }
            Error::Chain(error) if failures + 1 >= ERRORS => {
                (AlarmKind::RequestsFail, format!("the contract's events cannot be read: {error}"))
            }
            _ => return,
        };
        self.alarm.set(Some(told));
    }

    fn chain_state<R>(&self, look: impl FnOnce(&ChainState) -> R) -> R {
        self.term.context.client.read(|state| look(state.chain()))
    }

    /// Reads the next blocks, if there are any. Returns whether there are more.
    async fn step(&mut self) -> Result<bool, Error> {
        let target = self.chain.target();
        if target.is_none() || self.chain_state(|chain| chain.target().cloned()) != target {
            return Ok(false);
        }
        // The version decides whether a block's events become jobs, and no block is read twice.
        let Some(version) = self.chain.view().generation() else { return Ok(false) };
        let head = self.chain.head().await?;
        if !self.is_last_block_on_chain(head).await? {
            return Ok(false);
        }
        let told = self.chain_state(ChainState::next_block);
        let start = self.chain.options().follow_from.unwrap_or(head.number);
        let from = told.unwrap_or(start);
        let next = self.last.map_or(from, |last| last.number.saturating_add(1).max(from));
        if next > head.number {
            self.record_progress(from).await?;
            return Ok(false);
        }
        let Some(read) = self.read(next, head).await? else { return Ok(true) };
        self.take(version, from, read).await?;
        Ok(self.last.is_some_and(|last| last.number < head.number))
    }

    // ------------------------------------------------------------ reading

    /// The events of the blocks from `next` on, and the last of these blocks. `None` if there were too many: the next
    /// call reads fewer blocks.
    async fn read(&mut self, next: u64, head: Block) -> Result<Option<(Block, Vec<Event>)>, Error> {
        let number = next.saturating_add(self.span - 1).min(head.number);
        let hash = if number == head.number { Some(head.hash) } else { self.chain.block_hash(number).await? };
        let to = hash.map(|hash| Block { number, hash });
        let to = to.ok_or_else(|| chain::Error::Down(format!("the Starknet node does not have block {number}")))?;
        let events = match self.chain.events_up_to(next, to).await {
            Ok(events) => events,
            Err(chain::Error::TooMany { .. }) if self.span > 1 => {
                self.span /= 2;
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        if events.len() > EVENTS && self.span > 1 {
            self.span /= 2;
            return Ok(None);
        }
        self.span = self.span.saturating_mul(2).min(SPAN);
        Ok(Some((to, events)))
    }

    /// Commits the relevant events, or just the progress after many blocks.
    async fn take(
        &mut self,
        version: ContractVersion,
        from: u64,
        (to, events): (Block, Vec<Event>),
    ) -> Result<(), Error> {
        let payments = self.payments(&events);
        let ended = self.ended(&events);
        let jobs = match version {
            ContractVersion::Full => submitted_jobs::new_jobs(&self.term, &self.chain, &events).await?,
            _ => vec![],
        };
        let many = to.number.saturating_sub(from) >= BLOCKS || self.chain_state(|chain| chain.next_block().is_none());
        let nothing = jobs.is_empty() && payments.is_empty() && ended.is_empty();
        if !nothing || many {
            let (taken, paid) = (jobs.len(), payments.len());
            self.record_events((from, to), jobs, &payments, &ended).await?;
            if taken > 0 || paid > 0 {
                info!(block = to.number, jobs = taken, payments = paid, "read events of the contract");
            }
        }
        self.last = Some(to);
        Ok(())
    }

    /// Commits events. Jobs of a client beyond its share are left out, so that payments and the jobs of others do not
    /// wait for them.
    async fn record_events(
        &mut self,
        (from, to): (u64, Block),
        mut jobs: Vec<SubmittedJob>,
        payments: &[Payment],
        ended: &[JobId],
    ) -> Result<(), Error> {
        loop {
            let events_read = ChainCommand::EventsRead { from, to, jobs: jobs.clone(), payments: payments.to_vec() };
            let cancelled = ended.iter().map(|job| Command::Cancel { job: *job, reason: CANCELLED.to_owned() });
            match self.record(std::iter::once(Command::Chain(events_read)).chain(cancelled).collect()).await {
                Err(Error::Refused(Rejection::ClientFull { client }))
                    if leave_out_jobs(&mut jobs, client.as_deref()) =>
                {
                    let client = client.as_deref();
                    warn!(client, block = to.number, "jobs on chain refused: the client has too many");
                }
                told => {
                    if let Err(Error::Log(consensus::Error::TooLarge { .. })) = told {
                        // Read fewer blocks. `span` was doubled after these were read, so a quarter is half of their
                        // number.
                        self.span = (self.span / 4).max(1);
                    }
                    return told;
                }
            }
        }
    }

    async fn record_progress(&mut self, from: u64) -> Result<(), Error> {
        let Some(to) = self.last.filter(|last| last.number >= from && self.recorded_at.elapsed() >= COMMIT_INTERVAL)
        else {
            return Ok(());
        };
        let events_read = ChainCommand::EventsRead { from, to, jobs: vec![], payments: vec![] };
        self.record(vec![Command::Chain(events_read)]).await
    }

    async fn record(&mut self, commands: Vec<Command>) -> Result<(), Error> {
        let replies = self.term.record("follow", commands).await?;
        if let Some(Err(refusal)) = replies.into_iter().next() {
            tokio::time::sleep(RETRY_DELAY).await;
            return Err(refusal.into());
        }
        self.recorded_at = clock::instant();
        Ok(())
    }

    /// The payments among `events` for jobs that are known here.
    fn payments(&self, events: &[Event]) -> Vec<Payment> {
        let paid = events.iter().filter_map(|event| {
            let EventKind::Paid { job, payee, amount } = event.what else { return None };
            let amount = if amount.high == 0 { amount.low } else { u128::MAX };
            Some(Payment { block: event.block?.number, job, payee, amount })
        });
        let paid: Vec<Payment> = paid.collect();
        self.term.context.client.read(|state| {
            let known = |payment: &Payment| state.chain().settlement(job_id(state, payment.job)).is_some();
            paid.into_iter().filter(known).collect()
        })
    }

    /// Unfinished jobs that were cancelled or expired on chain.
    fn ended(&self, events: &[Event]) -> Vec<JobId> {
        let ended = events.iter().filter_map(|event| match event.what {
            EventKind::Cancelled { job, .. } | EventKind::Expired { job, .. } => Some(job),
            _ => None,
        });
        let ended: Vec<U256> = ended.collect();
        self.term.context.client.read(|state| {
            let jobs = ended.into_iter().filter_map(|job| state.chain().arrived(job));
            jobs.filter(|job| state.job(*job).is_some_and(|job| !job.state.is_final())).collect()
        })
    }

    // ------------------------------------------------------------ reorganisations

    /// Whether the last block that was read is still part of the chain. If not, goes back to the newest one that is.
    async fn is_last_block_on_chain(&mut self, head: Block) -> Result<bool, Error> {
        let Some(last) = self.last.or(self.chain_state(|chain| chain.tail().last().copied())) else { return Ok(true) };
        match self.chain.block_hash(last.number).await? {
            Some(hash) if hash == last.hash => {
                self.missing = None;
                return Ok(true);
            }
            Some(_) => {}
            None => {
                let since = *self.missing.get_or_insert_with(clock::instant);
                if since.elapsed() < self.chain.options().timing.lag_limit(MISSING_BLOCK_LIMIT) {
                    return Ok(false);
                }
            }
        }
        self.missing = None;
        self.last = None;
        self.chain.note_work();
        let to = self.first_block_to_reread(head).await?;
        if self.chain_state(ChainState::next_block).is_some_and(|next| to < next) {
            warn!(block = last.number, to, "the chain was reorganised: reading its events again");
            self.record(vec![Command::Chain(ChainCommand::Rewind { to })]).await?;
        }
        Ok(false)
    }

    /// The first block to read again.
    async fn first_block_to_reread(&self, head: Block) -> Result<u64, Error> {
        let tail = self.chain_state(|chain| chain.tail().to_vec());
        for block in tail.iter().rev() {
            if self.chain.block_hash(block.number).await? == Some(block.hash) {
                return Ok(block.number.saturating_add(1));
            }
        }
        let (Some(oldest), Some(newest)) = (tail.first(), tail.last()) else { return Ok(head.number) };
        // All known blocks are abandoned. Do not go back further than transactions are watched.
        let options = self.chain.options();
        let deepest = newest.number.saturating_sub(options.watch_blocks);
        let to = if head.number < deepest {
            // The chain was started anew, as a development chain may be.
            options.follow_from.unwrap_or(head.number)
        } else {
            // Blocks before the first one that was ever read are not read now either.
            let first = if tail.len() < TAIL_MAX { oldest.number } else { 0 };
            deepest.max(options.follow_from.unwrap_or(first))
        };
        Ok(to.min(oldest.number).min(head.number))
    }
}

const CANCELLED: &str = "cancelled or expired on chain";

/// Leaves out the jobs of a client, as if they could not be run. Returns whether there were any.
fn leave_out_jobs(jobs: &mut [SubmittedJob], client: Option<&str>) -> bool {
    let mut any = false;
    for submitted in jobs {
        if submitted.submit.as_ref().is_some_and(|submit| submit.spec.client_address.as_deref() == client) {
            submitted.submit = None;
            any = true;
        }
    }
    any
}

/// The id of a job that the contract calls `job`.
fn job_id(state: &State, job: U256) -> JobId {
    state.chain().arrived(job).unwrap_or(JobId(job.low.to_be_bytes()))
}

#[cfg(test)]
#[path = "chain_events/tests/reading.rs"]
mod tests;
