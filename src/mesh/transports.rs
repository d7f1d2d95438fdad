//! The transports of the swarm, TCP and QUIC, with their time limits and flow-control windows.

use std::sync::Arc;
use std::time::Duration;

use futures::io::BufReader;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::Boxed;
use libp2p::core::upgrade::Version;
use libp2p::swarm::Swarm;
use libp2p::{PeerId, SwarmBuilder, Transport, noise, quic, tcp, yamux};
use prometheus_client::registry::Registry;
use socket2::SockRef;
use tracing::debug;

use super::behaviour::Behaviour;
use super::head_start::HeadStart;
use super::identity::from_libp2p;
use super::name_lookup::NameLookup;
use super::shared::{CONNECTIONS_FEW, Shared};
use super::{Error, Identity, Options, Role};

/// Connections have no idle timeout: they stay until one side closes them or they break.
const IDLE: Duration = Duration::from_secs(30 * 24 * 3600);

/// A connection over TCP needs five round trips.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A QUIC dial to a closed port fails only after this time.
const QUIC_HANDSHAKE: Duration = Duration::from_secs(2);

/// The same for workers. When all coordinators were lost, all workers dial them at once: a handshake that is given up
/// too early is repeated, and costs both sides the work again.
const QUIC_HANDSHAKE_WORKER: Duration = Duration::from_secs(5);

/// A connection is dead after this long without any packet (QUIC), or without an acknowledgement of sent data (TCP). A
/// process that is paused or gets no CPU time for 5 s keeps its connections.
const DEAD_AFTER_MS: u32 = 6_000;

/// Interval of QUIC keep-alive packets on a quiet connection. A worker's heartbeats have the same effect.
const QUIC_KEEP_ALIVE: Duration = Duration::from_millis(2_500);

/// Bytes that up to 4 096 peers together may send before this node reads them. Unread bytes stay in memory without a
/// time limit.
const UNREAD_MAX: u32 = 2 << 30;

/// The window of a TCP connection to a member, or while there are few connections: 50 MB/s at a round trip of 150 ms.
const WINDOW_LARGE: u32 = 8 << 20;

/// Bytes that may wait in a TCP socket before they are sent. A heartbeat waits behind no more than these.
const UNSENT_MAX: u32 = 32 << 10;

/// Bytes that one system call reads from a TCP socket. Noise alone reads 8 KiB. In a crowd the memory is saved.
const READ_BUFFER: usize = 64 << 10;

/// QUIC streams that a peer may have open; a member needs about 20. Each can hold 32 KiB more than flow control counts,
/// because whole packets are kept for single bytes in them.
const QUIC_STREAMS: u32 = 64;

/// Combines transports and behaviours. With a registry, traffic is counted in it.
pub(super) fn swarm(
    identity: &Identity,
    behaviour: Behaviour,
    options: &Options,
    shared: Arc<Shared>,
    registry: Option<&mut Registry>,
) -> Result<Swarm<Behaviour>, Error> {
    let window = window(options.max_connections);
    let quic = after_tcp(quic(identity, options.role, window), shared.clone());
    let both = quic.or_transport(tcp(identity, window, shared.clone())?);
    let transport = NameLookup::new(both.map(|either, _| either.into_inner()).boxed(), shared);
    let builder = SwarmBuilder::with_existing_identity(identity.keypair().clone()).with_tokio();
    let builder = builder.with_other_transport(|_| transport).map_err(never)?;
    let idle = |config: libp2p::swarm::Config| config.with_idle_connection_timeout(IDLE);
    if let Some(registry) = registry {
        let built = builder.with_bandwidth_metrics(registry);
        let built = built.with_behaviour(|_| behaviour).map_err(never)?;
        return Ok(built.with_swarm_config(idle).with_connection_timeout(DIAL_TIMEOUT).build());
    }
    let built = builder.with_behaviour(|_| behaviour).map_err(never)?;
    Ok(built.with_swarm_config(idle).with_connection_timeout(DIAL_TIMEOUT).build())
}

fn quic(identity: &Identity, role: Role, window: u32) -> Boxed<(PeerId, StreamMuxerBox)> {
    let mut config = quic::Config::new(identity.keypair());
    config.handshake_timeout = if role == Role::Worker { QUIC_HANDSHAKE_WORKER } else { QUIC_HANDSHAKE };
    config.keep_alive_interval = QUIC_KEEP_ALIVE;
    config.max_idle_timeout = DEAD_AFTER_MS;
    config.max_concurrent_stream_limit = QUIC_STREAMS;
    config.max_connection_data = window;
    // One stream gets at most 3/4 of the window: heartbeats must not wait until a snapshot is read.
    config.max_stream_data = window / 4 * 3;
    quic::tokio::Transport::new(config).map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection))).boxed()
}

/// Only coordinators dial both transports at once. See [`super::near`].
fn after_tcp(inner: Boxed<(PeerId, StreamMuxerBox)>, shared: Arc<Shared>) -> Boxed<(PeerId, StreamMuxerBox)> {
    if shared.role == Role::Worker {
        return inner;
    }
    let wait_for = move |peer| shared.update(peer, |record| record.head_start()).flatten();
    Transport::boxed(HeadStart { inner, wait_for })
}

/// TCP with Noise and Yamux.
fn tcp(identity: &Identity, window: u32, shared: Arc<Shared>) -> Result<Boxed<(PeerId, StreamMuxerBox)>, Error> {
    let noise =
        noise::Config::new(identity.keypair()).map_err(|error| Error::Setup(format!("set noise up: {error}")))?;
    let counted = shared.clone();
    let sockets = tcp::tokio::Transport::new(tcp::Config::new().nodelay(true)).map(move |stream, _| {
        if let Err(error) = tune(&SockRef::from(&stream.0)) {
            debug!(%error, "options of a TCP socket not set");
        }
        let is_crowd = counted.has_more_connections(CONNECTIONS_FEW);
        BufReader::with_capacity(if is_crowd { 0 } else { READ_BUFFER }, stream)
    });
    let streams = sockets.upgrade(Version::V1Lazy).authenticate(noise).multiplex_ext(move |peer, _| {
        let is_member = from_libp2p(peer).is_some_and(|peer| shared.is_member(peer));
        multiplexing(if is_member || !shared.has_more_connections(CONNECTIONS_FEW) { WINDOW_LARGE } else { window })
    });
    Ok(streams.boxed())
}

fn tune(socket: &SockRef<'_>) -> std::io::Result<()> {
    socket.set_tcp_user_timeout(Some(Duration::from_millis(DEAD_AFTER_MS.into())))?;
    socket.set_tcp_notsent_lowat(UNSENT_MAX)
}

/// Flow-control window of a connection, in bytes, given the maximum number of connections. It bounds the throughput to
/// one window per round trip: from 4 096 connections on it is 512 KiB, which is 10 MiB/s at a round-trip time of 50 ms.
fn window(connections: u32) -> u32 {
    (UNREAD_MAX / connections.max(1)).clamp(512 << 10, WINDOW_LARGE)
}

/// Yamux gives each stream 256 KiB. The streams of a connection may grow by 1 GiB together, less 256 KiB for each
/// stream that is allowed. Only the number of streams can be set, so it is chosen to leave `window`.
fn multiplexing(window: u32) -> yamux::Config {
    let mut config = yamux::Config::default();
    config.set_max_num_streams(((1 << 30) - window as usize) / (256 << 10));
    config
}

fn never(error: !) -> Error {
    match error {}
}
