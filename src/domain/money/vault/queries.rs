//! What the state says about the vault.

use super::{Deposit, Share, Terms, Vault, VaultId};
use crate::access::ClientId;
use crate::basics::feature_level::Rule;
use crate::basics::felt::Felt;
use crate::jobs::extension::JobExtension;
use crate::{JobSpec, Price, State, Timestamp, WorkerId};

/// Why no prepaid job is awarded, whatever its client has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Standstill {
    #[error("the cluster changes its vault, and waits for the jobs that have reserved money")]
    Changing,
    #[error("the leader has not read the vault yet")]
    Unread,
    #[error("the cluster could not read or charge the vault for half of its notice period")]
    Behind,
}

/// A transfer that raises a payee's total from `paid` by `amount`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Payout {
    pub payee: Felt,
    pub paid: Price,
    pub amount: Price,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextPayout {
    /// To all keys with this address, without the operator's fee.
    pub owed: Price,
    pub min_payout: Price,
    /// The earliest time. `None`: not before more is owed.
    pub at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Deposits that are not closed, and what they hold beyond their clients' spending.
    pub deposits: u64,
    pub unspent: Price,
    /// Payees that are owed something, and the sum.
    pub payees: u64,
    pub owed: Price,
    /// The part of `owed` that is being paid.
    pub due: Price,
    pub paid: Price,
    /// Clients have spent this on payees that the log does not know, usually because of a restore.
    pub unassigned: Price,
    /// Payees have earned this more than the deposits can pay.
    pub missing: Price,
}

impl JobSpec {
    /// Whether a deposit in the vault pays for the job.
    pub fn is_backed(&self) -> bool {
        self.payees().is_some()
    }

    /// Whether the job's workers are paid on chain, from its escrow or from a deposit.
    pub fn is_settled(&self) -> bool {
        self.settlement.is_some() || self.is_backed()
    }

    /// The payout address that the worker had at its last award of this job.
    pub(crate) fn payee_of(&self, worker: WorkerId) -> Option<Felt> {
        self.payees()?.iter().find(|(known, _)| *known == worker).map(|(_, payee)| *payee)
    }

    /// Notes what pays for a prepaid job. `backing` is that of [`State::backing`].
    pub(crate) fn set_backing(&mut self, backing: Option<JobExtension>) {
        if self.prepaid_by().is_some() {
            self.remove_extensions(|extension| matches!(extension, JobExtension::Payees(_) | JobExtension::FromCredit));
            backing.into_iter().for_each(|extension| self.set_extension(extension));
        }
    }
}

impl Vault {
    pub fn id(&self) -> Option<VaultId> {
        self.head.id
    }

    /// The vault that the cluster uses, or changes to.
    pub fn wanted(&self) -> Option<VaultId> {
        self.head.wanted
    }

    /// `None` until the vault has been read.
    pub fn terms(&self) -> Option<&Terms> {
        Some(&self.head.terms).filter(|terms| terms.notice_secs > 0)
    }

    /// The time and the block of the last reading.
    pub fn read(&self) -> Option<(Timestamp, u64)> {
        self.head.read
    }

    pub fn gas(&self) -> u128 {
        self.head.gas
    }

    /// Since when a charge or a payout waits.
    pub fn waiting_since(&self) -> Option<Timestamp> {
        self.head.uncharged_since.into_iter().chain(self.head.unpaid_since).min()
    }

    pub fn standstill(&self, now: Timestamp) -> Option<Standstill> {
        let head = &self.head;
        if head.wanted != head.id {
            return Some(Standstill::Changing);
        }
        head.id?;
        let Some((read_at, _)) = head.read else { return Some(Standstill::Unread) };
        let since = head.uncharged_since.map_or(read_at, |since| since.min(read_at));
        (now.since(since) >= head.terms.notice_ms() / 2).then_some(Standstill::Behind)
    }

    /// The oldest first.
    pub fn deposits_of(&self, client: ClientId) -> Vec<Deposit> {
        let own = self.deposits.after(Some((client, Felt::ZERO))).take_while(|((owner, _), _)| *owner == client);
        let mut deposits: Vec<Deposit> = own.map(|(_, deposit)| *deposit).collect();
        deposits.sort_by_key(|deposit| deposit.on_chain.number);
        deposits
    }

