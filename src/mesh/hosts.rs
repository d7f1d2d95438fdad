//! Finds the coordinators behind host names, so that no configuration needs a peer id.
//!
//! A name may have many addresses, as a headless service of Kubernetes has. Each one is asked for its id by a Noise
//! handshake that is dropped before it becomes a connection: a second connection would make a peer close the first one.
//!
//! The id is that of whoever answers. Callers decide whether to trust it.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::str::FromStr;
use std::time::Duration;

use ciro_domain::PeerId;
use futures::StreamExt as _;
use futures::future::{join_all, ready};
use futures::stream::FuturesUnordered;
use libp2p::core::upgrade::OutboundConnectionUpgrade as _;
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, noise};
use multistream_select::{Version, dialer_select_proto};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use super::KEEP_MAX;
use super::address_book::{parse_persistent, with_peer};
use super::identity::from_libp2p;
use super::process_probe::host_and_port;

const DEFAULT_PORT: u16 = 4001;

/// Time limits for resolving a name, and for a handshake, which takes three round trips.
const LOOKUP_LIMIT: Duration = Duration::from_secs(6);
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// How long the other addresses are waited for after an answer. Their hosts may be down.
const OTHERS_WAIT: Duration = Duration::from_secs(2);

/// A host name or an IP address, with the port of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    name: String,
    port: u16,
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected HOST or HOST:PORT, such as \"node-1.example\" or \"192.0.2.1:4001\"";
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if bare.parse::<Ipv6Addr>().is_ok() {
            return Ok(Self { name: bare.to_owned(), port: DEFAULT_PORT });
        }
        if let Ok(address @ SocketAddr::V6(_)) = text.parse() {
            return Ok(Self { name: address.ip().to_string(), port: address.port() });
        }
        let (name, port) = text.split_once(':').map_or((text, Ok(DEFAULT_PORT)), |(name, port)| (name, port.parse()));
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        // A peer id without its address is a mistake.
        let is_name = is_plain && (1..=253).contains(&name.len()) && name.parse::<PeerId>().is_err();
        port.ok().filter(|port| is_name && *port > 0).map(|port| Self { name: name.to_owned(), port }).ok_or(EXPECTED)
    }
}

/// The peers that answer at these hosts now, each with a multiaddr that ends in its id.
pub async fn find(hosts: &[Host]) -> Vec<(PeerId, String)> {
    let addresses: BTreeSet<SocketAddr> =
        join_all(hosts.iter().map(look_up)).await.into_iter().flatten().flatten().collect();
    let identified = addresses.into_iter().take(KEEP_MAX).map(async |address| {
        let peer = timeout(HANDSHAKE_LIMIT, identify(address)).await.ok()??;
        Some((peer, peer_address(address, peer)))
    });
    let mut answers = pin!(identified.collect::<FuturesUnordered<_>>().filter_map(ready));
    let mut found = Vec::from_iter(answers.next().await);
    while let Ok(Some(next)) = timeout(OTHERS_WAIT, answers.next()).await {
        found.push(next);
    }
    found
}

/// Whether the peer that a multiaddr names accepts connections there. `None` if it is no TCP address.
pub async fn answers_at(address: &str) -> Option<bool> {
    let (address, peer) = parse_persistent(address).ok()?;
    let (name, port) = host_and_port(&address)?;
    Some(find(&[Host { name, port }]).await.iter().any(|(found, _)| *found == peer))
}

/// Whether another peer answers at one of these multiaddrs, and none of the named peers does.
pub async fn has_other_peer(addresses: &[(PeerId, String)]) -> bool {
    let host = |(_, address): &(PeerId, String)| host_and_port(&parse_persistent(address).ok()?.0);
    let hosts: Vec<Host> = addresses.iter().filter_map(host).map(|(name, port)| Host { name, port }).collect();
    let found = find(&hosts).await;
    let is_named = |peer: &PeerId| addresses.iter().any(|(named, _)| named == peer);
    !found.is_empty() && !found.iter().any(|(peer, _)| is_named(peer))
}

/// For each of the hosts that has none of the peers `found`, a sentence with the reason.
pub async fn unanswered(hosts: &[Host], found: &[(PeerId, String)]) -> Vec<String> {
    let answers = |address: &SocketAddr| found.iter().any(|(peer, at)| *at == peer_address(*address, *peer));
    let reason = async |host: &Host| match look_up(host).await {
        Err(error) => Some(format!("{} cannot be resolved: {error}", host.name)),
        Ok(addresses) if addresses.iter().any(answers) => None,
        Ok(addresses) => Some(format!("{} does not answer at {addresses:?}", host.name)),
    };
    join_all(hosts.iter().map(reason)).await.into_iter().flatten().collect()
}

fn peer_address(address: SocketAddr, peer: PeerId) -> String {
    with_peer(&Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port())), peer)
}

async fn look_up(host: &Host) -> std::io::Result<BTreeSet<SocketAddr>> {
    Ok(timeout(LOOKUP_LIMIT, lookup_host((host.name.as_str(), host.port))).await??.collect())
}

async fn identify(address: SocketAddr) -> Option<PeerId> {
    let stream = TcpStream::connect(address).await.ok()?.compat();
    let (protocol, stream) = dialer_select_proto(stream, ["/noise"], Version::V1).await.ok()?;
    let handshake = noise::Config::new(&Keypair::generate_ed25519()).ok()?.upgrade_outbound(stream, protocol);
    from_libp2p(&handshake.await.ok()?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hosts_without_an_answer_are_named_with_the_reason() {
        let hosts = ["nodes.invalid", "127.0.0.1:1", "127.0.0.1:2"].map(|host| host.parse().unwrap());
        let peer = crate::Identity::from_secret([1; 32]).id();
        let said = unanswered(&hosts, &[(peer, peer_address(([127, 0, 0, 1], 2).into(), peer))]).await;
        assert!(said[0].starts_with("nodes.invalid cannot be resolved"), "{said:?}");
        assert_eq!(said[1..], ["127.0.0.1 does not answer at {127.0.0.1:1}"]);
    }

    #[test]
    fn hosts_are_read_with_and_without_a_port() {
        for (text, name, port) in [
            ("node-1.example.", "node-1.example.", 4001),
            ("ciro_node:9", "ciro_node", 9),
            ("192.0.2.1:9", "192.0.2.1", 9),
            ("2001:db8::1", "2001:db8::1", 4001),
            ("[2001:db8::1]", "2001:db8::1", 4001),
            ("[2001:db8::1]:9", "2001:db8::1", 9),
        ] {
            assert_eq!(text.parse(), Ok(Host { name: name.to_owned(), port }));
        }
        let id = PeerId([9; 32]).to_string();
        for text in ["", ":9", "a:", "a:0", "a:65536", "a b", "http://a:8080", "/ip4/192.0.2.1/tcp/4001", &id] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
