//! Books the amounts of ended jobs and landed payments in the workers' [accounts](crate::money::earnings).

use super::Applier;
use crate::basics::feature_level::MARKET;
use crate::basics::felt::Felt;
use crate::command::Reply;
use crate::money::currency::Currency;
use crate::money::earnings::Account;
use crate::{Applied, JobId, Price, WorkerId};

/// More than the jobs that can wait for a chain that is down: those in the backlog, and the finished ones in memory.
const DUES_MAX: usize = 500_000;

impl Applier<'_> {
    pub(super) fn set_currency(&mut self, currency: Option<&Currency>) -> Reply {
        self.state.accounts.currency = currency.cloned();
        Ok(Applied::ChainUpdated)
    }

    /// Books the jobs that ended before the accounts began.
    pub(super) fn open_accounts(&mut self) {
        for (_, id) in self.state.index.finished.clone().keys() {
            self.book_end(*id);
            if let Some(transaction) = self.state.chain.settlement(*id).and_then(|it| it.paid_by()) {
                self.book_payment(*id, transaction);
            }
        }
    }

    pub(super) fn book_end(&mut self, id: JobId) {
        let shares = self.shares_of(id);
        let Some(spec) = self.state.job(id).map(|job| &job.spec) else { return };
        let (is_settled, is_backed, is_from_credit) = (spec.is_settled(), spec.is_backed(), spec.is_paid_from_credit());
        for &(worker, amount) in &shares {
            self.change_account(worker, |account| {
                add(if is_settled { &mut account.owed } else { &mut account.unsettled }, amount)
            });
            if is_backed {
                self.owe_from_vault(id, worker, amount);
            }
            if is_from_credit {
                self.owe_from_credit(worker, amount);
            }
        }
        let dues = &mut self.state.accounts.dues;
        if is_settled && !is_backed && !shares.is_empty() {
            dues.insert(id, shares.into());
        }
        // Payments that an operator has dropped never land. Their amounts stay owed.
        if let Some((&first, _)) = dues.first().filter(|_| dues.len() > DUES_MAX) {
            dues.remove(&first);
        }
    }

    /// Does nothing if the payment is booked already.
    pub(super) fn book_payment(&mut self, id: JobId, transaction: Felt) {
        for &(worker, amount) in self.state.accounts.dues.remove(&id).unwrap_or_default().iter() {
            self.book_paid(worker, amount, Some(transaction));
        }
    }

    pub(super) fn book_paid(&mut self, worker: WorkerId, amount: Price, transaction: Option<Felt>) {
        self.change_account(worker, |account| {
            subtract(&mut account.owed, amount);
            add(&mut account.paid, amount);
            account.last_payment = transaction.or(account.last_payment);
        });
    }

    /// The cluster will not pay this amount.
    pub(super) fn book_written_off(&mut self, worker: WorkerId, amount: Price) {
        self.change_account(worker, |account| {
            subtract(&mut account.owed, amount);
            add(&mut account.unsettled, amount);
        });
    }

    /// Takes back a payment that the chain has lost. That of a job which has left memory stays booked.
    pub(super) fn unbook_payment(&mut self, id: JobId) {
        for (worker, amount) in self.shares_of(id) {
            self.change_account(worker, |account| subtract(&mut account.paid, amount));
        }
        self.book_end(id);
    }

    fn shares_of(&self, id: JobId) -> Vec<(WorkerId, Price)> {
        let job = self.state.job(id).filter(|_| self.state.level >= MARKET);
        let shares = job.and_then(|job| job.bill()).map(|bill| bill.shares()).unwrap_or_default();
        shares.into_iter().filter(|(_, amount)| amount.0 > 0).collect()
    }

    fn change_account(&mut self, worker: WorkerId, change: impl FnOnce(&mut Account)) {
        let mut account = self.state.account(worker);
        change(&mut account);
        self.state.accounts.workers.insert(worker, account);
        self.touched.accounts.insert(worker);
        if self.state.accounts.workers.len() > 2 * self.state.limits.workers {
            self.close_smallest_account();
        }
    }

    /// Only keys that are not registered lose their accounts.
    fn close_smallest_account(&mut self) {
        let departed = self.state.accounts.workers.iter().filter(|(id, _)| !self.state.workers.contains(id));
        if let Some((&smallest, _)) = departed.min_by_key(|(_, it)| (it.owed, it.paid, it.unsettled)) {
            self.state.accounts.workers.remove(&smallest);
            self.touched.accounts.insert(smallest);
        }
    }
}

fn add(total: &mut Price, amount: Price) {
    total.0 = total.0.saturating_add(amount.0);
}

fn subtract(total: &mut Price, amount: Price) {
    total.0 = total.0.saturating_sub(amount.0);
}
