//! Which addresses of a node other hosts can use, and in which order.
//!
//! A node behind 1:1 NAT, as in most clouds, listens on a private address only. Members report the IP address that its
//! connections come from. If that one is public, it is combined with the ports that the node listens on.

use std::net::{IpAddr, SocketAddr};

use ciro_domain::PeerId;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use super::identity::from_libp2p;

/// `tcp` or `quic`; `None` if the address is not supported.
pub(super) fn transport(address: &Multiaddr) -> Option<&'static str> {
    let mut parts = address.iter();
    match parts.next()? {
        Protocol::Ip4(_) | Protocol::Ip6(_) | Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_) => {}
        _ => return None,
    }
    match (parts.next()?, parts.next()) {
        (Protocol::Tcp(_), None | Some(Protocol::P2p(_))) => Some("tcp"),
        (Protocol::Udp(_), Some(Protocol::QuicV1)) => Some("quic"),
        _ => None,
    }
}

pub(super) fn ip(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

pub(super) fn tcp_socket(address: &Multiaddr) -> Option<SocketAddr> {
    let Protocol::Tcp(port) = address.iter().nth(1)? else { return None };
    Some(SocketAddr::new(ip(address)?, port))
}

/// The peer that the address ends with.
pub(super) fn peer(address: &Multiaddr) -> Option<PeerId> {
    let Protocol::P2p(peer) = address.iter().last()? else { return None };
    from_libp2p(&peer)
}

fn ip_in(address: &str) -> Option<IpAddr> {
    ip(&address.parse().ok()?)
}

/// Whether a multiaddr is of no use to other hosts.
pub fn is_loopback(address: &str) -> bool {
    ip_in(address).is_some_and(|ip| ip.is_loopback())
}

/// Whether a multiaddr has an IP address that is valid outside a private network.
pub fn is_public(address: &str) -> bool {
    ip_in(address).is_some_and(is_public_ip)
}

fn is_public_ip(ip: IpAddr) -> bool {
    let is_private = match ip {
        // The second range is 100.64.0.0/10, for carrier-grade NAT.
        IpAddr::V4(ip) => ip.is_private() || ip.to_bits() >> 22 == 0x191 || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    };
    !is_private && !ip.is_loopback() && !ip.is_unspecified()
}

/// A link-local IPv6 address needs the name of an interface, which a multiaddr lacks.
pub(super) fn is_dialable(address: &Multiaddr) -> bool {
    transport(address).is_some() && !matches!(ip(address), Some(IpAddr::V6(ip)) if ip.is_unicast_link_local())
}

/// This node's addresses, the best first. `observed`: where members see its connections come from.
pub(super) fn own(listening: &[Multiaddr], observed: &[IpAddr]) -> Vec<Multiaddr> {
    let translated = observed.iter().filter(|seen| is_public_ip(**seen)).flat_map(|seen| {
        let is_behind = |own: IpAddr| own.is_ipv4() && seen.is_ipv4() && !own.is_loopback();
        let behind = listening.iter().filter(move |address| ip(address).is_some_and(is_behind));
        behind.filter_map(|address| address.replace(0, |_| Some((*seen).into())))
    });
    let mut all = distinct(translated.chain(listening.iter().cloned()).filter(is_dialable));
    all.sort_by_key(rank);
    all
}

/// The addresses of a node that workers are given, the best first: with QUIC beside TCP, and without loopback if
/// there is another one.
pub(super) fn for_workers(known: &[Multiaddr]) -> Vec<Multiaddr> {
    let over_quic = |address: &Multiaddr| {
        let Some(Protocol::Tcp(port)) = address.iter().nth(1) else { return None };
        let listens = known.iter().any(|other| other.iter().nth(1) == Some(Protocol::Udp(port)));
        listens.then(|| address.iter().take(1).chain([Protocol::Udp(port), Protocol::QuicV1]).collect())
    };
    let mut all = distinct(known.iter().cloned().chain(known.iter().filter_map(over_quic)));
    let is_local = |address: &Multiaddr| ip(address).is_some_and(|ip| ip.is_loopback());
    if !all.iter().all(is_local) {
        all.retain(|address| !is_local(address));
    }
    all.sort_by_key(rank);
    all
}

/// Names and public addresses come first, then IPv4 and TCP, which most networks have.
fn rank(address: &Multiaddr) -> [bool; 4] {
    let is = |test: fn(IpAddr) -> bool| ip(address).is_some_and(test);
    [is(|ip| ip.is_loopback()), is(|ip| !is_public_ip(ip)), is(|ip| ip.is_ipv6()), transport(address) != Some("tcp")]
}

fn distinct(addresses: impl Iterator<Item = Multiaddr>) -> Vec<Multiaddr> {
    addresses.fold(Vec::new(), |mut all, address| {
        if !all.contains(&address) {
            all.push(address);
        }
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed<const N: usize>(addresses: [&str; N]) -> [Multiaddr; N] {
        addresses.map(|address| address.parse().unwrap())
    }

    #[test]
    fn a_node_behind_nat_prefers_the_public_address_that_members_see() {
        let listening = parsed([
            "/ip4/127.0.0.1/tcp/4001",
            "/ip6/fe80::1/tcp/4001",
            "/ip4/10.0.0.5/udp/4001/quic-v1",
            "/ip4/10.0.0.5/tcp/4001",
        ]);
        let [local, _, quic, tcp] = listening.clone();
        let private = [tcp, quic, local];
        for seen in ["10.0.0.1", "100.64.0.1", "100.127.0.1", "127.0.0.1"] {
            assert_eq!(own(&listening, &[seen.parse().unwrap()]), private, "{seen} is no public address");
        }
        let public = parsed(["/ip4/198.51.100.7/tcp/4001", "/ip4/198.51.100.7/udp/4001/quic-v1"]);
        assert_eq!(own(&listening, &["198.51.100.7".parse().unwrap(); 2]), [&public[..], &private].concat());
    }

    #[test]
    fn workers_get_both_transports_and_no_loopback_address() {
        let known = parsed(["/ip4/127.0.0.1/tcp/4001", "/ip4/10.0.0.5/udp/4001/quic-v1", "/dns/a.example/tcp/4001"]);
        let given = ["/dns/a.example/tcp/4001", "/dns/a.example/udp/4001/quic-v1", "/ip4/10.0.0.5/udp/4001/quic-v1"];
        assert_eq!(for_workers(&known), parsed(given));
        assert_eq!(for_workers(&known[..1]), known[..1], "a cluster on one machine has no other address");
    }
}
