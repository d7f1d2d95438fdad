//! Raw streams for lanes and pipes: a libp2p behaviour that opens them on demand and passes on those that peers open.
//!
//! Differences from `libp2p-stream`: a stream is opened on the newest connection to the peer (an older one may be dead
//! without notice), inbound streams wait in a queue instead of in one slot, opening a stream to a peer that is not
//! connected fails instead of dialling it, and no stream request outlives its connection. This module does no I/O on
//! streams.

use std::collections::{HashMap, VecDeque};
use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ciro_domain::PeerId;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo};
use libp2p::core::{Endpoint, Multiaddr};
use libp2p::swarm::handler::{ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound};
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm, NetworkBehaviour,
    NotifyHandler, Stream, StreamProtocol, StreamUpgradeError, SubstreamProtocol, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm,
};
use tokio::sync::{mpsc, oneshot};
use tracing::debug;

use super::Lane;
use super::identity::{from_libp2p, to_libp2p};

/// Negotiating a stream takes one round trip. This is the limit on the slowest link; callers give up earlier.
const NEGOTIATION: Duration = Duration::from_secs(15);

/// What a stream is for. Each purpose has a protocol of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Lane(Lane),
    Pipe,
}

/// A stream that a peer opened.
pub(super) struct Inbound {
    pub peer: PeerId,
    pub purpose: Purpose,
    pub stream: Stream,
}

/// A request for a stream to a peer.
#[derive(Debug)]
pub(super) struct Open {
    pub peer: PeerId,
    pub purpose: Purpose,
    pub reply: Opened,
}

pub(super) type Opened = oneshot::Sender<Result<Stream, OpenError>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenError {
    NotConnected,
    /// The peer does not serve this protocol.
    Unsupported,
    Broken,
}

/// The protocol name of each purpose that this node serves.
pub(super) type Protocols = Arc<[(StreamProtocol, Purpose)]>;

pub(super) struct Behaviour {
    names: HashMap<Purpose, StreamProtocol>,
    served: Protocols,
    accepted: mpsc::Sender<Inbound>,
    events: VecDeque<ToSwarm<!, Ask>>,
}

/// A request to one connection's handler.
#[derive(Debug)]
pub(super) struct Ask {
    protocol: StreamProtocol,
    reply: Opened,
}

impl Behaviour {
    pub fn new(names: HashMap<Purpose, StreamProtocol>, served: Protocols, accepted: mpsc::Sender<Inbound>) -> Self {
        Self { names, served, accepted, events: VecDeque::new() }
    }

    /// If the connection ends first, the reply channel closes without an answer.
    pub fn open(&mut self, open: Open, connection: Option<ConnectionId>) {
        let (Some(connection), Some(protocol)) = (connection, self.names.get(&open.purpose)) else {
            let _ = open.reply.send(Err(OpenError::NotConnected));
            return;
        };
        self.events.push_back(ToSwarm::NotifyHandler {
            peer_id: to_libp2p(open.peer),
            handler: NotifyHandler::One(connection),
            event: Ask { protocol: protocol.clone(), reply: open.reply },
        });
    }

    fn handler(&self, peer: &libp2p::PeerId) -> Result<Handler, ConnectionDenied> {
        let peer = from_libp2p(peer).ok_or_else(|| ConnectionDenied::new(NotEd25519))?;
        Ok(Handler { peer, served: self.served.clone(), accepted: self.accepted.clone(), asked: VecDeque::new() })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("peer id is not an ed25519 key")]
struct NotEd25519;

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = !;

    fn handle_established_inbound_connection(
        &mut self,
        _: ConnectionId,
        peer: libp2p::PeerId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.handler(&peer)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        peer: libp2p::PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.handler(&peer)
    }

    fn on_swarm_event(&mut self, _: FromSwarm) {}

    fn on_connection_handler_event(&mut self, _: libp2p::PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        self.events.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

/// The handler of one connection.
pub(super) struct Handler {
    peer: PeerId,
    served: Protocols,
    accepted: mpsc::Sender<Inbound>,
    asked: VecDeque<Ask>,
}

impl Handler {
    fn accept(&self, stream: Stream, protocol: &StreamProtocol) {
        let Some((_, purpose)) = self.served.iter().find(|(name, _)| name == protocol) else { return };
        if self.accepted.try_send(Inbound { peer: self.peer, purpose: *purpose, stream }).is_err() {
            debug!(peer = %self.peer, ?purpose, "inbound stream dropped: too many wait");
        }
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Ask;
    type ToBehaviour = !;
    type InboundProtocol = Negotiate;
    type OutboundProtocol = Negotiate;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Opened;

    fn listen_protocol(&self) -> SubstreamProtocol<Negotiate> {
        let names = self.served.iter().map(|(name, _)| name.clone()).collect();
        SubstreamProtocol::new(Negotiate { names }, ()).with_timeout(NEGOTIATION)
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ConnectionHandlerEvent<Negotiate, Opened, !>> {
        while let Some(Ask { protocol, reply }) = self.asked.pop_front() {
            if reply.is_closed() {
                continue;
            }
            let protocol = SubstreamProtocol::new(Negotiate { names: vec![protocol] }, reply).with_timeout(NEGOTIATION);
            return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
        }
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, ask: Ask) {
        self.asked.push_back(ask);
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<Negotiate, Negotiate, (), Opened>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (stream, protocol), ..
            }) => {
                self.accept(stream, &protocol);
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound {
                protocol: (stream, _),
                info: reply,
            }) => {
                let _ = reply.send(Ok(stream));
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { error, info: reply }) => {
                let _ = reply.send(Err(match error {
                    StreamUpgradeError::NegotiationFailed => OpenError::Unsupported,
                    _ => OpenError::Broken,
                }));
            }
            _ => {}
        }
    }
}

/// Negotiates a protocol name and returns the raw stream.
pub(super) struct Negotiate {
    names: Vec<StreamProtocol>,
}

impl UpgradeInfo for Negotiate {
    type Info = StreamProtocol;
    type InfoIter = std::vec::IntoIter<StreamProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.names.clone().into_iter()
    }
}

impl InboundUpgrade<Stream> for Negotiate {
    type Output = (Stream, StreamProtocol);
    type Error = !;
    type Future = Ready<Result<Self::Output, !>>;

    fn upgrade_inbound(self, stream: Stream, name: StreamProtocol) -> Self::Future {
        ready(Ok((stream, name)))
    }
}

impl OutboundUpgrade<Stream> for Negotiate {
    type Output = (Stream, StreamProtocol);
    type Error = !;
    type Future = Ready<Result<Self::Output, !>>;

    fn upgrade_outbound(self, stream: Stream, name: StreamProtocol) -> Self::Future {
        ready(Ok((stream, name)))
    }
}
