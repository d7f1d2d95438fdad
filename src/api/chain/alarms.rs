//! The alarms about the chain, each with its cause and what an operator should do.
//!
//! `duty` is shown on the leader alone; every other alarm is shown on all nodes that can see its cause.
//! The codes are labels in `/metrics`, and `docs/reference/alarms.md` is generated from their table.

use ciro_base::telemetry::alarms::{Check, DutyAlarm, Monitored, SystemAlarm, duty};
use ciro_chain::State;
use ciro_domain::Price;
use ciro_domain::basics::felt::U256;
use ciro_domain::basics::plural::{counted, counted_as};
use ciro_domain::journal::sink_backlog::NEAR_PERCENT;
use ciro_domain::money::chain::SettlementTarget;
use ciro_domain::money::currency::{self, Currency};
use ciro_domain::state::LIMITS;

use super::summary::Summary;
use super::{chain_name, vault};
use crate::json_format;

pub type Alarm = SystemAlarm<Summary>;

impl Summary {
    pub fn alarms(&self) -> Vec<Alarm> {
        Alarm::all(self)
    }
}

impl Monitored for Summary {
    const SCHEMA: &'static str = "ChainAlarm";
    const ALARMS: &'static [(&'static str, Check<Self>)] = &[
        // No endpoint can be used. Either none answers, or they have another chain, an old version, or a wrong path or
        // key. The node tries again every few seconds.
        ("down", down),
        // The newest block of an endpoint is older than `blockchain.max_block_age_secs`. Upgrade or restart its
        // Starknet node, and check this machine's clock.
        ("endpoint_lags", endpoint_lags),
        // Nothing can be settled, because the contract is paused or of another generation, the account is not its
        // coordinator, or the account's key does not fit. The text says which.
        ("paused", paused),
        // The configuration names another contract, account or chain than the recorded one. Correct it, or accept the
        // change with `blockchain reset --yes`.
        ("other_chain", other_chain),
        // The account has less of the fee token than `max_fee`. Cheaper transactions are still sent. Fund the account.
        ("balance_low", balance_low),
        // The account has too little of the payment token for escrows, or the contract may not take it. Fund the
        // account, or approve more. With a vault, this is raised only while such a job waits.
        ("escrow_low", escrow_low),
        // `max_spend_per_hour` is used up. Wait for the next hour, or raise it.
        ("spend_limit", spend_limit),
        // The leader cannot settle, or cannot read events. The text says why.
        ("duty", duty),
        // Some stages cannot be settled. `blockchain dlq list` shows their codes.
        ("parked", parked),
        // 8 000 stages are parked, and beyond 10 000 the oldest are dropped. Find their common cause, then retry or
        // drop them.
        ("parked_near_bound", parked_near_bound),
        // The events that are kept for settlement, even while it is disabled, are near the limit at which new jobs are
        // refused. Find out why nothing is settled, or run `blockchain forget` if nothing should be.
        ("journal_near_bound", journal_near_bound),
        // Events were dropped before they were settled. After the deadline of such a job, anybody may call `expire_job`
        // to return its escrow.
        ("events_lost", events_lost),
        // The configuration names another vault than the cluster uses. Correct it, or change the vault with `blockchain
        // reset`. That gives up all balances, and whatever the earlier vault still owes.
        ("other_vault", vault::other_vault),
        // No prepaid job is awarded, because the vault is being changed, or could not be read or charged. The text and
        // the leader's alarms say why.
        ("vault_standstill", vault::standstill),
        // Workers are owed more than the deposits can pay. Make a deposit for the clients that the text names. If it
        // names none, the key may be stolen.
        ("vault_shortfall", vault::shortfall),
        // A charge or a payout of the vault has waited for 15 minutes. The leader's alarm `duty` says why. If the token
        // refuses an address forever, run `blockchain write-off`.
        ("payouts_stuck", vault::stuck),
    ];

    fn duties(&self) -> &[DutyAlarm] {
        self.own.as_ref().map(|own| own.view.alarms.as_slice()).unwrap_or_default()
    }
}

fn down(summary: &Summary) -> Option<String> {
    let view = &summary.own.as_ref().filter(|own| own.view.state == State::Down)?.view;
    let why = view.last_error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    let seen = view.as_of.map_or_else(
        || "it has never answered".to_owned(),
        |at| format!("it last answered at {}", json_format::time(at)),
    );
    Some(format!(
        "the chain cannot be used{why}; {seen}. The node keeps trying. Jobs with settle_later continue; \
         {} and {} wait",
        counted(summary.unsettled, "event"),
        counted(summary.waiting, "transaction")
    ))
}

fn endpoint_lags(summary: &Summary) -> Option<String> {
    Some(format!("this node does not use {}", summary.own.as_ref()?.view.lag.as_ref()?))
}

/// The chain answers, but the contract or the account does not permit settlement.
fn paused(summary: &Summary) -> Option<String> {
    let view = &summary.own.as_ref().filter(|own| own.view.state == State::Paused)?.view;
    let why = view.last_error.as_deref().unwrap_or("the contract or the account does not allow it");
    Some(format!("settlement is paused: {why}. It continues automatically when the cause is removed"))
}

