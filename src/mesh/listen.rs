//! Binding of the listen addresses.

use std::collections::HashMap;
use std::net::TcpListener;
use std::time::Duration;

use futures::StreamExt as _;
use libp2p::Multiaddr;
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent;
use tokio::time::timeout;

use super::Error;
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
    Ok(())
}

/// Fails if the TCP port is taken. libp2p shares TCP ports, so a second node on the same port would start and get some
/// of the first one's connections; this bind does not share.
fn probe(address: &Multiaddr) -> Result<(), Error> {
    let mut parts = address.iter();
    let ip = match parts.next() {
        Some(Protocol::Ip4(ip)) => ip.into(),
        Some(Protocol::Ip6(ip)) => std::net::IpAddr::from(ip),
        _ => return Ok(()),
    };
    match parts.next() {
        Some(Protocol::Tcp(port)) if port != 0 => {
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
