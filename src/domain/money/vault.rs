//! The books of the vault, the contract whose deposits back the [ledger](crate::money::ledger) with money.
//!
//! The log has two totals for each deposit and each payee: the one that the chain showed when the leader last read it,
//! and the one that it should show. The leader sends the difference. So a new leader, a reorganisation and a restore
//! need nothing but a new [`Reading`].
//!
//! ```text
//! bill ──► client's spent ──round──► Deposit::spent ──transaction──► OnChain::charged
//!     └──► Payee::earned  ──round──► Payee::due     ──transaction──► Payee::paid
//! ```
//!
//! Invariants
//!
//! * A deposit is charged only for its own client. Spending that is assigned to it stays there while it can pay.
//! * No more is made due than is assigned to deposits, and charges are sent before payouts. Small spending is assigned
//!   within a week, or at a notice.
//! * From the last quarter of a notice on, no job or lot that only its deposit could pay for is unfinished.
//! * Totals on chain that are ahead of the log are adopted. After a restore, nothing is awarded or sent before that.

#[cfg(any(test, feature = "testing"))]
mod model;
mod news;
mod queries;

pub use news::Contents;
pub use queries::{Figures, NextPayout, Payout, Standstill};

use serde::{Deserialize, Serialize};

use crate::access::ClientId;
use crate::basics::cow_map::Map;
use crate::basics::felt::Felt;
use crate::{Price, Timestamp, WorkerId};

/// Changed deposits and payees in one [`Reading`].
pub const CHANGES_MAX: usize = 2_000;

pub(crate) const WEEK_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultId {
    pub chain_id: Felt,
    pub address: Felt,
}

/// The settings of the vault, of the Job Manager (the fee) and of the leader (the payouts).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    pub token: Felt,
    pub notice_secs: u64,
    pub min_deposit: Price,
    pub fee_bps: u16,
    pub fee_recipient: Felt,
    pub min_payout: Price,
    pub payout_interval_secs: u64,
}

impl Terms {
    /// The time between two rounds. It is short enough to charge a deposit several times during its notice.
    pub fn interval_ms(&self) -> u64 {
        self.payout_interval_secs.saturating_mul(1_000).min(self.notice_ms() / 10)
    }

    pub(crate) fn notice_ms(&self) -> u64 {
        self.notice_secs.saturating_mul(1_000)
    }

    /// The least that is worth its gas in a transaction that is sent anyway. A payee that is owed this much is paid after
    /// a week.
    pub(crate) fn small_amount(&self) -> Price {
        Price((self.min_payout.0 / 10).max(1))
    }

    /// The operator's part of an amount, rounded down.
    pub(crate) fn fee_of(&self, amount: Price) -> Price {
        let bps = u128::from(self.fee_bps);
        Price(amount.0 / 10_000 * bps + amount.0 % 10_000 * bps / 10_000)
    }
}

/// A deposit, as the contract has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnChain {
    pub id: Felt,
    /// Older deposits have lower numbers.
    pub number: u64,
    pub depositor: Felt,
    pub client: ClientId,
    pub amount: Price,
    pub charged: Price,
    pub withdrawn: Price,
    /// In Unix seconds. `None` until a withdrawal is requested.
    pub notice_end: Option<u64>,
    /// The depositor has begun to withdraw, so it cannot be charged any more.
    pub is_closed: bool,
}

pub type DepositKey = (ClientId, Felt);

impl OnChain {
    pub fn key(&self) -> DepositKey {
        (self.client, self.id)
    }

    /// The amount that is neither charged nor withdrawn.
    pub fn rest(&self) -> Price {
        self.amount.minus(self.charged).minus(self.withdrawn)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deposit {
    pub on_chain: OnChain,
    /// The part of the client's spending that is assigned to this deposit.
    pub spent: Price,
    /// It is under notice, and the spending from before the notice is assigned.
    pub(crate) is_leaving: bool,
}

impl Deposit {
    pub fn rest(&self) -> Price {
        self.on_chain.amount.minus(self.spent)
    }
}

/// A payout address. The amounts are totals, without the operator's fee.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Payee {
    pub earned: Price,
    pub due: Price,
    pub paid: Price,
    /// The part of `earned` from between a restore and the first reading. The chain cannot have paid that.
    pub since_restore: Price,
    /// The time of the oldest earning that is not due.
    pub owed_since: Timestamp,
    /// Since when `paid` is below `due`, and has not risen.
    pub due_since: Timestamp,
}

impl Payee {
    /// The earliest time of a round that makes its earnings due. `None` if they are too small.
    pub fn payable_at(&self, terms: &Terms) -> Option<Timestamp> {
        let owed = self.earned.minus(self.due);
        let wait_ms = if owed < terms.min_payout { WEEK_MS } else { 0 };
        (owed >= terms.small_amount()).then(|| self.owed_since.after_ms(wait_ms))
    }
}

/// What one key has earned for a payee, with the fee, until that is booked as paid in its [account](crate::money::earnings).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Share {
    pub earned: Price,
    /// The part of `earned` that is in [`Payee::due`].
    pub due: Price,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vault {
    pub(crate) head: Head,
    pub(crate) deposits: Map<DepositKey, Deposit>,
    pub(crate) payees: Map<Felt, Payee>,
    pub(crate) shares: Map<(Felt, WorkerId), Share>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// `None`: balances are credit.
    pub id: Option<VaultId>,
    /// Replaces `id` once no job has a reservation. Until then, nothing is awarded.
    pub wanted: Option<VaultId>,
    pub terms: Terms,
    /// The block of the last complete reading, with its time first. `None` at first, and after a restore.
    pub read: Option<(Timestamp, u64)>,
    pub round_at: Timestamp,
    /// Since when charges wait, and none has landed.
    pub uncharged_since: Option<Timestamp>,
    /// The oldest [`Payee::due_since`] of a payout that waits.
    pub unpaid_since: Option<Timestamp>,
    /// Of the vault's transactions, in the fee token's smallest unit.
    pub gas: u128,
}

/// The differences between the vault in one block and the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    pub vault: VaultId,
    pub terms: Terms,
    pub block: u64,
    /// Of the block, in Unix seconds.
    pub time: u64,
    pub deposits: Vec<OnChain>,
    /// Deposits that a reorganisation has removed.
    pub removed: Vec<DepositKey>,
    /// The totals that payees were paid.
    pub payees: Vec<(Felt, Price)>,
    /// False if further differences follow in another command.
    pub is_complete: bool,
}

impl Reading {
    pub(crate) fn check(&self) -> Result<(), String> {
        let changes = self.deposits.len().max(self.removed.len()).max(self.payees.len());
        let are_terms_valid = self.terms.notice_secs > 0 && self.terms.fee_bps <= 10_000;
        let is_possible = |it: &OnChain| it.charged <= it.amount && (it.notice_end.is_some() || !it.is_closed);
        let is_valid = changes <= CHANGES_MAX && are_terms_valid && self.deposits.iter().all(is_possible);
        is_valid.then_some(()).ok_or_else(|| "no vault can give this reading".to_owned())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultCommand {
    /// Ends all credit, or gives up the books of another vault, as soon as no job has a reservation. `None` returns to
    /// credit.
    Use(Option<VaultId>),
    /// Also begins a round, if the interval has passed.
    Read(Box<Reading>),
    /// Begins a round in which everybody is paid.
    PayNow,
    /// Gives up the debt to an address whose payout waits, because the token refuses it.
    WriteOff(Felt),
}
