//! The event loop's handling of behaviour events and connections.

use std::io::ErrorKind;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::PeerId;
use libp2p::core::ConnectedPoint;
use libp2p::gossipsub::{self, MessageAcceptance, MessageId};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{ConnectionError, ConnectionId};
use libp2p::{identify, kad, mdns, ping};
use tracing::{debug, info, warn};

use super::EventLoop;
use crate::behaviour::{BehaviourEvent, network_name, network_protocol};
use crate::counters::count;
use crate::gossip::{Gossip, Validation, ValidationResult};
use crate::identity::{from_libp2p, to_libp2p};
use crate::rate_limit::Admission;
use crate::shared::{Link, Record};
use crate::{address_book, addresses, agent_version, gossip_filter};

/// A connection this old cannot be the other half of a simultaneous dial.
const NOT_SIMULTANEOUS: Duration = Duration::from_secs(3);

/// Longest assumed delay of a message that reports the uptime of a peer's process.
const UNDER_WAY: Duration = Duration::from_secs(1);

/// Addresses accepted from one peer's `identify` message.
const LISTEN_ADDRESSES_MAX: usize = 12;

/// Protocol names kept per peer, and the longest text that is kept, in characters.
const PROTOCOLS_MAX: usize = 32;
const TEXT_MAX: usize = 128;

