//! Amounts in tokens, such as `0.138 STRK`, for terminals. JSON and pipes always get plain integers.

use std::io::IsTerminal;
use std::sync::OnceLock;

use ciro_domain::Price;
use ciro_domain::money::currency::{self, Currency};
use serde_json::Value;

/// The names of the fields of jobs, bids, payments and statistics that are in the payment token.
const FIELDS: [&str; 26] = [
    "price",
    "from_balances",
    "hourly_part",
    "input_price",
    "output_price",
    "max_price",
    "owed",
    "expected_bill",
    "scored_bill",
    "owed_per_job",
    "paid",
    "amount",
    "cost",
    "start",
    "step",
    "available",
    "reserved",
    "spent",
    "withdrawing",
    "min_deposit",
    "min_payout",
    "unspent",
    "due",
    "unassigned",
    "missing",
    "excess",
];

/// Set by the commands that show amounts, if they have a terminal.
static CURRENCY: OnceLock<Currency> = OnceLock::new();

pub(crate) fn set_currency(currency: Currency) {
    CURRENCY.get_or_init(|| currency);
}

/// An amount as it is written to `stream`.
pub(crate) fn show(amount: Price, stream: &impl IsTerminal) -> String {
    currency::show(amount, CURRENCY.get().filter(|_| stream.is_terminal()))
}

/// A text for standard output in which every word that is a whole number is an amount.
pub(crate) fn in_text(text: &str) -> String {
    with_amounts(text, |amount| show(amount, &std::io::stdout()))
}

/// A number before the word "times" is a factor.
fn with_amounts(text: &str, show: impl Fn(Price) -> String) -> String {
    let mut words = text.split_inclusive(' ').peekable();
    let mut shown = String::new();
    while let Some(word) = words.next() {
        let (digits, rest) = word.split_at(word.trim_end_matches([' ', ',', ';', '.']).len());
        match digits.parse() {
            Ok(amount) if words.peek() != Some(&"times ") => shown.extend([&show(amount), rest]),
            _ => shown.push_str(word),
        }
    }
    shown
}

/// The text of the reason for which a job waits. Only some reasons have no other numbers than amounts.
pub(crate) fn in_reason(reason: &str, text: &str, stream: &impl IsTerminal) -> String {
    if !["price_too_low", "balance_low", "awaits_cheaper_worker"].contains(&reason) {
        return text.to_owned();
    }
    with_amounts(text, |amount| show(amount, stream))
}

/// The value at a dotted path for standard output, if it is an amount.
pub(crate) fn of_field(path: &str, value: &Value) -> Option<String> {
    CURRENCY.get().and(path.rsplit('.').next()).filter(|name| FIELDS.contains(name))?;
    Some(show(value.as_str()?.parse().ok()?, &std::io::stdout()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_factor_and_a_time_are_not_taken_for_amounts() {
        let text = "to cost 20, until 2027-01-04T09:00:00Z; a free one would cost 300, which is over 10 times as much";
        let shown = with_amounts(text, |amount| format!("<{amount}>"));
        assert_eq!(shown, text.replace(" 20,", " <20>,").replace("300", "<300>"));
    }
}
