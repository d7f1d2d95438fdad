//! Prepares transactions and sends them in the order of their nonces.
//!
//! A chain node may execute a transaction with a later nonce first, and then never accept the earlier one. So a
//! transaction is sent only after a node has confirmed that it has the one before. After a lost answer, the chain is
//! asked for the hash first.

use std::sync::Arc;
use std::time::Duration;

use ciro_chain::{self as chain, Estimate, EstimateError, RejectionKind, SendError, fees, gas};
use ciro_domain::basics::felt::Felt;
use ciro_domain::command::Rejection as Refused;
use ciro_domain::money::chain::{
    Bounds, Call, ChainCommand, ChainState, ESCROW_LOW, JobStage, Stage, TRIES_MAX, TrackedNonce, Transaction,
};
use tracing::{debug, info, warn};

use super::alarms::AlarmKind;
use super::bisect::{self, Culprit, Estimator, Found};
use super::escrow_budget::{escrow_low_reason, payment};
use super::fee_budget::{Blame, FeeBudget, Shortage, blame};
use super::gas_estimates::{GasEstimates, at_prices};
use super::nonce_decision::TransactionRefusal;
use super::plan::Plan;
use super::stage_calls::SettlementContext;
use super::{BLOCKED_PAUSE, Environment, Error, GATHER, IN_FLIGHT, POLL, POLL_MAX, Pause, RETRY_DELAY, Settler};

/// Alarms about money that is missing.
const FEE_ALARMS: [AlarmKind; 3] = [AlarmKind::BalanceLow, AlarmKind::FeeTooHigh, AlarmKind::SpendLimit];

/// The cost of a plan.
enum Cost {
    /// The plan can be sent within these bounds. It may have lost its last items.
    Bounds(Bounds),
    /// Nothing is sent in this turn.
    Deferred(Pause),
}

/// Estimates transactions with one nonce.
struct NonceEstimator<E> {
    env: Arc<E>,
    nonce: u64,
    /// The calls before those of the items.
    lead: Vec<Call>,
}

impl<E: Environment> Estimator for NonceEstimator<E> {
    async fn estimate(&mut self, items: &[JobStage]) -> Result<Estimate, EstimateError> {
        self.env.estimate(self.nonce, &self.lead, items).await
    }
}

impl<E: Environment> Settler<E> {
    /// Logs the next transaction, if it is due.
    pub(super) async fn prepare_next(&mut self, mut plan: Plan, context: SettlementContext) -> Result<Pause, Error> {
        let pending = self.pending_count();
        // These need an estimate that includes the effects of all earlier transactions. Clients may fail to pay, which
        // would revert the whole transaction.
        let needs_estimate = plan.is_retry
            || plan.charged
            || !self.gas_estimates.is_some_and(|estimates| estimates.are_fresh(self.env.now()));
        if self.is_pipeline_full(pending) || (pending > 0 && (needs_estimate || !self.send_history.all_accepted())) {
            return Ok(Pause::Fixed(POLL));
        }
        if let Some(pause) = self.not_due(&plan, pending) {
            return Ok(pause);
        }
        let Some(nonce) = self.next_nonce(pending).await? else { return Ok(Pause::Fixed(POLL)) };
        if let Some(pause) = self.check_charges(&mut plan, context).await? {
            return Ok(pause);
        }
        if let Some(pause) = self.check_payouts(&mut plan, nonce).await? {
            return Ok(pause);
        }
        let estimated = needs_estimate || (pending == 0 && !plan.full);
        let bounds = if estimated {
            match self.estimate(&mut plan, context, nonce).await? {
                Cost::Bounds(bounds) => bounds,
                Cost::Deferred(pause) => return Ok(pause),
            }
        } else {
            self.predicted_bounds(&plan.items)
        };
        let bounds = gas::capped(bounds);
        if let Some(pause) = self.fee_shortage(&plan, &bounds) {
            return Ok(pause);
        }
        self.prepare(plan, context, nonce, bounds).await
    }

    pub(super) fn is_pipeline_full(&self, pending: usize) -> bool {
        pending >= IN_FLIGHT || self.read_chain(ChainState::is_tracking_full)
    }

