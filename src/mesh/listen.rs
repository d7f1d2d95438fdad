//! Binding of the listen addresses.
//!
//! `0.0.0.0` and `::` both stand for all addresses of IPv4 and IPv6. Only the named one must exist.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::time::Duration;

use futures::StreamExt as _;
use libp2p::Multiaddr;
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent;
use tokio::time::timeout;
use tracing::debug;

use super::Error;
use super::addresses::ip;
use super::event_loop::EventLoop;

/// Binding is immediate; libp2p reports the actual port for port 0 in one event.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);

/// Listens on every address and waits until each is bound.
pub(super) async fn bind(event_loop: &mut EventLoop, addresses: &[Multiaddr]) -> Result<(), Error> {
    let mut unbound: HashMap<ListenerId, &Multiaddr> = HashMap::new();
    for address in addresses {
        probe(address)?;
        let id = event_loop.swarm.listen_on(address.clone()).map_err(|error| cannot_listen(address, &root(&error)))?;
        unbound.insert(id, address);
    }
    while let Some(waiting) = unbound.values().next().copied() {
        let event = timeout(BIND_TIMEOUT, event_loop.swarm.select_next_some());
        let event = event.await.map_err(|_| cannot_listen(waiting, &"not bound in time"))?;
        match &event {
            SwarmEvent::NewListenAddr { listener_id, .. } => drop(unbound.remove(listener_id)),
            SwarmEvent::ListenerClosed { listener_id, reason, .. } => {
                if let Some(address) = unbound.get(listener_id) {
                    return Err(cannot_listen(address, &format!("{reason:?}")));
                }
            }
            _ => {}
        }
        event_loop.on_event(event);
    }
    for address in addresses.iter().filter_map(in_other_family).filter(|other| !addresses.contains(other)) {
        if let Err(error) = event_loop.swarm.listen_on(address.clone()) {
            debug!(%address, error = root(&error), "not listening");
        }
    }
    Ok(())
}

/// For an address that stands for all of IPv4, the one for IPv6, and the other way round.
fn in_other_family(address: &Multiaddr) -> Option<Multiaddr> {
    let other: IpAddr = match ip(address).filter(IpAddr::is_unspecified)? {
        IpAddr::V4(_) => Ipv6Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED.into(),
    };
    address.replace(0, |_| Some(other.into()))
}

/// Fails if the TCP port is taken. libp2p shares TCP ports, so a second node on the same port would start and get some
/// of the first one's connections; this bind does not share.
fn probe(address: &Multiaddr) -> Result<(), Error> {
    match (ip(address), address.iter().nth(1)) {
        (Some(ip), Some(Protocol::Tcp(port))) if port != 0 => {
            TcpListener::bind((ip, port)).map(drop).map_err(|error| cannot_listen(address, &error))
        }
        _ => Ok(()),
    }
}

fn cannot_listen(address: &Multiaddr, error: &dyn std::fmt::Display) -> Error {
    Error::Setup(format!("listen on {address}: {error}"))
}

/// The innermost error: the messages of libp2p's outer layers add nothing.
fn root(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