impl EventLoop {
    pub(crate) fn on_behaviour(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Gossip(gossip_filter::Event::Gossip(event)) => self.on_gossipsub(event),
            BehaviourEvent::Gossip(gossip_filter::Event::Dropped { from, topics }) => self.on_dropped(&from, &topics),
            BehaviourEvent::Gossip(gossip_filter::Event::Excess { from, messages }) => self.on_excess(&from, messages),
            BehaviourEvent::Ping(event) => self.on_ping(&event),
            BehaviourEvent::Identify(identify::Event::Received { peer_id, connection_id, info }) => {
                self.on_identified(&peer_id, connection_id, info);
            }
            BehaviourEvent::Mdns(mdns::Event::Discovered(found)) => self.on_discovered(found),
            BehaviourEvent::Kad(kad::Event::OutboundQueryProgressed {
                result: kad::QueryResult::GetClosestPeers(Ok(found)),
                ..
            }) => self.on_found(found),
            _ => {}
        }
    }

    fn on_gossipsub(&mut self, event: gossipsub::Event) {
        match event {
            gossipsub::Event::Message { propagation_source, message_id, message } => {
                self.on_gossip(propagation_source, message_id, message);
            }
            gossipsub::Event::SlowPeer { peer_id, .. } => debug!(peer = %peer_id, "peer receives gossip too slowly"),
            _ => {}
        }
    }

    pub(super) fn on_connected(&mut self, peer: &libp2p::PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        let Some(peer) = from_libp2p(peer) else { return };
        let now = clock::instant();
        let transport = addresses::transport(endpoint.get_remote_address()).unwrap_or("tcp");
        let remote = endpoint.get_remote_address().clone();
        let inbound = endpoint.is_listener();
        let link = Link { id, since: clock::now(), established: now, inbound, transport, remote, process_id: None };
        debug!(%peer, inbound = link.inbound, transport, "connected");
        // A peer dials only when it has no connection, so older connections to it are dead. The peer has also lost its
        // gossip state, and gossipsub sends subscriptions on a peer's first connection only. So all connections are
        // closed, and both sides start again.
        let reborn = self.shared.update(peer, |record| {
            let old = |known: &Link| now.saturating_duration_since(known.established) > NOT_SIMULTANEOUS;
            let reborn = link.inbound && record.links.iter().any(old);
            record.links.push(link.clone());
            record.closed_at = None;
            reborn
        });
        if reborn == Some(true) {
            debug!(%peer, "closed the connection of an earlier process of the peer");
            let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
            return;
        }
        self.address_book.connected(peer, transport, now);
        self.dials.remove(&peer);
        self.rank_peer(peer);
        if self.shared.update(peer, Record::note_link) == Some(true) {
            self.close_tcp(peer);
        }
        self.open_waiting(peer);
    }

    pub(super) fn on_disconnected(&mut self, peer: &libp2p::PeerId, id: ConnectionId, cause: Option<&ConnectionError>) {
        let Some(peer) = from_libp2p(peer) else { return };
        let gone = self.shared.update(peer, |record| {
            let was_only_tcp = matches!(&record.links[..], [link] if link.transport == "tcp");
            record.closed_at = (was_only_tcp && cause.is_some_and(is_closed_by_peer)).then(clock::instant);
            record.links.retain(|link| link.id != id);
            if record.links.is_empty() {
                record.rtt_us = None;
            }
            record.links.is_empty()
        });
        if gone == Some(true) {
            self.address_book.disconnected(peer, clock::instant(), rand::random());
            if self.shared.update(peer, |record| std::mem::take(&mut record.preference.dials_at_once)) == Some(true) {
                self.dial(peer);
            }
        }
    }

    /// Closes connections that are older than the peer's process: QUIC would keep them for seconds. A dial that is
    /// older reached no process and would retry only seconds later, so it is restarted.
    pub(super) fn close_older(&mut self, peer: PeerId, uptime: Duration) {
        let (now, oldest) = (clock::instant(), uptime + UNDER_WAY);
        let dead = |link: &&Link| now.saturating_duration_since(link.established) > oldest;
        let dead = self.shared.update(peer, |record| record.links.iter().filter(dead).map(|link| link.id).collect());
        let dead: Vec<ConnectionId> = dead.unwrap_or_default();
        for connection in dead {
            debug!(%peer, "peer has restarted, connection closed");
            self.swarm.close_connection(connection);
        }
        if !self.shared.is_connected(peer)
            && self.address_book.dialling_for(peer, now).is_some_and(|since| since > uptime)
        {
            debug!(%peer, "peer has restarted, dialling again");
            let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
        }
    }

    fn on_ping(&mut self, event: &ping::Event) {
        let Some(peer) = from_libp2p(&event.peer) else { return };
        match &event.result {
            Ok(rtt) => {
                self.shared.update(peer, |record| {
                    record.rtt_us = Some(u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX));
                    record.pings.record(*rtt);
                });
            }
            Err(ping::Failure::Unsupported) => debug!(%peer, "peer does not answer pings"),
            // No answer, or no stream for the ping: the connection is dead, and new streams would be opened on it.
            Err(error) => {
                debug!(%peer, %error, "ping failed, connection closed");
                self.swarm.close_connection(event.connection);
            }
        }
    }

    fn on_identified(&mut self, remote: &libp2p::PeerId, id: ConnectionId, info: identify::Info) {
        let Some(peer) = from_libp2p(remote) else { return };
        if info.protocol_version != network_protocol(&self.network) {
            let theirs = network_name(&info.protocol_version).map_or_else(|| clip(&info.protocol_version), clip);
            // The peer is dialled repeatedly: one message is enough.
            if self.shared.is_persistent(peer) && self.foreign.insert(peer, theirs.clone()).as_ref() != Some(&theirs) {
                let own = &self.network;
                warn!(%peer, network = theirs, own, "peer disconnected, because it has another network name: \
                                                     network.name (--network) must be the same");
            } else {
                debug!(%peer, network = theirs, "peer disconnected, because it has another network name");
            }
            let _ = self.swarm.disconnect_peer_id(*remote);
            return;
        }
        let (agent, process_id) = agent_version::parse(&info.agent_version);
        let member = self.is_member(peer);
        if process_id.and_then(|process_id| self.shared.update(peer, |record| record.shares_key(process_id, member)))
            == Some(true)
        {
            warn!(%peer, "two processes use this peer's key: find and stop the copy of its data directory");
        }
        if self.shared.update(peer, |record| record.is_new_process(id, process_id)) == Some(true) {
            debug!(%peer, "peer has restarted, disconnected");
            let _ = self.swarm.disconnect_peer_id(*remote);
            return;
        }
        let protocols: Vec<_> =
            info.protocols.iter().take(PROTOCOLS_MAX).map(|protocol| clip(protocol.as_ref())).collect();
        let routes = protocols.iter().any(|protocol| protocol.ends_with("/kad/1"));
        let from = self.shared.update(peer, |record| {
            record.agent = Some(clip(agent));
            record.protocols = protocols;
            record.observed = addresses::ip(&info.observed_addr);
            record.links.last().map(|link| link.remote.clone())
        });
        let Some(from) = from.flatten() else { return };
        let plausible = info.listen_addrs.into_iter().filter(|address| address_book::plausible(address, &from));
        for mut address in plausible.take(LISTEN_ADDRESSES_MAX) {
            if let Some(Protocol::P2p(_)) = address.iter().last() {
                address.pop();
            }
            // Many hosts have the same private address, such as that of Docker's bridge.
            if self.swarm.listeners().any(|own| *own == address) {
                continue;
            }
            if routes && let Some(kad) = self.swarm.behaviour_mut().kad.as_mut() {
                kad.add_address(remote, address.clone());
            }
            self.address_book.learn(peer, address);
        }
        self.show_addresses(peer);
        self.leave_quic_if_near(peer);
    }

    fn leave_quic_if_near(&mut self, peer: PeerId) {
        if self.shared.is_fellow_node(peer) && self.shared.update(peer, Record::leaves_quic) == Some(true) {
            debug!(%peer, "new connection over QUIC closed, to use TCP");
            let _ = self.swarm.disconnect_peer_id(to_libp2p(peer));
        }
    }

    pub(super) fn leave_tcp(&mut self, peer: PeerId) {
        if self.shared.update(peer, Record::leaves_tcp) == Some(true) {
            info!(%peer, "the link to this member loses packets: its connection over TCP is closed, to use QUIC");
            self.close_tcp(peer);
        }
    }

    fn close_tcp(&mut self, peer: PeerId) {
        let links = self.shared.update(peer, |record| record.links.clone()).unwrap_or_default();
        for link in links.iter().filter(|link| link.transport == "tcp") {
            self.swarm.close_connection(link.id);
        }
    }

    fn on_discovered(&mut self, found: Vec<(libp2p::PeerId, libp2p::Multiaddr)>) {
        for (remote, mut address) in found.into_iter().take(64) {
            let Some(peer) = from_libp2p(&remote) else { continue };
            if let Some(Protocol::P2p(_)) = address.iter().last() {
                address.pop();
            }
            if addresses::transport(&address).is_none() {
                continue;
            }
            self.address_book.learn(peer, address);
            self.show_addresses(peer);
            if !self.shared.is_connected(peer) && self.address_book.may_dial(peer, clock::instant()) {
                self.dial(peer);
            }
        }
    }

    pub(super) fn look_for_members(&mut self) {
        let lost: Vec<_> = self.address_book.lost_members().collect();
        let Some(kad) = self.swarm.behaviour_mut().kad.as_mut() else { return };
        for peer in lost {
            kad.get_closest_peers(to_libp2p(peer));
        }
    }

    /// Handles the result of a search for a member: it may be among the peers near its id.
    fn on_found(&mut self, found: kad::GetClosestPeersOk) {
        for info in found.peers {
            let Some(peer) = from_libp2p(&info.peer_id).filter(|peer| self.is_member(*peer)) else { continue };
            for address in info.addrs.into_iter().take(LISTEN_ADDRESSES_MAX) {
                if addresses::transport(&address).is_some() {
                    self.address_book.learn(peer, address);
                }
            }
            self.show_addresses(peer);
        }
    }

    fn on_gossip(&mut self, from: libp2p::PeerId, id: MessageId, message: gossipsub::Message) {
        let source = message.source.as_ref().and_then(from_libp2p);
        let (Some(topic), Some(source)) = (self.topic(&message.topic), source) else {
            if let Some(gossip) = self.swarm.behaviour_mut().gossip.as_mut() {
                gossip.report_message_validation_result(&id, &from, MessageAcceptance::Reject);
            }
            return;
        };
        let counters = self.shared.topic(topic);
        count(&counters.messages_in, 1);
        count(&counters.bytes_in, message.data.len());
        match self.gossip_limiter(topic, source, &from) {
            Admission::Pass => {}
            Admission::Forbidden => {
                self.on_judged(ValidationResult { id, from, topic, acceptance: MessageAcceptance::Reject });
                return;
            }
            Admission::Unclear => {
                self.on_judged(ValidationResult { id, from, topic, acceptance: MessageAcceptance::Ignore });
                return;
            }
            Admission::OverRate(culprit) => {
                // A coordinator is not to blame for forwarding too many messages of another peer.
                if from_libp2p(&from) == Some(culprit) {
                    self.offend(culprit, "gossip_rate");
                }
                self.on_judged(ValidationResult { id, from, topic, acceptance: MessageAcceptance::Ignore });
                return;
            }
        }
        let ignored = ValidationResult { id: id.clone(), from, topic, acceptance: MessageAcceptance::Ignore };
        let handed_out = self.hand_out(|judged| Gossip {
            topic,
            source,
            body: message.data.into(),
            is_only_for_us: crate::gossip::addressee(&message.topic).is_some(),
            validation: Validation::new(judged, id, from, topic),
        });
        if !handed_out {
            count(&self.shared.topic(topic).dropped, 1);
            self.on_judged(ignored);
        }
    }
}

/// Whether a TCP connection was closed or reset by the other host, and not lost on the way.
fn is_closed_by_peer(cause: &ConnectionError) -> bool {
    let is_lost = |error: &(dyn std::error::Error + 'static)| {
        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        matches!(kind, Some(ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable))
    };
    let ConnectionError::IO(error) = cause else { return false };
    let first: &(dyn std::error::Error + 'static) = error;
    !std::iter::successors(Some(first), |error| error.source()).any(is_lost)
}

/// The beginning of a text that a peer sent, without control characters.
fn clip(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(TEXT_MAX).collect()
}
