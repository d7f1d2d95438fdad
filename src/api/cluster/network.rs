//! The mesh as this node sees it.

use ciro_domain::PeerId;
use ciro_domain::access::Right;
use ciro_mesh::{LaneStats, PeerView, TopicStats};
use serde::Serialize;
use utoipa::ToSchema;
use warp::reply::Response;

use super::member_views;
use crate::lists::pagination::{self, Page, after};
use crate::problem::Problem;
use crate::request::Request;
use crate::route::Route;
use crate::workers::regions::{self, RegionBody};
use crate::{Api, json_format, respond};

pub fn routes() -> Vec<Route> {
    vec![
        Route::get(
            Right::Metrics,
            "/network/stats",
            "Get network statistics: traffic by topic and request type, workers by region",
            stats,
        )
        .answers::<StatsBody>(200, "Traffic since this node started, and the current workers"),
        Route::get(Right::Read, "/network/peers", "List the peers that this node knows", peers)
            .params(pagination::params(&[32]))
            .answers::<PeerList>(200, "A page of peers, ordered by id"),
        Route::get(Right::Metrics, "/network/health", "Check whether this node is connected to all members", health)
            .answers::<NetworkHealth>(200, "The status, with the connections that it is based on"),
    ]
}

#[derive(Serialize, ToSchema)]
#[schema(as = NetworkStats)]
struct StatsBody {
    node_id: String,
    /// Multiaddrs at which this node listens.
    listening: Vec<String>,
    peers_known: u64,
    peers_connected: u64,
    dials_failed: u64,
    topics: Vec<TopicBody>,
    lanes: Vec<LaneBody>,
    /// Registered workers by their declared region. At most 1000 regions, those with most workers first.
    regions: Vec<RegionBody>,
}

/// Gossip messages of one topic.
#[derive(Serialize, ToSchema)]
#[schema(as = TopicStats)]
struct TopicBody {
    topic: &'static str,
    messages_in: u64,
    messages_out: u64,
    bytes_in: u64,
    bytes_out: u64,
    rejected: u64,
    ignored: u64,
    dropped: u64,
    mesh_peers: u64,
}

/// Requests of one type.
#[derive(Serialize, ToSchema)]
#[schema(as = LaneStats)]
struct LaneBody {
    lane: &'static str,
    requests_in: u64,
    requests_out: u64,
    bytes_in: u64,
    bytes_out: u64,
    errors: u64,
    refused: u64,
}

impl TopicBody {
    fn of(topic: TopicStats) -> Self {
        Self {
            topic: topic.topic,
            messages_in: topic.messages_in,
            messages_out: topic.messages_out,
            bytes_in: topic.bytes_in,
            bytes_out: topic.bytes_out,
            rejected: topic.rejected,
            ignored: topic.ignored,
            dropped: topic.dropped,
            mesh_peers: topic.mesh_peers,
        }
    }
}

impl LaneBody {
    fn of(lane: LaneStats) -> Self {
        Self {
            lane: lane.lane,
            requests_in: lane.requests_in,
            requests_out: lane.requests_out,
            bytes_in: lane.bytes_in,
            bytes_out: lane.bytes_out,
            errors: lane.errors,
            refused: lane.refused,
        }
    }
}

async fn stats(api: Api, _request: Request) -> Result<Response, Problem> {
    let stats = api.context.mesh.stats();
    respond::json(&StatsBody {
        node_id: api.context.mesh.id().to_string(),
        listening: api.context.mesh.addresses(),
        peers_known: stats.peers_known,
        peers_connected: stats.peers_connected,
        dials_failed: stats.dials_failed,
        topics: stats.topics.into_iter().map(TopicBody::of).collect(),
        lanes: stats.lanes.into_iter().map(LaneBody::of).collect(),
        regions: api.client().read(regions::count),
    })
}

#[derive(Serialize, ToSchema)]
struct PeerList {
    peers: Vec<PeerBody>,
    next_cursor: Option<String>,
    applied_index: u64,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Peer)]
struct PeerBody {
    id: String,
    /// coordinator, worker, or unknown.
    roles: Vec<&'static str>,
    /// The declared region, if the peer is a registered worker.
    region: Option<String>,
    addresses: Vec<String>,
    connected: bool,
    #[schema(format = DateTime)]
    connected_since: Option<String>,
    /// Whether the peer opened the connection.
    inbound: bool,
    /// tcp or quic.
    transport: &'static str,
    agent: Option<String>,
    protocols: Vec<String>,
    /// Round trip in microseconds.
    rtt_us: Option<u64>,
    gossip_score: f64,
    /// Number of invalid messages, refused requests and rate violations.
    offences: u64,
}

impl PeerBody {
    /// `region` is that of a registered worker.
    fn of(peer: PeerView, region: Option<String>) -> Self {
        let mut roles = vec![];
        if peer.member {
            roles.push("coordinator");
        }
        if region.is_some() {
            roles.push("worker");
        }
        if roles.is_empty() {
            roles.push("unknown");
        }
        Self {
            id: peer.id.to_string(),
            roles,
            region,
            addresses: peer.addresses,
            connected: peer.connected,
            connected_since: peer.connected_since.map(json_format::time),
            inbound: peer.inbound,
            transport: peer.transport,
            agent: peer.agent,
            protocols: peer.protocols,
            rtt_us: peer.rtt_us,
            gossip_score: if peer.gossip_score.is_finite() { peer.gossip_score } else { 0.0 },
            offences: peer.offences,
        }
    }
}

async fn peers(api: Api, request: Request) -> Result<Response, Problem> {
    let start = after::<32>(&request).map(PeerId);
    let mut peers = api.context.mesh.peers();
    peers.retain(|peer| start.is_none_or(|start| peer.id > start));
    peers.sort_by_key(|peer| peer.id);
    let mut page = Page::of(&request);
    for peer in peers {
        let region = api.client().read(|state| state.worker(peer.id).map(|worker| worker.location.region.clone()));
        if !page.push(peer.id.0, || PeerBody::of(peer, region)) {
            break;
        }
    }
    let (peers, next_cursor) = page.finish();
    respond::json(&PeerList { peers, next_cursor, applied_index: api.client().status().applied })
}

#[derive(Serialize, ToSchema)]
struct NetworkHealth {
    #[schema(pattern = "^(healthy|degraded)$")]
    status: &'static str,
    peers_connected: u64,
    /// Number of other members of the cluster.
    members: usize,
    members_connected: usize,
    /// Members that are not connected to this node now, or count as dead.
    members_missing: Vec<String>,
    workers_connected: usize,
}

async fn health(api: Api, _request: Request) -> Result<Response, Problem> {
    let status = api.client().status();
    let mesh = &api.context.mesh;
    let others: Vec<_> = status.members.iter().filter(|member| member.id != status.node).collect();
    let missing = member_views::missing(&api.context, &status);
    let workers: Vec<_> = api.client().read(|state| state.workers().map(|worker| worker.id).collect());
    respond::json(&NetworkHealth {
        status: if missing.is_empty() { "healthy" } else { "degraded" },
        peers_connected: mesh.stats().peers_connected,
        members: others.len(),
        members_connected: others.len() - missing.len(),
        members_missing: missing.iter().map(|member| member.id.to_string()).collect(),
        workers_connected: workers.into_iter().filter(|worker| mesh.is_connected(*worker)).count(),
    })
}
