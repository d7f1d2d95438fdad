//! `/balances/unit`: the currency of a cluster without a chain. It only labels the stored numbers.

use std::collections::BTreeSet;

use ciro_domain::access::AccessError;
use ciro_domain::money::books::{BooksCommand, is_chain_token};
use ciro_domain::money::currency::{Currency, USUAL_DECIMALS};
use ciro_domain::{Rejection, State};
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::BODY_MAX;
use super::balances::write;
use crate::access::{Need, within};
use crate::decode::{self, Int};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};
use ciro_bodies::currency::CurrencyBody;

const DECIMALS_MAX: u64 = 18;

pub fn route() -> Route {
    Route::post(Need::AlwaysAdmin, "/balances/unit", "Name the currency of a cluster without a chain", name)
        .takes::<NewUnit>(true, BODY_MAX)
        .answers::<NamedUnit>(200, "The unit, which GET /status also has")
        .write()
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"symbol": "EUR", "decimals": 6}))]
struct NewUnit {
    /// Null removes the unit.
    #[schema(pattern = "^[A-Za-z]{2}[A-Za-z0-9._-]{0,29}$")]
    symbol: Option<String>,
    /// By default 6, but only in a cluster that has no unit and no amounts yet.
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 18)]
    decimals: Option<Int>,
    /// Replaces a unit that is set. No stored amount is converted.
    #[serde(default)]
    relabel: bool,
}

#[derive(Serialize, ToSchema)]
struct NamedUnit {
    unit: Option<CurrencyBody>,
    /// The clients with a token or an invitation whose jobs no balance pays for.
    free_clients: Vec<String>,
}

fn currency(symbol: &str, decimals: Option<Int>) -> Result<Currency, Problem> {
    let refused = |why: &str| invalid("symbol", why.to_owned());
    if is_chain_token(symbol) {
        return Err(
            refused("the symbol is that of a token on a chain, so workers would expect to be paid in it").into()
        );
    }
    let decimals = decimals.map(|decimals| within("decimals", decimals, 0, DECIMALS_MAX)).transpose()?;
    let decimals = decimals.map_or(USUAL_DECIMALS, ciro_submission::small);
    Ok(Currency::new(symbol, decimals).ok_or_else(|| refused("a symbol begins with two letters, such as EUR"))?)
}

/// Refuses to guess what stored numbers mean. A repeated request changes nothing, so it passes.
fn check_usual_decimals(state: &State, unit: &Currency) -> Result<(), Problem> {
    let why = match state.books().unit() {
        Some(known) if known == unit => return Ok(()),
        Some(known) => format!("the unit is {}", known.describe()),
        None if state.has_amounts() => "the cluster has balances, price limits or bills already".to_owned(),
        None => return Ok(()),
    };
    let hint = "Name them with --decimals. With 2, the stored number 250 means 2.50, and with 0 it means 250.";
    Err(Problem::from(invalid("decimals", format!("a symbol needs its decimals, because {why}"))).hint(hint))
}

async fn name(api: Api, request: Request) -> Result<Response, Problem> {
    let NewUnit { symbol, decimals, relabel } = decode::json(&request.body)?;
    let has_decimals = decimals.is_some();
    let unit = symbol.map(|symbol| currency(&symbol, decimals)).transpose()?;
    let named = unit.as_ref().map(CurrencyBody::of);
    if let Some(unit) = unit.as_ref().filter(|_| !has_decimals) {
        api.client().read(|state| check_usual_decimals(state, unit))?;
    }
    let decimals = |unit: Option<&Currency>| unit.map(Currency::decimals);
    let (known, unfinished) = api.client().read(|state| (decimals(state.books().unit()), state.unfinished_count()));
    if relabel && unfinished > 0 && known.zip(decimals(unit.as_ref())).is_some_and(|(old, new)| old != new) {
        let why =
            "jobs are unfinished, and workers would bid for them with the old decimals. Wait for them, or cancel them";
        return Err(Rejection::Access(AccessError::BooksRefused(why.to_owned())).into());
    }
    write(&api, BooksCommand::NameUnit { unit, relabel }).await?;
    respond::json(&NamedUnit { unit: named, free_clients: api.client().read(free_clients) })
}

fn free_clients(state: &State) -> Vec<String> {
    let with_token = state.access().tokens().map(|token| &*token.client);
    let clients = BTreeSet::from_iter(with_token.chain(state.access().tickets().map(|ticket| &*ticket.name)));
    clients.into_iter().filter(|client| state.can_ignore_balance(client)).map(str::to_owned).collect()
}
