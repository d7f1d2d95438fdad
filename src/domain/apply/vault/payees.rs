//! Adds the bills of jobs to the totals of their payees, and makes payouts due.

use crate::apply::Applier;
use crate::basics::felt::Felt;
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::extension::JobExtension;
use crate::money::vault::{Payee, Share};
use crate::{Job, JobId, Price, WorkerId};

/// Workers whose addresses a job remembers. Beyond that, the earliest one is paid at the address that it has then.
const PAYEES_OF_JOB_MAX: usize = 64;

/// Payees that have never earned enough for a payout. Addresses are free, so the smallest are forgotten beyond this.
const SMALL_PAYEES_MAX: usize = 100_000;

/// Beyond this, a further key is still paid, but its account goes on showing the amount as owed.
const SHARES_MAX: usize = 500_000;

impl Job {
    /// Does nothing unless a deposit pays for the job.
    pub(in crate::apply) fn record_payee(&mut self, worker: WorkerId, address: Option<Felt>) {
        let Some((known, address)) = self.spec.payees().zip(address) else { return };
        let others = known.iter().copied().filter(|(other, _)| *other != worker);
        let payees = [(worker, address)].into_iter().chain(others).take(PAYEES_OF_JOB_MAX).collect();
        self.spec.set_extension(JobExtension::Payees(payees));
    }
}

