//! Registers, assigns and pays jobs on chain, each stage once.
//!
//! The journal in the replicated state lists what happened to jobs, and a cursor marks the entries that are planned.
//! This duty turns the entries after the cursor into transactions. Each transaction is in the log, with nonce, hash and
//! calls, before it is sent, and its outcome is logged too. A new leader needs nothing else: what this duty keeps in
//! memory only saves questions to the chain.
//!
//! When a leader dies or is deposed, its successor continues:
//!
//! | state of the transaction | what the successor does |
//! |---|---|
//! | not in the log | plans the same journal entries again |
//! | in the log, not sent | asks the chain for its hash, which is unknown there, and sends it |
//! | sent, answer lost | asks the chain for its hash, and sends it again if it is unknown there |
//! | on chain, not recorded in the log | asks the chain for its hash, and records the outcome |
//! | sent late by the deposed leader | nothing: it is one of the logged transactions, so the chain accepts it once |
//!
//! A new leader first resolves the pending transactions, then raises the epoch ([`epoch`]), then plans new ones. The
//! contract ignores repeated calls, and refuses an older epoch in case two clusters use one account.
//!
//! [`Settler::step`] is one turn:
//!
//! 1. Ask the chain for the transactions that are tracked, and decide for each nonce what to do ([`confirmations`],
//!    [`nonce_decision`]). A landed transaction that a reorganisation removed is pending again. If the log no longer
//!    has its calls, its stages are planned again ([`vanished`]).
//! 2. Send what is due, in the order of nonces ([`sender`]).
//! 3. Choose the items of the next transaction ([`plan`], [`stage_calls`]). The vault comes first ([`vault_totals`]).
//! 4. Check its clients' limits ([`charge_check`]), and estimate its cost. If a call reverts, its item is parked and
//!    the others continue ([`bisect`], [`dead_letters`]).
//! 5. Log the transaction. The next turn sends it.
//!
//! Acceptance on L1 takes hours and is checked rarely ([`l1_finality`]). `chain_events` reads the contract's events,
//! which say what was paid. Simulated histories run the same turns ([`environment`]).
//!
//! While the chain is down or slow, or money is short, the duty retries with growing pauses. Journal entries with
//! nothing to settle are skipped meanwhile, so that the journal can drop them.
//!
//! Deliberately absent: the encoding of calls, keys and the connection. They belong to [`ciro_chain`].

mod alarms;
mod bisect;
mod charge_check;
mod confirmations;
mod dead_letters;
mod environment;
mod epoch;
mod escrow_budget;
mod fee_budget;
mod gas_estimates;
mod l1_finality;
mod nonce_decision;
mod pace;
mod payout_check;
mod plan;
mod send_history;
mod sender;
#[cfg(test)]
#[path = "settle/tests/sim.rs"]
pub(crate) mod sim;
mod stage_calls;
#[cfg(test)]
mod tests;
mod vanished;
mod vault_totals;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock::Backoff;
use ciro_base::telemetry::alarms::Alarm;
use ciro_chain::{self as chain, ContractVersion, Options, gas};
use ciro_domain::State;
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{Call, ChainCommand, ChainState};
use tracing::debug;

use super::chain_error::Error;
use super::{RETRY_DELAY, TermContext};

use self::alarms::{AlarmKind, Alarms};
use self::confirmations::Watched;
use self::dead_letters::ParkingState;
use self::environment::{Environment, Live};
use self::epoch::EpochState;
use self::escrow_budget::EscrowBudget;
use self::gas_estimates::GasEstimates;
use self::l1_finality::L1Finality;
use self::payout_check::Payouts;
use self::plan::{Plan, TransactionLimits};
use self::send_history::SendHistory;
use self::stage_calls::SettlementContext;
use self::vault_totals::VaultAttempts;

/// Most felts of calldata in a transaction. The network accepts 5 000.
const FELTS: usize = 4_400;