    /// How long to wait for more calls. If a client waits for its job's registration, only [`GATHER`].
    fn not_due(&self, plan: &Plan, pending: usize) -> Option<Pause> {
        let wait = self.options.batch_wait;
        let wait = if plan.urgent && pending < 2 { wait.min(GATHER) } else { wait };
        let age = plan.oldest.map(|at| Duration::from_millis(self.env.log_now().since(at)));
        let left = age.map(|age| wait.saturating_sub(age)).unwrap_or_default();
        (!plan.is_retry && !plan.full && !left.is_zero()).then_some(Pause::Fixed(left.min(RETRY_DELAY)))
    }

    /// `None`: the chain's nonce is a tracked one, so the chain is asked again later.
    pub(super) async fn next_nonce(&mut self, pending: usize) -> Result<Option<u64>, Error> {
        let planned = self.read_chain(|chain| chain.next_nonce());
        if pending > 0 {
            return Ok(planned);
        }
        let nonce = self.env.nonce().await?;
        if self.read_chain(|chain| chain.tracked_nonce(nonce).is_some()) {
            return Ok(None);
        }
        if planned.is_some_and(|planned| planned != nonce) {
            info!(planned, nonce, "the account has another nonce than planned: using the account's");
        }
        Ok(Some(nonce))
    }

    fn predicted_bounds(&self, items: &[JobStage]) -> Bounds {
        self.gas_estimates.map(|estimates| estimates.bounds(items, self.env.view().gas_prices)).unwrap_or_default()
    }

    // ------------------------------------------------------------ what it costs

    /// Estimates a plan. If it reverts, finds the first item that makes it revert.
    async fn estimate(&mut self, plan: &mut Plan, context: SettlementContext, nonce: u64) -> Result<Cost, Error> {
        let lead = self.leading_calls(context, self.read_chain(|chain| chain.epoch()));
        let mut estimator = NonceEstimator { env: Arc::clone(&self.env), nonce, lead };
        match bisect::find(&plan.items, &mut estimator).await {
            Ok(Found::NoRevert(estimate)) => {
                self.parking.doubtful_since = None;
                self.gas_estimates =
                    Some(GasEstimates::learn(self.gas_estimates, &plan.items, &estimate.bounds, self.env.now()));
                Ok(Cost::Bounds(at_prices(&estimate.bounds, self.env.view().gas_prices)))
            }
            Ok(Found::Culprit(culprit)) => self.handle_culprit(plan, culprit).await,
            Err(EstimateError::Failed(error)) => Err(error.into()),
            Err(EstimateError::Refused(refused)) => Ok(Cost::Deferred(self.not_estimated(plan, &refused))),
            Err(EstimateError::Reverted { code, reason }) => Ok(Cost::Deferred(self.refuses(&code, &reason))),
        }
    }

    /// The node refuses the estimate itself. Fewer calls may be accepted.
    fn not_estimated(&mut self, plan: &Plan, refused: &chain::RejectedTransaction) -> Pause {
        debug!(%refused, calls = plan.calls(), "estimate refused");
        if plan.items.len() > 1 && refused.kind != RejectionKind::NonceUsed {
            self.call_limit = Some((plan.calls() / 2).max(1));
            return Pause::None;
        }
        let text = format!("nothing is sent: the Starknet node refuses to estimate the transaction: {refused}");
        self.alarms.note(AlarmKind::TransactionRefused, Some(text));
        Pause::Fixed(BLOCKED_PAUSE)
    }

