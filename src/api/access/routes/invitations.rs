//! `/invitations` and `/access/login`: one line that lets a person add a worker and submit jobs.
//!
//! The node draws the secrets. The answer shows them once, and the log gets only their digests. A secret that gives
//! nothing is refused without a log entry, because anybody may send one.

use ciro_bodies::access::{Role, TicketBody, TicketList};
use ciro_domain::access::{
    AccessCommand, ClientSecret, Grant, Holder, Invitation, NodeAddresses, Ticket, TicketCommand, TicketRefusal,
    WorkerInvitation,
};
use ciro_domain::{Command, State, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::http::StatusCode;
use warp::reply::Response;

use super::BODY_MAX;
use super::fields::{DAY_SECS, name, within};
use crate::access::{Need, count_wrong_secret, transport};
use crate::cluster::member_views;
use crate::decode::{self, Int};
use crate::money::budgets::{self, Budget};
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::route::Route;
use crate::{Api, json_format, respond};

const TTL_SECS: u64 = 7 * DAY_SECS;
const TTL_MAX_SECS: u64 = 30 * DAY_SECS;

/// The nodes that one invitation names. Workers learn the others by themselves.
const NODES_MAX: usize = 3;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Need::AlwaysAdmin, "/invitations", "List the invitations of people, without their secrets", list)
            .fresh()
            .answers::<TicketList>(200, "One item for each secret; ended ones are listed for 30 days"),
        Route::post(Need::AlwaysAdmin, "/invitations", "Invite a person to add a worker and to submit jobs", create)
            .takes::<InvitationRequest>(true, BODY_MAX)
            .answers::<Created>(201, "The invitation, which is not shown again")
            .write()
            .problems(&[Code::AccessListFull]),
        Route::post(Need::Open, "/access/login", "Exchange the client's secret of an invitation for a token", login)
            .takes::<LoginRequest>(true, BODY_MAX)
            .answers::<LoggedIn>(200, "The token")
            .write()
            .problems(&[
                Code::UnknownInvitation,
                Code::InvitationUsed,
                Code::InvitationExpired,
                Code::InvitationRevoked,
                Code::AccessListFull,
                Code::PlainHttp,
                Code::RateLimited,
            ]),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewPersonalInvitation, example = json!({"name": "ben"}))]
struct InvitationRequest {
    /// The person. It becomes the name and the client of the token.
    #[schema(min_length = 1, max_length = 64)]
    name: String,
    /// Leaves out the other secret.
    #[schema(inline)]
    only: Option<Role>,
    /// The worker also becomes trusted.
    #[serde(default)]
    trusted: bool,
    /// The time for using it, in seconds; by default a week.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 2_592_000)]
    ttl_secs: Option<Int>,
    /// The person's balance pays for the jobs of all tokens of that client.
    #[serde(default)]
    prepaid: bool,
    /// With `prepaid`: the first credit, in the smallest unit. A client that has had any gets none.
    #[schema(pattern = "^[1-9][0-9]{0,37}$")]
    credit: Option<String>,
    /// With `prepaid`: for jobs that name none. Required unless the client or the cluster has one.
    #[schema(pattern = "^[0-9]{1,38}$")]
    max_price: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = PersonalInvitation)]
struct Created {
    /// The line for `ciro-worker join`, `ciro-coordinator login` and Python's client. Keep it secret.
    invitation: String,
    #[schema(format = DateTime)]
    expires_at: String,
    /// The URLs in it.
    urls: Vec<String>,
    /// The addresses for workers in it.
    multiaddrs: Vec<String>,
    /// Whether the cluster takes only admitted workers, and only calls with a token.
    closed: bool,
    /// Whether this request has given the first credit.
    credited: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = InvitationLogin)]
