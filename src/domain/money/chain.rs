//! Replicated state of settlement on chain: prepared transactions, their outcomes, and stages that could not be
//! settled.
//!
//! Each journal entry about a job that is to be settled becomes an [`JobStage`]: one stage of the settlement, with the
//! contract calls for it. Items are put into a [`Transaction`], which is logged with its nonce, hash and calls
//! **before** it is sent. So a new leader can look it up by its hash, or send the same transaction again. Its
//! outcome is logged as well.
//!
//! ```text
//! journal ──► pending ──► landed ──► finished
//!    │          ▲ │          │
//!    ▼          │ ▼          │
//! parked ◄──► retries ◄──────┘
//! ```
//!
//! A transaction is *pending* until it has *landed*, which means that the chain has executed it. A landed one is
//! tracked until its block is old enough, because a reorganization of the chain can make it pending again. Items
//! return to the *retries* if their transaction was reverted, or abandoned because another one used its nonce. A
//! *parked* item waits until its obstacle is gone, or until an operator retries it.
//!
//! A *finished* transaction has no items any more. If a deep reorganization removes it, the leader builds them anew
//! from the jobs, and they return to the retries.
//!
//! Invariants
//!
//! * Every item is in exactly one place: not planned yet, in a tracked transaction, in `retries`, parked, or done.
//! * The cursor of [`Sink::Chain`] says which journal entries are planned, not which are settled. An item has its own
//!   calls, so it does not need the journal any more.
//! * The epoch only grows. Transactions of an older epoch are refused.
//! * Nonces are used in order. All transactions that are prepared for one nonce have the same items.
//! * Everything is for one [`SettlementTarget`].
//!
//! Absent: connections, keys and future fees, which are local to each node or decided by the leader.
//!
//! [`Sink::Chain`]: crate::journal::Sink::Chain

mod chain_state;

pub(crate) use chain_state::{ChainCounters, counts_on_l1};
pub use chain_state::{ChainState, Totals};

use serde::{Deserialize, Serialize};

use crate::basics::felt::{Felt, U256};
use crate::basics::ids::{JobId, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::job::{Cause, JobState};
use crate::jobs::messages::Submit;
use crate::journal::Event;

/// Pending nonces: their transaction is not known to have landed.
pub const PENDING_MAX: usize = 8;
/// Tracked nonces, pending or landed. Beyond this the oldest whose block is closed is removed.
pub const TRACKED_MAX: usize = 64;
/// Transactions prepared for one nonce.
pub const TRIES_MAX: usize = 8;
/// Calls in one transaction.
pub const CALLS_MAX: usize = 500;
/// Felts in all calls of one transaction; the network's limit on calldata.
pub const FELTS_MAX: usize = 5_000;
/// Transactions remembered per job. Beyond this the oldest assignment is dropped.
pub const LINKS_MAX: usize = 16;
/// Finished transactions kept for display.
pub const RECENT_MAX: usize = 1_000;
/// Blocks kept to detect a reorganization of the chain.
pub const TAIL_MAX: usize = 64;
/// Payments recorded per job. Further ones are ignored; jobs of this cluster never have so many.
pub const PAYMENTS_MAX: usize = 16;
/// Code of a parked registration that waits until the account is funded. It is retried automatically, and the job
/// continues to wait for it.
pub const ESCROW_LOW: &str = "escrow_low";
/// Maximum length of a reason, in bytes.
pub const REASON_MAX: usize = 1 << 10;

/// How a job is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SettlementTerms {
    pub policy: Policy,
    /// The confirmation that a transaction needs for its stage to count.
    pub confirmation: Confirmation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// The job is not offered to workers until its registration is confirmed.
    RegisterBeforeDistribution,
    /// The job runs without waiting for the chain.
    SettleLater,
}

/// How certain it is that a transaction is final; ascending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Confirmation {
    Preconfirmed,
    AcceptedL2,
    AcceptedL1,
}

/// The contract, and the account that calls it. All transactions are for one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettlementTarget {
    pub chain_id: Felt,
    pub contract: Felt,
    pub account: Felt,
}

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Stage {
        Register = "register",
        Assign = "assign",
        /// Sets the result and pays the worker.
        Settle = "settle",
        /// Returns the escrow of a job without a result.
        Refund = "refund",
    }
}

