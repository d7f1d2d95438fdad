//! Gossip between complete nodes.

use libp2p::futures::StreamExt as _;
use libp2p::gossipsub::{self, IdentTopic, MessageAuthenticity, ValidationMode};
use libp2p::identity::Keypair;
use libp2p::{Multiaddr, Swarm, SwarmBuilder, noise, tcp, yamux};

use super::super::identity::from_libp2p;
use super::super::{Audience, Gossip, Topic};
use super::*;

/// The next message on a topic.
async fn hear(node: &mut Node, topic: Topic) -> Gossip {
    let inbox = node.inbox.as_mut().unwrap();
    loop {
        let gossip = tokio::time::timeout(PATIENCE, inbox.gossip.recv()).await.expect("in time").unwrap();
        if gossip.topic == topic {
            return gossip;
        }
        gossip.validation.ignore();
    }
}

fn say(node: &Node, topic: Topic, body: &'static [u8]) {
    node.handle.publish(topic, Bytes::from_static(body)).unwrap();
}

fn count(node: &Node, topic: Topic, of: impl Fn(&super::super::TopicStats) -> u64) -> u64 {
    node.handle.stats().topics.iter().find(|stats| stats.topic == topic.name()).map_or(0, of)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_messages_between_coordinator_and_worker_arrive() {
    let mut c = node(1, Options { members: [id(1)].into(), ..coordinator() }).await;
    let mut w = node(20, worker(&[&c])).await;
    // Published before they are connected: kept until there is a subscriber.
    say(&w, Topic::Heartbeats, b"alive");
    say(&c, Topic::Announcements, b"job");
    let heard = hear(&mut c, Topic::Heartbeats).await;
    assert_eq!((heard.source, &heard.body[..]), (w.id(), &b"alive"[..]));
    let heard = hear(&mut w, Topic::Announcements).await;
    assert_eq!((heard.source, &heard.body[..]), (c.id(), &b"job"[..]));
    heard.validation.accept();
    say(&w, Topic::Bids, b"bid");
    assert_eq!(hear(&mut c, Topic::Bids).await.source, w.id());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn announcements_reach_every_worker_and_bids_every_coordinator() {
    let mut a = node(1, coordinator()).await;
    let mut b = node(2, Options { persistent: addresses(&[&a]), ..coordinator() }).await;
    let mut c = node(3, Options { persistent: addresses(&[&a, &b]), ..coordinator() }).await;
    // More workers than gossipsub's usual mesh holds, each with one coordinator only.
    let mut workers = Vec::new();
    for n in 0..16 {
        workers.push(node(20 + n, worker(&[[&a, &b, &c][usize::from(n) % 3]])).await);
    }
    for (n, worker) in workers.iter().enumerate() {
        worker.connected_to(id(1 + (n % 3) as u8)).await;
    }
    c.connected_to(a.id()).await;
    c.connected_to(b.id()).await;
    b.connected_to(a.id()).await;
    for coordinator in [&a, &b, &c] {
        eventually("gossip knows its peers", || {
            count(coordinator, Topic::Announcements, |stats| stats.mesh_peers) >= 7
        })
        .await;
    }
    say(&a, Topic::Announcements, b"jobs");
    // Coordinators forward only what they accepted.
    for coordinator in [&mut b, &mut c] {
        hear(coordinator, Topic::Announcements).await.validation.accept();
    }
    for worker in &mut workers {
        let heard = hear(worker, Topic::Announcements).await;
        assert_eq!((heard.source, &heard.body[..]), (id(1), &b"jobs"[..]));
    }
    let bidder = workers[1].id();
    say(&workers[1], Topic::Bids, b"bids");
    let heard = hear(&mut b, Topic::Bids).await;
    assert_eq!(heard.source, bidder);
    heard.validation.accept();
    for coordinator in [&mut a, &mut c] {
        assert_eq!(hear(coordinator, Topic::Bids).await.source, bidder);
    }
    assert_eq!(count(&workers[2], Topic::Bids, |stats| stats.messages_in), 0, "workers do not hear bids");
}

fn score(node: &Node, of: PeerId) -> f64 {
    node.handle.peers().iter().find(|peer| peer.id == of).map_or(0.0, |peer| peer.gossip_score)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cluster_gossips_only_with_admitted_workers() {
    let c = node(1, Options { members: [id(1)].into(), ..coordinator() }).await;
    c.handle.set_admitted(Some([id(20)].into()));
    let mut w = node(20, worker(&[&c])).await;
    let mut outsider = node(21, worker(&[&c])).await;
    eventually("the outsider has a low score", || score(&c, outsider.id()) < -50.0).await;
    say(&c, Topic::Announcements, b"for one");
    assert_eq!(hear(&mut w, Topic::Announcements).await.body, "for one");
    say(&outsider, Topic::Heartbeats, b"alive");
    eventually("its heartbeat is ignored", || count(&c, Topic::Heartbeats, |stats| stats.ignored) == 1).await;
    assert_eq!(count(&outsider, Topic::Announcements, |stats| stats.messages_in), 0, "an outsider got an announcement");

    c.handle.set_admitted(Some([id(20), id(21)].into()));
    eventually("the score is normal", || score(&c, outsider.id()) > -50.0).await;
    say(&c, Topic::Announcements, b"for both");
    // Gossipsub also offers recent messages to a new subscriber.
    while hear(&mut outsider, Topic::Announcements).await.body != "for both" {}

    c.handle.set_admitted(Some([id(20)].into()));
    eventually("a dismissed worker is an outsider again", || score(&c, outsider.id()) < -50.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_is_limited_and_counted() {
    let mut c = node(1, coordinator()).await;
    let w = node(20, worker(&[&c])).await;
    say(&w, Topic::Heartbeats, b"first");
    hear(&mut c, Topic::Heartbeats).await.validation.accept();
    for n in 0u32..300 {
        let body = Bytes::copy_from_slice(&n.to_be_bytes());
        w.handle.publish(Topic::Heartbeats, body).unwrap();
    }
    let ignored = || count(&c, Topic::Heartbeats, |stats| stats.ignored);
    eventually("messages over the rate are ignored", || ignored() >= 90).await;
    let mut passed = 0;
    while let Ok(gossip) = c.inbox.as_mut().unwrap().gossip.try_recv() {
        gossip.validation.accept();
        passed += 1;
    }
    assert!((15..=60).contains(&passed), "{passed} passed");
    eventually("the flooder is disconnected", || {
        c.handle.peers().iter().any(|peer| peer.id == w.id() && !peer.connected && peer.offences >= 90)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn announcements_of_a_stranger_are_ignored_and_it_may_still_ask_to_join() {
    let mut c = node(1, coordinator()).await;
    // Node 9 takes itself for a member, as a removed node does after a restart, or a node of another cluster.
    let removed = node(9, Options { persistent: addresses(&[&c]), members: [1, 9].map(id).into(), ..coordinator() });
    let removed = removed.await;
    eventually("subscribed", || count(&removed, Topic::Announcements, |stats| stats.mesh_peers) == 1).await;
    for n in 0u8..20 {
        removed.handle.publish(Topic::Announcements, Bytes::copy_from_slice(&[n])).unwrap();
    }
    eventually("all are ignored", || count(&c, Topic::Announcements, |stats| stats.ignored) == 20).await;
    assert!(c.inbox.as_mut().unwrap().gossip.try_recv().is_err(), "a message reached the inbox");
    let c = c.echo();
    assert_eq!(removed.ask(c.id(), Lane::Join, b"am I a member").await.unwrap(), "am I a member");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_sends_many_invalid_messages_is_disconnected() {
    let mut c = node(1, coordinator()).await;
    let w = node(20, worker(&[&c])).await;
    w.connected_to(c.id()).await;
    for n in 0u8..5 {
        w.handle.publish(Topic::Bids, Bytes::copy_from_slice(&[n])).unwrap();
    }
    let mut heard = Vec::new();
    for _ in 0..5 {
        heard.push(hear(&mut c, Topic::Bids).await);
    }
    heard.into_iter().for_each(|gossip| gossip.validation.reject());
    let noted = || c.handle.peers().iter().find(|peer| peer.id == w.id()).map(|peer| (peer.connected, peer.offences));
    eventually("the sender is disconnected", || noted().is_some_and(|(connected, _)| !connected)).await;
    assert!(noted().is_some_and(|(_, offences)| (1..=5).contains(&offences)), "{:?}", noted());
}

/// A peer that uses plain gossipsub.
fn stranger(author: impl FnOnce(&Keypair) -> MessageAuthenticity) -> Swarm<gossipsub::Behaviour> {
    let config = gossipsub::ConfigBuilder::default()
        .validation_mode(ValidationMode::None)
        .max_transmit_size(1 << 20)
        // Do not offer old messages again.
        .history_gossip(0)
        .build()
        .unwrap();
    SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::new(), noise::Config::new, yamux::Config::default)
        .unwrap()
        .with_behaviour(|key| gossipsub::Behaviour::new(author(key), config).unwrap())
        .unwrap()
        .build()
}

async fn run_until(
    swarm: &mut Swarm<gossipsub::Behaviour>,
    what: &str,
    mut done: impl FnMut(&mut gossipsub::Behaviour) -> bool,
) {
    let start = clock::instant();
    while !done(swarm.behaviour_mut()) {
        assert!(start.elapsed() < PATIENCE, "not in time: {what}");
        let _ = tokio::time::timeout(Duration::from_millis(10), swarm.select_next_some()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsigned_and_oversized_messages_lead_to_a_disconnection() {
    let c = node(1, coordinator()).await;
    let mut stranger = stranger(|_| MessageAuthenticity::RandomAuthor);
    stranger.dial(addresses(&[&c])[0].parse::<Multiaddr>().unwrap()).unwrap();
    let id = from_libp2p(stranger.local_peer_id()).unwrap();
    let noted = || c.handle.peers().into_iter().find(|peer| peer.id == id);
    let bids = IdentTopic::new("/ciro/test/bids/1");
    for (offences, size) in [(1, 10), (2, 100 * 1024)] {
        run_until(&mut stranger, "the stranger has a subscriber", |gossip| {
            gossip.publish(bids.clone(), vec![0; size]).is_ok()
        })
        .await;
        run_until(&mut stranger, "the message is counted, and the score falls", |_| {
            noted().is_some_and(|peer| peer.offences == offences && peer.gossip_score < 0.0)
        })
        .await;
        assert_eq!(count(&c, Topic::Bids, |stats| stats.rejected), offences, "{size} bytes");
        assert!(noted().is_some_and(|peer| peer.connected), "one or two offences must be tolerated");
    }
    run_until(&mut stranger, "the stranger is disconnected", |gossip| {
        let _ = gossip.publish(bids.clone(), vec![0; 10]);
        noted().is_some_and(|peer| !peer.connected)
    })
    .await;
    assert!(
        noted().is_some_and(|peer| peer.offences < 100),
        "the score alone must lead to the disconnection: {:?}",
        noted()
    );
    assert_eq!(count(&c, Topic::Bids, |stats| stats.messages_in), 0, "a message reached the inbox");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_repeats_messages_thousands_of_times_is_disconnected() {
    let c = node(1, coordinator()).await;
    let mut stranger = stranger(|key| MessageAuthenticity::Signed(key.clone()));
    stranger.dial(addresses(&[&c])[0].parse::<Multiaddr>().unwrap()).unwrap();
    let id = from_libp2p(stranger.local_peer_id()).unwrap();
    let bids = IdentTopic::new("/ciro/test/bids/1");
    run_until(&mut stranger, "the stranger is disconnected", |gossip| {
        for _ in 0..200 {
            let _ = gossip.publish(bids.clone(), b"again".to_vec());
        }
        c.handle.peers().iter().any(|peer| peer.id == id && !peer.connected && peer.offences >= 100)
    })
    .await;
    assert_eq!(count(&c, Topic::Bids, |stats| stats.messages_in), 1, "duplicates must not reach the inbox");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_inbox_drops_and_counts_messages() {
    let c = node(1, coordinator()).await;
    let mut senders = Vec::new();
    for n in 20..50 {
        senders.push(node(n, worker(&[&c])).await);
    }
    for sender in &senders {
        sender.connected_to(c.id()).await;
        for n in 0u32..160 {
            let body = Bytes::from(n.to_be_bytes().to_vec());
            sender.handle.publish(Topic::Bids, body).unwrap();
        }
    }
    // On a busy machine, some of these expire in their senders' queues.
    for n in 160u32.. {
        if count(&c, Topic::Bids, |stats| stats.dropped) > 0 {
            break;
        }
        assert!(n < 1_000, "nothing was dropped");
        for sender in &senders {
            sender.handle.publish(Topic::Bids, Bytes::from(n.to_be_bytes().to_vec())).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn publishing_an_invalid_message_fails_at_once() {
    let c = node(1, coordinator()).await;
    let error = c.handle.publish(Topic::Announcements, Bytes::from(vec![0; 65_537])).unwrap_err();
    assert!(matches!(error, Error::TooLarge { size: 65_537, limit: 65_536 }), "{error}");
    let silent = node(2, Options { gossip: false, ..coordinator() }).await;
    let error = silent.handle.publish(Topic::Announcements, Bytes::new()).unwrap_err();
    assert!(matches!(error, Error::Setup(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_reach_only_their_audience() {
    let mut a = node(1, Options { members: [1, 2].map(id).into(), ..coordinator() }).await;
    let mut b =
        node(2, Options { members: [1, 2].map(id).into(), persistent: addresses(&[&a]), ..coordinator() }).await;
    let mut w = node(20, worker(&[&a, &b])).await;
    let mut v = node(21, worker(&[&a, &b])).await;
    for peer in [&w, &v] {
        eventually("the worker is connected to both coordinators", || {
            count(peer, Topic::Announcements, |stats| stats.mesh_peers) == 2
        })
        .await;
    }
    eventually("all peers are subscribed", || count(&a, Topic::Announcements, |stats| stats.mesh_peers) == 3).await;

    let few = Audience::Chosen(vec![w.id()]);
    a.handle.publish_to(Topic::Announcements, few, Bytes::from_static(b"few")).unwrap();
    say(&a, Topic::Announcements, b"all");
    assert_eq!(hear(&mut w, Topic::Announcements).await.body, "few");
    assert_eq!(hear(&mut w, Topic::Announcements).await.body, "all");
    assert_eq!(hear(&mut v, Topic::Announcements).await.body, "all", "the worker got a message for another one");

    w.handle.publish_to(Topic::Bids, Audience::One(b.id()), Bytes::from_static(b"for b")).unwrap();
    w.handle.publish_to(Topic::Bids, Audience::One(id(99)), Bytes::from_static(b"for one far away")).unwrap();
    assert_eq!(hear(&mut b, Topic::Bids).await.body, "for b");
    assert_eq!(hear(&mut b, Topic::Bids).await.body, "for one far away");
    assert_eq!(
        hear(&mut a, Topic::Bids).await.body,
        "for one far away",
        "the coordinator got a message for another one"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_subscribes_to_the_topic_of_chosen_workers_hears_nothing_there() {
    use libp2p::futures::StreamExt as _;
    use libp2p::gossipsub::{Behaviour, Config, Event, MessageAuthenticity};
    use libp2p::swarm::SwarmEvent;

    let a = node(1, Options { listen: vec![QUIC.to_owned()], ..coordinator() }).await;
    let mut w = node(20, worker(&[&a])).await;
    let mut spy = libp2p::SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_quic()
        .with_behaviour(|key| -> Behaviour {
            Behaviour::new(MessageAuthenticity::Signed(key.clone()), Config::default()).unwrap()
        })
        .unwrap()
        .build();
    let topics = crate::gossip::Topics::new("test");
    spy.behaviour_mut().subscribe(topics.of(Topic::Announcements)).unwrap();
    spy.behaviour_mut().subscribe(&topics.chosen()).unwrap();
    spy.dial(addresses(&[&a])[0].parse::<libp2p::Multiaddr>().unwrap()).unwrap();
    let first_heard = async {
        loop {
            if let SwarmEvent::Behaviour(Event::Message { message, .. }) = spy.select_next_some().await {
                return message.data;
            }
        }
    };
    let announce = async {
        eventually("both are subscribed", || count(&a, Topic::Announcements, |stats| stats.mesh_peers) == 2).await;
        // Worker 21 is not connected, and its message must not go to everybody.
        for to in [w.id(), id(21)] {
            a.handle
                .publish_to(Topic::Announcements, Audience::Chosen(vec![to]), Bytes::from_static(b"private"))
                .unwrap();
        }
        assert_eq!(hear(&mut w, Topic::Announcements).await.body, "private");
        say(&a, Topic::Announcements, b"public");
    };
    assert_eq!(tokio::join!(first_heard, announce).0, b"public");
}

#[tokio::test]
async fn one_message_reaches_the_chosen_workers_and_none_that_was_chosen_before() {
    let a = node(1, coordinator()).await;
    let mut workers = [node(20, worker(&[&a])).await, node(21, worker(&[&a])).await, node(22, worker(&[&a])).await];
    eventually("all are subscribed", || count(&a, Topic::Announcements, |stats| stats.mesh_peers) == 3).await;
    for (body, chosen) in [("first", [0, 1]), ("second", [1, 2]), ("third", [0, 2])] {
        let audience = Audience::Chosen(chosen.map(|n| workers[n].id()).into());
        a.handle.publish_to(Topic::Announcements, audience, body.into()).unwrap();
        for n in chosen {
            assert_eq!(hear(&mut workers[n], Topic::Announcements).await.body, body);
        }
    }
    assert_eq!(count(&a, Topic::Announcements, |stats| stats.messages_out), 3);
}
