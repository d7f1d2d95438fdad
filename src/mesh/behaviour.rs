//! The behaviours of the libp2p swarm, and their settings.

#![expect(unreachable_code, reason = "the derived behaviour passes on the events of parts that have none")]

use std::collections::HashMap;
use std::sync::Arc;

use libp2p::allow_block_list::{self, BlockedPeers};
use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::kad::store::MemoryStore;
use libp2p::swarm::NetworkBehaviour;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::{StreamProtocol, identify, kad, mdns};
use prometheus_client::registry::Registry;
use tokio::sync::mpsc;

use super::agent_version;
use super::gossip::{self, Topics};
use super::pings;
use super::shared::Shared;
use super::streams::{self, Inbound, Protocols, Purpose};
use super::{Error, Footprint, Identity, Lane, Options, Role, gossip_filter};

/// Connections to one peer. Two peers that dial each other at once get two.
const CONNECTIONS_PER_PEER: u32 = 4;

/// Connections being established, in each direction.
const PENDING_MAX: u32 = 1_024;

#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    pub limits: connection_limits::Behaviour,
    pub blocked: allow_block_list::Behaviour<BlockedPeers>,
    pub streams: streams::Behaviour,
    pub identify: identify::Behaviour,
    pub ping: pings::Behaviour,
    pub kad: Toggle<kad::Behaviour<MemoryStore>>,
    pub mdns: Toggle<mdns::tokio::Behaviour>,
    pub gossip: Toggle<gossip_filter::Behaviour>,
}

/// The protocol version of `identify`. It contains the network name, so peers of other networks are recognised.
pub(super) fn network_protocol(network: &str) -> String {
    format!("/ciro/{network}/1")
}

/// The network whose protocol version it is.
pub(super) fn network_name(protocol: &str) -> Option<&str> {
    protocol.strip_prefix("/ciro/")?.strip_suffix("/1")
}

/// Builds the behaviours.
pub(super) fn behaviour(
    identity: &Identity,
    options: &Options,
    topics: &Topics,
    footprint: Footprint,
    shared: Arc<Shared>,
    accepted: mpsc::Sender<Inbound>,
    registry: Option<&mut Registry>,
) -> Result<Behaviour, Error> {
    let network = &options.network;
    let (names, served) = protocols(network, options.role)?;
    let me = identity.keypair().public().to_peer_id();
    let identify = identify::Config::new(network_protocol(network), identity.keypair().public())
        .with_agent_version(agent_version::with_process_id(rand::random()))
        .with_cache_size(0)
        .with_hide_listen_addrs(!options.external.is_empty())
        .with_push_listen_addr_updates(true);
    let mdns = options.mdns.then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), me)).transpose();
    let mdns = mdns.map_err(|error| Error::Setup(format!("start mdns: {error}")))?;
    let gossip = options
        .gossip
        .then(|| gossip::behaviour(identity.keypair(), identity.id(), options, topics, footprint, registry))
        .transpose()?;
    Ok(Behaviour {
        limits: connection_limits::Behaviour::new(limits(options.max_connections)),
        blocked: allow_block_list::Behaviour::default(),
        streams: streams::Behaviour::new(names, served, accepted),
        identify: identify::Behaviour::new(identify),
        ping: pings::Behaviour::new(shared.clone()),
        kad: options.discovery.then(|| kademlia(me, options)).transpose()?.into(),
        mdns: mdns.into(),
        gossip: gossip.map(|gossip| gossip_filter::Behaviour::new(gossip, shared, topics)).into(),
    })
}

fn limits(total: u32) -> ConnectionLimits {
    ConnectionLimits::default()
        .with_max_pending_incoming(Some(PENDING_MAX))
        .with_max_pending_outgoing(Some(PENDING_MAX))
        .with_max_established(Some(total))
        .with_max_established_per_peer(Some(CONNECTIONS_PER_PEER))
}

/// The protocol names of all lanes and of pipes, and those that a node of this role serves.
fn protocols(network: &str, role: Role) -> Result<(HashMap<Purpose, StreamProtocol>, Protocols), Error> {
    let mut names = HashMap::from([(Purpose::Pipe, protocol(format!("/ciro/{network}/pipe/1"))?)]);
    for lane in Lane::ALL {
        names.insert(Purpose::Lane(lane), protocol(format!("/ciro/{network}/{}/1", lane.name()))?);
    }
    let served = names.iter().filter(|(purpose, _)| match purpose {
        Purpose::Lane(Lane::Worker | Lane::Fetch) => true,
        Purpose::Lane(_) => role == Role::Coordinator,
        Purpose::Pipe => role == Role::Worker,
    });
    let served: Vec<_> = served.map(|(purpose, name)| (name.clone(), *purpose)).collect();
    Ok((names, Arc::from(served)))
}

fn protocol(name: String) -> Result<StreamProtocol, Error> {
    StreamProtocol::try_from_owned(name).map_err(|error| Error::Setup(format!("name a protocol: {error}")))
}

/// Coordinators serve the routing table; workers only query it. No records are stored.
fn kademlia(me: libp2p::PeerId, options: &Options) -> Result<kad::Behaviour<MemoryStore>, Error> {
    let mut config = kad::Config::new(protocol(format!("/ciro/{}/kad/1", options.network))?);
    config.set_record_filtering(kad::StoreInserts::FilterBoth);
    config.set_provider_publication_interval(None);
    let mut kad = kad::Behaviour::with_config(me, MemoryStore::new(me), config);
    kad.set_mode(Some(match options.role {
        Role::Coordinator => kad::Mode::Server,
        Role::Worker => kad::Mode::Client,
    }));
    Ok(kad)
}
