//! Discovery of peers that were not configured.

use libp2p::futures::StreamExt as _;
use libp2p::{Multiaddr, mdns};

use super::super::Footprint;
use super::super::behaviour::BehaviourEvent;
use super::super::handle::Parts;
use super::super::identity::to_libp2p;
use super::*;

/// Multicast is not available on every machine, so the test injects the mDNS event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_found_by_mdns_are_dialled() {
    let b = node(2, coordinator()).await;
    let parts = Parts::build(&identity(1), &coordinator(), Footprint::Own, None);
    let mut a = parts.unwrap().event_loop;
    let mut find = |peer, address: &str| {
        let address: Multiaddr = address.parse().unwrap();
        a.on_behaviour(BehaviourEvent::Mdns(mdns::Event::Discovered(vec![(to_libp2p(peer), address)])));
        a.shared.addresses(peer).len()
    };
    assert_eq!(find(id(3), "/ip4/127.0.0.1/udp/9"), 0, "the address cannot be dialled");
    assert_eq!(find(b.id(), &addresses(&[&b])[0]), 1);
    let connected = async {
        while !a.shared.is_connected(b.id()) {
            let event = a.swarm.select_next_some().await;
            a.on_event(event);
        }
    };
    tokio::time::timeout(PATIENCE, connected).await.expect("the peer is dialled");
    b.connected_to(id(1)).await;
}
