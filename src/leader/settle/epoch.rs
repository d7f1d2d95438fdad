//! The start of a term, and reasons to prepare no new transactions.
//!
//! A new leader resolves the transactions of its predecessors first, in [`super::confirmations`]. Only when none is
//! pending does it raise the epoch above the log's and the contract's. The contract's epoch is read that late because a
//! pending transaction may have raised it. The first leader of a cluster also waits until the log knows the block from
//! which the contract's events are read.

use std::time::{Duration, Instant};

use ciro_chain::ContractVersion;
use ciro_domain::State;
use ciro_domain::command::Applied;
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{ChainCommand, SettlementTarget};
use tracing::{info, warn};

use super::alarms::AlarmKind;
use super::fee_budget::block_reason;
use super::stage_calls::SettlementContext;
use super::{BLOCKED_PAUSE, Environment, Error, POLL, Pause, Settler};

/// Pause before the epoch is raised again after another sender used a higher one. It doubles each time.
const RAISE_PAUSE_FIRST: Duration = Duration::from_secs(1);
const RAISE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Alarms that [`Settler::ensure_ready`] raises and ends.
const BLOCKING_ALARMS: [AlarmKind; 4] =
    [AlarmKind::OtherChain, AlarmKind::AccountUnusable, AlarmKind::Paused, AlarmKind::Down];

/// The state of this leader's epoch.
#[derive(Default)]
pub(super) struct EpochState {
    pub is_raised: bool,
    /// How often in a row another sender had a higher epoch.
    times_superseded: u32,
    /// When this leader may raise its own epoch again after that.
    raise_after: Option<Instant>,
}

impl<E: Environment> Settler<E> {
    /// Records the chain, contract and account at the first start, so that the journal keeps entries for settlement. A
    /// wrong configuration can be corrected as long as nothing was settled.
    pub(super) async fn adopt_target(&mut self) -> Result<(), Error> {
        let Some(target) = self.env.target() else { return Ok(()) };
        let is_new = |state: &State| match state.chain().target() {
            Some(known) if *known == target => state.journal().cursor(Sink::Chain).is_none(),
            Some(_) => state.chain().is_blank(),
            None => true,
        };
        if self.env.read(is_new) {
            info!(contract = %target.contract, account = %target.account, "settling with this contract and account");
            self.raise_epoch(target, 0).await?;
        }
        Ok(())
    }

    /// Raises the epoch, once in a term, as soon as nothing blocks settlement. Returns the pause until the next turn if
    /// no new transaction may be prepared yet, and `None` if one may.
    pub(super) async fn ensure_ready(&mut self, context: SettlementContext) -> Result<Option<Pause>, Error> {
        let Some(target) = self.env.target() else {
            self.alarms.only(&BLOCKING_ALARMS, Some((AlarmKind::Down, "the chain has not answered yet".to_owned())));
            return Ok(Some(Pause::Fixed(BLOCKED_PAUSE)));
        };
        let known = self.read_chain(|chain| chain.target().cloned());
        let told = block_reason(&self.env.view(), &target, known.as_ref());
        let is_blocked = told.is_some();
        self.alarms.only(&BLOCKING_ALARMS, told);
        if is_blocked {
            return Ok(Some(Pause::Fixed(BLOCKED_PAUSE)));
        }
        // Payments before that block would never be seen.
        if self.read_chain(|chain| chain.next_block().is_none()) {
            return Ok(Some(Pause::Fixed(POLL)));
        }
        if self.epoch.is_raised {
            return Ok(None);
        }
        if self.pending_count() > 0 {
            return Ok(Some(self.until_next_check()));
        }
        if let Some(left) = self.epoch.raise_after.map(|at| at.saturating_duration_since(self.env.now())) {
            if !left.is_zero() {
                return Ok(Some(Pause::Fixed(left.min(BLOCKED_PAUSE))));
            }
            self.epoch.raise_after = None;
        }
        let least = match context.version {
            ContractVersion::SubmissionOnly => 0,
            _ => self.env.epoch().await?.saturating_add(1),
        };
        let epoch = self.raise_epoch(target, least).await?;
        info!(epoch, "settlement begins");
        self.epoch.is_raised = true;
        Ok(None)
    }

    async fn raise_epoch(&mut self, target: SettlementTarget, least: u64) -> Result<u64, Error> {
        match self.env.record(vec![ChainCommand::RaiseEpoch { target, least }]).await?.into_iter().next() {
            Some(Ok(Applied::Epoch(epoch))) => Ok(epoch),
            Some(Err(refusal)) => Err(refusal.into()),
            _ => Ok(self.read_chain(|chain| chain.epoch())),
        }
    }

    /// Notes that the contract has a higher epoch of our account, from a later leader or from another cluster.
    pub(super) fn superseded(&mut self) {
        self.epoch.is_raised = false;
        let pause = RAISE_PAUSE_FIRST.saturating_mul(1 << self.epoch.times_superseded.min(6)).min(RAISE_PAUSE_MAX);
        self.epoch.times_superseded = self.epoch.times_superseded.saturating_add(1);
        self.epoch.raise_after = Some(self.env.now() + pause);
        warn!(times = self.epoch.times_superseded, "another sender uses this account with a higher epoch");
        let text = "the contract has a higher epoch for this account than this leader: another cluster may use the \
                    same account. Use a separate account for each cluster"
            .to_owned();
        self.alarms.note(AlarmKind::EpochTaken, Some(text));
    }

    /// Notes that a transaction with our epoch has landed.
    pub(super) fn not_superseded(&mut self) {
        self.epoch.times_superseded = 0;
        self.alarms.note(AlarmKind::EpochTaken, None);
    }
}