    /// Keeps the items before the one that reverts. If there are none, parks that one.
    async fn handle_culprit(&mut self, plan: &mut Plan, culprit: Culprit) -> Result<Cost, Error> {
        let Culprit { fine, code, reason } = culprit;
        let cause = blame(&code);
        let Some((fine, estimate)) = fine.filter(|_| matches!(cause, Blame::Item | Blame::Payment)) else {
            return Ok(Cost::Deferred(self.refuses(&code, &reason)));
        };
        if fine > 0 {
            plan.keep(fine);
            return Ok(Cost::Bounds(estimate.bounds));
        }
        let Some(item) = plan.items.first().cloned() else { return Ok(Cost::Deferred(Pause::Fixed(BLOCKED_PAUSE))) };
        if self.is_doubtful(&item, &code) {
            debug!(job = %item.job, stage = item.stage.as_str(), %code, "a call reverts: asking again");
            return Ok(Cost::Deferred(Pause::Fixed(POLL_MAX)));
        }
        let (code, reason) = match payment(&item) {
            Some((amount, _)) if cause == Blame::Payment && self.is_ours_to_pay(&item).await? => {
                (ESCROW_LOW.to_owned(), escrow_low_reason(amount))
            }
            _ => (code, reason),
        };
        info!(job = %item.job, stage = item.stage.as_str(), %code, "a call reverts: its stage is parked");
        let through = if plan.is_retry { plan.through } else { item.seq };
        self.parking.reverts.remove(&item.seq);
        let idle = if is_idle(item.stage, &code) { vec![item.seq] } else { vec![] };
        let parked = self.park(&Plan::parking(item.parking(code, reason), idle, through)).await?;
        Ok(Cost::Deferred(if parked { Pause::None } else { Pause::Fixed(BLOCKED_PAUSE) }))
    }

    /// The contract refuses even a transaction without items, or its token is paused.
    fn refuses(&mut self, code: &str, reason: &str) -> Pause {
        if blame(code) == Blame::Epoch {
            self.superseded();
            return Pause::None;
        }
        debug!(code, reason, "the contract refuses all calls");
        let text = format!("nothing is sent: the contract refuses all calls, or its token all transfers ({code})");
        self.alarms.note(AlarmKind::TransactionRefused, Some(text));
        Pause::Fixed(BLOCKED_PAUSE)
    }

    /// `Some` if the fee can not be paid. Then the next turn tries fewer calls.
    fn fee_shortage(&mut self, plan: &Plan, bounds: &Bounds) -> Option<Pause> {
        let fee_budget = self.fee_budget(None);
        let Err(short) = fee_budget.check(bounds) else {
            self.alarms.only(&FEE_ALARMS, None);
            return None;
        };
        if fee_budget.reserved > 0 && !matches!(short, Shortage::Fee { .. }) {
            // Pending transactions usually cost less than is reserved for them.
            return Some(Pause::Fixed(POLL));
        }
        if plan.items.len() > 1 {
            self.call_limit = Some((plan.calls() / 2).max(1));
            return Some(Pause::None);
        }
        // Predicted bounds keep the prices of the last estimate, so only a new one shows that gas is cheaper.
        self.gas_estimates = None;
        self.alarms.only(&FEE_ALARMS, Some(short.alarm()));
        Some(Pause::Fixed(BLOCKED_PAUSE))
    }

    /// The budget for fees. Nothing is reserved for the transaction of this `nonce`.
    pub(super) fn fee_budget(&self, nonce: Option<u64>) -> FeeBudget {
        let options = &self.options;
        let now = self.env.log_now();
        let (spent, reserved) = self.read_chain(|chain| {
            let most = |tracked_nonce: &TrackedNonce| {
                tracked_nonce.newest().map_or(0, |newest| fees::max_cost(&newest.bounds))
            };
            let others = chain.pending().filter(|(pending, _)| Some(*pending) != nonce);
            let reserved = others.map(|(_, tracked_nonce)| most(tracked_nonce)).fold(0, u128::saturating_add);
            (chain.spent_in_hour(now.0), reserved)
        });
        FeeBudget {
            balance: self.env.view().account.map(|account| account.balance),
            max_fee: options.max_fee,
            max_spend_per_hour: options.max_spend_per_hour,
            spent,
            reserved,
        }
    }

    // ------------------------------------------------------------ the log first

