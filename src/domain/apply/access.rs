//! Commands of clients, and changes of access.

use std::sync::Arc;

use super::Applier;
use crate::access::{
    AUDIT_MAX, AccessCommand, AccessError, AuditEntry, Caller, ClientId, Decided, Identity, LASTING_MS, NewToken,
    REMEMBERED_MS, Right, Shown, TOKENS_MAX, TicketCommand, Token, TokenId, WORKER_INVITATIONS_MAX, WriteKey,
};
use crate::basics::feature_level::{MARKET, RUNS, Rule};
use crate::basics::ids::{Digest, WorkerId};
use crate::command::{Applied, Command, Rejection, Reply};
use crate::membership::MembershipCommand;
use crate::money::books::BalanceChange;
use crate::money::books::statements::Cause;
use crate::workers::reputation::is_banned;

impl Applier<'_> {
    /// Applies a client's command unless it is outdated. Only a submission depends on all terms of its caller, and only
    /// its request can be decided again: others may have several commands.
    pub(super) fn decided(&mut self, Decided { caller, premises, command }: &Decided) -> Reply {
        let key = WriteKey::of(command);
        let is_late =
            key.is_some_and(|key| self.state.access.refused_keys.was_refused_after(key, premises.arrived_after));
        if is_late || (matches!(command, Command::Submit(_)) && !premises.hold_in(self.state)) {
            return Err(Rejection::Outdated);
        }
        let reply = self.by_client(*caller, premises.shown, command);
        if let Some(key) = key {
            self.note_outcome(key, &reply);
        }
        reply
    }

    fn note_outcome(&mut self, key: WriteKey, reply: &Reply) {
        let keys = &mut self.state.access.refused_keys;
        match reply {
            // The key is used, which decides every other try.
            Ok(_) | Err(Rejection::Conflict { .. } | Rejection::Forgotten { .. }) => {
                self.touched.refused_keys.extend(keys.remove(key).then_some(key));
            }
            Err(_) => {
                keys.add(key, self.position.index);
                self.touched.refused_keys.insert(key);
            }
        }
    }

    /// Applies a client's command if its caller may still write, and adds operators' actions to the audit.
    pub(super) fn by_client(&mut self, caller: Caller, shown: Option<Shown>, command: &Command) -> Reply {
        let allowed = self.may_change(caller, shown, command);
        let reply = allowed.map_err(Rejection::Access).and_then(|()| self.command(command));
        let is_for_books = matches!(
            command,
            Command::Access(AccessCommand::Credit { .. } | AccessCommand::Books(_) | AccessCommand::Repair(_))
        );
        let is_repeated = is_for_books && reply == Ok(Applied::Unchanged) && self.state.follows(Rule::Books);
        if let Some((action, target)) = command.audit().filter(|_| !is_repeated) {
            let outcome = reply.as_ref().map_or_else(Rejection::code, |_| "done");
            self.note(caller, action, &target, outcome);
        }
        reply
    }

    /// Access is changed only by administrators, also while no token is required. Otherwise somebody could create a
    /// token in an open cluster, and use it after tokens became required.
    fn may_change(&self, caller: Caller, shown: Option<Shown>, command: &Command) -> Result<(), AccessError> {
        let (access, now) = (&self.state.access, self.state.now);
        if matches!(command, Command::Access(AccessCommand::Ticket(TicketCommand::Exchange { .. }))) {
            return Ok(());
        }
        access.check(&caller, now)?;
        if let (Identity::Token(_), Some(shown)) = (caller.identity, shown) {
            access.proved(shown, now)?;
        }
        self.check_binding(caller, command)?;
        // The operator who requires tokens must have one, and for longer than a moment.
        let requires = matches!(command, Command::Access(AccessCommand::Require { .. }));
        if requires && !access.has_admin(None, now.after_ms(LASTING_MS)) {
            return Err(AccessError::NoAdminToken);
        }
        match (command, caller.identity) {
            (Command::Access(AccessCommand::Note { .. }), _) | (_, Identity::Local { .. }) => Ok(()),
            // These give no right, and belong to operators as draining does.
            (Command::Access(AccessCommand::BlockWorker(_) | AccessCommand::PardonWorker(_)), _) => Ok(()),
            (Command::Access(_), Identity::Token(id)) => {
                let admin = access.valid(id, now)?.rights.has(Right::Admin);
                if admin { Ok(()) } else { Err(AccessError::NotAllowed(Right::Admin)) }
            }
            (Command::Access(_), Identity::Anonymous) => Err(AccessError::TokenMissing),
            _ => Ok(()),
        }
    }

    fn note(&mut self, caller: Caller, action: &str, target: &str, outcome: &str) {
        let access = &mut self.state.access;
        access.policy.audited = access.policy.audited.saturating_add(1);
        let entry = AuditEntry {
            number: access.policy.audited,
            at: self.state.now,
            caller,
            action: action.into(),
            target: super::cut_to(target, 512).into(),
            outcome: outcome.into(),
        };
        access.audit.insert(entry.number, Arc::new(entry));
        if action == crate::jobs::ssh::AUDIT_ACTION && self.state.level >= RUNS {
            self.limit_audited_connections(caller.identity);
        }
        let access = &mut self.state.access;
        while access.audit.len() > AUDIT_MAX {
            let Some(oldest) = access.audit.first().map(|(number, _)| *number) else { break };
            access.audit.remove(&oldest);
        }
        self.touched.access = true;
    }

    pub(super) fn access(&mut self, act: &AccessCommand) -> Reply {
        self.touched.access = true;
        let changed = self.change_access(act).map_err(Rejection::Access)?;
        Ok(if changed { Applied::Access } else { Applied::Unchanged })
    }

    pub(super) fn change_access(&mut self, act: &AccessCommand) -> Result<bool, AccessError> {
        let now = self.state.now;
        let policy = &mut self.state.access.policy;
        match act {
            AccessCommand::Create(new) => return self.create_token(new),
            AccessCommand::Rotate { token, digest, grace_ms } => return self.rotate_token(*token, *digest, *grace_ms),
            AccessCommand::Revoke { token, force } => return self.revoke_token(*token, *force),
            AccessCommand::Require { trial_ms } => return Ok(self.require_tokens(*trial_ms)),
            AccessCommand::Optional => {
                policy.trial_until = None;
                return Ok(std::mem::take(&mut policy.required));
            }
            AccessCommand::SetKafka(rights) => policy.kafka = rights.clone(),
            AccessCommand::CloseAdmission => return self.close_admission(),
            AccessCommand::OpenAdmission => return Ok(self.set_closed(false)),
            AccessCommand::AdmitWorker { worker } => return self.admit(*worker),
            AccessCommand::DismissWorker { worker } => return Ok(self.dismiss(*worker)),
            AccessCommand::InviteWorker { id, ttl_ms } => {
                policy.worker_invitations.retain(|_, end| now < *end);
                if policy.worker_invitations.len() >= WORKER_INVITATIONS_MAX {
                    return Err(AccessError::ListFull { limit: WORKER_INVITATIONS_MAX as u64 });
                }
                policy.worker_invitations.insert(*id, now.after_ms(*ttl_ms));
            }
            AccessCommand::RedeemWorker { id, worker } => return self.redeem(*id, *worker),
            AccessCommand::Note { .. } => {}
            AccessCommand::TrustWorker(worker) => return self.trust_worker(*worker),
            AccessCommand::DistrustWorker(worker) => return Ok(self.distrust_worker(*worker)),
            AccessCommand::BlockWorker(worker) => return self.block_worker(*worker),
            AccessCommand::PardonWorker(worker) => self.pardon_worker(*worker),
            &AccessCommand::InviteTrusted { id, ttl_ms } => {
                self.change_access(&AccessCommand::InviteWorker { id, ttl_ms })?;
                let invitations = &mut self.state.trust.grants.invitations;
                invitations.retain(|id| self.state.access.policy.worker_invitations.contains_key(id));
                invitations.insert(id);
            }
            AccessCommand::CreateOnlyTrusted(new) => {
                self.create_token(new)?;
                let tokens = &mut self.state.trust.grants.tokens;
                tokens.retain(|id| self.state.access.tokens.contains(id));
                return Ok(tokens.insert(new.id));
            }
            AccessCommand::CreatePrepaid { new, only_trusted, terms } => {
                return self.create_prepaid_token(new, *only_trusted, *terms);
            }
            &AccessCommand::Credit { ref client, amount, key } => {
                let change = BalanceChange { client: client.clone(), amount, key, note: Box::default() };
                return self.change_balance(Cause::Credit, &change);
            }
            AccessCommand::Books(command) => return self.books(command),
            AccessCommand::Renew { token, ttl_ms } => return self.renew_token(*token, *ttl_ms),
            AccessCommand::Ticket(command) => return self.tickets(command),
            AccessCommand::Bind(binding) => return self.bind(binding),
            AccessCommand::Repair(repair) => return self.repair(repair),
            AccessCommand::Share(command) => return self.change_shares(command),
        }
        Ok(true)
    }

    /// Fails unless a token or an invitation belongs to the client.
    pub(super) fn ensure_client(&self, name: &str) -> Result<(), String> {
        let access = &self.state.access;
        let is_known = access.client_name(ClientId::of(name)).is_some() || access.tickets().any(|it| *it.name == *name);
        is_known.then_some(()).ok_or_else(|| format!("no token or invitation belongs to the client {name:?}"))
    }

    fn require_tokens(&mut self, trial_ms: Option<u64>) -> bool {
        let now = self.state.now;
        let was_open = !self.state.access.is_required(now);
        let policy = &mut self.state.access.policy;
        let before = (policy.required, policy.trial_until);
        let trial_until = trial_ms.map(|trial| now.after_ms(trial));
        // The end of a trial must not open a cluster that required tokens before it.
        let wanted = if before == (true, None) { before } else { (true, trial_until) };
        (policy.required, policy.trial_until) = wanted;
        if was_open {
            self.revoke_invitations();
        }
        before != wanted
    }

    /// Revokes the open invitations for members. While no token was required, anybody could create one for later.
    fn revoke_invitations(&mut self) {
        let (members, now) = (&self.state.members, self.state.now);
        let open = members.invitations().filter(|(_, invitation)| invitation.is_open(now));
        let open: Vec<Digest> = open.map(|(id, _)| *id).collect();
        open.into_iter().for_each(|id| drop(self.member(&MembershipCommand::Revoke { id })));
    }

    pub(super) fn create_token(&mut self, new: &NewToken) -> Result<bool, AccessError> {
        let now = self.state.now;
        if let Some(known) = self.state.access.tokens.get(&new.id) {
            // A repeated request: the first answer was lost.
            let same = known.digest == new.digest && known.name == new.name && known.rights == new.rights;
            return if same { Ok(false) } else { Err(AccessError::TokenExists(new.id)) };
        }
        self.forget_ended_tokens();
        let access = &mut self.state.access;
        if access.tokens.len() >= TOKENS_MAX {
            return Err(AccessError::TokensFull { limit: TOKENS_MAX as u64 });
        }
        let token = Token {
            id: new.id,
            name: new.name.clone(),
            digest: new.digest,
            earlier: None,
            rights: new.rights,
            client: new.client.clone(),
            accounts: new.accounts.clone(),
            rate: new.rate,
            created_at: now,
            expires_at: new.ttl_ms.map(|ttl| now.after_ms(ttl)),
            revoked_at: None,
        };
        access.clients.insert(ClientId::of(&new.client), new.client.clone());
        access.tokens.insert(new.id, Arc::new(token));
        self.touched.tokens.insert(new.id);
        Ok(true)
    }

    /// Forgets the tokens that ended long ago. If none did and the list is full, it forgets the one that ended first.
    fn forget_ended_tokens(&mut self) {
        let (access, now) = (&self.state.access, self.state.now);
        let ended = || access.tokens().filter_map(|token| Some((token.ended_at(now)?, token.id)));
        let mut forgotten: Vec<_> = ended().filter(|(end, _)| end.after_ms(REMEMBERED_MS) <= now).collect();
        if forgotten.is_empty() && access.tokens.len() >= TOKENS_MAX && self.state.follows(Rule::EndedTokensMakeRoom) {
            forgotten.extend(ended().min());
        }
        for (_, id) in &forgotten {
            let Some(token) = self.state.access.tokens.remove(id) else { continue };
            let client = ClientId::of(&token.client);
            if self.state.follows(Rule::Books) && self.state.needs_name(client) {
                self.state.ledger.books.names.insert(client, token.client.clone());
            }
        }
        if !forgotten.is_empty() {
            self.state.index_clients();
        }
    }

    fn renew_token(&mut self, id: TokenId, ttl_ms: Option<u64>) -> Result<bool, AccessError> {
        let token = self.state.access.token(id).ok_or(AccessError::TokenUnknown)?;
        if token.revoked_at.is_some() {
            return Err(AccessError::TokenRevoked(id));
        }
        let expires_at = token.expires_at.zip(ttl_ms).map(|(end, ttl)| end.max(self.state.now.after_ms(ttl)));
        self.change_token(id, |token| token.expires_at = expires_at);
        Ok(true)
    }

    fn rotate_token(&mut self, id: TokenId, digest: Digest, grace_ms: u64) -> Result<bool, AccessError> {
        let now = self.state.now;
        let token = self.state.access.valid(id, now)?;
        if token.digest == digest {
            return Ok(false);
        }
        let earlier = (grace_ms > 0).then(|| (token.digest, now.after_ms(grace_ms)));
        self.change_token(id, |token| (token.digest, token.earlier) = (digest, earlier));
        Ok(true)
    }

    pub(super) fn revoke_token(&mut self, id: TokenId, force: bool) -> Result<bool, AccessError> {
        let now = self.state.now;
        let access = &self.state.access;
        let token = access.tokens.get(&id).ok_or(AccessError::TokenUnknown)?;
        if token.revoked_at.is_some() {
            return Ok(false);
        }
        let is_last = token.rights.has(Right::Admin) && !token.is_expired(now) && !access.has_admin(Some(id), now);
        if is_last && access.is_required(now) && !force {
            return Err(AccessError::LastAdmin(id));
        }
        self.change_token(id, |token| token.revoked_at = Some(now));
        Ok(true)
    }

    fn change_token(&mut self, id: TokenId, change: impl FnOnce(&mut Token)) {
        if let Some(token) = self.state.access.tokens.get_mut(&id) {
            change(Arc::make_mut(token));
            self.touched.tokens.insert(id);
        }
    }

    fn close_admission(&mut self) -> Result<bool, AccessError> {
        let now = self.state.now;
        if self.state.access.policy.closed {
            return Ok(false);
        }
        let follows_removals = self.state.follows(Rule::RemovedStayOut);
        let removed = if follows_removals { self.state.access.removed_workers() } else { Default::default() };
        let present = self.state.workers().filter(|worker| !is_banned(worker, now) && !removed.contains(&worker.id));
        let present: Vec<WorkerId> =
            present.filter(|worker| !worker.draining || self.state.level < MARKET).map(|worker| worker.id).collect();
        present.into_iter().try_for_each(|worker| self.admit(worker).map(drop))?;
        Ok(self.set_closed(true))
    }

    /// Returns whether that is a change.
    fn set_closed(&mut self, is_closed: bool) -> bool {
        let was_closed = std::mem::replace(&mut self.state.access.policy.closed, is_closed);
        self.state.update_all_standings();
        was_closed != is_closed
    }

    /// Returns whether the worker was admitted.
    pub(super) fn dismiss(&mut self, worker: WorkerId) -> bool {
        let was_admitted = self.state.access.admitted.remove(&worker).is_some();
        self.state.update_standing(worker);
        was_admitted
    }

    pub(super) fn admit(&mut self, worker: WorkerId) -> Result<bool, AccessError> {
        let is_new = super::trust::add(&mut self.state.access.admitted, worker)?;
        self.state.update_standing(worker);
        Ok(is_new)
    }

    /// A worker that is on the list already keeps its place, so it may repeat its request.
    fn redeem(&mut self, id: Digest, worker: WorkerId) -> Result<bool, AccessError> {
        if self.state.access.tickets.contains(&id) {
            return self.admit_by_ticket(id, worker);
        }
        let now = self.state.now;
        let access = &mut self.state.access;
        let gives_trust = self.state.trust.grants.invitations.remove(&id);
        if access.admitted.contains(&worker) && !gives_trust {
            return Ok(false);
        }
        let end = access.policy.worker_invitations.remove(&id).ok_or(AccessError::UnknownInvitation)?;
        if end <= now {
            return Err(AccessError::UnknownInvitation);
        }
        self.admit(worker)?;
        if gives_trust {
            self.trust_worker(worker)?;
        }
        Ok(true)
    }
}
