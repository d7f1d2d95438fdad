//! Tickets: what the state keeps of the secrets in a person's [invitation](super::Invitation).
//!
//! Invariants
//!
//! * A ticket gives one worker its admission, or one client its token. Only that holder may show it again.
//! * A ticket is kept as long as what it gave, so that one command can take everything back.
//! * Tickets belong to feature level [`LEVEL_6`](crate::basics::feature_level::LEVEL_6).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Access, AccessError, TokenId, is_name};
use crate::basics::ids::{Digest, WorkerId};
use crate::basics::time::Timestamp;

/// Tickets remembered, ended ones included.
pub const TICKETS_MAX: usize = 20_000;

/// The validity of a token that a ticket gives.
pub const TOKEN_TTL_MS: u64 = 365 * 86_400_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketCommand {
    /// Adds the tickets of one invitation.
    Issue { name: Box<str>, ttl_ms: u64, tickets: Vec<(Digest, Grant)> },
    /// Exchanges a ticket for a token. The ticket is the proof, so the caller needs no token.
    Exchange { ticket: Digest, token: TokenId, digest: Digest },
    /// Ends all tickets of a person, and takes back what they gave.
    Revoke { name: Box<str> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    Worker,
    TrustedWorker,
    /// A token that can only submit. Its name and client are the person's name.
    Token,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    Worker(WorkerId),
    Token(TokenId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub name: Box<str>,
    pub grant: Grant,
    pub expires_at: Timestamp,
    pub holder: Option<Holder>,
    pub revoked_at: Option<Timestamp>,
}

/// The reason for which a ticket gives nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TicketRefusal {
    #[error("the cluster does not know this invitation")]
    Unknown,
    #[error("the invitation was already used")]
    Used,
    #[error("the invitation has expired")]
    Expired,
    #[error("the invitation was revoked")]
    Revoked,
}

impl From<TicketRefusal> for AccessError {
    fn from(refusal: TicketRefusal) -> Self {
        Self::Ticket(refusal)
    }
}

impl TicketCommand {
    pub(crate) fn is_sound(&self) -> bool {
        match self {
            Self::Issue { name, ttl_ms, tickets } => {
                is_name(name) && (1..=crate::membership::TTL_MAX_MS).contains(ttl_ms) && matches!(tickets.len(), 1 | 2)
            }
            Self::Exchange { .. } => true,
            Self::Revoke { name } => is_name(name),
        }
    }

    pub(crate) fn audit(&self) -> (&'static str, String) {
        match self {
            Self::Issue { name, .. } => ("invitation_create", name.to_string()),
            Self::Exchange { token, .. } => ("invitation_login", token.to_string()),
            Self::Revoke { name } => ("invitation_revoke", name.to_string()),
        }
    }
}

impl Ticket {
    /// The worker that has used the ticket.
    pub fn worker(&self) -> Option<WorkerId> {
        if let Some(Holder::Worker(worker)) = self.holder { Some(worker) } else { None }
    }

    /// `None` while the ticket can be used.
    pub fn refusal(&self, now: Timestamp) -> Option<TicketRefusal> {
        if self.revoked_at.is_some() {
            Some(TicketRefusal::Revoked)
        } else if self.holder.is_some() {
            Some(TicketRefusal::Used)
        } else {
            (self.expires_at <= now).then_some(TicketRefusal::Expired)
        }
    }
}

impl Access {
    pub fn ticket(&self, id: Digest) -> Option<&Arc<Ticket>> {
        self.tickets.get(&id)
    }

    pub fn tickets(&self) -> impl Iterator<Item = &Arc<Ticket>> {
        self.tickets.iter().map(|(_, ticket)| ticket)
    }

    /// The workers that have used only tickets that were revoked since.
    pub fn removed_workers(&self) -> BTreeSet<WorkerId> {
        let holders = |is_revoked: bool| {
            let tickets = self.tickets().filter(|ticket| ticket.revoked_at.is_some() == is_revoked);
            BTreeSet::from_iter(tickets.filter_map(|ticket| ticket.worker()))
        };
        &holders(true) - &holders(false)
    }

    /// The ticket if `shown_by` can use it now, or `None` if it has used it and still has what it gave.
    ///
    /// # Errors
    ///
    /// The ticket gives this holder nothing.
    pub fn usable_ticket(
        &self,
        id: Digest,
        shown_by: Holder,
        now: Timestamp,
    ) -> Result<Option<&Arc<Ticket>>, TicketRefusal> {
        let suits = |ticket: &&Arc<Ticket>| (ticket.grant == Grant::Token) == matches!(shown_by, Holder::Token(_));
        let ticket = self.ticket(id).filter(suits).ok_or(TicketRefusal::Unknown)?;
        let still_has_it = match shown_by {
            Holder::Worker(worker) => self.admitted.contains(&worker),
            Holder::Token(token) => self.valid(token, now).is_ok(),
        };
        match ticket.refusal(now) {
            None => Ok(Some(ticket)),
            Some(TicketRefusal::Used) if ticket.holder == Some(shown_by) && still_has_it => Ok(None),
            Some(refusal) => Err(refusal),
        }
    }
}
