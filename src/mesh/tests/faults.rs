//! Failures, and the errors that callers get.

use libp2p::futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _};
use libp2p::{Multiaddr, StreamProtocol, SwarmBuilder, noise, tcp, yamux};

use super::super::identity::to_libp2p;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_distinguish_timeout_lost_and_unreachable() {
    let mut b = node(2, coordinator()).await;
    let mut requests = b.inbox.take().unwrap().requests;
    let a = node(1, Options { persistent: addresses(&[&b]), ..coordinator() }).await;
    let peer = b.id();
    let ask = |limit| a.handle.request(peer, Lane::Append, Bytes::from_static(b"?"), limit);

    // Connect first: the time limit is meant for the request only.
    a.connected_to(peer).await;
    let arrives = tokio::time::timeout(PATIENCE, requests.recv());
    let (error, held) = tokio::join!(ask(Duration::from_secs(1)), arrives);
    assert!(matches!(error, Err(Error::Timeout(p)) if p == peer), "{error:?}");
    drop(held.expect("the request was sent"));

    let stop = async {
        let held = requests.recv().await.unwrap();
        b.tasks.cancel();
        held
    };
    let (error, _held) = tokio::join!(ask(PATIENCE), stop);
    assert!(matches!(error, Err(Error::Lost(p)) if p == peer), "{error:?}");

    eventually("disconnected", || !a.handle.is_connected(peer)).await;
    let start = clock::instant();
    let error = ask(PATIENCE).await;
    assert!(matches!(error, Err(Error::Unreachable(p)) if p == peer), "{error:?}");
    assert!(start.elapsed() < PATIENCE / 2, "the failure of a dial was reported late: {:?}", start.elapsed());

    let stranger = id(77);
    let error = a.ask(stranger, Lane::Append, b"?").await.unwrap_err();
    assert!(matches!(error, Error::Unreachable(p) if p == stranger), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_peer_is_soon_connected_again() {
    for listen in [TCP, QUIC] {
        let b = node(2, Options { listen: vec![listen.to_owned()], ..coordinator() }).await.echo();
        let address = addresses(&[&b]);
        let a = node(1, Options { persistent: address.clone(), ..coordinator() }).await;
        let peer = b.id();
        assert_eq!(a.ask(peer, Lane::Append, b"one").await.unwrap(), "one");
        b.stop().await;
        eventually("disconnected", || !a.handle.is_connected(peer)).await;
        let bare = address[0].split("/p2p/").next().unwrap().to_owned();
        let b = restarted(2, Options { listen: vec![bare], ..coordinator() }).await.echo();
        let start = clock::instant();
        a.connected_to(peer).await;
        // Two seconds for the longest pause between two dials to a member, and two for a dial that began too early.
        assert!(start.elapsed() < PATIENCE / 2, "{listen}: {:?}", start.elapsed());
        assert_eq!(a.ask(peer, Lane::Append, b"two").await.unwrap(), "two");
        a.stop().await;
        b.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_older_than_its_peers_process_is_replaced() {
    let c = node(1, Options { listen: vec![QUIC.to_owned()], ..coordinator() }).await;
    let w = node(20, worker(&[&c])).await;
    w.connected_to(c.id()).await;
    let since = || w.handle.peers().into_iter().find(|peer| peer.id == c.id()).and_then(|peer| peer.connected_since);
    let first = since();
    let start = clock::instant();
    while start.elapsed() < Duration::from_secs(2) {
        w.handle.close_stale_connections(c.id(), Duration::from_secs(60));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(
        (w.handle.is_connected(c.id()), since()),
        (true, first),
        "the connection must be kept, because the process is older"
    );
    w.handle.close_stale_connections(c.id(), Duration::from_millis(500));
    eventually("there is a new connection", || since().is_some_and(|since| Some(since) != first)).await;
    w.handle.close_stale_connections(c.id(), Duration::from_millis(500));
    w.connected_to(c.id()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_to_a_previous_process_of_a_peer_are_closed() {
    let a = node(1, coordinator()).await.echo();
    let options = || Options { persistent: addresses(&[&a]), ..coordinator() };
    let before = node(2, options()).await;
    before.connected_to(a.id()).await;
    let since = |node: &Node| node.handle.peers().into_iter().find(|peer| peer.id == a.id())?.connected_since;
    let first = since(&before);
    // Two processes with one key: to the other side, the first one looks like a killed process.
    let after = node(2, options()).await;
    eventually("connections to the first process are closed", || since(&before) != first).await;
    before.stop().await;
    // The first process redialled before it stopped, so `a` may close the second one's connection, which then
    // reconnects.
    let start = clock::instant();
    let answer = loop {
        match after.ask(a.id(), Lane::Append, b"?").await {
            Err(Error::Unreachable(_)) if start.elapsed() < PATIENCE => {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            answer => break answer,
        }
    };
    assert_eq!(answer.unwrap(), "?");
}

/// A node on the port of one that just stopped. Within one process, QUIC releases its socket in the background.
pub(super) async fn restarted(n: u8, options: Options) -> Node {
    let start = clock::instant();
    loop {
        let tasks = Tasks::new();
        match super::start(identity(n), options.clone(), &tasks).await {
            Ok((handle, inbox)) => return Node { handle, inbox: Some(inbox), tasks },
            Err(error) => assert!(start.elapsed() < PATIENCE, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_dials_leave_a_working_connection() {
    let ports: Vec<_> = (0..2).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let address = |n: usize| format!("/ip4/127.0.0.1/tcp/{}", ports[n].local_addr().unwrap().port());
    let listen = [address(0), address(1)];
    drop(ports);
    let options = |n: usize| Options {
        listen: vec![listen[n].clone()],
        persistent: vec![format!("{}/p2p/{}", listen[0], id(1)), format!("{}/p2p/{}", listen[1], id(2))],
        ..coordinator()
    };
    // Another test may have taken one of the ports for a moment.
    let (a, b) = tokio::join!(restarted(1, options(0)), restarted(2, options(1)));
    let (a, b) = (a.echo(), b.echo());
    a.connected_to(b.id()).await;
    b.connected_to(a.id()).await;
    for _ in 0..20 {
        let (there, back) = tokio::join!(a.ask(b.id(), Lane::Append, b"x"), b.ask(a.id(), Lane::Append, b"y"));
        assert_eq!((there.unwrap(), back.unwrap()), (Bytes::from("x"), Bytes::from("y")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_taken_port_is_an_error_that_names_the_address() {
    let a = node(1, coordinator()).await;
    let taken = addresses(&[&a])[0].split("/p2p/").next().unwrap().to_owned();
    let tasks = Tasks::new();
    let error = start(identity(2), Options { listen: vec![taken.clone()], ..coordinator() }, &tasks).await;
    let error = error.err().unwrap().to_string();
    assert!(error.contains(&taken), "{error}");
    for bad in ["127.0.0.1:1", "/ip4/127.0.0.1/udp/1", "/ip4/127.0.0.1/tcp/1"] {
        let options = Options { persistent: vec![bad.to_owned()], ..coordinator() };
        let error = start(identity(2), options, &tasks).await.err().unwrap().to_string();
        assert!(error.contains(bad), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_frames_end_the_stream_and_later_the_connection() {
    let b = node(2, coordinator()).await.echo();
    let mut swarm = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::new(), noise::Config::new, yamux::Config::default)
        .unwrap()
        .with_behaviour(|_| libp2p_stream::Behaviour::new())
        .unwrap()
        .build();
    let address: Multiaddr = addresses(&[&b])[0].parse().unwrap();
    swarm.add_peer_address(to_libp2p(b.id()), address.clone());
    swarm.dial(address).unwrap();
    let mut control = swarm.behaviour().new_control();
    let attacker = *swarm.local_peer_id();
    let tasks = Tasks::new();
    tasks.spawn_until_stopped("attacker", async move {
        loop {
            swarm.select_next_some().await;
        }
    });
    let lane = StreamProtocol::new("/ciro/test/append/1");
    let offences =
        || b.handle.peers().iter().find(|p| p.id.to_string() == attacker.to_string()).map_or(0, |peer| peer.offences);
    let start = clock::instant();
    while offences() < 100 {
        assert!(start.elapsed() < PATIENCE, "only {} offences were counted", offences());
        // On a busy machine a connection may end early. The next stream opens another one.
        let Ok(mut stream) = control.open_stream(to_libp2p(b.id()), lane.clone()).await else {
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        // A length of 4 GiB without a body, then nonsense.
        let _ = stream.write_all(&[0xff; 64]).await;
        let _ = stream.flush().await;
        let _ = tokio::time::timeout(PATIENCE, stream.read(&mut [0; 16])).await;
    }
    eventually("blocked", || b.handle.peers().iter().all(|peer| !peer.connected)).await;
    let a = node(1, Options { persistent: addresses(&[&b]), ..coordinator() }).await;
    assert_eq!(a.ask(b.id(), Lane::Append, b"alive").await.unwrap(), "alive");
    tasks.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_of_another_network_is_disconnected() {
    let b = node(2, coordinator()).await.echo();
    let other = Options { network: "other".to_owned(), persistent: addresses(&[&b]), ..coordinator() };
    let a = node(1, other).await;
    let error = a.handle.request(b.id(), Lane::Append, Bytes::new(), PATIENCE).await.unwrap_err();
    assert!(!matches!(error, Error::Timeout(_)), "{error}");
    eventually("disconnected", || !b.handle.is_connected(a.id())).await;
    assert_eq!(b.handle.stats().lanes.iter().map(|lane| lane.requests_in).sum::<u64>(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_remembers_coordinators_that_it_learns_of() {
    let (a, b) = (node(1, coordinator()).await, node(2, coordinator()).await);
    let w = node(20, worker(&[&a])).await;
    w.connected_to(a.id()).await;
    assert!(!w.handle.is_connected(b.id()));
    w.handle.add_peers(vec!["nonsense".to_owned(), addresses(&[&b])[0].clone()]);
    w.connected_to(b.id()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_remembers_the_newest_coordinators() {
    let (a, b) = (node(1, coordinator()).await, node(2, coordinator()).await);
    let w = node(20, worker(&[&a])).await;
    w.connected_to(a.id()).await;
    // As many addresses as are kept; nobody listens on them.
    w.handle.add_peers((100..200).map(|n| format!("/ip4/127.0.0.1/tcp/1/p2p/{}", id(n))).collect());
    w.handle.add_peers(addresses(&[&b]));
    w.connected_to(b.id()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinators_find_each_other_through_a_common_peer() {
    let b = node(2, coordinator()).await;
    let a = node(1, Options { persistent: addresses(&[&b]), ..coordinator() }).await;
    let c = node(3, Options { persistent: addresses(&[&b]), ..coordinator() }).await.echo();
    a.connected_to(c.id()).await;
    assert_eq!(a.ask(c.id(), Lane::Append, b"found").await.unwrap(), "found");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_workers_do_not_prevent_a_members_connection() {
    let b = node(2, Options { max_connections: 3, ..coordinator() }).await.echo();
    let mut crowd = Vec::new();
    for n in 20..26 {
        crowd.push(node(n, worker(&[&b])).await);
    }
    eventually("full", || b.handle.stats().peers_connected == 3).await;
    let a = node(1, Options { persistent: addresses(&[&b]), ..coordinator() }).await;
    assert_eq!(a.ask(b.id(), Lane::Append, b"vote").await.unwrap(), "vote");
    assert!(b.handle.stats().peers_connected <= 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn libp2p_metrics_are_in_the_registry() {
    let tasks = Tasks::new();
    let (handle, inbox) = super::super::start_with_metrics(identity(1), coordinator(), &tasks).await.unwrap();
    let a = Node { handle, inbox: Some(inbox), tasks };
    let w = node(20, worker(&[&a])).await;
    a.connected_to(w.id()).await;
    let text = || {
        let mut text = String::new();
        ciro_base::telemetry::metrics::with_registry(|registry| {
            prometheus_client::encoding::text::encode(&mut text, registry).unwrap();
        });
        text
    };
    eventually("a ping is counted", || {
        text().lines().any(|line| line.starts_with("libp2p_ping_rtt_seconds_count") && !line.ends_with(" 0"))
    })
    .await;
    for name in ["libp2p_bandwidth_bytes_total", "libp2p_swarm_connections_incoming", "libp2p_gossip_"] {
        assert!(text().contains(name), "{name}");
    }
    // Only a subscribed topic is sure to be counted, however many workers connect at the start.
    let subscribed = format!("/bids/1/{}\"}} 1", a.id());
    let is_status = |line: &&str| line.starts_with("libp2p_gossip_topic_subscription_status");
    assert!(text().lines().filter(is_status).any(|line| line.ends_with(&subscribed)), "{}", text());
}