/// Most pending transactions.
const IN_FLIGHT: usize = 6;

/// Shortest and longest pause between two checks of the pending transactions.
const POLL: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_millis(500);

/// Longest pause between two turns.
const IDLE: Duration = Duration::from_secs(1);

/// Entries that arrive within this time share a transaction, even if a client waits for it.
const GATHER: Duration = Duration::from_millis(20);

/// Entries without anything to settle are logged as skipped when there are this many, or this long after the last time.
const SKIP_ENTRIES: u64 = 5_000;
const SKIP_INTERVAL: Duration = Duration::from_secs(3);

/// Pause after an error. It doubles up to the maximum, with up to 50 % jitter.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Errors in a row before an alarm is raised.
const ERRORS_BEFORE_ALARM: u32 = 3;

/// Pause before the next turn while money is short, or the chain or contract is not usable.
const BLOCKED_PAUSE: Duration = Duration::from_secs(2);

/// The pause until the next turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    None,
    /// The whole pause, whatever happens.
    Fixed(Duration),
    /// At most this long: the pause ends when there is more to settle.
    AtMost(Duration),
}

struct Settler<E> {
    env: Arc<E>,
    options: Options,
    alarms: Alarms,
    epoch: EpochState,
    send_history: SendHistory,
    /// The next transaction was logged while the last one was being sent, so the next turn follows at once.
    prepared_ahead: bool,
    watched: Watched,
    l1: L1Finality,
    gas_estimates: Option<GasEstimates>,
    /// Limit of calls in a transaction while a larger one can not be paid or estimated.
    call_limit: Option<usize>,

    /// Limit of the gas of a transaction's calls. It is halved when the network refuses a bound as too high.
    gas_limit: u64,
    parking: ParkingState,
    /// Tokens for escrow. `None`: unknown, or the contract takes no token.
    funds: Option<EscrowBudget>,
    payouts: Payouts,
    vault: VaultAttempts,
    skipped: Skipped,
    polled: u32,
}

/// Journal entries without anything to settle.
#[derive(Default)]
struct Skipped {
    /// Up to this entry there is nothing to settle, even if that is not logged yet.
    through: u64,
    logged_at: Option<Instant>,
}

/// Runs as long as the term lasts. May be dropped at any await.
pub(super) async fn run(term: TermContext) {
    let Some(chain) = term.context.chain.clone() else { return };
    let (options, alarm) = (chain.options().clone(), chain.alarm("settle"));
    Settler::new(Live { term, chain }.into(), options, alarm).run().await;
}

impl Settler<Live> {
    async fn run(mut self) {
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX);
        loop {
            match self.step().await {
                Ok(pause) => {
                    self.alarms.note(AlarmKind::RequestsFail, None);
                    backoff.reset();
                    let pause = if std::mem::take(&mut self.prepared_ahead) { Pause::None } else { pause };
                    self.pause(pause).await;
                }
                Err(Error::Chain(chain::Error::Stopping)) => return,
                Err(Error::Refused(refusal)) => {
                    debug!(%refusal, "the state has changed since the plan was made");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(trouble) => {
                    self.failed(&trouble, backoff.failures());
                    backoff.pause().await;
                }
            }
        }
    }

    fn failed(&mut self, trouble: &Error, failures: u32) {
        debug!(error = %trouble, source = ?std::error::Error::source(trouble), "settlement step failed, retrying");
        if let Error::Chain(error) = trouble
            && failures + 1 >= ERRORS_BEFORE_ALARM
        {
            self.alarms.note(AlarmKind::RequestsFail, Some(format!("{error}. Jobs continue and are settled later")));
        }
    }

