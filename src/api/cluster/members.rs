//! Membership: admission, promotion, demotion and removal of nodes; invitations.
//!
//! A change is answered when it is complete, or with 202 while the leader works on it. Repeating the request is safe
//! and returns the current progress.

use std::time::Duration;

use ciro_consensus::{Change, Changed};
use ciro_domain::access::Right;
use ciro_domain::membership::{ADDRESS_MAX, Invitation, MembershipError};
use ciro_domain::{Digest, NodeId, Timestamp};
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::http::{Method, StatusCode};
use warp::reply::Response;

use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, PEER_ID, Param, looks_like_peer_id};
use crate::route::Route;
use crate::{Api, decode, json_format, respond};

const BODY_MAX: usize = 4 << 10;

/// How long an invitation is valid by default, and at most, in seconds.
const TTL_SECS: u64 = 3_600;
const TTL_MAX_SECS: u64 = 30 * 86_400;

const CHANGES: &[Code] = &[
    Code::UnknownMember,
    Code::ChangeInFlight,
    Code::LastVoter,
    Code::QuorumLost,
    Code::NeedsForce,
    Code::MemberUnreachable,
    Code::MembersFull,
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::post(
            Right::Admin,
            "/cluster/members",
            "Add a node to the cluster, or make a member a voter or a learner",
            change,
        )
        .takes::<MemberChange>(true, BODY_MAX)
        .answers::<MemberChanged>(200, "The change is complete, or was already in effect")
        .answers::<MemberChanged>(202, "The change is in progress; GET /cluster shows when it is complete")
        .write()
        .problems(CHANGES),
        Route::delete(Right::Admin, "/cluster/members/{node_id}", "Remove a member, even the leader", remove)
            .param(Param::new(
                "force",
                Kind::Choice(vec!["true", "false"]),
                "true: make the change even if it is dangerous for the cluster.",
            ))
            .answers::<MemberChanged>(200, "The change is complete, or was already in effect")
            .answers::<MemberChanged>(202, "The change is in progress; GET /cluster shows when it is complete")
            .write()
            .problems(CHANGES)
            .problems(&[Code::InvalidId]),
        Route::post(
            Right::Admin,
            "/cluster/invitations",
            "Create an invitation, with which one node can join once",
            invite,
        )
        .takes::<Invite>(false, BODY_MAX)
        .answers::<Invited>(201, "The invitation with its token, which is not shown again")
        .write()
        .problems(&[Code::InvitationsFull]),
        Route::get(Right::Admin, "/cluster/invitations", "List invitations, without their tokens", invitations)
            .fresh()
            .answers::<Invitations>(
                200,
                "Newest first. Used and expired invitations are listed until new ones need their place",
            ),
        Route::new(Right::Admin, Method::DELETE, "/cluster/invitations/{id}", "Revoke an invitation", revoke)
            .answers_raw(204, "Revoked: no node can join with it any more", vec![])
            .write()
            .problems(&[Code::UnknownInvitation, Code::InvitationUsed]),
    ]
}

/// The requested membership of a node.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MemberChange {
    /// A member's id.
    #[schema(schema_with = peer_or_null)]
    node_id: Option<String>,
    /// Instead of `node_id`: a node that was started to join without an invitation, as a multiaddr with `/p2p/`.
    #[schema(max_length = 256)]
    address: Option<String>,
    /// Whether the node becomes a voter; otherwise it is a learner.
    #[serde(default = "yes")]
    #[schema(default = true)]
    voter: bool,
    /// Make the change even if it is dangerous for the cluster.
    #[serde(default)]
    #[schema(default = false)]
    force: bool,
}

fn yes() -> bool {
    true
}

#[derive(Serialize, ToSchema)]
struct MemberChanged {
    node_id: String,
    /// done or in_progress.
    #[schema(pattern = "^(done|in_progress)$")]
    state: &'static str,
    /// Consequences for the cluster.
    warnings: Vec<String>,
}

/// What the invited node may become.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
struct Invite {
    /// Whether the node becomes a learner instead of a voter.
    #[schema(default = false)]
    learner: bool,
    /// Validity in seconds.
    #[schema(default = 3600, minimum = 1, maximum = 2_592_000)]
    ttl_secs: u64,
}

impl Default for Invite {
    fn default() -> Self {
        Self { learner: false, ttl_secs: TTL_SECS }
    }
}

#[derive(Serialize, ToSchema)]
struct Invited {
    id: String,
    /// The value for `start --invitation`. Keep it secret: the first node that shows it is admitted.
    token: String,
    voter: bool,
    #[schema(format = DateTime)]
    expires_at: String,
    warnings: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct Invitations {
    invitations: Vec<InvitationBody>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Invitation)]
struct InvitationBody {
    id: String,
    #[schema(pattern = "^(open|used|expired)$")]
    state: &'static str,
    voter: bool,
    #[schema(format = DateTime)]
    issued_at: String,
    #[schema(format = DateTime)]
    expires_at: String,
    /// The node that was admitted with this invitation.
    used_by: Option<String>,
}

fn peer_or_null() -> utoipa::openapi::schema::Object {
    use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};
    ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::String, Type::Null])).pattern(Some(PEER_ID)).build()
}

async fn change(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: MemberChange = decode::json(&request.body)?;
    let voter = wish.voter;
    let change = match (wish.node_id, wish.address) {
        (Some(id), None) => Change::SetVoter { node: named(&id, "node_id")?, voter },
        (None, Some(address)) => admission(&api, address, voter)?,
        (None, None) => return Err(invalid("node_id", "node_id or address is required".to_owned()).into()),
        (Some(_), Some(_)) => {
            return Err(invalid("address", "node_id and address exclude each other".to_owned()).into());
        }
    };
    carry_out(&api, change, wish.force).await
}

