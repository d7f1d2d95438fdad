//! `/balances/unit`: the currency of a cluster without a chain. It only labels the stored numbers.

use ciro_domain::Rejection;
use ciro_domain::access::AccessError;
use ciro_domain::books::{BooksCommand, is_chain_token};
use ciro_domain::currency::Currency;
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::BODY_MAX;
use super::balances::write;
use crate::access::{Need, within};
use crate::currency_body::CurrencyBody;
use crate::decode::{self, Int};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::{Api, respond};

const DECIMALS_MAX: u64 = 18;

pub fn route() -> Route {
    Route::post(Need::AlwaysAdmin, "/balances/unit", "Name the currency of a cluster without a chain", name)
        .takes::<NewUnit>(true, BODY_MAX)
        .answers::<NamedUnit>(200, "The unit, which GET /status also has")
        .write()
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"symbol": "EUR", "decimals": 2}))]
struct NewUnit {
    /// Null removes the unit.
    #[schema(pattern = "^[A-Za-z]{2}[A-Za-z0-9._-]{0,29}$")]
    symbol: Option<String>,
    /// Required with a symbol.
    #[schema(value_type = Option<u32>, minimum = 0, maximum = 18)]
    decimals: Option<Int>,
    /// Replaces a unit that is set. No stored amount is converted.
    #[serde(default)]
    relabel: bool,
}

#[derive(Serialize, ToSchema)]
struct NamedUnit {
    unit: Option<CurrencyBody>,
}

fn currency(symbol: &str, decimals: Option<Int>) -> Result<Currency, Problem> {
    let refused = |why: &str| invalid("symbol", why.to_owned());
    if is_chain_token(symbol) {
        return Err(
            refused("the symbol is that of a token on a chain, so workers would expect to be paid in it").into()
        );
    }
    let decimals = decimals.ok_or_else(|| invalid("decimals", "a symbol needs its decimals".to_owned()))?;
    let decimals = ciro_submission::small(within("decimals", decimals, 0, DECIMALS_MAX)?);
    Ok(Currency::new(symbol, decimals).ok_or_else(|| refused("a symbol begins with two letters, such as EUR"))?)
}

async fn name(api: Api, request: Request) -> Result<Response, Problem> {
    let NewUnit { symbol, decimals, relabel } = decode::json(&request.body)?;
    let unit = symbol.map(|symbol| currency(&symbol, decimals)).transpose()?;
    let answer = NamedUnit { unit: unit.as_ref().map(CurrencyBody::of) };
    api.client().wait_linearizable(api.limits().read_deadline).await?;
    let decimals = |unit: Option<&Currency>| unit.map(Currency::decimals);
    let (known, unfinished) = api.client().read(|state| (decimals(state.books().unit()), state.unfinished_count()));
    if relabel && unfinished > 0 && known.zip(decimals(unit.as_ref())).is_some_and(|(old, new)| old != new) {
        let why =
            "jobs are unfinished, and workers would bid for them with the old decimals. Wait for them, or cancel them";
        return Err(Rejection::Access(AccessError::BooksRefused(why.to_owned())).into());
    }
    write(&api, BooksCommand::NameUnit { unit, relabel }).await?;
    respond::json(&answer)
}