    async fn prepare(
        &mut self,
        plan: Plan,
        context: SettlementContext,
        nonce: u64,
        bounds: Bounds,
    ) -> Result<Pause, Error> {
        let (calls, items) = (plan.calls(), plan.items.len());
        let escrow = plan.items.iter().map(|item| context.escrow(item)).fold(0, u128::saturating_add);
        let hash = self.log(context, nonce, (None, plan.items), bounds, plan.through).await?;
        info!(nonce, transaction = %hash, calls, items, "prepared");
        self.reserve(escrow, &bounds);
        self.alarms.note(AlarmKind::TransactionRefused, None);
        // The limit of calls recovers.
        self.call_limit = self.call_limit.map(|calls| calls.saturating_mul(2));
        Ok(Pause::None)
    }

    /// Logs a transaction with a call of the vault or with items, and returns its hash.
    pub(super) async fn log(
        &mut self,
        context: SettlementContext,
        nonce: u64,
        (for_vault, items): (Option<Call>, Vec<JobStage>),
        bounds: Bounds,
        through: u64,
    ) -> Result<Felt, Error> {
        let epoch = self.read_chain(|chain| chain.epoch());
        let (hash, lead) = (Felt::ZERO, self.leading_calls(context, epoch).into_iter().chain(for_vault).collect());
        let transaction = self.env.with_hash(Transaction { nonce, hash, epoch, lead, items, bounds })?;
        let hash = transaction.hash;
        let prepare = ChainCommand::Prepare { transaction: Box::new(transaction), through };
        if let Some(Err(refusal)) = self.env.record(vec![prepare]).await?.into_iter().next() {
            self.epoch.is_raised &= !matches!(refusal, Refused::StaleEpoch { .. });
            return Err(refusal.into());
        }
        self.send_history.note_prepared(nonce, hash);
        Ok(hash)
    }

    /// Logs another transaction with the same nonce and items, and higher fees.
    pub(super) async fn replace(&mut self, nonce: u64, tracked_nonce: &TrackedNonce) -> Result<(), Error> {
        let Some(newest) = tracked_nonce.newest() else { return Ok(()) };
        let now = self.bounds_now(newest).await;
        let last = tracked_nonce.tries.len() + 1 >= TRIES_MAX;
        let bounds = match self.fee_budget(Some(nonce)).replacement(&newest.bounds, &now, last) {
            Ok(bounds) => bounds,
            Err(short) => {
                let (hash, (_, why)) = (newest.hash, short.alarm());
                let text = format!("transaction {hash} (nonce {nonce}) waits, and its fee cannot be raised: {why}");
                self.alarms.note(AlarmKind::TransactionRefused, Some(text));
                self.send_history.postpone_replacement(nonce, self.env.now());
                return Ok(());
            }
        };
        let for_vault = newest.lead.last().filter(|_| newest.is_for_vault()).cloned();
        let hash = self.log(self.context(), nonce, (for_vault, newest.items.clone()), bounds, 0).await?;
        warn!(nonce, transaction = %hash, tries = tracked_nonce.tries.len() + 1, "prepared again with higher fees");
        Ok(())
    }

    /// The bounds that the transaction would get today. If a node refused it as too cheap, either prices or gas may be
    /// too low, so a new estimate is made.
    async fn bounds_now(&self, newest: &Transaction) -> Bounds {
        let refused = self.send_history.status(newest.nonce, self.env.now()).refused;
        let estimate = match refused {
            Some(TransactionRefusal::FeeTooLow) => {
                self.env.estimate(newest.nonce, &newest.lead, &newest.items).await.ok()
            }
            _ => None,
        };
        let bounds = estimate.map_or(newest.bounds, |estimate| estimate.bounds);
        at_prices(&bounds, self.env.view().gas_prices)
    }

    // ------------------------------------------------------------ sending

