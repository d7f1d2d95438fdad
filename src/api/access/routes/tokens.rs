//! `/tokens`: create, list, rotate, renew and revoke tokens.
//!
//! The node draws the secret. The answer shows it once, and the log gets only its digest.

use ciro_bodies::access::{TokenBody, TokenList};
use ciro_domain::access::{AccessCommand, NewToken, Token, TokenId, TokenSecret};
use ciro_domain::money::ledger::PrepaidToken;
use ciro_domain::{Command, State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::http::StatusCode;
use warp::reply::Response;

use super::BODY_MAX;
use super::fields::{
    DAY_SECS, account_names, accounts, accounts_schema, name, right_names, rights, rights_schema, within,
};
use crate::access::Need;
use crate::access::need::decide;
use crate::cluster::own_addresses;
use crate::decode::{self, Int};
use crate::money::budgets;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, json_format, respond};

/// Validity of a token, unless the request says otherwise.
const TTL_SECS: u64 = 365 * DAY_SECS;
const TTL_MAX_SECS: u64 = 100 * 365 * DAY_SECS;

/// How long the old secret of a rotated token stays valid, unless the request says otherwise.
const GRACE_SECS: u64 = DAY_SECS;
const GRACE_MAX_SECS: u64 = 365 * DAY_SECS;

/// Highest limit for the requests per second.
const RATE_MAX: u32 = 1_000_000;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::AlwaysAdmin, "/tokens", "List tokens, without their secrets", list)
            .fresh()
            .answers::<TokenList>(200, "All tokens; expired and revoked ones are listed for 30 days"),
        Route::post(Need::AlwaysAdmin, "/tokens", "Create a token", create)
            .takes::<TokenRequest>(true, BODY_MAX)
            .answers::<Created>(201, "The token with its secret, which is not shown again")
            .write()
            .problems(&[Code::AccessListFull]),
        Route::post(Need::AlwaysAdmin, "/tokens/{id}/rotate", "Give a token a new secret", rotate)
            .takes::<Rotation>(false, BODY_MAX)
            .answers::<Created>(200, "The token with its new secret, which is not shown again")
            .write()
            .problems(&[Code::UnknownTokenId]),
        Route::post(Need::AlwaysAdmin, "/tokens/{id}/renew", "Extend a token, which keeps its secret and terms", renew)
            .takes::<Renewal>(false, BODY_MAX)
            .answers::<TokenBody>(200, "The token. An expired one is valid again")
            .write()
            .problems(&[Code::UnknownTokenId]),
        Route::delete(Need::AlwaysAdmin, "/tokens/{id}", "Revoke a token", revoke)
            .param(Param::new(
                "force",
                Kind::Choice(vec!["true", "false"]),
                "true: also the last administrator's token.",
            ))
            .answers_raw(204, "Revoked: within a second, no node accepts it any more", vec![])
            .write()
            .problems(&[Code::UnknownTokenId, Code::NeedsAdminToken]),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewToken, example = json!({"name": "ci", "rights": ["submit"], "client": "alice"}))]
struct TokenRequest {
    /// 1 to 64 bytes, without control characters.
    #[schema(min_length = 1, max_length = 64)]
    name: String,
    #[schema(schema_with = rights_schema)]
    rights: Vec<String>,
    /// The client that the token's jobs belong to; by default the name. As long as a name.
    #[schema(min_length = 1, max_length = 64)]
    client: Option<String>,
    #[serde(default)]
    #[schema(schema_with = accounts_schema)]
    accounts: Vec<String>,
    /// Requests per second on each node; no limit by default.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 1_000_000)]
    rate: Option<Int>,
    /// Validity in seconds, by default a year; 0: forever.
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 3_153_600_000_i64)]
    ttl_secs: Option<Int>,
    /// All jobs of the token run only on trusted workers.
    #[serde(default)]
    only_trusted: bool,
    /// All jobs of the token are paid from its client's balance.
    #[serde(default)]
    prepaid: bool,
    /// With `prepaid`: the `max_price` of jobs that name none.
    #[schema(pattern = "^[0-9]{1,38}$")]
    max_price: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = CreatedToken)]
