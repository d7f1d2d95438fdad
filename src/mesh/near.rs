//! Near members use TCP, which moves a file for much less CPU time than QUIC, unless their link loses packets.
//!
//! A coordinator dials both transports, and TCP gets a [`HEAD_START`]. So TCP wins only if the peer is near. A lost
//! packet stops all lanes of a TCP connection for up to 200 ms, so a link that loses some goes back to QUIC.
//!
//! Invariants
//!
//! * No connection is opened beside an older one, which the peer would take for a restart.
//! * The moves are limited, so two members that disagree, or that can use only one transport, come to rest.

use std::net::SocketAddr;
use std::time::Duration;

use super::addresses::{tcp_socket, transport};
use super::shared::{Link, Record};

/// TCP needs four round trips more than QUIC, so it wins up to a round trip of about 10 ms.
const HEAD_START: Duration = Duration::from_millis(50);

/// A near peer names its addresses within this time after connecting. Few requests are under way by then.
const NEW_FOR: Duration = Duration::from_millis(100);

/// How often TCP is left while no connection over QUIC follows. UDP may be blocked.
const TRIES_MAX: u8 = 3;

impl Record {
    /// How long a dial over QUIC waits for TCP.
    pub fn head_start(&self) -> Option<Duration> {
        (self.has_address("tcp") && self.preference.times_left_tcp == 0).then_some(HEAD_START)
    }

    /// Whether to dial again, now that the peer has named its addresses. The first dial may have had none for TCP.
    pub fn leaves_quic(&mut self) -> bool {
        let is_new = |link: &Link| link.transport == "quic" && link.established.elapsed() < NEW_FOR;
        let is_new_quic = self.links.iter().any(|link| !link.inbound) && self.links.iter().all(is_new);
        let leaves = is_new_quic && self.head_start().is_some() && !self.preference.has_tried_tcp;
        self.preference.has_tried_tcp |= leaves;
        leaves
    }

    /// The connection for new streams: the newest one, but a late dial over QUIC does not replace TCP to a near peer.
    pub fn link_to_use(&self) -> Option<&Link> {
        let wants_tcp = self.preference.times_left_tcp == 0 && self.is_near();
        self.links.iter().rfind(|link| wants_tcp && link.transport == "tcp").or(self.links.last())
    }

    /// Whether to close the TCP connections of a link that has turned out to be lossy.
    pub fn leaves_tcp(&mut self) -> bool {
        let leaves = self.has_address("quic") && self.preference.times_left_tcp < TRIES_MAX;
        self.preference.times_left_tcp += u8::from(leaves);
        self.preference.dials_at_once = leaves && !self.has_link("quic");
        leaves
    }

    /// Call it for each new connection. True if a lossy link has got TCP beside QUIC, because both sides have dialled.
    pub fn note_link(&mut self) -> bool {
        self.preference.has_tried_tcp |= self.has_link("tcp");
        if self.has_link("quic") {
            self.preference.times_left_tcp = self.preference.times_left_tcp.min(1);
        }
        self.preference.times_left_tcp > 0 && self.has_link("quic") && self.has_link("tcp")
    }

    /// The other end of the TCP connection to watch. A far peer has TCP only because it was named so. If this node has
    /// dialled a host name, only the peer watches.
    pub fn watched(&self) -> Option<SocketAddr> {
        self.links.iter().find_map(|link| tcp_socket(&link.remote)).filter(|_| self.is_near())
    }

    fn is_near(&self) -> bool {
        self.pings.round_trip() < HEAD_START
    }

    fn has_link(&self, wanted: &str) -> bool {
        self.links.iter().any(|link| link.transport == wanted)
    }

    fn has_address(&self, wanted: &str) -> bool {
        self.addresses.iter().any(|address| transport(address) == Some(wanted))
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;
    use libp2p::swarm::ConnectionId;

    use super::*;
    use crate::shared::Preference;

    fn connected(transport: &'static str, age: Duration) -> Record {
        let addresses = ["tcp/1", "udp/1/quic-v1"].map(|end| format!("/ip4/192.0.2.1/{end}").parse().unwrap());
        let (id, since, established) = (ConnectionId::new_unchecked(1), clock::now(), clock::instant() - age);
        let remote = libp2p::Multiaddr::empty();
        let mut record = Record::default();
        record.addresses = addresses.into();
        record.links = vec![Link { id, since, established, inbound: false, transport, remote, process_id: None }];
        record
    }

    #[test]
    fn only_a_new_connection_leaves_quic_and_only_once() {
        assert!(!connected("quic", NEW_FOR).leaves_quic() && !connected("tcp", Duration::ZERO).leaves_quic());
        let mut record = connected("quic", Duration::ZERO);
        (record.links[0].established, record.links[0].inbound) = (clock::instant() + Duration::from_secs(600), true);
        assert!(!record.leaves_quic(), "the side that has dialled decides");
        record.links[0].inbound = false;
        assert_eq!([record.leaves_quic(), record.leaves_quic()], [true, false]);
        record.preference = Preference::default();
        let after_tcp = ["tcp", "quic"].map(|transport| {
            record.links[0].transport = transport;
            record.note_link();
            record.leaves_quic()
        });
        assert_eq!(after_tcp, [false, false], "the peer may have left TCP for its losses");
    }

    #[test]
    fn of_two_connections_only_a_near_peer_without_losses_keeps_tcp() {
        let with_both = |round_trip, is_lossy: bool| {
            let mut record = connected("tcp", Duration::ZERO);
            record.links.extend(connected("quic", Duration::ZERO).links);
            record.pings.record(Duration::from_millis(round_trip));
            record.preference.times_left_tcp = is_lossy.into();
            record.link_to_use().unwrap().transport
        };
        assert_eq!([with_both(1, false), with_both(150, false), with_both(1, true)], ["tcp", "quic", "quic"]);
    }

    #[test]
    fn a_lossy_link_gives_tcp_no_head_start_and_comes_to_rest_without_udp() {
        let mut record = connected("tcp", Duration::ZERO);
        assert_eq!(record.head_start(), Some(HEAD_START));
        assert_eq!([(); 5].map(|()| record.leaves_tcp()), [true, true, true, false, false]);
        record.links[0].transport = "quic";
        assert_eq!((record.note_link(), record.head_start()), (false, None));
        assert!(record.leaves_tcp(), "QUIC works, so a later TCP connection is left again");
        record.links.extend(connected("tcp", Duration::ZERO).links);
        assert!(record.note_link(), "TCP beside QUIC is closed at once");
    }
}
