//! Credits and corrections of balances, the unit of amounts, and the entries of [statements](crate::money::books).

use super::Applier;
use crate::access::{AccessError, ClientId};
use crate::basics::feature_level::Rule;
use crate::command::Rejection;
use crate::money::books::statements::{Cause, Entry, Request, signed};
use crate::money::books::{BalanceChange, BooksCommand};
use crate::money::currency::Currency;
use crate::money::ledger::{CREDITS_MAX, Totals};
use crate::{Digest, Price};

impl Applier<'_> {
    pub(super) fn open_books(&mut self) -> Result<(), Rejection> {
        self.state.ledger.books.head.since = Some(self.state.now);
        self.update_backing()
    }

    pub(super) fn books(&mut self, command: &BooksCommand) -> Result<bool, AccessError> {
        match command {
            BooksCommand::Credit(change) => self.change_balance(Cause::Credit, change),
            BooksCommand::Set(change) => self.change_balance(Cause::Set, change),
            BooksCommand::RecordPayment(new) => self.record_payment(new),
            BooksCommand::ReversePayment { id, note } => self.reverse_payment(*id, note),
            BooksCommand::NameUnit { unit, relabel } => self.name_unit(unit.as_ref(), *relabel),
        }
    }

    /// `cause` is [`Cause::Credit`] or [`Cause::Set`].
    pub(super) fn change_balance(&mut self, cause: Cause, change: &BalanceChange) -> Result<bool, AccessError> {
        let (client, refused) = (ClientId::of(&change.client), |why: String| Err(AccessError::CreditRefused(why)));
        if self.has_vault() {
            return refused("the cluster has a vault, so make a deposit for the client instead".to_owned());
        }
        if self.is_repeated(client, cause, change)? {
            return Ok(false);
        }
        if self.state.access.client_name(client).is_none() {
            return refused(format!("no token belongs to the client {:?}", change.client));
        }
        let Some(credited) = self.credited_after(client, cause, change.amount) else {
            return refused("the client's credits would exceed the largest amount".to_owned());
        };
        let amount = signed(credited) - signed(self.state.balance(client).credited);
        if !self.state.book_entry(client, Entry::new(self.state.now, cause, amount).requested_by(change)) {
            self.remember_key(change.key, change.amount);
        }
        self.change_totals(client, |totals| totals.credited = credited);
        if cause == Cause::Set {
            self.note_excess(client, change.amount);
        }
        Ok(true)
    }

    /// An amount in a refusal. The hash covers that text.
    pub(super) fn in_words(&self, amount: Price) -> String {
        if self.state.follows(Rule::RefusalsWithoutZeros) {
            return self.state.amount_in_words(amount);
        }
        let currency = self.state.currency_of_books().filter(|_| self.state.follows(Rule::RefusalsInCurrency));
        match (currency, i128::try_from(amount.0)) {
            (Some(currency), Ok(amount)) => format!("{} {}", currency.exact(amount), currency.symbol()),
            _ => amount.to_string(),
        }
    }

    fn has_vault(&self) -> bool {
        self.state.vault().id().or(self.state.vault().wanted()).is_some()
    }

    /// Fails if the key was used for another change.
    fn is_repeated(&self, client: ClientId, cause: Cause, change: &BalanceChange) -> Result<bool, AccessError> {
        let request = Request::of(cause, change);
        let unlisted = self.state.ledger.credits.get(&change.key).map(|(_, amount)| *amount);
        let other = match (unlisted, self.state.books().request_with_key(client, request)) {
            (Some(amount), _) if amount != change.amount => format!("a credit of {}", self.in_words(amount)),
            (_, Some(listed)) if listed != request => "another credit or correction".to_owned(),
            (unlisted, listed) => return Ok(unlisted.is_some() || listed.is_some()),
        };
        Err(AccessError::CreditRefused(format!("{other} has the same idempotency key")))
    }

    /// `None` if the total is too large.
    fn credited_after(&self, client: ClientId, cause: Cause, amount: Price) -> Option<Price> {
        let balance = self.state.balance(client);
        let credited = match cause {
            Cause::Set => balance.spent.0.checked_add(amount.max(balance.reserved).0)?,
            _ => balance.credited.0.checked_add(amount.0)?,
        };
        (i128::try_from(credited).is_ok() || !self.state.follows(Rule::Books)).then_some(Price(credited))
    }

    fn remember_key(&mut self, key: Digest, amount: Price) {
        let credits = &mut self.state.ledger.credits;
        if credits.len() >= CREDITS_MAX
            && let Some((&oldest, _)) = credits.iter().min_by_key(|(_, (at, _))| *at)
        {
            credits.remove(&oldest);
        }
        credits.insert(key, (self.state.now, amount));
    }

    fn name_unit(&mut self, unit: Option<&Currency>, relabel: bool) -> Result<bool, AccessError> {
        let known = self.state.books().unit();
        if known == unit {
            return Ok(false);
        }
        let has_chain = self.state.currency().is_some() || self.state.chain().target().is_some() || self.has_vault();
        if unit.is_some() && has_chain {
            return Err(AccessError::BooksRefused("the cluster has a chain, so amounts are in its token".to_owned()));
        }
        if let Some(known) = known.filter(|_| !relabel) {
            let why = format!("the unit is {}, and a change would relabel every stored amount", known.describe());
            return Err(AccessError::BooksRefused(why));
        }
        self.state.ledger.books.head.unit = unit.cloned();
        Ok(true)
    }

    /// Books the differences between a client's totals and those that a reading of the vault gives.
    pub(super) fn book_reading(&mut self, client: ClientId, was: Totals, is: Totals) {
        let rise = |total: fn(Totals) -> Price| signed(total(is)) - signed(total(was));
        let (deposited, withdrawn) = (rise(|it| it.credited), rise(|it| it.withdrawn));
        self.book(client, if deposited > 0 { Cause::Deposit } else { Cause::Reorganised }, deposited);
        self.book(client, Cause::ChargedOnChain, -rise(|it| it.spent));
        self.book(client, if withdrawn > 0 { Cause::Withdrawal } else { Cause::Reorganised }, -withdrawn);
    }

    /// Books the end of all balances, before the cluster changes its vault.
    pub(super) fn book_end_of_balances(&mut self) {
        let cause = if self.state.vault().id().is_some() { Cause::VaultLeft } else { Cause::CreditEnded };
        for (client, _) in self.state.ledger.totals.clone().iter() {
            self.book(*client, cause, self.state.unspent_total(*client).wrapping_neg());
        }
    }

    pub(super) fn book(&mut self, client: ClientId, cause: Cause, amount: i128) {
        if amount != 0 && self.state.follows(Rule::Books) {
            self.state.book_entry(client, Entry::new(self.state.now, cause, amount));
            self.touched.balances.insert(client);
        }
    }
}