    /// Sends the newest transaction of a nonce. Returns whether a node has it.
    pub(super) async fn send(&mut self, nonce: u64, tracked_nonce: &TrackedNonce) -> Result<bool, Error> {
        let Some(newest) = tracked_nonce.newest() else { return Ok(false) };
        let begun = self.env.now();
        let (env, unsent) = (Arc::clone(&self.env), self.send_history.is_unsent(nonce, newest.hash));
        let (sent, ahead) = tokio::join!(env.send(newest), self.prepare_ahead(unsent));
        if let Err(trouble) = ahead {
            debug!(error = %trouble, "the next transaction is prepared later");
        }
        let history = self.send_history.sent(nonce, newest.hash, self.env.now());
        match sent {
            Ok(()) => {
                history.accepted();
                self.alarms.only(&[AlarmKind::BalanceLow, AlarmKind::TransactionRefused], None);
                debug!(nonce, transaction = %newest.hash, took_ms = self.env.elapsed(begun).as_millis(), "sent");
                Ok(true)
            }
            Err(SendError::Refused(refused)) => {
                let kind = refusal(&refused.kind);
                history.refused(kind, refused.kind == RejectionKind::Duplicate);

                if refused.kind == RejectionKind::TooMuchGas {
                    self.gas_limit = newest.items.iter().flat_map(|item| &item.calls).map(gas::of).sum::<u64>() / 2;
                }
                debug!(nonce, transaction = %newest.hash, %refused, "transaction refused by the Starknet node");
                self.alarm_refused(nonce, &refused);
                Ok(refused.kind == RejectionKind::Duplicate)
            }
            // The next turn asks for it by its hash.
            Err(SendError::Unknown(reason)) => {
                debug!(nonce, transaction = %newest.hash, %reason, "transaction sent, but no answer received");
                Ok(false)
            }
            Err(SendError::NotSent(error)) => {
                self.send_history.not_sent(nonce);
                Err(error.into())
            }
        }
    }

    /// Logs the next transaction while one is being sent, since a node may take as long for that as the log. At most
    /// one, and only if no question to the chain is needed.
    async fn prepare_ahead(&mut self, unsent: bool) -> Result<(), Error> {
        let has_room = self.pending_count() == 1 && !self.read_chain(ChainState::is_tracking_full);
        if !unsent
            || !self.epoch.is_raised
            || !has_room
            || self.due_totals_exist()
            || !self.gas_estimates.is_some_and(|estimates| estimates.are_fresh(self.env.now()))
        {
            return Ok(());
        }
        let context = self.context();
        let plan = self.plan(context).await;
        let plain = plan.full && !plan.is_retry && !plan.charged && plan.parked.is_empty();
        if !plain || plan.items.is_empty() || !self.payouts.cover(&plan) {
            return Ok(());
        }
        let bounds = gas::capped(self.predicted_bounds(&plan.items));
        let Some(nonce) = self.read_chain(|chain| chain.next_nonce()) else { return Ok(()) };
        if self.fee_budget(None).check(&bounds).is_ok() {
            self.prepare(plan, context, nonce, bounds).await?;
            self.prepared_ahead = true;
        }
        Ok(())
    }

    fn alarm_refused(&mut self, nonce: u64, refused: &chain::RejectedTransaction) {
        let what = format!("the Starknet node refuses the transaction with nonce {nonce}: {}", refused.detail);
        let (alarm, text) = match refusal(&refused.kind) {
            TransactionRefusal::NonceUsed | TransactionRefusal::FeeTooLow => return,
            _ if refused.kind == RejectionKind::InsufficientBalance => {
                (AlarmKind::BalanceLow, format!("{what}. Send STRK to the account: `blockchain account fund-hint`"))
            }
            _ => (AlarmKind::TransactionRefused, what),
        };
        self.alarms.note(alarm, Some(text));
    }
}

/// Whether nothing is left to do for a stage that fails because its job has ended on chain. For a registration, this
/// means that the job could not be reserved.
pub(super) fn is_idle(stage: Stage, code: &str) -> bool {
    match stage {
        Stage::Register | Stage::Assign | Stage::Refund => code == "job_ended",
        Stage::Settle => false,
    }
}

fn refusal(kind: &RejectionKind) -> TransactionRefusal {
    match kind {
        RejectionKind::NonceUsed | RejectionKind::Duplicate => TransactionRefusal::NonceUsed,
        RejectionKind::InsufficientBounds | RejectionKind::Underpriced => TransactionRefusal::FeeTooLow,
        RejectionKind::InsufficientBalance | RejectionKind::BadSignature => TransactionRefusal::Retryable,
        RejectionKind::Reverting(_) | RejectionKind::Other | RejectionKind::TooMuchGas => TransactionRefusal::Final,
    }
}
