//! What the state says about balances.

use super::{Balance, Funding, PrepaidToken, SHORTAGE_MS, Shortage, Totals};
use crate::access::{ClientId, Grant, Right, TokenId};
use crate::workers::matching::{Class, class, may_win};
use crate::{Job, Price, State, Timestamp};

impl State {
    pub fn balance(&self, client: ClientId) -> Balance {
        let totals = self.ledger.totals.get(&client).copied().unwrap_or_default();
        let for_attempts = self.index.prepaid.get(&client).copied().unwrap_or_default();
        let reserved: Price = [for_attempts, totals.for_checks].into_iter().sum();
        let used = totals.spent.plus(reserved);
        let unused = totals.held().minus(used);
        let withdrawing = unused.min(totals.under_notice);
        let Totals { credited, spent, withdrawn, .. } = totals;
        let (available, missing) = (unused.minus(withdrawing), used.minus(totals.held()));
        Balance { credited, available, reserved, spent, withdrawing, withdrawn, missing }
    }

    /// What further awards can reserve: nothing during a [standstill](crate::money::vault::Standstill).
    pub fn spendable(&self, client: ClientId) -> Price {
        if self.vault().standstill(self.now).is_some() {
            return Price(0);
        }
        self.balance(client).available.minus(self.excess(client))
    }

    /// The part of the client's reservations that is taken back when its jobs release it.
    pub fn excess(&self, client: ClientId) -> Price {
        self.ledger.excesses.get(&client).copied().unwrap_or_default()
    }

    /// As [`Self::spendable`], if the client's running jobs cost nothing.
    pub fn unspent(&self, client: ClientId) -> Price {
        self.spendable(client).plus(self.balance(client).reserved)
    }

    /// The balances of the clients that have had credit or a deposit, as long as their names are known.
    pub fn balances(&self) -> impl Iterator<Item = (&str, Balance)> {
        self.ledger
            .totals
            .iter()
            .filter_map(|(client, _)| Some((self.access.client_name(*client)?, self.balance(*client))))
    }

    /// The terms of a token that was created as prepaid, or whose client is bound to its balance.
    pub fn prepaid_token(&self, token: TokenId) -> Option<PrepaidToken> {
        let own = self.ledger.tokens.get(&token).copied();
        let Some(of_client) = self.binding_of(token) else { return own };
        Some(PrepaidToken { max_price: own.and_then(|own| own.max_price).or(of_client.max_price) })
    }

    pub fn binding(&self, client: ClientId) -> Option<PrepaidToken> {
        self.ledger.bound.get(&client).copied()
    }

    pub(crate) fn binding_of(&self, token: TokenId) -> Option<PrepaidToken> {
        self.ledger.bound.first()?;
        self.binding(ClientId::of(&self.access.token(token)?.client))
    }

    /// Whether the client has a token or an open invitation whose jobs no balance pays, although the client has a
    /// balance or the books have a unit.
    pub fn can_ignore_balance(&self, client: &str) -> bool {
        let id = ClientId::of(client);
        let should_pay = self.ledger.totals.contains(&id) || self.books().unit().is_some();
        if !should_pay || self.binding(id).is_some() {
            return false;
        }
        let mut valid = self.access.tokens_of(client).filter(|token| token.ended_at(self.now).is_none());
        let mut open = self.access.tickets().filter(|ticket| ticket.refusal(self.now).is_none());
        valid.any(|token| token.rights.has(Right::Submit) && !self.ledger.tokens.contains(&token.id))
            || open.any(|ticket| *ticket.name == *client && ticket.grant == Grant::Token)
    }

    /// Whether nobody pays for the job, although the cluster keeps books in a unit. Its bill is in no statement.
    pub fn is_free(&self, job: &Job) -> bool {
        self.books().unit().is_some() && job.spec.prepaid_by().is_none() && !job.spec.is_settled()
    }

    /// What the job costs its client. `None` until it has ended.
    pub fn cost(&self, job: &Job) -> Option<Price> {
        job.total_owed().map(|owed| if self.is_free(job) { Price(0) } else { owed })
    }

    /// Set if the job's balance does not cover what the last award of a like job needed.
    pub fn shortage(&self, job: &Job) -> Option<(Shortage, Balance)> {
        self.ledger.shortages.first()?;
        let client = job.spec.reserves_from().filter(|_| job.needs_attempt() && !job.has_reserved_next_attempt())?;
        let shortage = *self.ledger.shortages.get(&class(&job.spec))?;
        (shortage.needed > self.spendable(client)).then(|| (shortage, self.balance(client)))
    }

    /// As [`Self::shortage`]. Before any award was tried, an attempt also has one if no worker's hourly prices are
    /// within its client's whole balance.
    pub fn expected_shortage(&self, job: &Job) -> Option<(Price, Balance)> {
        if let Some((shortage, balance)) = self.shortage(job) {
            return Some((shortage.needed, balance));
        }
        let client = job.spec.reserves_from().filter(|_| job.spec.is_run() && job.needs_attempt())?;
        let balance = self.balance(client);
        let owned: Price = [balance.available, balance.reserved].into_iter().sum();
        let mut least = None;
        for worker in self.workers().filter(|worker| worker.is_present() && may_win(&job.spec, worker, None)) {
            let needed = job.added_by_award(worker.capabilities.rent(&job.spec));
            if needed <= owned {
                return None;
            }
            least = Some(needed.min(least.unwrap_or(needed)));
        }
        Some((least?, balance))
    }

    /// `class` is that of the job.
    pub fn funding(&self, class: Class, job: &Job, now: Timestamp) -> Funding {
        let Some(client) = job.spec.reserves_from().filter(|_| !job.has_reserved_next_attempt()) else {
            return Funding::Enough;
        };
        let spendable = self.spendable(client);
        match self.ledger.shortages.get(&class).filter(|shortage| shortage.needed > spendable) {
            Some(shortage) if now.since(shortage.at) < SHORTAGE_MS => Funding::Lacking,
            None if spendable.0 > 0 => Funding::Enough,
            shortage => Funding::Doubtful { noted_at: shortage.map(|it| it.at) },
        }
    }

    /// Whether the job need not be offered to workers at `now`, because it cannot be paid.
    pub fn awaits_money(&self, job: &Job, now: Timestamp) -> bool {
        self.shortage(job).is_some_and(|(shortage, _)| now.since(shortage.at) < SHORTAGE_MS)
    }
}
