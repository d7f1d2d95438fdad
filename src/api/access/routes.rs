//! `/access`, `/tokens`, `/audit`, `/admission`, `/invitations` and `/trust`: who may do what, and who did what.
//!
//! This file has `/access`: the settings, and the caller's own rights. The other resources have a file each.

mod admission;
mod audit;
pub(super) mod fields;
mod invitations;
mod removal;
mod tokens;
mod trust;

use ciro_bodies::access::Me;
use ciro_domain::access::{AccessCommand, Accounts, Identity, KafkaRights, Right, Rights};
use ciro_domain::{Command, State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use self::fields::{DAY_SECS, account_names, accounts, accounts_schema, right_names, within};
use super::{Need, token_expiry};
use crate::decode::{self, Int};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

const BODY_MAX: usize = 8 << 10;

pub fn routes() -> Vec<Route> {
    let rights = [settings(), tokens::routes(), audit::routes(), admission::routes(), trust::routes()];
    let people = [invitations::routes(), vec![removal::route()]];
    [rights.concat(), people.concat()].concat()
}

fn settings() -> Vec<Route> {
    vec![
        Route::get(Need::Token, "/access/me", "Get the rights of the caller", me).answers::<Me>(200, "The caller"),
        Route::get(
            Need::AlwaysAdmin,
            "/access",
            "Get whether tokens are required, and what Kafka's jobs may do",
            status,
        )
        .fresh()
        .answers::<AccessBody>(200, "The settings"),
        Route::post(Need::AlwaysAdmin, "/access", "Require tokens, or stop requiring them", require)
            .takes::<Requirement>(true, BODY_MAX)
            .answers::<AccessBody>(200, "The new settings")
            .write()
            .problems(&[Code::NeedsAdminToken]),
        Route::post(Need::AlwaysAdmin, "/access/kafka", "Set what jobs from Kafka may do", kafka)
            .takes::<KafkaBody>(true, BODY_MAX)
            .answers::<AccessBody>(200, "The new settings")
            .write(),
    ]
}

#[derive(Serialize, ToSchema)]
#[schema(as = Access)]
struct AccessBody {
    required: bool,
    /// Until when tokens are required on trial.
    #[schema(format = DateTime)]
    trial_until: Option<String>,
    /// Number of tokens that are valid now.
    tokens: usize,
    kafka: KafkaBody,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AccessRequirement)]
struct Requirement {
    required: bool,
    /// Require tokens only for this time, unless the request is repeated without it.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 86_400)]
    trial_secs: Option<Int>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = KafkaAccess, example = json!({"spend": true, "accounts": ["any"]}))]
struct KafkaBody {
    /// Whether the cluster pays for the settlement of jobs from Kafka.
    spend: bool,
    #[schema(schema_with = accounts_schema)]
    accounts: Vec<String>,
}

async fn me(api: Api, request: Request) -> Result<Response, Problem> {
    let token = request.caller.token.as_ref();
    let rights = match (token, request.caller.caller.identity) {
        (Some(token), _) => token.rights,
        (None, Identity::Local { .. }) => Rights::of([Right::Admin]),
        // Without a required token everybody may do all but manage access.
        (None, _) => Rights::of(Right::ALL.into_iter().filter(|right| *right != Right::Admin)),
    };
    respond::json(&Me {
        token: token.map(|token| token.id.to_string()),
        name: token.map(|token| token.name.to_string()),
        client: token.map(|token| token.client.to_string()),
        rights: right_names(rights),
        accounts: account_names(token.map_or(&Accounts::Any, |token| &token.accounts)),
        expires_at: token.and_then(|token| token.expires_at).map(json_format::time),
        prepaid: token.is_some_and(|token| api.client().read(|state| state.prepaid_token(token.id).is_some())),
        warning: token.and_then(|token| token_expiry::for_user(token, api.client().log_now())),
        required: api.client().read(State::requires_tokens),
    })
}

async fn status(api: Api, _: Request) -> Result<Response, Problem> {
    respond::json(&api.client().read(|state| {
        let (access, now) = (state.access(), state.now());
        let KafkaRights { spend, accounts } = access.kafka();
        AccessBody {
            required: access.is_required(now),
            trial_until: access.trial_until().map(json_format::time),
            tokens: access.tokens().filter(|token| token.ended_at(now).is_none()).count(),
            kafka: KafkaBody { spend: *spend, accounts: account_names(accounts) },
        }
    }))
}

async fn require(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Requirement = decode::json(&request.body)?;
    let trial_ms = match wish.trial_secs {
        Some(secs) => Some(within("trial_secs", secs, 1, DAY_SECS)? * 1_000),
        None => None,
    };
    let act = if wish.required { AccessCommand::Require { trial_ms } } else { AccessCommand::Optional };
    api.write(Command::Access(act)).await?;
    status(api, request).await
}

async fn kafka(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: KafkaBody = decode::json(&request.body)?;
    let rights = KafkaRights { spend: wish.spend, accounts: accounts(wish.accounts)? };
    api.write(Command::Access(AccessCommand::SetKafka(rights))).await?;
    status(api, request).await
}
