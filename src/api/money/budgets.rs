//! `/balances/bind` and `/balances/unbind`: whether a client's balance pays for the jobs of all its tokens.

use ciro_domain::access::AccessCommand;
use ciro_domain::money::books::{BalanceChange, BooksCommand};
use ciro_domain::money::ledger::{Binding, PrepaidToken};
use ciro_domain::{Command, Digest, Price, State};
use serde::Deserialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::BODY_MAX;
use super::balances::{BalanceBody, answer, warning_of_tokens};
use super::fields::positive_amount;
use crate::access::{Need, name};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, respond};

pub fn routes() -> Vec<Route> {
    vec![
        Route::post(Need::AlwaysAdmin, "/balances/bind", "Let a client's balance pay for all its tokens", bind)
            .takes::<Bind>(true, BODY_MAX)
            .answers::<BalanceBody>(200, "The balance")
            .write()
            .problems(&[Code::AccessListFull]),
        Route::post(Need::AlwaysAdmin, "/balances/unbind", "Let a balance pay only for prepaid tokens", unbind)
            .takes::<Unbind>(true, BODY_MAX)
            .answers::<BalanceBody>(200, "The balance")
            .write(),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BalanceBinding, example = json!({"client": "alice", "max_price": "1000"}))]
struct Bind {
    /// The client of a token, or an invited person.
    #[schema(min_length = 1, max_length = 64)]
    client: String,
    /// For jobs that name none, unless their token has its own. Required unless the cluster has a default.
    #[schema(pattern = "^[0-9]{1,38}$")]
    max_price: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BalanceUnbinding, example = json!({"client": "alice"}))]
struct Unbind {
    #[schema(min_length = 1, max_length = 64)]
    client: String,
}

/// A binding, and the client's first credit.
pub struct Budget {
    client: Box<str>,
    terms: PrepaidToken,
    credit: Option<Price>,
}

impl Budget {
    /// Checks all that can be checked before anything is written. A client that is bound keeps its `max_price` by default.
    pub fn new(api: &Api, client: &str, max_price: Option<&str>, credit: Option<&str>) -> Result<Self, Problem> {
        let known = api.client().read(|state| state.binding(ciro_domain::access::ClientId::of(client))?.max_price);
        let given = max_price.map(|text| ciro_submission::price("max_price", text)).transpose()?;
        let usual = api.limits().submission_limits.settlement.and_then(|defaults| defaults.max_price);
        if given.or(known).or(usual).is_none() {
            let detail = "a budget needs a highest price for each job, so that one bid cannot empty the balance";
            let hint = "Add --max-price, or in a request max_price.";
            return Err(Problem::new(Code::MissingField, detail).field("max_price").hint(hint));
        }
        let credit = credit.map(positive_amount).transpose()?;
        if credit.is_some() && api.client().read(|state| state.vault().id().or(state.vault().wanted()).is_some()) {
            let detail = "the cluster has a vault, so make a deposit for the client instead";
            return Err(Problem::new(Code::InvalidField, detail)
                .field("credit")
                .hint("Use --prepaid without --credit."));
        }
        Ok(Self { client: name("client", client)?, terms: PrepaidToken { max_price: given }, credit })
    }

    /// Returns whether the client got the credit. One that has had any gets none, so a request can be repeated.
    pub async fn give(self, api: &Api) -> Result<bool, Problem> {
        let Self { client, terms, credit } = self;
        api.write(Command::Access(AccessCommand::Bind(Binding { client: client.clone(), terms: Some(terms) }))).await?;
        let has_had_credit = api.client().read(|state| state.balances().any(|(name, _)| *name == *client));
        let Some(amount) = credit.filter(|_| !has_had_credit) else { return Ok(false) };
        // No idempotency key of a caller has a space.
        let key = Digest::of(format!("{client}\0first credit").as_bytes());
        let credit = BooksCommand::Credit(BalanceChange { client, amount, key, note: "with the invitation".into() });
        Ok(api.write(Command::Access(AccessCommand::Books(credit.into()))).await?.1)
    }
}

/// Adds a warning if the client has a balance, and a token or an invitation that ignores it.
pub fn with_warning(api: &Api, client: &str, response: Response) -> Response {
    respond::with_warning(response, api.client().read(|state: &State| warning_of_tokens(state, client)))
}

async fn bind(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Bind = decode::json(&request.body)?;
    Budget::new(&api, &wish.client, wish.max_price.as_deref(), None)?.give(&api).await?;
    answer(&api, &wish.client)
}

async fn unbind(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Unbind = decode::json(&request.body)?;
    api.write(Command::Access(AccessCommand::Bind(Binding { client: name("client", &wish.client)?, terms: None })))
        .await?;
    answer(&api, &wish.client)
}