impl Applier<'_> {
    /// Divides a worker's part of a bill between its payee and the operator.
    pub(in crate::apply) fn owe_from_vault(&mut self, job: JobId, worker: WorkerId, amount: Price) {
        let recorded = self.state.job(job).and_then(|job| job.spec.payee_of(worker));
        let Some(address) = recorded.or_else(|| self.state.payout_address(worker)) else { return };
        let terms = self.state.vault().head.terms;
        let fee = terms.fee_of(amount);
        self.add_earning(address, amount.minus(fee));
        self.add_earning(terms.fee_recipient, fee);
        let shares = &mut self.state.ledger.vault.shares;
        let known = shares.get(&(address, worker)).copied();
        if let Some(share) = known.or_else(|| (shares.len() < SHARES_MAX).then(Share::default)) {
            shares.insert((address, worker), Share { earned: share.earned.plus(amount), ..share });
        }
    }

    pub(super) fn add_earning(&mut self, address: Felt, amount: Price) {
        if amount.0 == 0 {
            return;
        }
        let (now, is_unread) = (self.state.now, self.state.vault().read().is_none());
        self.change_payee(address, |payee| {
            if payee.earned == payee.due {
                payee.owed_since = now;
            }
            if is_unread {
                payee.since_restore = payee.since_restore.plus(amount);
            }
            payee.earned = payee.earned.plus(amount);
        });
    }

    pub(super) fn note_payments(&mut self, totals: &[(Felt, Price)]) {
        let now = self.state.now;
        for &(address, paid) in totals {
            self.change_payee(address, |payee| (payee.paid, payee.due_since) = (paid, now));
        }
    }

    /// Raises the totals that the chain is ahead of, so that nothing is paid twice, and nothing new is left unpaid.
    pub(super) fn adopt_payments(&mut self) {
        for address in self.payees_where(|it| it.paid > it.due || it.since_restore.0 > 0) {
            self.change_payee(address, |payee| {
                let new = std::mem::take(&mut payee.since_restore);
                payee.earned = payee.earned.minus(new).max(payee.paid).plus(new);
                payee.due = payee.due.max(payee.paid);
            });
        }
    }

    /// The addresses that are owed enough for a payout.
    pub(super) fn payable(&self, pays_everybody: bool) -> Vec<Felt> {
        let (now, terms) = (self.state.now, self.state.vault().head.terms);
        let is_payable = |it: &Payee| pays_everybody || it.payable_at(&terms).is_some_and(|at| at <= now);
        self.payees_where(|it| it.earned > it.due && is_payable(it))
    }

    /// Divides what is charged among these payees, beginning with the one that has waited longest. A payout that would be
    /// cut to less than half of the minimum waits for further charges.
    pub(super) fn make_due_from_pool(&mut self, addresses: Vec<Felt>, pays_everybody: bool) {
        let vault = self.state.vault();
        let mut pool = vault.assigned().minus(vault.due());
        let least = Price(if pays_everybody { 1 } else { (vault.head.terms.min_payout.0 / 2).max(1) });
        let mut payees: Vec<_> = addresses.into_iter().filter_map(|to| Some((to, *vault.payees.get(&to)?))).collect();
        payees.sort_by_key(|(_, payee)| payee.owed_since);
        for (address, payee) in payees {
            let owed = payee.earned.minus(payee.due);
            if pool >= owed.min(least) {
                self.make_due(address, pool);
                pool = pool.minus(owed);
            }
        }
    }

    /// Makes the earnings of an address due, up to `most`.
    pub(super) fn make_due(&mut self, address: Felt, most: Price) {
        let Some(was) = self.state.vault().payees.get(&address).copied() else { return };
        let (now, owed) = (self.state.now, was.earned.minus(was.due));
        self.change_payee(address, |payee| {
            if payee.due == payee.paid {
                payee.due_since = now;
            }
            if most < owed {
                payee.owed_since = now;
            }
            payee.due = payee.due.plus(owed.min(most));
        });
        for (worker, share) in self.state.vault().shares_of(address) {
            let due = share.due.plus(part_of(share.earned.minus(share.due), most, owed));
            self.state.ledger.vault.shares.insert((address, worker), Share { due, ..share });
        }
    }

    /// The amount that was charged for the payee becomes [unassigned](crate::money::vault::Figures::unassigned).
    pub(super) fn write_off(&mut self, address: Felt) -> Reply {
        if self.state.vault().payees.get(&address).is_none_or(|payee| payee.due <= payee.paid) {
            return Err(Rejection::NotPlanned(format!("no payout to {address} is waiting")));
        }
        self.check_landed()?;
        self.change_payee(address, |it| (it.earned, it.due, it.since_restore) = (it.paid, it.paid, Price(0)));
        for (worker, share) in self.state.vault().shares_of(address) {
            self.state.ledger.vault.shares.remove(&(address, worker));
            self.book_written_off(worker, share.earned);
        }
        self.note_waiting();
        Ok(Applied::ChainUpdated)
    }

    /// Moves the amounts of landed payouts from `owed` to `paid` in the workers' accounts.
    pub(super) fn book_payouts(&mut self) {
        let transaction = self.state.chain.last_vault_transaction();
        for (&(address, worker), share) in self.state.vault().shares.clone().iter() {
            let Some(payee) = self.state.vault().payees.get(&address).filter(|it| it.paid >= it.due) else { continue };
            let amount = if payee.paid >= payee.earned { share.earned } else { share.due };
            if amount.0 == 0 {
                continue;
            }
            let shares = &mut self.state.ledger.vault.shares;
            match share.earned.minus(amount) {
                Price(0) => shares.remove(&(address, worker)),
                earned => shares.insert((address, worker), Share { earned, due: Price(0) }),
            };
            self.book_paid(worker, amount, transaction);
        }
    }

    /// The earnings of a forgotten payee become [unassigned](crate::money::vault::Figures::unassigned).
    pub(super) fn forget_smallest_payees(&mut self) {
        let vault = &mut self.state.ledger.vault;
        let is_small = |it: &Payee| it.due.0 == 0 && it.payable_at(&vault.head.terms).is_none();
        let mut small: Vec<_> =
            vault.payees.iter().filter(|(_, it)| is_small(it)).map(|(to, it)| (it.earned, *to)).collect();
        let Some(surplus) = small.len().checked_sub(SMALL_PAYEES_MAX) else { return };
        small.sort_unstable();
        small.iter().take(surplus).for_each(|(_, address)| _ = vault.payees.remove(address));
        for (key, _) in vault.shares.clone().iter().filter(|((address, _), _)| !vault.payees.contains(address)) {
            vault.shares.remove(key);
        }
    }

    /// In ascending order.
    fn payees_where(&self, is_wanted: impl Fn(&Payee) -> bool) -> Vec<Felt> {
        self.state.vault().payees.iter().filter(|(_, payee)| is_wanted(payee)).map(|(address, _)| *address).collect()
    }

    fn change_payee(&mut self, address: Felt, change: impl FnOnce(&mut Payee)) {
        let mut payee = self.state.vault().payees.get(&address).copied().unwrap_or_default();
        change(&mut payee);
        self.state.ledger.vault.payees.insert(address, payee);
        self.touched.payees.insert(address);
    }
}

/// `amount` times `part / whole`, rounded down to millionths so that nothing overflows. At most `amount`.
fn part_of(amount: Price, part: Price, whole: Price) -> Price {
    const ONE: u128 = 1_000_000;
    let millionths = if part >= whole { ONE } else { part.0.saturating_mul(ONE) / whole.0 };
    Price(amount.0 / ONE * millionths + amount.0 % ONE * millionths / ONE)
}