    async fn pause(&self, pause: Pause) {
        match pause {
            Pause::None => tokio::task::yield_now().await,
            Pause::Fixed(pause) => tokio::time::sleep(pause).await,
            Pause::AtMost(pause) => tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.wait_for_work() => tokio::time::sleep(GATHER.min(pause)).await,
            },
        }
    }

    /// Completes when there is an item that the last turn did not see.
    async fn wait_for_work(&self) {
        let news = |state: &State| state.journal().last_seq() > self.skipped.through || state.chain().retries_len() > 0;
        self.env.term.context.client.wait_until(news).await;
    }
}

impl<E: Environment> Settler<E> {
    fn new(env: Arc<E>, options: Options, alarm: Alarm) -> Self {
        Self {
            env,
            options,
            alarms: Alarms::new(alarm),
            epoch: EpochState::default(),
            send_history: SendHistory::default(),
            prepared_ahead: false,
            watched: Watched::default(),
            l1: L1Finality::default(),
            gas_estimates: None,
            call_limit: None,
            gas_limit: gas::CALLS_MAX,
            parking: ParkingState::default(),
            funds: None,
            payouts: Payouts::default(),
            vault: VaultAttempts::default(),
            skipped: Skipped::default(),
            polled: 0,
        }
    }

    /// One turn. Returns how long to wait before the next one.
    async fn step(&mut self) -> Result<Pause, Error> {
        self.adopt_target().await?;
        if self.is_other_target() {
            return self.idle_step().await;
        }
        self.note_work();
        // Errors of the chain are returned later: entries are skipped, and alarms raised, even if it does not answer.
        let sent = match self.check_transactions().await {
            Ok(pending) => self.send_due(pending).await,
            Err(error) => Err(error),
        };
        let refreshed = self.refresh_funds().await;
        let context = self.context();
        let mut plan = self.plan(context).await;
        self.skip_idle(&plan).await?;
        sent?;
        self.check_l1().await?;
        if let Some(pause) = self.ensure_ready(context).await? {
            return Ok(pause);
        }
        refreshed?;
        if let Some(pause) = self.prepare_totals(context).await? {
            return Ok(pause);
        }
        self.unpark().await?;
        if !plan.parked.is_empty() {
            let parked = self.park(&plan).await?;
            if parked || plan.items.is_empty() {
                return Ok(if parked { Pause::None } else { Pause::Fixed(BLOCKED_PAUSE) });
            }
            // There is no room to park them: they stay in the journal, and the others continue.
            plan.parked.clear();
        }
        if plan.items.is_empty() {
            return Ok(if plan.full { self.until_there_is_room() } else { self.until_next_check() });
        }
        self.prepare_next(plan, context).await
    }

    /// Whether the log belongs to another chain, contract or account than this node's configuration.
    fn is_other_target(&self) -> bool {
        let target = self.env.target();
        target.is_some() && self.read_chain(|chain| chain.target() != target.as_ref())
    }

    /// A turn that only skips entries. The configured chain does not know the tracked transactions, so they would seem
    /// lost and be paid twice. What the configured contract supports is irrelevant too, so [`ContractVersion::Full`] is
    /// assumed.
    async fn idle_step(&mut self) -> Result<Pause, Error> {
        let context = SettlementContext { version: ContractVersion::Full, ..self.context() };
        let plan = self.plan(context).await;
        self.skip_idle(&plan).await?;
        Ok(self.ensure_ready(context).await?.unwrap_or(Pause::None))
    }

    /// Reads the replicated state of settlement. Keep `look` short: `apply` waits meanwhile.
    fn read_chain<R>(&self, look: impl FnOnce(&ChainState) -> R) -> R {
        self.env.read(|state| look(state.chain()))
    }

    fn pending_count(&self) -> usize {
        self.read_chain(|chain| chain.pending().count())
    }

    fn context(&self) -> SettlementContext {
        let options = &self.options;
        let version = match options.generation {
            ContractVersion::Auto => self.env.view().generation().unwrap_or(ContractVersion::Full),
            known => known,
        };
        let escrow_limit = self.funds.map_or(u128::MAX, |funds| funds.escrow_limit());
        SettlementContext { contract: options.contract, account: options.account, version, escrow_limit }
    }