struct Created {
    /// The secret: for `Authorization: Bearer`, or a file that CIRO_TOKEN_FILE names.
    secret: String,
    token: TokenBody,
    /// The URLs of this node for `ciro-coordinator login`.
    urls: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = TokenRotation)]
struct Rotation {
    /// How long the old secret stays valid, in seconds.
    #[schema(value_type = u32, default = 86_400, minimum = 0, maximum = 31_536_000)]
    grace_secs: Int,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TokenRenewal)]
struct Renewal {
    /// Validity in seconds from now on, by default a year; 0: forever. A later end stays.
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 3_153_600_000_i64)]
    ttl_secs: Option<Int>,
}

impl Default for Rotation {
    fn default() -> Self {
        Self { grace_secs: Int(GRACE_SECS.into()) }
    }
}

async fn list(api: Api, _: Request) -> Result<Response, Problem> {
    // `apply` waits while the state is read, so the texts of up to 10 000 tokens are made from a view.
    let view = api.client().view();
    respond::json(&TokenList { tokens: view.access().tokens().map(|token| body(token, &view)).collect() })
}

fn body(token: &Token, state: &State) -> TokenBody {
    let prepaid = state.prepaid_token(token.id);
    TokenBody {
        id: token.id.to_string(),
        name: token.name.to_string(),
        state: match token.revoked_at {
            Some(_) => "revoked".to_owned(),
            None if token.is_expired(state.now()) => "expired".to_owned(),
            None => "valid".to_owned(),
        },
        rights: right_names(token.rights),
        client: token.client.to_string(),
        accounts: account_names(&token.accounts),
        rate: token.rate,
        only_trusted: state.trust().is_required_for(token.id),
        prepaid: prepaid.is_some(),
        max_price: prepaid.and_then(|terms| terms.max_price).map(|price| price.to_string()),
        created_at: json_format::time(token.created_at),
        expires_at: token.expires_at.map(json_format::time),
    }
}

async fn create(api: Api, request: Request) -> Result<Response, Problem> {
    let secret = TokenSecret { id: TokenId(rand::random()), secret: rand::random() };
    let wanted: TokenRequest = decode::json(&request.body)?;
    api.write(Command::Access(wanted.command(&secret)?)).await?;
    let created = created(&api, &secret)?;
    Ok(budgets::with_warning(&api, &created.token.client, respond::with_status(StatusCode::CREATED, &created)?))
}

impl TokenRequest {
    fn command(self, secret: &TokenSecret) -> Result<AccessCommand, Problem> {
        let max_price = self.max_price.as_deref().map(|text| ciro_submission::price("max_price", text)).transpose()?;
        let (is_prepaid, only_trusted) = (self.prepaid, self.only_trusted);
        if max_price.is_some() && !is_prepaid {
            return Err(Problem::new(Code::InvalidField, "max_price needs prepaid").field("max_price"));
        }
        let new = Box::new(self.check(secret)?);
        Ok(match (is_prepaid, only_trusted) {
            (true, _) => AccessCommand::CreatePrepaid { new, only_trusted, terms: PrepaidToken { max_price } },
            (false, true) => AccessCommand::CreateOnlyTrusted(new),
            (false, false) => AccessCommand::Create(new),
        })
    }

    fn check(self, secret: &TokenSecret) -> Result<NewToken, Problem> {
        let rate = match self.rate {
            Some(rate) => u32::try_from(within("rate", rate, 1, RATE_MAX.into())?).ok(),
            None => None,
        };
        Ok(NewToken {
            id: secret.id,
            digest: secret.digest(),
            name: name("name", &self.name)?,
            rights: rights(&self.rights)?,
            client: name("client", self.client.as_ref().unwrap_or(&self.name))?,
            accounts: accounts(self.accounts)?,
            rate,
            ttl_ms: ttl_ms(self.ttl_secs)?,
        })
    }
}

/// `None`: forever.
fn ttl_ms(ttl_secs: Option<Int>) -> Result<Option<u64>, Problem> {
    let secs = ttl_secs.map_or(Ok(TTL_SECS), |ttl| within("ttl_secs", ttl, 0, TTL_MAX_SECS))?;
    Ok((secs > 0).then_some(secs * 1_000))
}

