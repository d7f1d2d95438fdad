//! Asks the cluster for its payment token or its unit, to read and show amounts such as `0.138 STRK`.

use std::io::IsTerminal;
use std::time::Duration;

use ciro_bodies::cluster::StatusBody;
use ciro_bodies::currency::CurrencyBody;
use ciro_domain::money::currency::{Amount, Currency};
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

/// Converts the amounts of a submission that name a token. The node judges whole numbers.
pub(crate) async fn resolve(spec: &mut Map<String, Value>, client: &Client) -> Result<(), Failure> {
    for (field, pointer) in AMOUNTS {
        let Some(value) = spec.get_mut(field).and_then(|value| value.pointer_mut(pointer)) else { continue };
        let Some(text) = value.as_str() else { continue };
        let name =
            crate::terminal::flags::of_field(field, std::env::args_os().filter_map(|word| word.into_string().ok()));
        let invalid = |why| Failure::new(Kind::Refused, format!("{}: {why}", name.as_deref().unwrap_or(field)));
        if let amount @ Amount::Tokens { .. } = text.parse().map_err(invalid)? {
            *value = units(field, &amount, client).await?.into();
        }
    }
    Ok(())
}

/// An amount in the token's smallest unit, as the API takes it. `name` is for errors.
pub(crate) async fn units(name: &str, amount: &Amount, client: &Client) -> Result<String, Failure> {
    let units = amount.resolve(fetch(client).await?.as_ref());
    Ok(units.map_err(|problem| Failure::usage(format!("{name}: {problem}")))?.to_string())
}

/// The currency of prices.
pub(crate) async fn fetch(client: &Client) -> Result<Option<Currency>, Failure> {
    let status: StatusBody = client.read(&Call::get("/status")).await?.body;
    Ok(status.currency.or(status.unit).and_then(known))
}

/// The currency of statements and payouts. It differs only if a chain was added to a cluster with a unit.
pub(crate) async fn of_books(client: &Client) -> Result<Option<Currency>, Failure> {
    let status: StatusBody = client.read(&Call::get("/status")).await?.body;
    Ok(status.unit.or(status.currency).and_then(known))
}

pub(crate) fn of(body: &Value) -> Option<Currency> {
    known(serde_json::from_value(body.clone()).ok()?)
}

fn known(CurrencyBody { symbol, decimals }: CurrencyBody) -> Option<Currency> {
    Currency::new(&symbol, decimals)
}
