//! Asks the cluster for its payment token or its unit, to read and show amounts such as `0.138 STRK`.

use std::io::IsTerminal;
use std::time::Duration;

use ciro_bodies::cluster::StatusBody;
use ciro_bodies::currency::CurrencyBody;
use ciro_domain::Price;
use ciro_domain::money::currency::{Amount, Currency, cent, show};
use serde_json::{Map, Value};

use super::amounts;
use crate::connection::client::{Call, Client};
use crate::error::{Failure, Kind};

/// If no node answers in this time, amounts stay integers, and the command's own request reports the trouble.
const DISPLAY_WAIT: Duration = Duration::from_secs(3);

/// The fields of a submission that are amounts, each with a JSON pointer into it.
const AMOUNTS: [(&str, &str); 3] = [("max_price", ""), ("price_escalation", "/start"), ("price_escalation", "/step")];

/// Lets the output of this command show amounts in tokens, if somebody reads it on a terminal.
pub(crate) async fn use_for_display(client: &Client) {
    if (std::io::stdout().is_terminal() || std::io::stderr().is_terminal())
        && let Some(currency) = fetch_briefly(client).await
    {
        amounts::set_currency(currency);
    }
}

/// The currency of prices, for a text that is also of use without it.
pub(crate) async fn fetch_briefly(client: &Client) -> Option<Currency> {
    tokio::time::timeout(DISPLAY_WAIT, fetch(client)).await.ok()?.ok()?
}

/// The currency of the amounts that a person types.
pub(crate) struct Money {
    pub currency: Option<Currency>,
    /// The currency is the unit of the cluster's books, and no token on a chain.
    pub is_unit: bool,
}

impl Money {
    pub async fn of_prices(client: &Client) -> Result<Self, Failure> {
        let status: StatusBody = client.read(&Call::get("/status")).await?.body;
        let is_unit = status.currency.is_none() && status.unit.is_some();
        Ok(Self { currency: status.currency.or(status.unit).and_then(known), is_unit })
    }

    /// This currency differs from that of prices only if a chain was added to a cluster with a unit.
    pub async fn of_books(client: &Client) -> Result<Self, Failure> {
        let status: StatusBody = client.read(&Call::get("/status")).await?.body;
        let is_unit = status.unit.is_some();
        Ok(Self { currency: status.unit.or(status.currency).and_then(known), is_unit })
    }

    /// The amount in the smallest unit. Of a token, a plain number is taken if it is more than a cent.
    pub fn units(&self, amount: &Amount) -> Result<Price, String> {
        if let (Amount::Units(plain @ Price(1..)), Some(currency)) = (amount, &self.currency) {
            let cent = cent(Some(currency));
            if self.is_unit || (cent.0 > 1 && *plain <= cent) {
                let (symbol, stored) = (currency.symbol(), show(*plain, Some(currency)).replace(' ', ""));
                let other = if currency.decimals() == 0 {
                    String::new()
                } else {
                    format!(", or {stored} if you mean the stored number")
                };
                return Err(format!("{plain} has no unit: write {plain}{symbol}{other}"));
            }
        }
        amount.resolve(self.currency.as_ref())
    }
}

/// Converts the amounts of a submission that name a token, or were typed. The node judges the whole numbers of a file.
pub(crate) async fn resolve(spec: &mut Map<String, Value>, client: &Client) -> Result<(), Failure> {
    for (field, pointer) in AMOUNTS {
        let Some(value) = spec.get_mut(field).and_then(|value| value.pointer_mut(pointer)) else { continue };
        let Some(text) = value.as_str() else { continue };
        let flag =
            crate::terminal::flags::of_field(field, std::env::args_os().filter_map(|word| word.into_string().ok()));
        let name = flag.as_deref().unwrap_or(field);
        let amount: Amount = text.parse().map_err(|why| Failure::new(Kind::Refused, format!("{name}: {why}")))?;
        if flag.is_some() || amount.symbol().is_some() {
            let units = Money::of_prices(client).await?.units(&amount);
            *value = units.map_err(|problem| Failure::usage(format!("{name}: {problem}")))?.to_string().into();
        }
    }
    Ok(())
}

/// The currency of prices.
pub(crate) async fn fetch(client: &Client) -> Result<Option<Currency>, Failure> {
    Ok(Money::of_prices(client).await?.currency)
}

/// The currency of statements and payouts.
pub(crate) async fn of_books(client: &Client) -> Result<Option<Currency>, Failure> {
    Ok(Money::of_books(client).await?.currency)
}

pub(crate) fn of(body: &Value) -> Option<Currency> {
    known(serde_json::from_value(body.clone()).ok()?)
}

fn known(CurrencyBody { symbol, decimals }: CurrencyBody) -> Option<Currency> {
    Currency::new(&symbol, decimals)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, symbol: &str, decimals: u32) -> Result<u128, String> {
        let money = Money { currency: Currency::new(symbol, decimals), is_unit: symbol == "EUR" };
        money.units(&text.parse().unwrap()).map(|units| units.0)
    }

    #[test]
    fn a_number_without_the_unit_is_refused_and_both_amounts_of_the_hint_work() {
        let refusal = "100 has no unit: write 100EUR, or 0.0001EUR if you mean the stored number";
        assert_eq!(read("100", "EUR", 6).unwrap_err(), refusal);
        assert_eq!(["100EUR", "0.0001EUR", "0"].map(|text| read(text, "EUR", 6)), [Ok(100_000_000), Ok(100), Ok(0)]);
        assert!(read("2500000", "EUR", 6).is_err() && read("5", "EUR", 0).is_err() && read("5", "USDC", 6).is_err());
        assert_eq!(
            [read("2500000", "USDC", 6), read("5", "STRK", 18), read("5", "", 0)],
            [Ok(2_500_000), Ok(5), Ok(5)]
        );
    }
}