    fn leading_calls(&self, context: SettlementContext, epoch: u64) -> Vec<Call> {
        match context.version {
            ContractVersion::SubmissionOnly => vec![],
            _ => vec![chain::calls::assert_epoch(context.contract, epoch)],
        }
    }

    fn limits(&self) -> TransactionLimits {
        let most = self.options.batch_calls.max(1);
        let affordable = self.options.max_fee.zip(self.env.view().gas_prices);
        TransactionLimits {
            calls: self.call_limit.unwrap_or(most).min(most),
            felts: FELTS,
            gas: affordable
                .map_or(gas::CALLS_MAX, |(most, prices)| gas::calls_within(most, prices, self.options.tip))
                .min(self.gas_limit),
            escrow: self.funds.map_or(u128::MAX, |funds| funds.left()),
        }
    }

    // ------------------------------------------------------------ planning

    /// What is settled next: items whose transaction failed, or else the next entries of the journal.
    async fn plan(&mut self, context: SettlementContext) -> Plan {
        let retry = self.plan_retries(context);
        if !retry.is_empty() {
            return retry;
        }
        let mut plan = Plan::after(self.planned().max(self.skipped.through));
        while self.extend(&mut plan, context) {
            tokio::task::yield_now().await;
        }
        plan.full |= retry.full && plan.items.is_empty();
        if plan.lost > 0 {
            tracing::error!(entries = plan.lost, "journal full: events were dropped unsettled");
            self.alarms.lost(plan.lost);
        }
        plan
    }

    fn plan_retries(&self, context: SettlementContext) -> Plan {
        let limits = self.limits();
        self.env.read(|state| {
            if state.chain().retries_len() == 0 {
                return Plan::default();
            }
            Plan::retry(state, &context, limits, &self.parking.reverts)
        })
    }

    fn extend(&self, plan: &mut Plan, context: SettlementContext) -> bool {
        let limits = self.limits();
        self.env.read(|state| plan.extend(state, &context, limits))
    }

    /// The cursor: entries up to this one are planned or skipped.
    fn planned(&self) -> u64 {
        self.env.read(|state| state.journal().cursor(Sink::Chain)).unwrap_or(0)
    }

    /// Moves the cursor over entries that have nothing to settle, once for many entries.
    async fn skip_idle(&mut self, plan: &Plan) -> Result<(), Error> {
        self.env.read(|state| self.alarms.check_backlog(state));
        let through = plan.idle_through();
        let Some(cursor) = self.env.read(|state| state.journal().cursor(Sink::Chain)) else {
            return Ok(());
        };
        if plan.is_retry || through <= cursor {
            return Ok(());
        }
        self.skipped.through = self.skipped.through.max(through);
        let late = self.skipped.logged_at.is_none_or(|at| self.env.elapsed(at) >= SKIP_INTERVAL);
        if through - cursor >= SKIP_ENTRIES || late {
            self.env.record(vec![ChainCommand::Skip { through }]).await?;
            self.skipped.logged_at = Some(self.env.now());
        }
        Ok(())
    }

    // ------------------------------------------------------------ pauses

    /// The pause while items have to wait for pending transactions.
    fn until_there_is_room(&mut self) -> Pause {
        if self.pending_count() == 0 {
            // Nothing is pending, so the known balance may be out of date.
            self.funds = None;
        }
        Pause::Fixed(POLL)
    }

    fn until_next_check(&mut self) -> Pause {
        if self.pending_count() == 0 {
            self.polled = 0;
            return Pause::AtMost(if self.watched.is_empty() { IDLE } else { POLL_MAX });
        }
        self.polled = self.polled.saturating_add(1);
        Pause::AtMost(POLL.saturating_mul(self.polled).min(POLL_MAX))
    }
}