impl Stage {
    /// The stage that an event of a settled job requires, if any.
    pub fn of(event: &Event) -> Option<(JobId, Self)> {
        let Event::Job { job, state, cause, .. } = event else { return None };
        let stage = match (state, cause) {
            (JobState::Pending, Cause::Submitted) => Self::Register,
            (_, Cause::Awarded) => Self::Assign,
            (JobState::Completed, _) => Self::Settle,
            (JobState::Failed | JobState::Cancelled, _) => Self::Refund,
            _ => return None,
        };
        Some((*job, stage))
    }
}

/// One stage of one job, with its contract calls. The contract ignores repeated calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStage {
    /// Sequence number of the journal entry that the item is about.
    pub seq: u64,
    pub job: JobId,
    pub stage: Stage,
    pub calls: Vec<Call>,
    /// Payout addresses that the calls register with the contract.
    pub payees: Vec<(WorkerId, Felt)>,
}

impl JobStage {
    /// The job's id in the contract; `None` for a registration, which does not name it. All other calls about a job
    /// begin with its id, and the last call of an item is about its job.
    pub fn chain_job(&self) -> Option<U256> {
        let call = self.calls.last().filter(|_| self.stage != Stage::Register)?;
        let [low, high, ..] = call.calldata.as_slice() else { return None };
        Some(U256 { high: high.to_u128()?, low: low.to_u128()? })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    pub to: Felt,
    pub selector: Felt,
    pub calldata: Vec<Felt>,
}

/// Limits on a transaction's gas, and on the price per unit in the fee token's smallest unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    pub l1_gas: u64,
    pub l1_gas_price: u128,
    pub l2_gas: u64,
    pub l2_gas_price: u128,
    pub l1_data_gas: u64,
    pub l1_data_gas_price: u128,
    pub tip: u64,
}

/// A transaction as it is signed and sent. Its calls are `lead`, then those of the items in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    pub nonce: u64,
    pub hash: Felt,
    pub epoch: u64,
    /// Calls before those of the items: the check of the epoch, and the call of the vault.
    pub lead: Vec<Call>,
    pub items: Vec<JobStage>,
    pub bounds: Bounds,
}

impl Transaction {
    /// Whether it sends totals to the [vault](crate::money::vault). Such a transaction has no items.
    pub fn is_for_vault(&self) -> bool {
        self.items.is_empty() && self.lead.len() > 1
    }

    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.lead.iter().chain(self.items.iter().flat_map(|item| &item.calls))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Block {
    pub number: u64,
    pub hash: Felt,
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landed {
    pub hash: Felt,
    /// `None` until the block is closed.
    pub block: Option<Block>,
    pub confirmation: Confirmation,
    /// The fee paid, in the fee token's smallest unit.
    pub fee: u128,
    /// Why it was reverted; `None`: it succeeded.
    pub reverted: Option<Box<str>>,
    /// Job ids that the contract assigned, if it assigns its own.
    pub ids: Vec<(JobId, U256)>,
}

/// A nonce with a pending or landed transaction, and all transactions that were prepared for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedNonce {
    /// Oldest first. All have the same items. At most [`TRIES_MAX`].
    pub tries: Vec<Transaction>,
    pub prepared_at: Timestamp,
    pub prepared_index: u64,
    pub landed: Option<Landed>,
    /// When it last landed; kept if the block is lost in a reorganization.
    pub landed_at: Option<Timestamp>,
    /// The transaction was reverted, so its items are planned again under another nonce; or an operator said that they
    /// are settled elsewhere.
    pub given_back: bool,
}

impl TrackedNonce {
    /// The newest transaction.
    pub fn newest(&self) -> Option<&Transaction> {
        self.tries.last()
    }

    pub fn items(&self) -> &[JobStage] {
        self.newest().map_or(&[], |transaction| &transaction.items)
    }
}

/// An item whose transaction was reverted or never landed, to be planned again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageToRetry {
    pub item: JobStage,
    /// Number of transactions that it was in.
    pub tries: u32,
    pub reason: Box<str>,
}

/// A stage that is being parked. The fields are those of [`ParkedStage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageToPark {
    pub item: JobStage,
    pub code: Box<str>,
    pub reason: Box<str>,
}

impl JobStage {
    pub fn parking(self, code: impl Into<Box<str>>, reason: impl Into<Box<str>>) -> StageToPark {
        StageToPark { item: self, code: code.into(), reason: reason.into() }
    }
}

/// A parked stage: it is not settled until its obstacle is gone, or until an operator retries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedStage {
    pub item: JobStage,
    pub at: Timestamp,
    /// A stable code for programs.
    pub code: Box<str>,
    /// An explanation for people.
    pub reason: Box<str>,
}

