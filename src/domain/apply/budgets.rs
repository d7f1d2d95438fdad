//! Binds clients to their balances, and takes back what jobs had reserved beyond a `balance set`.

use super::Applier;
use crate::access::{AccessError, Caller, ClientId, Identity, TOKENS_MAX};
use crate::basics::feature_level::Rule;
use crate::command::Command;
use crate::money::books::statements::{Cause, signed};
use crate::money::ledger::{Binding, PrepaidToken};
use crate::{JobId, Price};

impl Applier<'_> {
    pub(super) fn bind(&mut self, Binding { client: name, terms }: &Binding) -> Result<bool, AccessError> {
        let client = ClientId::of(name);
        self.ensure_client(name).map_err(AccessError::CreditRefused)?;
        self.touched.balances.insert(client);
        let kept = self.state.binding(client).filter(|_| self.state.follows(Rule::BindingKeepsPrice));
        let ledger = &mut self.state.ledger;
        let Some(terms) = terms else { return Ok(ledger.bound.remove(&client).is_some()) };
        if !ledger.bound.contains(&client) && ledger.bound.len() >= TOKENS_MAX {
            return Err(AccessError::ListFull { limit: TOKENS_MAX as u64 });
        }
        // An invited person can get credit before the first login.
        ledger.books.names.insert(client, name.clone());
        self.state.access.clients.insert(client, name.clone());
        let terms = PrepaidToken { max_price: terms.max_price.or(kept.and_then(|kept| kept.max_price)) };
        Ok(ledger.bound.insert(client, terms) != Some(terms))
    }

    /// A node that has not heard of a binding yet does not mark the job as prepaid. This is for commands without premises.
    pub(super) fn check_binding(&self, caller: Caller, command: &Command) -> Result<(), AccessError> {
        let (Identity::Token(token), Command::Submit(submit)) = (caller.identity, command) else { return Ok(()) };
        if submit.spec.prepaid_by().is_none() && self.state.binding_of(token).is_some() {
            let why = "the client has just been bound to its balance: submit the job again";
            return Err(AccessError::CreditRefused(why.to_owned()));
        }
        Ok(())
    }

    /// Notes what is reserved beyond the amount that the balance was just set to.
    pub(super) fn note_excess(&mut self, client: ClientId, amount: Price) {
        if self.state.follows(Rule::SetTakesBack) {
            self.set_excess(client, self.state.balance(client).reserved.minus(amount));
        }
    }

    /// Notes that the job's client may have money again.
    pub(super) fn note_release(&mut self, job: JobId) {
        if self.state.ledger.excesses.first().is_some() {
            self.released.extend(self.state.job(job).and_then(|job| job.spec.prepaid_by()));
        }
    }

    /// Runs after each command, so that no award can use the money. What the jobs have spent beyond the amount of the
    /// `balance set` is no debt.
    pub(super) fn take_back_excesses(&mut self) {
        for client in std::mem::take(&mut self.released) {
            let Some(&excess) = self.state.ledger.excesses.get(&client) else { continue };
            let balance = self.state.balance(client);
            let taken = excess.min(balance.available);
            self.book(client, Cause::TakenBack, -signed(taken));
            self.change_totals(client, |totals| totals.credited = totals.credited.minus(taken));
            self.set_excess(client, if balance.reserved.0 == 0 { Price(0) } else { excess.minus(taken) });
        }
    }

    fn set_excess(&mut self, client: ClientId, excess: Price) {
        match excess {
            Price(0) => self.state.ledger.excesses.remove(&client),
            _ => self.state.ledger.excesses.insert(client, excess),
        };
        self.touched.balances.insert(client);
    }
}