/// The token as it is in the state now.
fn current(api: &Api, id: TokenId) -> Result<TokenBody, Problem> {
    let token = api.client().read(|state| state.access().token(id).map(|token| body(token, state)));
    token.ok_or_else(|| Problem::new(Code::Conflict, "the token was removed meanwhile"))
}

fn created(api: &Api, secret: &TokenSecret) -> Result<Created, Problem> {
    let urls = own_addresses::of(&api.context).urls().collect();
    Ok(Created { secret: secret.to_string(), token: current(api, secret.id)?, urls })
}

async fn renew(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Renewal = if request.body.is_empty() { Renewal::default() } else { decode::json(&request.body)? };
    let token = token_id(&request)?;
    change(&api, &request, AccessCommand::Renew { token, ttl_ms: ttl_ms(wish.ttl_secs)? }).await?;
    let renewed = current(&api, token)?;
    Ok(budgets::with_warning(&api, &renewed.client, respond::json(&renewed)?))
}

async fn rotate(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Rotation = if request.body.is_empty() { Rotation::default() } else { decode::json(&request.body)? };
    let secret = TokenSecret { id: token_id(&request)?, secret: rand::random() };
    let grace_ms = within("grace_secs", wish.grace_secs, 0, GRACE_MAX_SECS)? * 1_000;
    change(&api, &request, AccessCommand::Rotate { token: secret.id, digest: secret.digest(), grace_ms }).await?;
    respond::json(&created(&api, &secret)?)
}

async fn revoke(api: Api, request: Request) -> Result<Response, Problem> {
    let (token, force) = (token_id(&request)?, request.text("force") == Some("true"));
    change(&api, &request, AccessCommand::Revoke { token, force }).await?;
    Ok(respond::empty())
}

fn token_id(request: &Request) -> Result<TokenId, Problem> {
    let id = request.path("id").parse::<TokenId>();
    id.map_err(|wrong| Problem::new(Code::InvalidId, wrong).field("id").hint(Code::UnknownTokenId.hint()))
}

/// Writes a change of the token in the path. If that token is unknown or has ended, the answer is not 401, because the
/// caller would take it for an error of its own token.
async fn change(api: &Api, request: &Request, act: AccessCommand) -> Result<(), Problem> {
    let Err(problem) = api.write(Command::Access(act)).await else { return Ok(()) };
    let caller = request.caller.caller.identity;
    let may_write = api.client().read(|state| decide(state.access(), state.now(), Need::AlwaysAdmin, caller).is_ok());
    Err(match problem.code {
        Code::TokenUnknown if may_write => Problem::new(Code::UnknownTokenId, "no token has this id").field("id"),
        Code::TokenExpired if may_write => Problem::new(Code::Conflict, problem.detail).hint("Renew it first."),
        Code::TokenRevoked if may_write => Problem::new(Code::Conflict, problem.detail).hint("Create another token."),
        _ => problem,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(fields: &str) -> Result<NewToken, Problem> {
        let body = format!(r#"{{"name":"ci","rights":["submit"]{fields}}}"#);
        let secret = TokenSecret { id: TokenId([1; 8]), secret: [2; 32] };
        decode::json::<TokenRequest>(body.as_bytes())?.check(&secret)
    }

    #[test]
    fn a_new_token_has_defaults() {
        let new = checked("").unwrap();
        assert_eq!((&*new.client, new.rate, new.ttl_ms), ("ci", None, Some(TTL_SECS * 1_000)));
        assert_eq!(checked(r#","ttl_secs":0"#).unwrap().ttl_ms, None);
        assert_eq!(checked(r#","rate":5.0"#).unwrap().rate, Some(5));
    }

    #[test]
    fn values_beyond_the_schema_are_refused() {
        for (fields, field) in [
            (r#","rate":0"#, "rate"),
            (r#","rate":1000001"#, "rate"),
            (r#","ttl_secs":-1"#, "ttl_secs"),
            (r#","ttl_secs":3153600001"#, "ttl_secs"),
            (r#","client":"""#, "client"),
            (r#","accounts":["alice"]"#, "accounts"),
            (r#","right":[]"#, "right"),
        ] {
            assert_eq!(checked(fields).unwrap_err().field.as_deref(), Some(field), "{fields}");
        }
    }
}
