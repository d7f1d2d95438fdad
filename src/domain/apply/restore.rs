//! Preparation of a backup's state for a new cluster.
//!
//! The old cluster may have continued after the backup: it published events, assigned attempts to workers that may
//! still deliver results, and used epochs in transactions. The new cluster does not know these numbers, and must not
//! use them again for something else:
//!
//! * Journal sequence numbers (`ce_id`, `event_id`): the first entry after a restore takes its number from the clock,
//!   far above all earlier ones.
//! * Attempts of jobs in the backup: the next attempt is above [`AttemptFence::floor`]. Results of attempts that only
//!   the old cluster knew are stale.
//! * Log positions and terms: the state gets its own position, in a higher term.
//! * The epoch on chain: a new leader claims one above the contract's before it prepares transactions.
//! * Transactions and payments on chain: the contract recognizes repeated calls for a job.
//! * The totals of the [vault](crate::money::vault): the new cluster reads them before it awards or sends anything.
//!
//! Attempts that were in force when the backup was taken stay in force: the new cluster accepts their results.
//!
//! Journal entries that a sink had not confirmed keep their numbers and are published again, unless [`Sinks`] says
//! that they already were.
//!
//! Invariants
//!
//! * Deterministic: all nodes of the new cluster start with the same bytes. The number of the next journal entry
//!   depends on the time, so it is chosen when the first record is applied.
//! * A state below the [floor](crate::basics::feature_level::FLOOR) is raised to it first.
//! * Statements and the list of payouts note the restore. Everything else is restored unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Position;
use crate::basics::ids::Digest;
use crate::command::Rejection;
use crate::jobs::attempt_fence::AttemptFence;
use crate::journal::{Event, Sink};
use crate::state::State;

/// The attempt floor is a multiple of this.
const STEP: u32 = 1_000;

/// Minimum distance between the terms of the backup and of the new cluster, since the old cluster may have gone on.
pub const TERMS: u64 = 1_000;

/// Positions that an operator gives for sinks which got more than the backup knows of.
pub type Sinks = BTreeMap<Sink, Through>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Through {
    /// Everything in the backup was delivered.
    All,
    /// This entry and all before it.
    Entry(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0:?} never was a sink of this cluster")]
    NoSink(Sink),
    #[error("the backup says that {sink:?} has everything through entry {known}, which is more than {said}")]
    Behind { sink: Sink, said: u64, known: u64 },
    #[error("raise the feature level of the backup: {0}")]
    NotRaised(Rejection),
}

impl State {
    /// Makes the initial state of a new cluster, one log index after this one. `term` is the highest known term; `name`
    /// is a digest of everything else that the nodes must agree on.
    ///
    /// # Errors
    ///
    /// `sinks` contradicts the backup.
    pub fn restored(mut self, sinks: &Sinks, term: u64, name: Digest) -> Result<Self, Error> {
        self.raise_to_floor().map_err(Error::NotRaised)?;
        self.restored_at_its_level(sinks, term, name)
    }

    /// Tests of old logs call this alone, because the releases that wrote those did not raise the level.
    pub(crate) fn restored_at_its_level(mut self, sinks: &Sinks, term: u64, name: Digest) -> Result<Self, Error> {
        let term = term.max(self.applied_term).saturating_add(TERMS);
        let position = Position { index: self.applied.saturating_add(1), term };
        self.move_sinks(sinks)?;
        self.journal.passed.due = true;
        self.ledger.vault.head.read = None;
        self.book_restore();
        let highest = self.jobs.iter().map(|(_, job)| job.attempt).max().unwrap_or(0);
        // At least one step above every attempt in the backup.
        let floor = (highest / STEP).saturating_add(2).saturating_mul(STEP);
        self.fence = AttemptFence { index: self.applied, floor: floor.max(self.fence.floor.saturating_add(STEP)) };
        let waiting: Vec<_> = self.index.active.keys().copied().collect();
        for id in waiting {
            if let Some(job) = self.jobs.get_mut(&id) {
                self.fence.lift(Arc::make_mut(job));
            }
        }
        // Nodes that were restored with different arguments then have different hashes from the first entry on.
        let mut seed = self.hash.0.to_vec();
        seed.extend(self.fence.index.to_be_bytes());
        seed.extend(self.fence.floor.to_be_bytes());
        seed.extend(name.0);
        self.hash = Digest::of(&seed);
        // Log indexes that clients got from the old cluster are not valid here.
        let salt = self.hash.0.iter().take(8).fold(0, |salt, byte| salt << 8 | u64::from(*byte));
        self.renew_cluster_id(salt);
        self.skip(position);
        Ok(self)
    }

    /// Whether this cluster was restored from another one's backup, so that the other may have done more than is known.
    pub fn is_restored(&self) -> bool {
        self.fence != AttemptFence::default()
    }

    fn move_sinks(&mut self, sinks: &Sinks) -> Result<(), Error> {
        for (&sink, &through) in sinks {
            let known = self.journal.cursor(sink).ok_or(Error::NoSink(sink))?;
            let newest = self.journal.last_seq();
            let said = match through {
                Through::All => newest,
                Through::Entry(said) if said < known => return Err(Error::Behind { sink, said, known }),
                // Later entries are not in the backup.
                Through::Entry(said) => said.min(newest),
            };
            // A dead letter that was replayed leaves the queue.
            let replayed = |event: &Event| match event {
                Event::Replay { letter } => Some(*letter),
                _ => None,
            };
            let range = self.journal.after_while(known, said).filter_map(|entry| replayed(&entry.event));
            for letter in range.filter(|_| sink == Sink::Kafka).collect::<Vec<_>>() {
                self.kafka.remove(letter);
            }
            self.journal.deliver(sink, said);
            if sink == Sink::Chain {
                self.chain.counters.planned = self.chain.counters.planned.max(said);
                // Every item is about an entry that planning has passed, so none is after `said`.
                self.chain.settled_elsewhere();
            }
        }
        Ok(())
    }
}
