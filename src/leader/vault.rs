//! Reads the [vault](ciro_domain::money::vault), and logs what has changed. `settle` sends the totals.
//!
//! The duty reads the contract's state in the newest closed block, and not its events. So it needs no cursor, and a
//! reorganisation or a restore is a change like any other. One request tells whether anything has changed.

use std::time::{Duration, Instant};

use ciro_base::clock::{self, Backoff};
use ciro_base::telemetry::alarms::{Alarm, AlarmKind};
use ciro_chain::vault::Summary;
use ciro_chain::{self as chain, Handle, VaultOptions};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::Block;
use ciro_domain::money::vault::{Contents, Terms, VaultCommand, VaultId};
use ciro_domain::{Command, State};
use tracing::{debug, info};

use super::TermContext;
use super::chain_error::Error;

/// The pause between two readings while settlement has work.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A chain that is shorter than at the last reading counts as reorganised after at least this time. Until then, the node
/// that answers may only lag.
const LAG_LIMIT: Duration = Duration::from_secs(10);

/// Exponential back-off after an error: first and longest pause, with up to 50 % jitter.
const BACKOFF_FIRST: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Consecutive errors before an alarm is raised.
const ERRORS: u32 = 6;

struct VaultReader {
    term: TermContext,
    chain: Handle,
    alarm: Alarm,
    /// The last contents that were read, and their digest.
    known: Option<(Felt, Contents)>,
    lags_since: Option<Instant>,
    /// Why the vault, as last read, will refuse the cluster's charges.
    refusal: Option<String>,
}

/// Runs until the term ends. Cancel-safe.
pub(super) async fn run(term: TermContext) {
    let Some(chain) = term.context.chain.clone() else { return };
    VaultReader { term, alarm: chain.alarm("vault"), chain, known: None, lags_since: None, refusal: None }.run().await;
}

