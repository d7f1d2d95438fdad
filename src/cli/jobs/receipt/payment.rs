//! Calculates again what a receipt says that its job owes.

use ciro_bodies::award::AwardBody;
use ciro_bodies::bill::TokensBody;
use ciro_bodies::receipt::{self, Metered, PaidAttempt, Receipt, ReceiptRun};
use ciro_domain::Price;
use ciro_domain::basics::plural::counted;
use ciro_domain::money::metering;
use ciro_domain::money::model_tokens::{TokenPrices, Tokens};

use super::{listed_awards, max_price, runs, stated};

fn metered_payment(receipt: &Receipt, metered: &Metered) -> Result<String, String> {
    let Metered { used_ms, timeout_secs, .. } = *metered;
    let [award] = listed_awards(receipt)?[..] else { return Err("a metered job has only one run".to_owned()) };
    if let Some(attempts) = &metered.attempts {
        return saved_payment(receipt, attempts, award, timeout_secs);
    }
    let bid: Price = stated(&award.price, "price")?;
    if let Some(due) = due_for_tokens(receipt, metered.tokens.as_ref(), bid)? {
        return match stated::<Price>(&receipt.price, "price")? {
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
    for run in &receipt.runs {
        if run.duration_ms < used_ms || run.owed != receipt.price {
            return Err("the bill contradicts the duration or the amount of the run".to_owned());
        }
    }
    match stated::<Price>(&receipt.price, "price")? {
        price if price == due => Ok(format!("{due} for {used_ms} ms, at a bid of {bid} for {timeout_secs} s{note}")),
        price => Err(format!("the worker is owed {due}, not {price}")),
    }
}

/// The bill of a job with checkpoints. `award` is that of its last paid attempt.
fn saved_payment(
    receipt: &Receipt,
    attempts: &[PaidAttempt],
    award: &AwardBody,
    timeout_secs: u32,
) -> Result<String, String> {
    let last = attempts.last().map(|last| (last.attempt, &last.worker_id, &last.price));
    if last != Some((award.attempt, &award.worker_id, &award.price)) {
        return Err("the last paid attempt is not that of the award".to_owned());
    }
    let mut due = Price(0);
    for paid in attempts {
        let (bid, used_ms) = (stated(&paid.price, "price")?, paid.used_ms);
        let left = max_price(receipt)?.map_or(Price(u128::MAX), |most| most.minus(due));
        let part = match hourly_part(receipt, award)?.filter(|_| paid.attempt == award.attempt) {
            Some(hourly) => hourly_amount(bid, hourly, used_ms, timeout_secs)?.min(left),
            None => metering::charge(bid, used_ms, timeout_secs),
        };
        if stated::<Price>(&paid.owed, "owed")? != part {
            return Err(format!("attempt {} is owed {part}", paid.attempt));
        }
        due = due.plus(part);
    }
    match stated::<Price>(&receipt.price, "price")? {
        price if price != due => Err(format!("the workers are owed {due}, not {price}")),
        _ if max_price(receipt)?.is_some_and(|most| due > most) => Err(format!("{due} is above max_price")),
        _ => Ok(format!(
            "{due} for {}; only the issuer vouches for their times and the earlier bids",
            counted(attempts.len(), "attempt")
        )),
    }
}

pub(super) fn payment(receipt: &Receipt) -> Result<String, String> {
    if let Some(metered) = &receipt.metered {
        return metered_payment(receipt, metered);
    }
    let mut sum: u128 = 0;
    for run in runs(receipt)? {
        let owed: Price = stated(&run.owed, "owed")?;
        let due = if run.counts { due_for_result(receipt, run)? } else { Price(0) };
        if owed != due {
            return Err(format!("attempt {} is owed {due}, not {owed}", run.attempt));
        }
        sum = sum.checked_add(due.0).ok_or("the sum is too large")?;
    }
    let price: Price = stated(&receipt.price, "price")?;
    if price.0 != sum {
        return Err(format!("the workers are owed {sum} in all, not {price}"));
    }
    let rule = if receipt.runs.iter().any(|run| run.tokens.as_ref().is_some_and(TokensBody::has_prices)) {
        "the part of its bid that its tokens are worth; the issuer says how many they were, and at which prices"
    } else if receipt.timeout_secs.is_none() {
        "the price of its bid"
    } else {
        "the fixed part of its bid, and the hourly part for the time used; the issuer says which part is hourly"
    };
    Ok(format!("{price} in total: each worker whose result counts gets {rule}"))
}

/// The amount that a job that is not metered owes for a result that counts.
fn due_for_result(receipt: &Receipt, run: &ReceiptRun) -> Result<Price, String> {
    let bid: Price = stated(&run.award.price, "price")?;
    if let Some(due) = due_for_tokens(receipt, run.tokens.as_ref(), bid)? {
        return Ok(due);
    }
    let Some(part) = hourly_part(receipt, &run.award)? else { return Ok(bid) };
    let used_ms = run.used_ms.ok_or("it has no used_ms")?;
    let timeout_secs = receipt.timeout_secs.ok_or("it has no timeout_secs")?;
    if run.duration_ms < used_ms {
        return Err(format!("attempt {} is paid for more time than it took", run.attempt));
    }
    hourly_amount(bid, part, used_ms, timeout_secs)
}

/// `None` if the tokens have no prices.
fn due_for_tokens(receipt: &Receipt, tokens: Option<&TokensBody>, bid: Price) -> Result<Option<Price>, String> {
    let Some(tokens) = tokens.filter(|tokens| tokens.has_prices()) else { return Ok(None) };
    if receipt.format < receipt::HOURLY_FORMAT {
        return Err(format!("prices for tokens need format {}", receipt::HOURLY_FORMAT));
    }
    let used = Tokens { input: tokens.input, output: tokens.output };
    let limits = Tokens { input: tokens.input_limit, output: tokens.output_limit };
    if used.input > limits.input || used.output > limits.output {
        return Err("it has more tokens than its limits".to_owned());
    }
    let price = |text: &Option<String>, field| stated(text.as_deref().unwrap_or_default(), field);
    let input = price(&tokens.input_price, "input_price")?;
    let prices = TokenPrices { input, output: price(&tokens.output_price, "output_price")? };
    Ok(Some(prices.charge(bid, limits, used)))
}

/// An earlier format must have none, because the programs that read it would calculate another amount.
fn hourly_part(receipt: &Receipt, award: &AwardBody) -> Result<Option<Price>, String> {
    let Some(part) = &award.hourly_part else { return Ok(None) };
    if receipt.format < receipt::HOURLY_FORMAT {
        return Err(format!("an hourly part needs format {}", receipt::HOURLY_FORMAT));
    }
    stated(part, "hourly_part").map(Some)
}

/// The fixed part of a bid, and its hourly part for the time used.
fn hourly_amount(bid: Price, hourly_part: Price, used_ms: u64, timeout_secs: u32) -> Result<Price, String> {
    let fixed = bid.0.checked_sub(hourly_part.0).ok_or("the hourly part is above the bid")?;
    if used_ms > u64::from(timeout_secs) * 1_000 {
        return Err("the time used is longer than the timeout".to_owned());
    }
    Ok(Price(fixed + metering::charge(hourly_part, used_ms, timeout_secs).0))
}
