//! A transport that asks the system for the addresses of a host name, at each dial.
//!
//! So a changed `/etc/hosts` or `/etc/resolv.conf` counts at once, as on a laptop in a new network.
//!
//! Invariant: the names that strangers announce cannot use up the lookups for members.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use ciro_base::egress::Resolver;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, Transport};
use parking_lot::Mutex;

use super::addresses;
use super::shared::Shared;

pub(super) struct NameLookup<O> {
    inner: Arc<Mutex<Boxed<O>>>,
    shared: Arc<Shared>,
    for_members: Resolver,
    for_others: Resolver,
}

impl<O> NameLookup<O> {
    pub fn new(inner: Boxed<O>, shared: Arc<Shared>) -> Self {
        let (for_members, for_others) = (Resolver::new(true), Resolver::new(true));
        Self { inner: Arc::new(Mutex::new(inner)), shared, for_members, for_others }
    }

    fn resolver(&self, address: &Multiaddr) -> &Resolver {
        let is_member = addresses::peer(address).is_some_and(|peer| self.shared.is_member(peer));
        if is_member { &self.for_members } else { &self.for_others }
    }
}

impl<O: Send + 'static> Transport for NameLookup<O> {
    type Output = O;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<O> as Transport>::ListenerUpgrade;
    type Dial = <Boxed<O> as Transport>::Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.inner.lock().listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.lock().remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        let Some(Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name)) = address.iter().next() else {
            return self.inner.lock().dial(address, options);
        };
        let (found, inner) = (self.resolver(&address).look_up(name.into_owned()), self.inner.clone());
        Ok(Box::pin(async move {
            let found = found.await.map_err(io::Error::other)?;
            let mut failure = io::Error::other("the name has no address of this family");
            for resolved in with_each(&address, found.iter().map(|socket| socket.ip()).collect()) {
                let dialled = inner.lock().dial(resolved, options);
                match async { dialled.map_err(io::Error::other)?.await }.await {
                    Ok(connection) => return Ok(connection),
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        }))
    }

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut *self.inner.lock()).poll(context)
    }
}

/// The address with each fitting IP address in place of its name. IPv4 comes first, since nodes listen there by default.
fn with_each(address: &Multiaddr, mut found: Vec<IpAddr>) -> Vec<Multiaddr> {
    match address.iter().next() {
        Some(Protocol::Dns4(_)) => found.retain(IpAddr::is_ipv4),
        Some(Protocol::Dns6(_)) => found.retain(IpAddr::is_ipv6),
        _ => found.sort_by_key(IpAddr::is_ipv6),
    }
    found.into_iter().filter_map(|ip| address.replace(0, |_| Some(ip.into()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gives_the_addresses_of_its_family_with_ipv4_first() {
        let dialled = |kind: &str| {
            let found = ["2001:db8::1", "192.0.2.1"].map(|ip| ip.parse().unwrap());
            let all = with_each(&format!("/{kind}/a/tcp/1").parse().unwrap(), found.into());
            all.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(dialled("dns"), ["/ip4/192.0.2.1/tcp/1", "/ip6/2001:db8::1/tcp/1"]);
        assert_eq!(dialled("dns4"), ["/ip4/192.0.2.1/tcp/1"]);
        assert_eq!(dialled("dns6"), ["/ip6/2001:db8::1/tcp/1"]);
    }
}
