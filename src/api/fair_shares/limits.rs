//! The routes with which an administrator sets limits, and decides whether clients see each other's holdings.

use ciro_bodies::shares::LimitInForce;
use ciro_domain::Command;
use ciro_domain::access::{AccessCommand, ClientId};
use ciro_domain::market::shares::{Limit, ShareCommand, UNLIMITED};
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use warp::reply::Response;

use crate::access::{Need, name};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, decode, respond};
use ciro_bodies::shares::LimitBody;

const BODY_MAX: usize = 8 << 10;

/// The highest limit of GPUs or CPUs.
const AMOUNT_MAX: u32 = 1_000_000;

pub fn routes() -> Vec<Route> {
    vec![
        Route::post(Need::AlwaysAdmin, "/shares/set", "Limit the GPUs and CPUs of a client, or set the default", set)
            .takes::<NewLimit>(true, BODY_MAX)
            .answers::<LimitInForce>(200, "The limit in force")
            .write()
            .problems(&[Code::NotAvailable, Code::AccessListFull]),
        Route::post(Need::AlwaysAdmin, "/shares/unset", "Remove a client's own limit, or the default", unset)
            .takes::<Whose>(true, BODY_MAX)
            .answers::<LimitInForce>(200, "The limit in force")
            .write()
            .problems(&[Code::NotAvailable]),
        Route::post(Need::AlwaysAdmin, "/shares/visibility", "Show or hide the holdings of other clients", publish)
            .takes::<Visibility>(true, BODY_MAX)
            .answers::<Visibility>(200, "The setting")
            .write()
            .problems(&[Code::NotAvailable]),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewShareLimit, example = json!({"client": "alice", "gpus": 4}))]
struct NewLimit {
    /// The client of a token, or an invited person.
    #[schema(min_length = 1, max_length = 64)]
    client: Option<String>,
    /// In place of `client`: the limit for all that a client's own limit leaves out.
    #[serde(default)]
    default: bool,
    /// A whole number up to 1 000 000, or "unlimited". A part that is left out stays as it is.
    gpus: Option<Value>,
    /// Like `gpus`.
    cpus: Option<Value>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ShareHolder, example = json!({"client": "alice"}))]
struct Whose {
    #[schema(min_length = 1, max_length = 64)]
    client: Option<String>,
    /// In place of `client`.
    #[serde(default)]
    default: bool,
}

#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ShareVisibility, example = json!({"public": true}))]
struct Visibility {
    /// Whether every client sees the names, holdings and limits of the others. Their jobs stay private.
    public: bool,
}

async fn set(api: Api, request: Request) -> Result<Response, Problem> {
    let NewLimit { client, default, gpus, cpus } = decode::json(&request.body)?;
    let client = Whose { client, default }.checked()?;
    let limit = Limit { gpus: amount("gpus", gpus)?, cpus: amount("cpus", cpus)? };
    if limit.is_none() {
        return Err(Problem::new(Code::MissingField, "a limit needs gpus or cpus").field("gpus"));
    }
    write(&api, ShareCommand::Set { client: client.clone(), limit }).await?;
    in_force(&api, client)
}

async fn unset(api: Api, request: Request) -> Result<Response, Problem> {
    let whose: Whose = decode::json(&request.body)?;
    let client = whose.checked()?;
    write(&api, ShareCommand::Unset { client: client.clone() }).await?;
    in_force(&api, client)
}

async fn publish(api: Api, request: Request) -> Result<Response, Problem> {
    let visibility: Visibility = decode::json(&request.body)?;
    write(&api, ShareCommand::SetPublic(visibility.public)).await?;
    respond::json(&visibility)
}

impl Whose {
    /// `None` means the default. That must be asked for, so that a forgotten name does not limit everybody.
    fn checked(self) -> Result<Option<Box<str>>, Problem> {
        match (self.client, self.default) {
            (Some(client), false) => Ok(Some(name("client", &client)?)),
            (None, true) => Ok(None),
            (Some(_), true) => Err(invalid("default", "default cannot be combined with client".to_owned()).into()),
            (None, false) => Err(Problem::new(Code::MissingField, "name a client, or set default").field("client")),
        }
    }
}

fn amount(field: &'static str, given: Option<Value>) -> Result<Option<u32>, Problem> {
    let Some(given) = given else { return Ok(None) };
    if given == "unlimited" {
        return Ok(Some(UNLIMITED));
    }
    match given.as_u64().map(u32::try_from) {
        Some(Ok(most @ ..=AMOUNT_MAX)) => Ok(Some(most)),
        _ => Err(invalid(field, format!("{field} must be a whole number from 0 to {AMOUNT_MAX}, or unlimited")).into()),
    }
}

async fn write(api: &Api, command: ShareCommand) -> Result<(), Problem> {
    api.write(Command::Access(AccessCommand::Share(command))).await?;
    Ok(())
}

fn in_force(api: &Api, client: Option<Box<str>>) -> Result<Response, Problem> {
    let limit = api.client().read(|state| match &client {
        Some(name) => state.share_rules().limit_of(ClientId::of(name)),
        None => state.share_rules().default,
    });
    respond::json(&LimitInForce { client: client.map(String::from), limit: LimitBody::of(limit) })
}
