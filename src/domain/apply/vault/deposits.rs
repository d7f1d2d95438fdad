//! Turns deposits into balances, and assigns the spending of clients to their deposits.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::access::ClientId;
use crate::apply::Applier;
use crate::apply::lot_ends::LotEnd;
use crate::basics::feature_level::Rule;
use crate::money::ledger::Totals;
use crate::money::vault::{Deposit, Reading};
use crate::trust::lots::LotId;
use crate::{JobId, Price};

const CANCELLED: &str = "the deposit that pays for the job is being withdrawn";

/// When a client's spending is assigned. Each assignment leads to a charge, which costs gas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Assign {
    /// If a deposit has just been given notice.
    AtNotice,
    /// Also if the sum is worth a payout, or if only a deposit under notice can pay it.
    IfUrgent,
    /// Also if the sum is worth the gas of a charge in a transaction that is sent anyway.
    IfWorthGas,
    Always,
}

impl Applier<'_> {
    pub(super) fn note_deposits(&mut self, reading: &Reading) {
        let vault = &mut self.state.ledger.vault;
        for on_chain in reading.deposits.iter().copied() {
            let known = vault.deposits.get(&on_chain.key()).copied();
            let assigned = known.filter(|_| !on_chain.is_closed).map(|it| it.spent).unwrap_or_default();
            let spent = assigned.max(on_chain.charged).min(on_chain.amount);
            let is_leaving = on_chain.is_closed || known.is_some_and(|it| it.is_leaving);
            if known.is_some_and(|it| on_chain.charged > it.on_chain.charged) {
                vault.head.uncharged_since = None;
            }
            vault.deposits.insert(on_chain.key(), Deposit { on_chain, spent, is_leaving });
            self.touched.deposits.insert(on_chain.key());
        }
        for key in &reading.removed {
            vault.deposits.remove(key);
            self.touched.deposits.insert(*key);
        }
    }

    pub(super) fn update_clients(&mut self, when: Assign) {
        for client in self.clients() {
            self.update_client(client, when);
        }
    }

    fn clients(&self) -> BTreeSet<ClientId> {
        let depositors = self.state.vault().deposits.iter().map(|((client, _), _)| *client);
        depositors.chain(self.state.ledger.totals.iter().map(|(client, _)| *client)).collect()
    }

    fn update_client(&mut self, client: ClientId, when: Assign) {
        let mut deposits = self.state.vault().deposits_of(client);
        let totals = self.state.ledger.totals.get(&client).copied().unwrap_or_default();
        let assigned: Price = deposits.iter().map(|deposit| deposit.spent).sum();
        let charged: Price = deposits.iter().map(|deposit| deposit.on_chain.charged).sum();
        let spent = totals.spent.minus(totals.since_restore).max(charged).plus(totals.since_restore);
        take_back(&mut deposits, assigned.minus(spent));
        let unassigned = spent.minus(assigned);

        let has_new_notice = deposits.iter().any(|it| it.on_chain.notice_end.is_some() && !it.is_leaving);
        let terms = &self.state.vault().head.terms;
        let is_urgent = unassigned >= terms.min_payout || unassigned > rest_of(&deposits, |it| !it.is_leaving);
        let is_due = match when {
            Assign::AtNotice => false,
            Assign::IfUrgent => is_urgent,
            Assign::IfWorthGas => is_urgent || unassigned >= terms.small_amount(),
            Assign::Always => true,
        };
        if has_new_notice || is_due {
            assign(&mut deposits, unassigned, self.state.follows(Rule::CollectBeforeNotice));
        }
        deposits.iter_mut().for_each(|deposit| deposit.is_leaving = deposit.on_chain.notice_end.is_some());

        let as_read = Totals {
            credited: deposits.iter().map(|deposit| deposit.on_chain.amount).sum(),
            withdrawn: rest_of(&deposits, |it| it.on_chain.is_closed),
            under_notice: rest_of(&deposits, |it| it.is_leaving && !it.on_chain.is_closed),
            spent,
            since_restore: Price(0),
            ..totals
        };
        self.book_reading(client, totals, as_read);
        self.change_totals(client, |totals| *totals = as_read);
        for deposit in deposits {
            let key = deposit.on_chain.key();
            if self.state.vault().deposits.get(&key) != Some(&deposit) {
                self.state.ledger.vault.deposits.insert(key, deposit);
                self.touched.deposits.insert(key);
            }
        }
    }

    /// In the last quarter of a notice, ends the newest jobs that only that deposit could pay for. `time` is the chain's.
    pub(super) fn cancel_jobs_beyond_notice(&mut self, time: u64) {
        let soon = time.max(self.state.now.0 / 1_000).saturating_add(self.state.vault().head.terms.notice_secs / 4);
        let ends_soon = |it: &Deposit| !it.on_chain.is_closed && it.on_chain.notice_end.is_some_and(|end| end <= soon);
        for client in self.clients() {
            let leaving = rest_of(&self.state.vault().deposits_of(client), ends_soon);
            if leaving.0 == 0 || self.is_covered_without(client, leaving) {
                continue;
            }
            for job in self.reserving_jobs(client) {
                if !self.is_covered_without(client, leaving) {
                    drop(self.cancel(job, CANCELLED));
                }
            }
            for lot in self.funded_lots(client) {
                if self.state.follows(Rule::CollectBeforeNotice) && !self.is_covered_without(client, leaving) {
                    self.end_unpaid_lot(lot);
                }
            }
            self.update_client(client, Assign::IfUrgent);
        }
    }

    /// The newest first.
    fn funded_lots(&self, client: ClientId) -> Vec<LotId> {
        let own = self.state.ledger.funds.iter().filter(|(_, fund)| fund.client == client);
        let mut lots: Vec<LotId> = own.map(|(lot, _)| *lot).collect();
        lots.reverse();
        lots
    }

    /// A client can delay its checks for longer than a notice, so the held results cannot wait for them.
    fn end_unpaid_lot(&mut self, lot: LotId) {
        for job in self.state.running_in(lot).map(|job| job.id).collect::<Vec<_>>() {
            drop(self.cancel(job, CANCELLED));
        }
        drop(self.end_lot(lot, LotEnd::Unpaid));
    }

    fn is_covered_without(&self, client: ClientId, leaving: Price) -> bool {
        let balance = self.state.balance(client);
        balance.reserved.0 == 0 || balance.available.plus(balance.withdrawing) >= leaving
    }

    /// The newest first. A held result is not among them, because a cancel does not end it.
    fn reserving_jobs(&self, client: ClientId) -> Vec<JobId> {
        let own = self.state.active_jobs_after(None).filter(|job| job.reservation().is_some_and(|it| it.0 == client));
        let mut jobs: Vec<_> =
            own.filter(|job| job.held_amount().is_none()).map(|it| (it.submitted_index, it.id)).collect();
        jobs.sort_unstable();
        jobs.into_iter().rev().map(|(_, id)| id).collect()
    }
}

