//! Calculates again what a receipt says that its job owes.

use ciro_api::receipt;
use ciro_domain::Price;
use ciro_domain::basics::plural::counted;
use ciro_domain::money::metering;
use ciro_domain::money::model_tokens::{TokenPrices, Tokens};
use serde_json::Value;

use super::{listed_awards, runs, stated};
use crate::jobs::award::number;

fn metered_payment(receipt: &Value) -> Result<String, String> {
    let used_ms: u64 = number(&receipt["metered"]["used_ms"]).ok_or("it has no used_ms")?;
    let timeout_secs: u32 = number(&receipt["metered"]["timeout_secs"]).ok_or("it has no timeout_secs")?;
    let [award] = listed_awards(receipt)?[..] else { return Err("a metered job has only one run".to_owned()) };
    if let Some(attempts) = receipt["metered"]["attempts"].as_array() {
        return saved_payment(receipt, attempts, award, timeout_secs);
    }
    let bid: Price = stated(award, "price")?;
    if let Some(due) = due_for_tokens(receipt, &receipt["metered"]["tokens"], bid)? {
        return match stated::<Price>(receipt, "price")? {
            price if price == due => {
                Ok(format!("{due} for the tokens that the issuer has delivered, at a bid of {bid}"))
            }
            price => Err(format!("the worker is owed {due}, not {price}")),
        };
    }
    let hourly_part = hourly_part(receipt, award)?;
    let due = match hourly_part {
        Some(part) => hourly_amount(bid, part, used_ms, timeout_secs)?,
        None => metering::charge(bid, used_ms, timeout_secs),
    };
    let note = hourly_part.map(|part| format!("; the issuer says that {part} of it are hourly")).unwrap_or_default();
    for run in runs(receipt).unwrap_or_default() {
        if run["duration_ms"].as_u64() < Some(used_ms) || run["owed"] != receipt["price"] {
            return Err("the bill contradicts the duration or the amount of the run".to_owned());
        }
    }
    match stated::<Price>(receipt, "price")? {
        price if price == due => Ok(format!("{due} for {used_ms} ms, at a bid of {bid} for {timeout_secs} s{note}")),
        price => Err(format!("the worker is owed {due}, not {price}")),
    }
}

/// The bill of a job with checkpoints. `award` is that of its last paid attempt.
fn saved_payment(receipt: &Value, attempts: &[Value], award: &Value, timeout_secs: u32) -> Result<String, String> {
    if !attempts.last().is_some_and(|last| ["attempt", "worker_id", "price"].iter().all(|it| last[it] == award[it])) {
        return Err("the last paid attempt is not that of the award".to_owned());
    }
    let mut due = Price(0);
    for paid in attempts {
        let (bid, used_ms) = (stated(paid, "price")?, number(&paid["used_ms"]).ok_or("it has no used_ms")?);
        let left = stated(receipt, "max_price").map_or(Price(u128::MAX), |most: Price| most.minus(due));
        let part = match hourly_part(receipt, award)?.filter(|_| paid["attempt"] == award["attempt"]) {
            Some(hourly) => hourly_amount(bid, hourly, used_ms, timeout_secs)?.min(left),
            None => metering::charge(bid, used_ms, timeout_secs),
        };
        if stated::<Price>(paid, "owed")? != part {
            return Err(format!("attempt {} is owed {part}", paid["attempt"]));
        }
        due = due.plus(part);
    }
    match stated::<Price>(receipt, "price")? {
        price if price != due => Err(format!("the workers are owed {due}, not {price}")),
        _ if stated(receipt, "max_price").is_ok_and(|most: Price| due > most) => {
            Err(format!("{due} is above max_price"))
        }
        _ => Ok(format!(
            "{due} for {}; only the issuer vouches for their times and the earlier bids",
            counted(attempts.len(), "attempt")
        )),
    }
}

