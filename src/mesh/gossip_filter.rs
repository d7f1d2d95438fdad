//! A wrapper around gossipsub that reports messages which gossipsub drops silently.
//!
//! Gossipsub drops messages with an invalid signature or size, and only lowers the sender's score. Duplicates and
//! messages on other topics are dropped silently too, after their signatures were checked. The mesh counts both kinds
//! and disconnects peers that continue, so this wrapper reads the connections' events before gossipsub does.
//!
//! It also drops subscriptions to the topic of another peer, with which a stranger could read the bids for a coordinator.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::task::{Context, Poll};

use ciro_base::clock;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::gossipsub::{self, TopicHash};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId};

use super::chosen::{Chosen, Report};
use super::identity::from_libp2p;
use super::shared::Shared;
use super::{gossip, rate_limit};

#[derive(Debug)]
pub(super) enum Event {
    Gossip(gossipsub::Event),
    /// Invalid messages that a peer sent in one frame, by the topics they name.
    Dropped {
        from: PeerId,
        topics: Vec<TopicHash>,
    },
    /// A peer sent this many messages more than its rate allows.
    Excess {
        from: PeerId,
        messages: usize,
    },
}

pub(super) struct Behaviour {
    gossip: gossip::Behaviour,
    shared: Arc<Shared>,
    /// Events of at most one frame: the swarm polls for events before it delivers the next frame.
    noted: VecDeque<Event>,
    chosen: Chosen,
}

impl Behaviour {
    pub fn new(gossip: gossip::Behaviour, shared: Arc<Shared>, topics: &gossip::Topics) -> Self {
        Self { gossip, shared, noted: VecDeque::new(), chosen: Chosen::new(topics.chosen().hash()) }
    }

    /// Addresses the next message for [`super::Audience::Chosen`].
    pub fn choose(&mut self, workers: impl Iterator<Item = PeerId>) {
        self.chosen.show(&mut self.gossip, workers);
    }

    fn note_excess(&mut self, from: PeerId, messages: usize) {
        let Some(peer) = from_libp2p(&from) else { return };
        let messages = rate_limit::excess(&self.shared, peer, messages, clock::instant());
        if messages > 0 {
            self.noted.push_back(Event::Excess { from, messages });
        }
    }
}

impl Deref for Behaviour {
    type Target = gossip::Behaviour;

    fn deref(&self) -> &Self::Target {
        &self.gossip
    }
}

impl DerefMut for Behaviour {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.gossip
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = THandler<gossip::Behaviour>;
    type ToSwarm = Event;

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let handler = self.gossip.handle_established_inbound_connection(id, peer, local, remote)?;
        self.chosen.on_connection(&handler);
        Ok(handler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.gossip.handle_established_outbound_connection(id, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm) {
        if let FromSwarm::ConnectionClosed(closed) = &event
            && closed.remaining_established == 0
        {
            self.chosen.on_disconnected(&closed.peer_id);
        }
        self.gossip.on_swarm_event(event);
    }

    fn on_connection_handler_event(&mut self, from: PeerId, id: ConnectionId, mut report: THandlerOutEvent<Self>) {
        self.chosen.hide(from, &mut report);
        if let Report::Message { rpc, invalid_messages } = &mut report {
            rpc.subscriptions
                .retain(|it| gossip::addressee(&it.topic_hash).is_none_or(|to| Some(to) == from_libp2p(&from)));
            self.note_excess(from, rpc.messages.len());
            if !invalid_messages.is_empty() {
                let topics = invalid_messages.iter().map(|(message, _)| message.topic.clone()).collect();
                self.noted.push_back(Event::Dropped { from, topics });
            }
        }
        self.gossip.on_connection_handler_event(from, id, report);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        match self.noted.pop_front() {
            Some(noted) => Poll::Ready(ToSwarm::GenerateEvent(noted)),
            None => self.gossip.poll(context).map(|event| event.map_out(Event::Gossip)),
        }
    }
}
