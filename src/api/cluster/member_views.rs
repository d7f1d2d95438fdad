//! The facts that only each member knows of itself: its URL, its disk, its round trips, and on the leader the progress
//! of the others.
//!
//! Members are asked only while somebody looks. The question has the asker's own view, so the others know its URL
//! before it dies and its page turns to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ciro_base::clock;
use ciro_consensus::{Member, Status};
use ciro_domain::NodeId;
use ciro_domain::access::NodeAddresses;
use ciro_mesh::Lane;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::member_body::members;
use super::question::Question;
use crate::Context;
use ciro_bodies::cluster::{MemberBody, StorageBody};

/// Time for an answer, beside the round trip.
const LIMIT: Duration = Duration::from_millis(50);

/// Members are asked again after the first time. A view is not shown after the second.
const ASK_AFTER: Duration = Duration::from_secs(1);
const OLD_AFTER: Duration = Duration::from_secs(3);

/// Addresses change rarely, so members are asked for them again only after this time.
const ADDRESSES_OLD_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Serialize, Deserialize)]
struct View {
    id: NodeId,
    api_url: Option<String>,
    /// Those for an invitation.
    #[serde(default)]
    addresses: Vec<String>,
    storage: StorageBody,
    round_trips_us: BTreeMap<String, u32>,
    members: Vec<MemberBody>,
}

impl View {
    fn of(context: &Context) -> Self {
        let status = context.client.status();
        let connected = status.members.iter().filter(|member| context.mesh.is_connected(member.id));
        Self {
            id: status.node,
            api_url: context.info.api_url.clone(),
            addresses: super::own_addresses::of(context).addresses,
            storage: super::member_body::storage(context.client.storage()),
            round_trips_us: connected.filter_map(|it| Some((it.id.to_string(), context.mesh.rtt_us(it.id)?))).collect(),
            members: members(&status),
        }
    }
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct MemberViews {
    views: Arc<Mutex<BTreeMap<NodeId, (Instant, View)>>>,
    asked: Arc<Mutex<Option<Instant>>>,
}

impl MemberViews {
    /// Keeps a view in JSON, and forgets those of former members.
    fn keep(&self, context: &Context, json: &[u8]) {
        let (members, mut views) = (context.mesh.members(), self.views.lock());
        views.extend(serde_json::from_slice(json).map(|view: View| (view.id, (clock::instant(), view))));
        views.retain(|id, _| members.contains(id));
    }
}

/// Asks the other members, unless that was just done.
pub async fn refresh(context: &Context) {
    let views = &context.member_views;
    {
        let mut asked = views.asked.lock();
        if asked.is_some_and(|at| at.elapsed() < ASK_AFTER) {
            return;
        }
        *asked = Some(clock::instant());
    }
    let question = Question::View { own: serde_json::to_vec(&View::of(context)).unwrap_or_default().into() }.encode();
    let ask = async |member: &NodeId| {
        let limit = LIMIT + 2 * context.mesh.round_trip(*member);
        if let Ok(Ok(answer)) =
            tokio::time::timeout(limit, context.mesh.request(*member, Lane::Ask, question.clone(), LIMIT)).await
        {
            views.keep(context, &answer);
        }
    };
    let members = context.mesh.members();
    futures::future::join_all(members.iter().filter(|member| context.mesh.is_connected(**member)).map(ask)).await;
}

/// Asks the other members, unless each connected one has told its addresses lately.
pub async fn refresh_addresses(context: &Context) {
    let is_known = |member: &NodeId| {
        context.member_views.views.lock().get(member).is_some_and(|(at, _)| at.elapsed() < ADDRESSES_OLD_AFTER)
    };
    if context.mesh.members().iter().any(|member| context.mesh.is_connected(*member) && !is_known(member)) {
        refresh(context).await;
    }
}

/// This node's answer to another one, which has sent its own view.
pub fn answer(context: &Context, their_view: &[u8]) -> Result<Bytes, String> {
    context.member_views.keep(context, their_view);
    serde_json::to_vec(&View::of(context)).map(Bytes::from).map_err(|error| error.to_string())
}

/// The last known URL of each member that has one.
pub fn api_urls(context: &Context) -> BTreeMap<String, String> {
    let views = context.member_views.views.lock();
    let others = views.iter().map(|(id, (_, view))| (*id, &view.api_url));
    let all = others.chain([(context.identity.id(), &context.info.api_url)]);
    all.filter_map(|(id, url)| Some((id.to_string(), url.clone()?))).collect()
}

/// The last known addresses of the other members.
pub fn addresses_of_others(context: &Context) -> Vec<NodeAddresses> {
    let views = context.member_views.views.lock();
    let known = views.iter().filter(|(_, (_, view))| !view.addresses.is_empty());
    known.map(|(id, (_, view))| NodeAddresses { id: *id, addresses: view.addresses.clone() }).collect()
}

/// The other members that are dead or have no connection. One to a dead member may still look alive.
pub fn missing<'a>(context: &Context, status: &'a Status) -> Vec<&'a Member> {
    let is_dead = |member: &Member| member.dead || is_reported_dead(context, status.leader, member.id);
    let others = status.members.iter().filter(|member| member.id != status.node);
    others.filter(|member| is_dead(member) || !context.mesh.is_connected(member.id)).collect()
}

/// Whether the leader has just told that a member is dead.
fn is_reported_dead(context: &Context, leader: Option<NodeId>, member: NodeId) -> bool {
    let views = context.member_views.views.lock();
    let fresh = leader.and_then(|leader| views.get(&leader)).filter(|(at, _)| at.elapsed() < OLD_AFTER);
    fresh.is_some_and(|(_, view)| view.members.iter().any(|it| it.dead == Some(true) && it.id == member.to_string()))
}

/// Whether the disk of a member is full, or was when it last answered.
pub fn is_full(context: &Context, member: NodeId) -> bool {
    if member == context.identity.id() {
        return super::member_body::storage(context.client.storage()).is_full();
    }
    context.member_views.views.lock().get(&member).is_some_and(|(_, view)| view.storage.is_full())
}

/// The members, with what they and the leader have just told.
pub fn complete_members(context: &Context, leader: Option<NodeId>) -> Vec<MemberBody> {
    let (own, mut urls) = (View::of(context), api_urls(context));
    let views = context.member_views.views.lock();
    let fresh = views.values().filter(|(at, _)| at.elapsed() < OLD_AFTER).map(|(_, view)| view);
    let fresh: BTreeMap<String, &View> = fresh.chain([&own]).map(|view| (view.id.to_string(), view)).collect();
    let of_leader = leader.and_then(|leader| fresh.get(&leader.to_string())).map_or(&[][..], |view| &view.members);
    let since_view = |member: &MemberBody| {
        let (at, _) = views.get(&member.id.parse::<NodeId>().ok()?).filter(|(at, _)| at.elapsed() < OLD_AFTER)?;
        u64::try_from(at.elapsed().as_millis()).ok()
    };
    let complete = |member: &MemberBody| {
        let (view, told) = (fresh.get(&member.id), of_leader.iter().find(|it| it.id == member.id).unwrap_or(member));
        MemberBody {
            matched_index: told.matched_index,
            lag: told.lag,
            silent_ms: told.silent_ms.or_else(|| since_view(member).filter(|_| of_leader.is_empty())),
            dead: told.dead,
            behind_ms: told.behind_ms,
            api_url: urls.remove(&member.id),
            storage: view.map(|view| view.storage.clone()),
            round_trips_us: view.map(|view| view.round_trips_us.clone()),
            ..member.clone()
        }
    };
    own.members.iter().map(complete).collect()
}
