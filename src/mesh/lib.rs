//! The peer-to-peer mesh on libp2p. It carries bytes between peer ids and does not interpret them.
//!
//! [`Handle::request`] sends a request to one peer and returns the answer. Peers are authenticated by peer id, and each
//! lane has its own persistent stream. [`Handle::publish`] sends gossip: signed, of limited size, and possibly lost.
//! [`Handle::open_pipe`] opens a stream of bytes to a worker.
//!
//! Requests bypass the swarm's event loop, so Raft never queues behind gossip. Inbound requests and gossip are read
//! from [`Inbox`]. Every queue is bounded; the constant that sets the bound says what happens when the queue is full.

mod address_book;
mod addresses;
mod agent_version;
mod behaviour;
mod chosen;
mod counters;
mod distance;
mod event_loop;
pub mod fetch;
mod frame;
mod gossip;
mod gossip_filter;
mod handle;
mod head_start;
mod hosts;
mod identity;
mod inbound;
mod learn_network;
mod listen;
mod losses;
mod name_lookup;
mod near;
mod outbound;
mod pings;
pub mod pipe;
mod process_probe;
mod progress;
mod rate_limit;
mod shared;
mod streams;
mod tcp_counts;
#[cfg(test)]
mod tests;
mod transports;

pub use addresses::{is_loopback, is_public};
pub use distance::transfer_time;
pub use gossip::{Gossip, Validation};
pub use handle::{Handle, Inbox, start, start_light, start_with_metrics};

pub use hosts::{Host, answers_at, find, has_other_peer, unanswered};
pub use identity::{Identity, verify};
pub use inbound::{BUSY, Reply, Request};
pub use learn_network::learn_network;

use std::collections::BTreeSet;

use ciro_domain::{NodeId, PeerId, Timestamp};

/// Most addresses kept by [`Handle::add_peers`]. Beyond it those that were named longest ago are dropped.
pub const KEEP_MAX: usize = 64;

#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The request was not sent: it certainly had no effect.
    #[error("peer {0} is not reachable")]
    Unreachable(PeerId),
    /// The request may or may not have had an effect.
    #[error("no answer from peer {0} in time")]
    Timeout(PeerId),
    /// The request may or may not have had an effect.
    #[error("connection to peer {0} was lost before it answered")]
    Lost(PeerId),
    /// The peer answered that it does not serve this node on this lane.
    #[error("peer {peer} refused: {reason}")]
    Refused { peer: PeerId, reason: String },
    #[error("message of {size} bytes is over the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    #[error("gossip queue is full")]
    Busy,
    #[error("{0}")]
    Setup(String),
}

/// Kinds of requests. Each has its own stream to a peer, so that one kind does not wait for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Raft log replication. Members only.
    Append,
    /// Raft votes, heartbeats, leadership transfer, hello. Members only.
    Control,
    /// Raft snapshots. Members only.
    Snapshot,
    /// Commands and read-index queries on their way to the leader. Members only.
    Forward,
    /// Questions from other nodes that only the leader can answer. Members only.
    Ask,
    /// Requests to a worker that the sender is not connected to: its id (32 bytes), then the request. Members only.
    Relay,
    /// Requests between workers and coordinators, in both directions.
    Worker,
    /// Parts of outputs that workers store: coordinators ask workers, and members ask members that are connected to
    /// them.
    Fetch,
    /// Requests of nodes that want to join, or that check whether they are still members. Open to anyone, so few and
    /// short.
    Join,
    /// Files that the cluster stores: members copy them, and workers read those of their jobs.
    Files,
    /// Heartbeats of workers that one member passes on. Members only.
    Heartbeats,
}

