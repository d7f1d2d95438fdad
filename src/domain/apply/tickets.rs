//! Commands that issue, use and revoke [tickets](crate::access::Ticket).

use std::sync::Arc;

use super::Applier;
use crate::access::{
    AccessError, Accounts, Grant, Holder, NewToken, REMEMBERED_MS, Right, Rights, TICKETS_MAX, TOKEN_TTL_MS, Ticket,
    TicketCommand, TicketRefusal, TokenId,
};
use crate::basics::ids::{Digest, WorkerId};
use crate::basics::time::Timestamp;

impl Applier<'_> {
    pub(super) fn tickets(&mut self, command: &TicketCommand) -> Result<bool, AccessError> {
        match command {
            TicketCommand::Issue { name, ttl_ms, tickets } => self.issue_tickets(name, *ttl_ms, tickets),
            &TicketCommand::Exchange { ticket, token, digest } => self.exchange_ticket(ticket, token, digest),
            TicketCommand::Revoke { name } => self.revoke_tickets(name),
        }
    }

    /// A repeated command does not renew a ticket.
    fn issue_tickets(&mut self, name: &str, ttl_ms: u64, tickets: &[(Digest, Grant)]) -> Result<bool, AccessError> {
        if tickets.iter().any(|(id, _)| self.state.access.tickets.contains(id)) {
            return Ok(false);
        }
        let is_full = |applier: &Self| applier.state.access.tickets.len() + tickets.len() > TICKETS_MAX;
        self.forget_tickets(if is_full(self) { 0 } else { REMEMBERED_MS });
        if is_full(self) {
            return Err(AccessError::ListFull { limit: TICKETS_MAX as u64 });
        }
        let expires_at = self.state.now.after_ms(ttl_ms);
        for &(id, grant) in tickets {
            let ticket = Ticket { name: name.into(), grant, expires_at, holder: None, revoked_at: None };
            self.state.access.tickets.insert(id, Arc::new(ticket));
            self.touched.tickets.insert(id);
        }
        Ok(true)
    }

    /// Forgets the tickets that ended at least `age_ms` ago, unless somebody still has what they gave.
    fn forget_tickets(&mut self, age_ms: u64) {
        let is_old = |ticket: &Ticket| self.end_of(ticket).is_some_and(|end| end.after_ms(age_ms) <= self.state.now);
        let old = self.state.access.tickets.iter().filter(|(_, ticket)| is_old(ticket));
        for id in old.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.state.access.tickets.remove(&id);
            self.touched.tickets.insert(id);
        }
    }

    /// `None` while there is something to take back.
    fn end_of(&self, ticket: &Ticket) -> Option<Timestamp> {
        let (access, trust) = (&self.state.access, &self.state.trust);
        let is_held = match ticket.holder {
            Some(Holder::Worker(worker)) => access.admitted.contains(&worker) || trust.trusted.contains(&worker),
            Some(Holder::Token(token)) => access.tokens.contains(&token),
            None => false,
        };
        ticket.revoked_at.or((!is_held).then_some(ticket.expires_at))
    }

    fn exchange_ticket(&mut self, id: Digest, token: TokenId, digest: Digest) -> Result<bool, AccessError> {
        let holder = Holder::Token(token);
        let Some(ticket) = self.state.access.usable_ticket(id, holder, self.state.now)? else { return Ok(false) };
        let new = NewToken {
            id: token,
            digest,
            name: ticket.name.clone(),
            rights: Rights::of([Right::Submit]),
            client: ticket.name.clone(),
            accounts: Accounts::None,
            rate: None,
            ttl_ms: Some(TOKEN_TTL_MS),
        };
        self.create_token(&new)?;
        self.change_ticket(id, |ticket| ticket.holder = Some(holder));
        Ok(true)
    }

    pub(super) fn admit_by_ticket(&mut self, id: Digest, worker: WorkerId) -> Result<bool, AccessError> {
        let holder = Holder::Worker(worker);
        let Some(ticket) = self.state.access.usable_ticket(id, holder, self.state.now)? else { return Ok(false) };
        let gives_trust = ticket.grant == Grant::TrustedWorker;
        self.admit(worker)?;
        self.change_ticket(id, |ticket| ticket.holder = Some(holder));
        if gives_trust {
            self.trust_worker(worker)?;
        }
        Ok(true)
    }

    fn revoke_tickets(&mut self, name: &str) -> Result<bool, AccessError> {
        let now = self.state.now;
        let own = self.state.access.tickets.iter().filter(|(_, ticket)| *ticket.name == *name);
        let mut own: Vec<(Digest, Arc<Ticket>)> = own.map(|(id, ticket)| (*id, Arc::clone(ticket))).collect();
        if own.is_empty() {
            return Err(TicketRefusal::Unknown.into());
        }
        own.retain(|(_, ticket)| ticket.revoked_at.is_none());
        for (id, ticket) in &own {
            self.undo_grant(ticket);
            self.change_ticket(*id, |ticket| ticket.revoked_at = Some(now));
        }
        Ok(!own.is_empty())
    }

    fn undo_grant(&mut self, ticket: &Ticket) {
        match ticket.holder {
            Some(Holder::Worker(worker)) => {
                self.dismiss(worker);
                if ticket.grant == Grant::TrustedWorker {
                    self.distrust_worker(worker);
                }
            }
            // The only error is that the token was forgotten.
            Some(Holder::Token(token)) => drop(self.revoke_token(token, true)),
            None => {}
        }
    }

    fn change_ticket(&mut self, id: Digest, change: impl FnOnce(&mut Ticket)) {
        if let Some(ticket) = self.state.access.tickets.get_mut(&id) {
            change(Arc::make_mut(ticket));
            self.touched.tickets.insert(id);
        }
    }
}