pub(super) fn payment(receipt: &Value) -> Result<String, String> {
    if !receipt["metered"].is_null() {
        return metered_payment(receipt);
    }
    let mut sum: u128 = 0;
    for run in runs(receipt)? {
        let owed: Price = stated(run, "owed")?;
        let due = if run["counts"] == true { due_for_result(receipt, run)? } else { Price(0) };
        if owed != due {
            return Err(format!("attempt {} is owed {due}, not {owed}", run["attempt"]));
        }
        sum = sum.checked_add(due.0).ok_or("the sum is too large")?;
    }
    let price: Price = stated(receipt, "price")?;
    if price.0 != sum {
        return Err(format!("the workers are owed {sum} in all, not {price}"));
    }
    let rule = if runs(receipt)?.iter().any(|run| !run["tokens"]["input_price"].is_null()) {
        "the part of its bid that its tokens are worth; the issuer says how many they were, and at which prices"
    } else if receipt["timeout_secs"].is_null() {
        "the price of its bid"
    } else {
        "the fixed part of its bid, and the hourly part for the time used; the issuer says which part is hourly"
    };
    Ok(format!("{price} in total: each worker whose result counts gets {rule}"))
}

/// The amount that a job that is not metered owes for a result that counts.
fn due_for_result(receipt: &Value, run: &Value) -> Result<Price, String> {
    let bid: Price = stated(&run["award"], "price")?;
    if let Some(due) = due_for_tokens(receipt, &run["tokens"], bid)? {
        return Ok(due);
    }
    let Some(part) = hourly_part(receipt, &run["award"])? else { return Ok(bid) };
    let used_ms: u64 = number(&run["used_ms"]).ok_or("it has no used_ms")?;
    let timeout_secs: u32 = number(&receipt["timeout_secs"]).ok_or("it has no timeout_secs")?;
    if run["duration_ms"].as_u64() < Some(used_ms) {
        return Err(format!("attempt {} is paid for more time than it took", run["attempt"]));
    }
    hourly_amount(bid, part, used_ms, timeout_secs)
}

/// `None` if the tokens have no prices.
fn due_for_tokens(receipt: &Value, tokens: &Value, bid: Price) -> Result<Option<Price>, String> {
    if tokens["input_price"].is_null() {
        return Ok(None);
    } else if number(&receipt["format"]) < Some(receipt::HOURLY_FORMAT) {
        return Err(format!("prices for tokens need format {}", receipt::HOURLY_FORMAT));
    }
    let count = |field: &str| number(&tokens[field]).ok_or_else(|| format!("its tokens have no {field}"));
    let used = Tokens { input: count("input")?, output: count("output")? };
    let limits = Tokens { input: count("input_limit")?, output: count("output_limit")? };
    if used.input > limits.input || used.output > limits.output {
        return Err("it has more tokens than its limits".to_owned());
    }
    let prices = TokenPrices { input: stated(tokens, "input_price")?, output: stated(tokens, "output_price")? };
    Ok(Some(prices.charge(bid, limits, used)))
}

/// An earlier format must have none, because the programs that read it would calculate another amount.
fn hourly_part(receipt: &Value, award: &Value) -> Result<Option<Price>, String> {
    if award["hourly_part"].is_null() {
        return Ok(None);
    }
    if number(&receipt["format"]) < Some(receipt::HOURLY_FORMAT) {
        return Err(format!("an hourly part needs format {}", receipt::HOURLY_FORMAT));
    }
    stated(award, "hourly_part").map(Some)
}

/// The fixed part of a bid, and its hourly part for the time used.
fn hourly_amount(bid: Price, hourly_part: Price, used_ms: u64, timeout_secs: u32) -> Result<Price, String> {
    let fixed = bid.0.checked_sub(hourly_part.0).ok_or("the hourly part is above the bid")?;
    if used_ms > u64::from(timeout_secs) * 1_000 {
        return Err("the time used is longer than the timeout".to_owned());
    }
    Ok(Price(fixed + metering::charge(hourly_part, used_ms, timeout_secs).0))
}