impl Lane {
    pub const ALL: [Self; 11] = [
        Self::Append,
        Self::Control,
        Self::Snapshot,
        Self::Forward,
        Self::Ask,
        Self::Relay,
        Self::Worker,
        Self::Fetch,
        Self::Join,
        Self::Files,
        Self::Heartbeats,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Control => "control",
            Self::Snapshot => "snapshot",
            Self::Forward => "forward",
            Self::Ask => "ask",
            Self::Relay => "relay",
            Self::Worker => "worker",
            Self::Fetch => "fetch",
            Self::Join => "join",
            Self::Files => "files",
            Self::Heartbeats => "heartbeats",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    Announcements,
    Bids,
    Heartbeats,
}

impl Topic {
    pub const ALL: [Self; 3] = [Self::Announcements, Self::Bids, Self::Heartbeats];

    pub fn name(self) -> &'static str {
        match self {
            Self::Announcements => "announcements",
            Self::Bids => "bids",
            Self::Heartbeats => "heartbeats",
        }
    }
}

/// Which subscribers of a topic get a message. Each audience has its own gossipsub topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Every subscriber; coordinators forward the message.
    Everyone,
    /// This coordinator, if the publisher is connected to it; else every subscriber.
    One(PeerId),
    /// Those of these workers that the publisher is connected to, and nobody else. The message has one signature.
    Chosen(Vec<PeerId>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Subscribes to all topics, and to bids addressed to itself.
    Coordinator,
    /// Subscribes to announcements only, for all and for chosen workers; publishes to the other topics without subscribing.
    Worker,
}

/// How much of the process's resources a mesh may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Footprint {
    /// The only mesh of the process.
    Own,
    /// One of many in the process: longer timer intervals, and shorter memory of messages.
    Light,
}

#[derive(Clone, Debug)]
pub struct Options {
    /// Part of protocol and topic names: peers with another network name are disconnected.
    pub network: String,
    pub role: Role,
    /// Multiaddrs, e.g. `/ip4/127.0.0.1/tcp/4001`, `/ip4/127.0.0.1/udp/4001/quic-v1`.
    pub listen: Vec<String>,
    /// Multiaddrs announced to peers instead of the listen addresses.
    pub external: Vec<String>,
    /// Multiaddrs with `/p2p/…`: dialled at start, and again with back-off whenever the connection is lost.
    pub persistent: Vec<String>,
    /// Coordinators that may use the member lanes.
    pub members: BTreeSet<NodeId>,
    pub gossip: bool,
    pub discovery: bool,
    /// Development only.
    pub mdns: bool,
    pub max_connections: u32,
    /// Largest message on member lanes; the workers' lane has its own limit.
    pub max_frame: usize,
}

/// A peer as this node sees it.
#[derive(Clone, Debug)]
pub struct PeerView {
    pub id: PeerId,
    pub addresses: Vec<String>,
    pub connected: bool,
    pub connected_since: Option<Timestamp>,
    pub inbound: bool,
    /// `tcp` or `quic`.
    pub transport: &'static str,
    pub agent: Option<String>,
    pub protocols: Vec<String>,
    pub rtt_us: Option<u64>,
    pub gossip_score: f64,
    pub member: bool,
    /// Invalid messages, refused requests and rate violations since this node first saw the peer.
    pub offences: u64,
}

impl PeerView {
    /// Only coordinators serve the join lane.
    pub fn is_connected_coordinator(&self) -> bool {
        self.connected && self.protocols.iter().any(|name| name.ends_with(&format!("/{}/1", Lane::Join.name())))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Stats {
    pub peers_known: u64,
    pub peers_connected: u64,
    pub dials_failed: u64,
    pub topics: Vec<TopicStats>,
    pub lanes: Vec<LaneStats>,
    pub listening: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct TopicStats {
    pub topic: &'static str,
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub rejected: u64,
    pub ignored: u64,
    pub dropped: u64,
    pub mesh_peers: u64,
}

#[derive(Clone, Debug)]
pub struct LaneStats {
    pub lane: &'static str,
    pub requests_in: u64,
    pub requests_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub errors: u64,
    pub refused: u64,
}
