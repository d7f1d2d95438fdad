//! `/cluster` and `/network`: the members of the cluster, and what nodes ask each other to describe them.
//!
//! This file has the routes for the members' logs, the transfer of leadership and the feature level.

pub mod addresses;
pub mod answers;
pub mod backup;
pub mod elections;
pub mod member_body;
pub mod member_views;
pub mod members;
pub mod network;
pub mod own_addresses;
pub mod question;
pub mod separate_cluster;

use ciro_bodies::cluster::{ClusterBody, HandedOverBody};
use ciro_consensus as consensus;
use ciro_domain::NodeId;
use ciro_domain::access::Right;
use ciro_submission::invalid;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::problem::{Code, Problem};
use super::request::Request;
use super::request::params::{PEER_ID, looks_like_peer_id};
use super::route::Route;
use super::{Api, decode, json_format, respond};

const BODY_MAX: usize = 64 << 10;

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(Right::Read, "/cluster", "Get the members of the cluster and their logs", get)
            .fresh()
            .answers::<ClusterBody>(200, "The cluster as this node sees it"),
        Route::post(
            Right::Operate,
            "/cluster/transfer-leadership",
            "Hand leadership over to a member, by default the most suitable one",
            transfer,
        )
        .takes::<Transfer>(false, BODY_MAX)
        .answers::<Transferred>(200, "The new leader")
        .write(),
        Route::post(
            Right::Admin,
            "/cluster/feature-level",
            "Raise the feature level by one, and at least to 8, if all members' builds support that level",
            raise,
        )
        .answers::<Raised>(200, "The cluster's feature level")
        .write(),
    ]
}

fn handed_over(handed: &consensus::HandedOver) -> HandedOverBody {
    HandedOverBody {
        at: json_format::time(handed.at),
        to: handed.to.to_string(),
        reason: handed.reason.as_str().to_owned(),
        detail: handed.reason.detail().to_owned(),
    }
}

/// The member that takes over leadership.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Transfer {
    /// A member's id. By default the most suitable member takes over.
    #[schema(schema_with = peer_or_null)]
    to: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct Transferred {
    leader_id: String,
    term: u64,
}

#[derive(Serialize, ToSchema)]
struct Raised {
    feature_level: u32,
    /// False if the cluster was already at the highest level that all members' builds support.
    raised: bool,
}

fn peer_or_null() -> utoipa::openapi::schema::Object {
    use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};
    ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::String, Type::Null])).pattern(Some(PEER_ID)).build()
}

async fn get(api: Api, _request: Request) -> Result<Response, Problem> {
    member_views::refresh(&api.context).await;
    let status = api.client().status();
    let in_flight = api.client().read(|state| state.members().in_flight());
    let ids = |voter| -> Vec<String> {
        status.members.iter().filter(|member| member.voter == voter).map(|member| member.id.to_string()).collect()
    };
    let members = member_views::complete_members(&api.context, status.leader);
    let dead_voters = members.iter().filter(|it| it.voter && it.dead == Some(true)).map(|it| it.id.clone()).collect();
    respond::json(&ClusterBody {
        node_id: status.node.to_string(),
        role: status.role.as_str().to_owned(),
        term: status.term,
        leader_id: status.leader.map(|leader| leader.to_string()),
        last_leader_id: api.elections.last_leader(),
        members,
        voters: ids(true),
        learners: ids(false),
        dead_voters: Some(dead_voters),
        change_in_flight: in_flight.map(|(node, what)| format!("{what} {node}")),
        removed: status.removed,
        applied_index: status.applied,
        committed_index: status.committed,
        last_log_index: status.last_log,
        snapshot_index: status.snapshot,
        purged_index: status.purged,
        log_entries: status.last_log.saturating_sub(status.purged),
        feature_level: status.level,
        storage: member_body::storage(api.client().storage()),
        handed_over: api.client().handed_over().as_ref().map(handed_over),
    })
}

async fn transfer(api: Api, request: Request) -> Result<Response, Problem> {
    let wish: Transfer = if request.body.is_empty() { Transfer::default() } else { decode::json(&request.body)? };
    let to = wish.to.as_deref().map(|to| member(&api, to)).transpose()?;
    if api.client().status().members.iter().filter(|member| member.voter).count() < 2 {
        let problem = Problem::new(Code::Conflict, "there is no other voter that could take over leadership");
        return Err(problem.hint("GET /cluster lists the members."));
    }
    if let Some(to) = to {
        ensure_room(&api, to).await?;
    }
    api.note("leadership_transfer", to.map_or_else(String::new, |to| to.to_string())).await?;
    let moved = api.client().transfer_leadership(to, api.limits().write_deadline).await;
    let leader = moved.map_err(|error| match error {
        consensus::Error::Timeout => {
            let problem = Problem::new(Code::OutcomeUnknown, "no other member became leader within the time limit");
            problem.hint("It may still happen: GET /cluster shows the leader.")
        }
        error => error.into(),
    })?;
    respond::json(&Transferred { leader_id: leader.to_string(), term: api.client().status().term })
}

/// A leader with a full disk would refuse all jobs, and hand over again.
async fn ensure_room(api: &Api, member: NodeId) -> Result<(), Problem> {
    member_views::refresh(&api.context).await;
    if !member_views::is_full(&api.context, member) {
        return Ok(());
    }
    let problem =
        Problem::new(Code::Conflict, format!("the disk of {member} is full, so it would not stay the leader"));
    Err(problem.field("to").hint("Free disk space there, or choose another member."))
}

fn member(api: &Api, text: &str) -> Result<NodeId, Problem> {
    if !looks_like_peer_id(text) {
        return Err(invalid("to", "to must be a peer id (12D3KooW…)".to_owned()).into());
    }
    let members = api.client().status().members;
    let voter = members.iter().find(|member| member.voter && text.parse() == Ok(member.id));
    if let Some(voter) = voter {
        return Ok(voter.id);
    }
    let problem = Problem::new(Code::Conflict, format!("{text} is not a voter"));
    Err(problem.field("to").hint("GET /cluster lists the members."))
}

async fn raise(api: Api, _request: Request) -> Result<Response, Problem> {
    match api.client().raise_level(api.limits().write_deadline).await? {
        consensus::Raised::To(feature_level) => respond::json(&Raised { feature_level, raised: true }),
        consensus::Raised::Newest(feature_level) => respond::json(&Raised { feature_level, raised: false }),
        consensus::Raised::Behind { next, members } => {
            let told = members.into_iter().map(|(id, level)| match level {
                Some(level) => format!("{id} supports levels up to {level}"),
                None => format!("{id} is not reachable"),
            });
            let told: Vec<String> = told.collect();
            let problem = Problem::new(
                Code::Conflict,
                format!("not every member supports feature level {next}: {}", told.join(", ")),
            );
            Err(problem.hint("Upgrade those members, or remove them, and try again."))
        }
    }
}
