//! Pings: frequent between members, rare to and from workers.
//!
//! A member that no longer answers must be noticed within seconds, since a majority depends on it. Workers are far more
//! numerous and show by heartbeats that they are online; their pings only measure the round-trip time. Each ping wakes
//! a connection, which costs a node as much as a heartbeat. The interval is chosen when a connection is made: a peer that becomes a member later is pinged rarely until it reconnects.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, ping};

use super::Role;
use super::identity::from_libp2p;
use super::shared::{CONNECTIONS_FEW, Shared};

const MEMBERS_EVERY: Duration = Duration::from_secs(1);
const OTHERS_EVERY: Duration = Duration::from_secs(10);
const CROWD_EVERY: Duration = Duration::from_secs(120);

/// A worker notices a dead TCP connection when it sends. Its heartbeats do that, but in a crowd only for one connection.
const BY_WORKERS_EVERY: Duration = Duration::from_secs(60);

/// A peer that does not answer for this long counts as dead.
const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct Behaviour {
    shared: Arc<Shared>,
    /// Also collects the events of all three.
    members: ping::Behaviour,
    others: ping::Behaviour,
    crowd: ping::Behaviour,
}

impl Behaviour {
    pub fn new(shared: Arc<Shared>) -> Self {
        let every = |interval| ping::Behaviour::new(ping::Config::new().with_interval(interval).with_timeout(TIMEOUT));
        let others = if shared.role == Role::Worker { BY_WORKERS_EVERY } else { OTHERS_EVERY };
        Self { shared, members: every(MEMBERS_EVERY), others: every(others), crowd: every(CROWD_EVERY) }
    }

    fn of(&mut self, peer: &PeerId) -> &mut ping::Behaviour {
        let member = from_libp2p(peer).is_some_and(|peer| self.shared.is_member(peer));
        if member {
            &mut self.members
        } else if self.shared.has_more_connections(CONNECTIONS_FEW) {
            &mut self.crowd
        } else {
            &mut self.others
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = THandler<ping::Behaviour>;
    type ToSwarm = ping::Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.of(&peer).handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.of(&peer).handle_established_outbound_connection(id, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        self.members.on_swarm_event(event);
    }

    fn on_connection_handler_event(&mut self, peer: PeerId, id: ConnectionId, event: THandlerOutEvent<Self>) {
        self.members.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.members.poll(context)
    }
}
