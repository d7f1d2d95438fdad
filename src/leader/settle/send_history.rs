//! What this leader did for each tracked nonce, and when.
//!
//! Kept in memory only, since a new leader asks the chain.

use std::collections::BTreeMap;
use std::time::Instant;

use ciro_domain::basics::felt::Felt;

use super::nonce_decision::{SendStatus, TransactionRefusal};

#[derive(Debug, Default)]
pub(super) struct SendHistory(BTreeMap<u64, NonceHistory>);

#[derive(Debug, Default)]
pub(super) struct NonceHistory {
    /// Hash of the newest version.
    hash: Felt,
    /// Prepared by this leader, and not sent by anyone.
    unsent: bool,
    first_sent: Option<Instant>,
    last_sent: Option<Instant>,
    accepted: bool,
    refused: Option<TransactionRefusal>,
    refusals: u32,
    contradicted: Option<Instant>,
}

impl SendHistory {
    /// Notes that this leader has just prepared a version, so nobody can have sent it.
    pub fn note_prepared(&mut self, nonce: u64, hash: Felt) {
        self.0.insert(nonce, NonceHistory { hash, unsent: true, ..NonceHistory::default() });
    }

    pub fn is_unsent(&self, nonce: u64, hash: Felt) -> bool {
        self.0.get(&nonce).is_some_and(|history| history.unsent && history.hash == hash)
    }

    pub fn sent(&mut self, nonce: u64, hash: Felt, now: Instant) -> &mut NonceHistory {
        let history = self.0.entry(nonce).or_default();
        if history.hash != hash {
            *history = NonceHistory { hash, ..NonceHistory::default() };
        }
        history.unsent = false;
        history.first_sent.get_or_insert(now);
        history.last_sent = Some(now);
        history
    }

    /// Notes that the transaction has not left this node.
    pub fn not_sent(&mut self, nonce: u64) {
        if let Some(history) = self.0.get_mut(&nonce) {
            history.first_sent = None;
            history.last_sent = None;
        }
    }

    /// Postpones the next replacement.
    pub fn postpone_replacement(&mut self, nonce: u64, now: Instant) {
        if let Some(history) = self.0.get_mut(&nonce) {
            history.first_sent = history.last_sent.map(|_| now);
            history.refused = None;
        }
    }

    /// Whether nodes have confirmed everything that was sent.
    pub fn all_accepted(&self) -> bool {
        self.0.values().all(|history| history.accepted)
    }

    /// Records whether the chain's answers about a nonce contradict the log.
    pub fn note_contradiction(&mut self, nonce: u64, contradicted: bool, now: Instant) {
        if contradicted {
            self.0.entry(nonce).or_default().contradicted.get_or_insert(now);
        } else if let Some(history) = self.0.get_mut(&nonce) {
            history.contradicted = None;
        }
    }

    pub fn status(&self, nonce: u64, now: Instant) -> SendStatus {
        let Some(history) = self.0.get(&nonce) else { return SendStatus::default() };
        let since = |at: Option<Instant>| at.map(|at| now.saturating_duration_since(at));
        SendStatus {
            unsent: history.unsent,
            first_sent: since(history.first_sent),
            last_sent: since(history.last_sent),
            accepted: history.accepted,
            refused: history.refused,
            refusals: history.refusals,
            contradicted: since(history.contradicted),
        }
    }

    /// Forgets all nonces that are not `in_flight`.
    pub fn retain(&mut self, in_flight: impl Fn(u64) -> bool) {
        self.0.retain(|nonce, _| in_flight(*nonce));
    }

    /// Forgets one nonce.
    pub fn forget(&mut self, nonce: u64) {
        self.0.remove(&nonce);
    }
}

impl NonceHistory {
    pub fn accepted(&mut self) {
        self.accepted = true;
        self.refused = None;
        self.refusals = 0;
    }

    /// `known`: the node has this very transaction.
    pub fn refused(&mut self, refusal: TransactionRefusal, known: bool) {
        self.accepted |= known;
        self.refused = Some(refusal);
        self.refusals = self.refusals.saturating_add(1);
    }
}
