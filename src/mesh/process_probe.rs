//! Asks a peer's host whether the peer's process has ended.
//!
//! QUIC notices a killed process only after seconds of silence. Its host, however, refuses connections to a closed TCP
//! port within one round trip. No answer proves nothing: the host may be down or unreachable, or a firewall drops the
//! packets.

use std::io::ErrorKind;
use std::time::Duration;

use futures::future::join_all;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::addresses::transport;

/// A host answers within this time and two round trips; callers cannot wait longer.
const LIMIT: Duration = Duration::from_millis(50);

/// True if at least one of these addresses refuses connections and none accepts them.
pub(super) async fn is_gone(addresses: &[Multiaddr], round_trip: Duration) -> bool {
    let asked = addresses.iter().filter_map(host_and_port).map(|host| is_refused(host, LIMIT + round_trip * 2));
    let refused = join_all(asked).await;
    refused.contains(&Some(true)) && !refused.contains(&Some(false))
}

pub(super) fn host_and_port(address: &Multiaddr) -> Option<(String, u16)> {
    let mut parts = address.iter();
    let host = match parts.next().filter(|_| transport(address) == Some("tcp"))? {
        Protocol::Ip4(ip) => ip.to_string(),
        Protocol::Ip6(ip) => ip.to_string(),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => name.into_owned(),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port) => Some((host, port)),
        _ => None,
    }
}

/// Whether the connection is refused; `None` without an answer.
async fn is_refused(host: (String, u16), limit: Duration) -> Option<bool> {
    match timeout(limit, TcpStream::connect(host)).await.ok()? {
        Ok(_) => Some(false),
        Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some(true),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{Duration, Multiaddr};

    async fn is_gone(addresses: &[Multiaddr]) -> bool {
        super::is_gone(addresses, Duration::ZERO).await
    }

    #[tokio::test]
    async fn only_closed_tcp_ports_show_that_a_process_is_gone() {
        let open = TcpListener::bind("127.0.0.1:0").unwrap();
        let closed = TcpListener::bind("127.0.0.1:0").unwrap();
        let tcp = |listener: &TcpListener| -> Multiaddr {
            format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port()).parse().unwrap()
        };
        let (alive, dead) = (tcp(&open), tcp(&closed));
        assert!(!is_gone(&[alive.clone(), dead.clone()]).await, "both ports are still open");
        drop(closed);
        assert!(is_gone(std::slice::from_ref(&dead)).await);
        assert!(!is_gone(&[dead, alive]).await, "one port is still open");
        assert!(!is_gone(&["/ip4/127.0.0.1/udp/9/quic-v1".parse().unwrap()]).await, "a UDP port proves nothing");
        assert!(!is_gone(&[]).await);
    }
}
