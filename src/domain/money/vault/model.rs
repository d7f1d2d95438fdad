//! The vault's rules in Rust, for tests without a chain. `contracts/tests` checks the same rules of the contract.

use std::collections::BTreeMap;

use super::{Contents, OnChain, Terms, VaultId};
use crate::Price;
use crate::access::ClientId;
use crate::basics::felt::Felt;

impl Contents {
    pub fn empty(vault: VaultId, terms: Terms) -> Self {
        Self { vault, terms, block: 0, time: 0, deposits: vec![], payees: BTreeMap::new() }
    }

    /// Opens a deposit with this id, or adds to it unless it is under notice.
    pub fn deposit(&mut self, id: u64, client: ClientId, amount: u128) {
        let (id, number, zero) = (Felt::from(id), self.deposits.len() as u64, Price(0));
        if self.deposits.iter().all(|it| it.id != id) {
            let (amount, charged, withdrawn, notice_end) = (zero, zero, zero, None);
            let depositor = id;
            self.deposits.push(OnChain {
                id,
                number,
                depositor,
                client,
                amount,
                charged,
                withdrawn,
                notice_end,
                is_closed: false,
            });
        }
        self.change(id, |it| it.amount.0 += if it.notice_end.is_none() { amount } else { 0 });
    }

    pub fn request_withdrawal(&mut self, id: u64) {
        let end = self.time + self.terms.notice_secs;
        self.change(id.into(), |it| it.notice_end = it.notice_end.or(Some(end)));
    }

    /// Does nothing before the end of the notice.
    pub fn withdraw(&mut self, id: u64) {
        let time = self.time;
        self.change(id.into(), |it| {
            if it.notice_end.is_some_and(|end| end <= time) {
                (it.is_closed, it.withdrawn) = (true, it.amount.minus(it.charged));
            }
        });
    }

    /// Both lists have totals.
    pub fn settle(&mut self, charges: &[(Felt, Price)], payouts: &[(Felt, Price)]) {
        for &(id, total) in charges {
            self.change(id, |it| it.charged = it.charged.max(total.min(it.amount)));
        }
        for &(payee, total) in payouts {
            let paid = self.payees.get(&payee).copied().unwrap_or_default();
            let amount = total.minus(paid).min(self.pool());
            self.payees.extend((amount.0 > 0).then_some((payee, paid.plus(amount))));
        }
    }

    /// Charged, and not paid out.
    pub fn pool(&self) -> Price {
        self.deposits.iter().map(|it| it.charged).sum::<Price>().minus(self.payees.values().copied().sum())
    }

    fn change(&mut self, id: Felt, change: impl FnOnce(&mut OnChain)) {
        self.deposits.iter_mut().find(|it| it.id == id && !it.is_closed).map(change);
    }
}