fn rest_of(deposits: &[Deposit], counts: impl Fn(&Deposit) -> bool) -> Price {
    deposits.iter().filter(|deposit| counts(deposit)).map(Deposit::rest).sum()
}

/// The oldest deposit pays first, and those under notice last. If they hold too little, the rest stays unassigned.
///
/// With `is_latest_first`, the notice that ends last pays before the others. Otherwise a client with many notices can
/// withdraw each deposit just before its charge lands, until none is left.
fn assign(deposits: &mut [Deposit], mut amount: Price, is_latest_first: bool) {
    let end = |it: &Deposit| it.on_chain.notice_end.filter(|_| it.is_leaving && is_latest_first);
    deposits.sort_by_key(|deposit| (deposit.is_leaving, Reverse(end(deposit)), deposit.on_chain.number));
    for deposit in deposits.iter_mut().filter(|deposit| !deposit.on_chain.is_closed) {
        let part = amount.min(deposit.rest());
        deposit.spent = deposit.spent.plus(part);
        amount = amount.minus(part);
    }
}

/// Takes back assignments that are not charged yet. That is needed if a reorganisation has removed a deposit for a
/// while, and the deposit has come back with its charge.
fn take_back(deposits: &mut [Deposit], mut amount: Price) {
    for deposit in deposits.iter_mut().rev() {
        let part = amount.min(deposit.spent.minus(deposit.on_chain.charged));
        deposit.spent = deposit.spent.minus(part);
        amount = amount.minus(part);
    }
}