fn other_chain(summary: &Summary) -> Option<String> {
    let (found, known) = (summary.own.as_ref()?.target()?, summary.target.as_ref()?);
    (found != *known).then(|| {
        format!(
            "this node is configured for {}, but the cluster has settled with {}, so nothing is settled. If the change \
             is intended, accept it with `ciro-coordinator blockchain reset`; otherwise correct the section \
             [blockchain] of the configuration",
            shown(&found),
            shown(known)
        )
    })
}

pub fn shown(target: &SettlementTarget) -> String {
    format!("contract {} by account {} on {}", target.contract, target.account, chain_name(target.chain_id))
}

fn fee(amount: u128) -> String {
    currency::show(Price(amount), Some(&Currency::strk()))
}

/// Only an allowance without a limit is above the range of prices.
fn payment_amount(summary: &Summary, amount: U256) -> String {
    if amount.high > 0 { "unlimited".to_owned() } else { summary.show(Price(amount.low)) }
}

fn balance_low(summary: &Summary) -> Option<String> {
    let own = summary.own.as_ref()?;
    let account = own.view.account.as_ref()?;
    let least = own.options.max_fee.unwrap_or(1);
    (account.balance < U256 { high: 0, low: least }).then(|| {
        format!(
            "account {} has only {} for fees, and a transaction can cost up to {}. Fund the account \
             (`ciro-coordinator blockchain account fund-hint`), or settlement will stop",
            account.address,
            fee(account.balance.low),
            fee(least)
        )
    })
}

/// Raised if jobs wait because their escrow cannot be paid. Without a vault, also if the account could not pay for one
/// more job.
fn escrow_low(summary: &Summary) -> Option<String> {
    let own = summary.own.as_ref()?;
    let account = own.view.account.as_ref()?;
    let amount = |amount| payment_amount(summary, amount);
    if summary.escrow_low > 0 {
        let payment = account.payment.map_or_else(String::new, |payment| {
            let (balance, allowance) = (amount(payment.balance), amount(payment.allowance));
            format!(": its balance is {balance}, and the contract's allowance is {allowance}")
        });
        return Some(format!(
            "{} more escrow than account {} can pay{payment}. Send it payment tokens, or approve a higher \
             allowance for the contract; then the jobs continue automatically. Other jobs are not affected. \
             blockchain.max_escrow limits the escrow of one job",
            counted_as(summary.escrow_low, "job needs", "jobs need"),
            account.address
        ));
    }
    let payment = account.payment.filter(|_| own.options.vault.is_none())?;
    let least = own.view.contract.as_ref().and_then(|contract| contract.min_payment).unwrap_or_default();
    let usual = U256 { high: 0, low: own.options.default_max_price.map_or(1, |price| price.0.max(1)) };
    let least = least.max(usual);
    (payment.balance < least || payment.allowance < least).then(|| {
        format!(
            "account {} has {} for payments, and the contract's allowance is {}, but a job needs {} or more. \
             Send it payment tokens, or approve a higher allowance. Jobs that are charged to their clients continue",
            account.address,
            amount(payment.balance),
            amount(payment.allowance),
            amount(least)
        )
    })
}

fn spend_limit(summary: &Summary) -> Option<String> {
    let (spent, most) = (summary.spent_this_hour, summary.own.as_ref()?.options.max_spend_per_hour?);
    (spent >= most).then(|| {
        let [spent, most] = [spent, most].map(fee);
        format!(
            "{spent} of {most} were spent on fees in this clock hour. No transaction is sent before the next hour, unless \
             you raise blockchain.max_spend_per_hour"
        )
    })
}

fn parked(summary: &Summary) -> Option<String> {
    (summary.parked > 0).then(|| {
        format!(
            "{} be settled. `ciro-coordinator blockchain dlq list` \
             shows the reasons, `… dlq retry` settles them again. Other jobs are not affected",
            counted_as(
                summary.parked,
                "stage of a job is parked because it cannot",
                "stages of jobs are parked because they cannot"
            )
        )
    })
}

fn parked_near_bound(summary: &Summary) -> Option<String> {
    let (parked, limit) = (summary.parked, LIMITS.letters as u64);
    (parked >= limit / 100 * NEAR_PERCENT).then(|| {
        format!(
            "{parked} of at most {limit} stages are parked. Beyond the limit, the oldest are dropped and never settled. \
             `ciro-coordinator blockchain dlq list` shows the reasons: remove the cause and run `… dlq retry`, or drop \
             the stages that need no settlement with `… dlq drop`"
        )
    })
}

fn journal_near_bound(summary: &Summary) -> Option<String> {
    let kept = summary.kept.filter(|kept| kept.percent() >= NEAR_PERCENT)?;
    let todo = match summary.own {
        Some(_) => "find out why they are not settled from the other alarms or the leader's log",
        None => "enable the chain, or run `ciro-coordinator blockchain forget` if settlement is no longer needed",
    };
    Some(format!("{kept} wait in memory for settlement. At the limit, new jobs are refused: {todo}"))
}

fn events_lost(summary: &Summary) -> Option<String> {
    (summary.lost > 0).then(|| {
        format!(
            "{} dropped without being settled, because settlement was behind for too long. The escrow \
             of their jobs can be withdrawn after their deadline (expire_job)",
            counted_as(summary.lost, "event was", "events were")
        )
    })
}