fn named(text: &str, field: &'static str) -> Result<NodeId, Problem> {
    if !looks_like_peer_id(text) {
        return Err(invalid(field, format!("{field} must be a peer id (12D3KooW…)")).into());
    }
    let unknown = || Problem::new(Code::UnknownMember, format!("{text} is not a member")).field(field);
    text.parse().map_err(|_| unknown())
}

/// The change that admits the node at `address`. If it is already a member, only its vote changes.
fn admission(api: &Api, address: String, voter: bool) -> Result<Change, Problem> {
    let wanted = || invalid("address", "address must be a multiaddr that ends in /p2p/ and a peer id".to_owned());
    if address.len() > ADDRESS_MAX || !address.starts_with('/') {
        return Err(wanted().into());
    }
    let node = address.rsplit_once("/p2p/").and_then(|(_, id)| id.parse().ok()).ok_or_else(wanted)?;
    let member = api.client().read(|state| state.members().known(node).is_some_and(|known| known.is_wanted()));
    Ok(if member { Change::SetVoter { node, voter } } else { Change::Add { node, address, voter } })
}

async fn remove(api: Api, request: Request) -> Result<Response, Problem> {
    let node = request.node()?;
    carry_out(&api, Change::Remove { node }, request.text("force") == Some("true")).await
}

async fn carry_out(api: &Api, change: Change, force: bool) -> Result<Response, Problem> {
    let node = change.node();
    api.note(action(&change), node.to_string()).await?;
    let decided = api.client().change_members(change, force, api.limits().write_deadline).await?;
    let Changed { settled, warnings } = decided.map_err(|denied| explain(&denied))?;
    let (status, state) = if settled { (StatusCode::OK, "done") } else { (StatusCode::ACCEPTED, "in_progress") };
    respond::with_status(status, &MemberChanged { node_id: node.to_string(), state, warnings })
}

/// The name of a change in the audit.
fn action(change: &Change) -> &'static str {
    match change {
        Change::Add { .. } => "member_add",
        Change::SetVoter { voter: true, .. } => "member_promote",
        Change::SetVoter { voter: false, .. } => "member_demote",
        Change::Remove { .. } => "member_remove",
    }
}

/// Why the change is refused, and what to do about it.
fn explain(denied: &MembershipError) -> Problem {
    let problem = Problem::from(denied.clone());
    match denied {
        MembershipError::NotAMember(_) => problem
            .hint("GET /cluster lists the members. A new node joins with an invitation, or is added by its address."),
        MembershipError::InFlight { node, .. } => problem.hint(format!(
            "Only one change can be in progress: wait until GET /cluster shows none, or cancel it by removing {node}."
        )),
        MembershipError::QuorumLost { .. } => problem.hint(
            "The cluster could not commit anything after this change, so force does not help. Remove dead voters \
             first.",
        ),
        _ => problem,
    }
}

async fn invite(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Invite = if request.body.is_empty() { Invite::default() } else { decode::json(&request.body)? };
    if !(1..=TTL_MAX_SECS).contains(&wish.ttl_secs) {
        let detail = format!("ttl_secs must be from 1 to {TTL_MAX_SECS}, not {}", wish.ttl_secs);
        return Err(invalid("ttl_secs", detail).into());
    }
    api.note("member_invite", if wish.learner { "learner" } else { "voter" }.to_owned()).await?;
    let (ttl, limit) = (Duration::from_secs(wish.ttl_secs), api.limits().write_deadline);
    let invited = api.client().invite(!wish.learner, ttl, limit).await?.map_err(|denied| explain(&denied))?;
    let body = Invited {
        id: invited.id.to_string(),
        token: invited.token.to_string(),
        voter: invited.voter,
        expires_at: json_format::time(invited.expires_at),
        warnings: invited.warnings,
    };
    respond::with_status(StatusCode::CREATED, &body)
}

async fn invitations(api: Api, _request: Request) -> Result<Response, Problem> {
    let mut all: Vec<(Digest, Invitation, Timestamp)> = api.client().read(|state| {
        state.members().invitations().map(|(id, invitation)| (*id, invitation.clone(), state.now())).collect()
    });
    all.sort_by_key(|(id, invitation, _)| (std::cmp::Reverse(invitation.issued_at), *id));
    let one = |(id, invitation, now): (Digest, Invitation, Timestamp)| InvitationBody {
        id: id.to_string(),
        state: match invitation.used {
            Some(_) => "used",
            None if invitation.is_open(now) => "open",
            None => "expired",
        },
        voter: invitation.voter,
        issued_at: json_format::time(invitation.issued_at),
        expires_at: json_format::time(invitation.expires_at),
        used_by: invitation.used.map(|(node, _)| node.to_string()),
    };
    respond::json(&Invitations { invitations: all.into_iter().map(one).collect() })
}

async fn revoke(api: Api, request: Request) -> Result<Response, Problem> {
    let id: Result<Digest, _> = request.path("id").parse();
    let unknown = |_| Problem::new(Code::UnknownInvitation, "no invitation has this id").field("id");
    let id = id.map_err(unknown)?;
    api.note("invitation_revoke", id.to_string()).await?;
    let done = api.client().revoke(id, api.limits().write_deadline).await?;
    done.map_err(|denied| explain(&denied))?;
    Ok(respond::empty())
}
