//! The chain as this node knows it at one moment: the replicated state and the node's own connection.
//!
//! The replicated part (transactions, epoch, cursor, parked stages) is the same on every node at the same index. Each
//! node has its own view of the chain, also a follower, so a follower that can not reach the chain reports that before
//! it has to lead.
//!
//! Status, health, alarms and metrics are all made from one [`Summary`], so that they can not disagree. Unknown values
//! are `None`, never 0.

use ciro_base::clock;
use ciro_chain as chain;
use ciro_domain::journal::Sink;
use ciro_domain::journal::sink_backlog::Backlog;
use ciro_domain::money::chain::{ESCROW_LOW, ParkedStage, SettlementTarget, Totals};
use ciro_domain::money::currency::{self, Currency};
use ciro_domain::money::vault::{Figures, Standstill, Terms, VaultId};
use ciro_domain::{JobState, Price, State, Timestamp};

use crate::Context;

/// A charge or a payout that waits for this long is stuck. Fees are raised several times before that.
const STUCK_MS: u64 = 15 * 60_000;

/// Clients that an alarm names.
const NAMED_MAX: usize = 5;

/// This node's configuration for the chain, and its view of it.
#[derive(Clone, Debug)]
pub struct LocalView {
    pub view: chain::View,
    pub options: chain::Options,
}

impl LocalView {
    /// The chain, contract and account that this node would use for settlement.
    pub fn target(&self) -> Option<SettlementTarget> {
        let chain_id = self.view.chain_id?;
        Some(SettlementTarget { chain_id, contract: self.options.contract, account: self.options.account })
    }

    pub fn vault(&self) -> Option<VaultId> {
        Some(VaultId { chain_id: self.view.chain_id?, address: self.options.vault?.address })
    }
}

/// Whether a parked registration continues once the account is funded. The job must not have failed meanwhile.
fn awaits_funds(state: &State, parked: &ParkedStage) -> bool {
    let job = || state.job(parked.item.job);
    &*parked.code == ESCROW_LOW && job().is_none_or(|job| !matches!(job.state, JobState::Failed | JobState::Cancelled))
}

/// The replicated state of the vault.
#[derive(Clone, Debug, Default)]
pub struct VaultSummary {
    pub used: Option<VaultId>,
    pub wanted: Option<VaultId>,
    pub figures: Figures,
    pub terms: Option<Terms>,
    pub standstill: Option<Standstill>,
    pub read_at: Option<Timestamp>,
    pub waiting_since: Option<Timestamp>,
    pub is_stuck: bool,
    pub gas: u128,
    /// Clients that have spent more than their deposits hold.
    pub debtors: Vec<(String, Price)>,
}

impl VaultSummary {
    pub fn of(state: &State, now: Timestamp) -> Self {
        let (vault, figures) = (state.vault(), state.vault_figures().unwrap_or_default());
        let debtors = state.balances().filter(|(_, balance)| balance.missing.0 > 0).take(NAMED_MAX);
        Self {
            used: vault.id(),
            wanted: vault.wanted(),
            figures,
            terms: vault.terms().copied(),
            standstill: vault.standstill(now),
            read_at: vault.read().map(|(at, _)| at),
            waiting_since: vault.waiting_since(),
            is_stuck: vault.waiting_since().is_some_and(|since| now.since(since) >= STUCK_MS),
            gas: vault.gas(),
            debtors: debtors.map(|(client, balance)| (client.to_owned(), balance.missing)).collect(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Summary {
    /// `None`: the chain is disabled on this node.
    pub own: Option<LocalView>,
    /// The chain, contract and account that the replicated state belongs to.
    pub target: Option<SettlementTarget>,
    pub epoch: u64,
    pub next_nonce: Option<u64>,
    /// Transactions that are not known to be in a block.
    pub waiting: u64,
    /// Transactions that are in a block, but not final yet.
    pub watched: u64,
    /// When the oldest waiting transaction was prepared.
    pub waiting_since: Option<Timestamp>,
    /// Stages of jobs that will be planned again.
    pub again: u64,
    pub parked: u64,
    /// Parked registrations that wait until the account is funded.
    pub escrow_low: u64,
    pub totals: Totals,
    pub spent_this_hour: u128,
    pub cursor: Option<u64>,
    /// Events of the journal that settlement has not planned yet.
    pub unsettled: u64,
    /// Usage of the limits on data that is kept until it is settled; `None` if nothing is kept for the chain.
    pub kept: Option<Backlog>,
    /// Events that were dropped before they were planned, because settlement lagged for too long.
    pub lost: u64,
    /// The next block whose events are read.
    pub next_block: Option<u64>,
    pub vault: VaultSummary,
    /// The payment token.
    pub currency: Option<Currency>,
    pub applied_index: u64,
}

impl Summary {
    pub fn of(context: &Context) -> Self {
        let own =
            context.chain.as_ref().map(|chain| LocalView { view: chain.view(), options: chain.options().clone() });
        context.client.read(|state| Self::from_parts(own, state, clock::now()))
    }

    pub fn from_parts(own: Option<LocalView>, state: &State, now: Timestamp) -> Self {
        let (ledger, journal) = (state.chain(), state.journal());
        let cursor = journal.cursor(Sink::Chain);
        let dropped = journal.first_seq().saturating_sub(1);
        let waiting = ledger.pending().count() as u64;
        Self {
            own,
            target: ledger.target().cloned(),
            epoch: ledger.epoch(),
            next_nonce: ledger.next_nonce(),
            waiting,
            watched: (ledger.tracked().count() as u64).saturating_sub(waiting),
            waiting_since: ledger.pending().map(|(_, tracked_nonce)| tracked_nonce.prepared_at).min(),
            again: ledger.retries_len() as u64,
            parked: ledger.parked_len() as u64,
            escrow_low: ledger.parked_after(None).filter(|parked| awaits_funds(state, parked)).count() as u64,
            totals: ledger.totals().clone(),
            spent_this_hour: ledger.spent_in_hour(now.max(state.now()).0),
            cursor,
            unsettled: cursor.map_or(0, |cursor| journal.count_after(cursor)),
            kept: state.kept_for(Sink::Chain),
            lost: cursor.map_or(0, |cursor| journal.count_between(cursor, dropped)),
            next_block: ledger.next_block(),
            vault: VaultSummary::of(state, now.max(state.now())),
            currency: state.currency().cloned(),
            applied_index: state.applied(),
        }
    }

    /// An amount of the payment token, for people.
    pub fn show(&self, amount: Price) -> String {
        currency::show(amount, self.currency.as_ref())
    }

    /// connected, connecting, down, paused or disabled.
    pub fn state(&self) -> &'static str {
        self.own.as_ref().map_or("disabled", |own| own.view.state.as_str())
    }

    /// Number of all transactions that were ever prepared.
    pub fn prepared(&self) -> u64 {
        let Totals { succeeded, reverted, abandoned, .. } = self.totals;
        succeeded.saturating_add(reverted).saturating_add(abandoned).saturating_add(self.waiting)
    }
}