impl VaultReader {
    async fn run(mut self) {
        let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX);
        loop {
            match self.step().await {
                Ok(idle) => {
                    self.alarm.set(self.refusal.clone().map(|why| (AlarmKind::Vault, why)));
                    backoff.reset();
                    self.chain.pause(POLL_INTERVAL, idle).await;
                }
                Err(Error::Chain(chain::Error::Stopping)) => return,
                Err(trouble) => {
                    self.failed(&trouble, backoff.failures());
                    backoff.pause().await;
                }
            }
        }
    }

    fn failed(&mut self, trouble: &Error, failures: u32) {
        debug!(error = %trouble, source = ?std::error::Error::source(trouble), "reading the vault again");
        let told = match trouble {
            Error::Chain(chain::Error::Unfit(why)) => (AlarmKind::Vault, format!("the vault is not used: {why}")),
            Error::Chain(error) if failures + 1 >= ERRORS => {
                (AlarmKind::RequestsFail, format!("the vault cannot be read: {error}"))
            }
            _ => return,
        };
        self.alarm.set(Some(told));
    }

    fn read<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        self.term.context.client.read(look)
    }

    /// Returns the longest pause until the next step.
    async fn step(&mut self) -> Result<Duration, Error> {
        let (used, wanted) = self.read(|state| (state.vault().id(), state.vault().wanted()));
        if used != wanted && !self.read(State::has_reservations) {
            self.record(VaultCommand::Use(wanted)).await?;
            return Ok(Duration::ZERO);
        }
        let Some((id, options)) = self.configured() else { return Ok(Duration::ZERO) };
        if (used, wanted) == (None, None) {
            self.begin(id, options).await?;
        }
        if used != Some(id) || !self.log_news(id, options).await? {
            return Ok(Duration::ZERO);
        }
        let interval = self.read(|state| state.vault().terms().map_or(0, Terms::interval_ms));
        Ok(self.chain.options().timing.idle.min(Duration::from_millis(interval)))
    }

    /// `None` also until the node has seen the Job Manager that the cluster settles with.
    fn configured(&self) -> Option<(VaultId, VaultOptions)> {
        let (options, target) = (self.chain.options().vault?, self.chain.target()?);
        let is_ours = self.read(|state| state.chain().target() == Some(&target));
        let id = VaultId { chain_id: target.chain_id, address: options.address };
        (is_ours && self.chain.view().contract.is_some()).then_some((id, options))
    }

    /// Credit ends for good, so the vault is checked first.
    async fn begin(&self, id: VaultId, options: VaultOptions) -> Result<(), Error> {
        let (summary, _) = self.chain.check_vault(id.address).await?;
        self.terms(&summary, options)?;
        if let Some(why) = self.other_coordinator(&summary) {
            return Err(chain::Error::Unfit(why).into());
        }
        info!(vault = %id.address, "deposits in this vault pay for prepaid jobs");
        self.record(VaultCommand::Use(Some(id))).await
    }

    fn other_coordinator(&self, summary: &Summary) -> Option<String> {
        let account = self.chain.options().account;
        (summary.coordinator != account).then(|| {
            format!("account {account} is not the vault's coordinator. Its admin can change that (set_coordinator)")
        })
    }

    fn terms(&self, summary: &Summary, options: VaultOptions) -> Result<Terms, chain::Error> {
        let Summary { token, notice_secs, min_deposit, .. } = *summary;
        let manager = self.chain.view().contract.filter(|contract| contract.token == Some(token));
        let other_token = || chain::Error::Unfit(format!("its token {token} is not that of the Job Manager"));
        let (fee_bps, fee_recipient) =
            manager.and_then(|it| it.fee_bps.zip(it.fee_recipient)).ok_or_else(other_token)?;
        let (min_payout, payout_interval_secs) =
            (options.min_payout.unwrap_or(min_deposit), options.payout_interval_secs);
        Ok(Terms { token, notice_secs, min_deposit, fee_bps, fee_recipient, min_payout, payout_interval_secs })
    }

    /// Returns whether the log is up to date.
    async fn log_news(&mut self, vault: VaultId, options: VaultOptions) -> Result<bool, Error> {
        let head = self.chain.head().await?;
        if self.may_lag(head) {
            return Ok(false);
        }
        let summary = self.chain.vault_summary(vault.address, head).await?;
        let terms = self.terms(&summary, options)?;
        self.refusal = self.other_coordinator(&summary);
        let (deposits, payees) = match self.known.take() {
            Some((digest, known)) if digest == summary.digest && known.vault == vault => (known.deposits, known.payees),
            _ => self.chain.vault_contents(vault.address, head, &summary).await?,
        };
        let client = &self.term.context.client;
        // The newest block of a chain that makes blocks only for transactions is up to date at any age.
        let is_timed = self.chain.options().timing.block_age.is_some();
        let time = if is_timed { summary.time } else { summary.time.max(client.log_now().0.div_ceil(1_000)) };
        let contents = Contents { vault, terms, block: head.number, time, deposits, payees };
        let news = contents.news(&client.view(), client.log_now());
        self.known = Some((summary.digest, contents));
        let Some(reading) = news else { return Ok(true) };
        let is_complete = reading.is_complete;
        self.record(VaultCommand::Read(reading.into())).await?;
        Ok(is_complete)
    }

    fn may_lag(&mut self, head: Block) -> bool {
        let is_behind = self.read(|state| state.vault().read()).is_some_and(|(_, read)| head.number < read);
        self.lags_since = is_behind.then(|| self.lags_since.unwrap_or_else(clock::instant));
        self.lags_since.is_some_and(|since| since.elapsed() < self.chain.options().timing.lag_limit(LAG_LIMIT))
    }

    async fn record(&self, command: VaultCommand) -> Result<(), Error> {
        let replies = self.term.record("vault", vec![Command::Vault(command)]).await?;
        Ok(replies.into_iter().try_for_each(|reply| reply.map(drop))?)
    }
}