/// Settlement of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The job's id in the contract; `None` until it is registered.
    pub chain_job: Option<U256>,
    /// The transaction of each stage, in journal order; at most [`LINKS_MAX`].
    pub links: Vec<StageTransaction>,
    /// Journal entries whose items are parked.
    pub parked: Vec<u64>,
    /// Payments for the job according to the contract's events. At most [`PAYMENTS_MAX`].
    pub payments: Vec<Payment>,
}

impl Settlement {
    /// Sum of the payments, in the payment token's smallest unit.
    pub fn paid(&self) -> u128 {
        self.payments.iter().fold(0, |sum, payment| sum.saturating_add(payment.amount))
    }

    /// The transaction that has paid the job's workers.
    pub(crate) fn paid_by(&self) -> Option<Felt> {
        self.links.iter().find(|link| link.stage == Stage::Settle && link.confirmation.is_some()).map(|link| link.hash)
    }

    /// Blocks with transactions of the job that are accepted on L2, but not on L1.
    pub(crate) fn blocks_on_l2(&self) -> impl Iterator<Item = Block> {
        let on_l2 = self.links.iter().filter(|link| link.confirmation == Some(Confirmation::AcceptedL2));
        on_l2.filter_map(|link| link.block)
    }
}

/// The transaction of one stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageTransaction {
    pub stage: Stage,
    pub seq: u64,
    /// Index of the log entry that prepared it.
    pub index: u64,
    pub nonce: u64,
    pub hash: Felt,
    /// `None` until it has landed.
    pub confirmation: Option<Confirmation>,
    pub block: Option<Block>,
}

/// A transaction that is not tracked any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedTransaction {
    /// Counts up from 1.
    pub number: u64,
    pub nonce: u64,
    pub hash: Felt,
    pub epoch: u64,
    pub calls: u32,
    pub jobs: Vec<JobId>,
    pub prepared_at: Timestamp,
    pub landed_at: Option<Timestamp>,
    /// `None`: another transaction used its nonce.
    pub landed: Option<Landed>,
}

/// A payment by the contract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payment {
    pub job: U256,
    /// Number of its block.
    pub block: u64,
    pub payee: Felt,
    pub amount: u128,
}

/// A job that was submitted through the contract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmittedJob {
    pub job: U256,
    /// `None` if the job cannot be run here.
    pub submit: Option<Box<Submit>>,
}

/// Commands about the chain; see [`crate::Command::Chain`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChainCommand {
    /// A new leader begins: raises the epoch above all earlier ones, and to at least `least`. The first one also
    /// sets `target` and registers the journal's sink. Another `target` is refused, unless nothing was settled yet.
    RaiseEpoch { target: SettlementTarget, least: u64 },
    /// Plans a transaction: for the next nonce, or again for one that did not land. The items are from the retries, or
    /// about journal entries up to `through`, which is the new position of planning.
    Prepare { transaction: Box<Transaction>, through: u64 },
    /// Journal entries up to `through` need no settlement.
    Skip { through: u64 },
    /// A prepared transaction has landed, or its confirmation has increased.
    Landed { nonce: u64, landed: Box<Landed> },
    /// A landed transaction is no longer on the chain, so it is pending again.
    Lost { nonce: u64 },
    /// Stops tracking a landed transaction.
    Close { nonce: u64 },
    /// A foreign transaction used the nonce: the items are planned again.
    Abandon { nonce: u64 },
    /// Parks items from the retries, or about journal entries up to `through`.
    Park { parked: Vec<StageToPark>, through: u64 },
    /// Retries a parked item, and the later ones of the same job: on an operator's command, or because its obstacle is
    /// gone.
    Retry { seq: u64 },
    /// Gives up a parked item.
    Drop { seq: u64 },
    /// An operator accepts another target. Items of pending transactions are planned again.
    Reset { target: SettlementTarget },
    /// The contract's events in the blocks from `from` to `to`.
    EventsRead { from: u64, to: Block, jobs: Vec<SubmittedJob>, payments: Vec<Payment> },
    /// The chain was reorganized: events are read again from block `to`.
    Rewind { to: u64 },
    /// These blocks are accepted on L1, so all their transactions are final.
    AcceptedL1 { blocks: Vec<Block> },
    /// A finished transaction is no longer on the chain: its items are planned again. Since [`ACCESS`].
    ///
    /// [`ACCESS`]: crate::basics::feature_level::ACCESS
    Replan { transaction: Felt, items: Vec<JobStage> },
    /// The contract may have lost payout addresses, so payments register them again. Since [`ACCESS`].
    ///
    /// [`ACCESS`]: crate::basics::feature_level::ACCESS
    ForgetPayees,
}