struct LoginRequest {
    /// The client's secret of the invitation, in hex.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    secret: String,
    /// 32 secret bytes of the caller's choice, in hex. A request with the same key gets the same token again.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    key: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = InvitedToken)]
struct LoggedIn {
    /// The token, for `Authorization: Bearer`.
    token: String,
    name: String,
}

async fn list(api: Api, _: Request) -> Result<Response, Problem> {
    let (view, now) = (api.client().view(), api.client().log_now());
    let mut invitations: Vec<_> = view.access().tickets().map(|ticket| body(ticket, now)).collect();
    invitations.sort_by(|a, b| (&a.name, &a.expires_at).cmp(&(&b.name, &b.expires_at)));
    respond::json(&TicketList { invitations })
}

fn body(ticket: &Ticket, now: Timestamp) -> TicketBody {
    TicketBody {
        name: ticket.name.to_string(),
        role: if ticket.grant == Grant::Token { "client" } else { "worker" }.to_owned(),
        trusted: ticket.grant == Grant::TrustedWorker,
        state: match ticket.refusal(now) {
            None => "open".to_owned(),
            Some(TicketRefusal::Used) => "used".to_owned(),
            Some(TicketRefusal::Expired) => "expired".to_owned(),
            Some(TicketRefusal::Revoked | TicketRefusal::Unknown) => "revoked".to_owned(),
        },
        used_by: ticket.holder.map(|holder| match holder {
            Holder::Worker(worker) => worker.to_string(),
            Holder::Token(token) => token.to_string(),
        }),
        expires_at: json_format::time(ticket.expires_at),
    }
}

async fn create(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: InvitationRequest = decode::json(&request.body)?;
    let name = name("name", &wish.name)?;
    if [".", ".."].contains(&&*name) {
        return Err(Problem::new(Code::InvalidField, "this name cannot be part of a URL, so it could not be removed")
            .field("name"));
    }
    let similar = api.client().read(|state| warning_of_similar_name(state, &name));
    let budget = budget(&api, &wish).await?;
    let ttl_ms = wish.ttl_secs.map_or(Ok(TTL_SECS), |ttl| within("ttl_secs", ttl, 1, TTL_MAX_SECS))? * 1_000;
    let worker = (wish.only != Some(Role::Client)).then(|| WorkerInvitation(rand::random()));
    let client = (wish.only != Some(Role::Worker)).then(|| ClientSecret(rand::random()));
    let grant = if wish.trusted { Grant::TrustedWorker } else { Grant::Worker };
    let tickets = worker.map(|it| (it.id(), grant)).into_iter().chain(client.map(|it| (it.id(), Grant::Token)));
    let invitation = Invitation { worker, client, nodes: nodes(&api).await };
    write(&api, TicketCommand::Issue { name, ttl_ms, tickets: tickets.collect() }).await?;
    let credited = match budget {
        Some(budget) => budget.give(&api).await?,
        None => false,
    };
    let created = Created {
        credited,
        invitation: invitation.to_string(),
        expires_at: json_format::time(api.client().log_now().after_ms(ttl_ms)),
        urls: invitation.nodes.iter().flat_map(NodeAddresses::urls).collect(),
        multiaddrs: invitation.nodes.iter().flat_map(NodeAddresses::multiaddrs).collect(),
        closed: api.client().read(|state| state.access().is_closed() && state.requires_tokens()),
    };
    let response = respond::with_warning(respond::with_status(StatusCode::CREATED, &created)?, similar);
    Ok(budgets::with_warning(&api, &wish.name, response))
}

fn warning_of_similar_name(state: &State, name: &str) -> Option<&'static str> {
    let clients = state.access().tokens().map(|token| &*token.client);
    let mut names = clients.chain(state.access().tickets().map(|ticket| &*ticket.name));
    let plain = name.trim().to_lowercase();
    names.any(|other| other != name && other.trim().to_lowercase() == plain).then_some(
        "another name differs from this one only in case or spaces. They are two people, each with its own budget",
    )
}

async fn budget(api: &Api, wish: &InvitationRequest) -> Result<Option<Budget>, Problem> {
    match wish.prepaid {
        true => Budget::new(api, &wish.name, wish.max_price.as_deref(), wish.credit.as_deref()).map(Some),
        false if wish.credit.is_none() && wish.max_price.is_none() => Ok(None),
        false => Err(Problem::new(Code::InvalidField, "credit and max_price need prepaid").field("prepaid")),
    }
}

/// This node, and the others that answer. A client checks either the peer ids of all its nodes, or their certificates.
async fn nodes(api: &Api) -> Vec<NodeAddresses> {
    member_views::refresh(&api.context).await;
    let proves_id = |node: &NodeAddresses| node.addresses.iter().any(|address| address.contains("://@"));
    let own = crate::cluster::own_addresses::of(&api.context);
    let others = member_views::addresses_of_others(&api.context);
    let alike: Vec<_> = others.into_iter().filter(|other| proves_id(other) == proves_id(&own)).collect();
    std::iter::once(own).chain(alike).take(NODES_MAX).collect()
}

async fn login(api: Api, request: Request) -> Result<Response, Problem> {
    transport::check_for_secret(&api.limits().access, &request.connection)?;
    let wish: LoginRequest = decode::json(&request.body)?;
    let secret = ClientSecret(bytes("secret", &wish.secret)?);
    let (ticket, token) = (secret.id(), secret.token(&bytes("key", &wish.key)?));
    if api.client().read(|state| state.access().ticket(ticket).is_none()) {
        count_wrong_secret(&api, request.caller.caller.address)?;
    }
    let now = api.client().log_now();
    let is_new =
        |state: &State| state.access().usable_ticket(ticket, Holder::Token(token.id), now).map(|open| open.is_some());
    if api.client().read(is_new)? {
        write(&api, TicketCommand::Exchange { ticket, token: token.id, digest: token.digest() }).await?;
    }
    // The operator may have rotated the token since.
    let stored = api.client().read(|state| state.access().token(token.id).cloned());
    let stored = stored.filter(|stored| stored.is_proved_by(token.digest(), now)).ok_or(TicketRefusal::Used)?;
    respond::json(&LoggedIn { token: token.to_string(), name: stored.name.to_string() })
}

fn bytes(field: &'static str, text: &str) -> Result<[u8; 32], Problem> {
    let decoded = hex::decode(text).ok().and_then(|bytes| bytes.try_into().ok());
    decoded.ok_or_else(|| Problem::new(Code::InvalidField, format!("{field} must have 64 hex digits")).field(field))
}

async fn write(api: &Api, command: TicketCommand) -> Result<(), Problem> {
    api.write(Command::Access(AccessCommand::Ticket(command))).await.map(drop)
}
