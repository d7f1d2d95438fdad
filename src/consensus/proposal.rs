//! A proposal on its way from the queue into the log.
//!
//! Its sender and its caller share one atomic state, so a proposal is either sent or cancelled, never both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::codec::Encoded;
use super::context::Route;
use super::{Committed, Error};

/// Where a proposal may enter the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Anywhere,
    /// By this node, if it leads: the proposal was forwarded once already.
    Here,
    /// By this node, if it leads in this term.
    Term(u64),
}

impl Scope {
    pub fn allows(self, route: Route) -> bool {
        match (self, route) {
            (Self::Anywhere, _) | (Self::Here, Route::Here { .. }) => true,
            (Self::Term(wanted), Route::Here { term }) => wanted == term,
            _ => false,
        }
    }
}

pub(super) const QUEUED: u8 = 0;
pub(super) const SENT: u8 = 1;
const CANCELLED: u8 = 2;

/// Queued or proposed commands, and the channel for their outcome.
pub(super) struct PendingProposal {
    pub commands: Encoded,
    pub submits: bool,
    pub urgent: bool,
    /// Continues a submission that has begun, so it waits for capacity, here and at the leader.
    pub waits_for_capacity: bool,
    /// The id of the client's request.
    pub request: Option<Arc<str>>,
    pub scope: Scope,
    pub deadline: Instant,
    pub state: Arc<AtomicU8>,
    pub reply: oneshot::Sender<Result<Committed, Error>>,
    pub permits: Permits,
}

/// Permits for the number of commands and for their size.
pub(super) type Permits = (OwnedSemaphorePermit, OwnedSemaphorePermit);

impl PendingProposal {
    /// Marks the proposal as sent: it may take effect from now on. False if the caller has given up.
    pub fn claim(&self) -> bool {
        self.state.compare_exchange(QUEUED, SENT, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Marks the proposal as queued again: it certainly had no effect.
    pub fn release(&self) {
        let _ = self.state.compare_exchange(SENT, QUEUED, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Releases the permits before it reports the outcome, so that the caller's next proposal finds them free.
    pub fn answer(self, result: Result<Committed, Error>) {
        drop(self.permits);
        // Fails if the caller has given up.
        let _ = self.reply.send(result);
    }
}

/// Marks a queued proposal as given up. False if it was sent already.
pub(super) fn cancel(state: &AtomicU8) -> bool {
    state.compare_exchange(QUEUED, CANCELLED, Ordering::AcqRel, Ordering::Acquire).is_ok()
}