    /// The deposits that are charged too little, with the totals that they should have. The one whose notice ends first
    /// comes first.
    pub fn charges(&self) -> Vec<(Felt, Price)> {
        let mut due: Vec<_> =
            self.deposits.iter().map(|(_, it)| it).filter(|it| it.spent > it.on_chain.charged).collect();
        due.sort_by_key(|deposit| deposit.on_chain.notice_end.unwrap_or(u64::MAX));
        due.into_iter().map(|deposit| (deposit.on_chain.id, deposit.spent)).collect()
    }

    /// The payouts that are due, as far as the vault can pay them after [`Self::charges`].
    pub fn payouts(&self, is_left_out: impl Fn(Felt) -> bool) -> Vec<Payout> {
        let mut pool = self.assigned().minus(self.payees.iter().map(|(_, it)| it.paid).sum());
        let payouts = self.payees.iter().filter(|(payee, _)| !is_left_out(**payee)).map(|(payee, it)| {
            let amount = it.due.minus(it.paid).min(pool);
            pool = pool.minus(amount);
            Payout { payee: *payee, paid: it.paid, amount }
        });
        payouts.filter(|payout| payout.amount.0 > 0).collect()
    }

    /// The spending that is assigned to deposits.
    pub(crate) fn assigned(&self) -> Price {
        self.deposits.iter().map(|(_, deposit)| deposit.spent).sum()
    }

    /// The payouts that were ever made due.
    pub(crate) fn due(&self) -> Price {
        self.payees.iter().map(|(_, payee)| payee.due).sum()
    }

    pub(crate) fn shares_of(&self, address: Felt) -> Vec<(WorkerId, Share)> {
        let first = (address, crate::PeerId([0; 32]));
        let later = self.shares.after(Some(first)).take_while(|((payee, _), _)| *payee == address);
        let shares = self.shares.get(&first).map(|share| (&first, share)).into_iter().chain(later);
        shares.map(|((_, worker), share)| (*worker, *share)).collect()
    }

    /// `None` if the address is owed nothing.
    pub(crate) fn next_payout(&self, address: Felt) -> Option<NextPayout> {
        let (payee, terms) = (self.payees.get(&address).filter(|it| it.earned > it.paid)?, &self.head.terms);
        let next_round = self.head.round_at.after_ms(terms.interval_ms());
        let at = match payee.due > payee.paid {
            true => Some(payee.due_since),
            false => payee.payable_at(terms).map(|at| at.max(next_round)),
        };
        Some(NextPayout { owed: payee.earned.minus(payee.paid), min_payout: terms.min_payout, at })
    }
}

impl State {
    pub fn vault(&self) -> &Vault {
        &self.ledger.vault
    }

    /// `None` if the vault owes the worker's payout address nothing.
    pub fn next_payout(&self, worker: WorkerId) -> Option<NextPayout> {
        self.vault().next_payout(self.payout_address(worker)?)
    }

    /// The extension that says whether a deposit or credit pays for prepaid jobs. Before the books, credit had none.
    pub(crate) fn backing(&self) -> Option<JobExtension> {
        match self.vault().id() {
            Some(_) => Some(JobExtension::Payees(Box::default())),
            None => self.follows(Rule::Books).then_some(JobExtension::FromCredit),
        }
    }

    /// Whether a transaction of the vault is in no block that was read.
    pub fn has_vault_transaction_under_way(&self) -> bool {
        let read = self.vault().read().map(|(_, block)| block);
        self.chain().vault_blocks().any(|block| block.is_none() || block > read)
    }

    /// Whether a job or a lot has reserved money.
    pub fn has_reservations(&self) -> bool {
        self.index.prepaid.first().is_some() || self.ledger.funds.first().is_some()
    }

    /// `None` without a vault.
    pub fn vault_figures(&self) -> Option<Figures> {
        let vault = self.vault();
        vault.id()?;
        let payees = || vault.payees.iter().map(|(_, payee)| payee);
        let totals = || self.ledger.totals.iter().map(|(_, totals)| totals);
        let earned: Price = payees().map(|it| it.earned).sum();
        let payable: Price = totals().map(|it| it.spent.min(it.held())).sum();
        Some(Figures {
            deposits: vault.deposits.iter().filter(|(_, it)| !it.on_chain.is_closed).count() as u64,
            unspent: totals().map(|it| it.held().minus(it.spent)).sum(),
            payees: payees().filter(|it| it.earned > it.paid).count() as u64,
            owed: payees().map(|it| it.earned.minus(it.paid)).sum(),
            due: payees().map(|it| it.due.minus(it.paid)).sum(),
            paid: payees().map(|it| it.paid).sum(),
            unassigned: payable.minus(earned),
            missing: earned.minus(payable),
        })
    }
}
