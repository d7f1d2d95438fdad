//! The transport that near members choose.

use super::*;

fn with_both() -> Options {
    Options { listen: vec![QUIC.to_owned(), TCP.to_owned()], ..coordinator() }
}

fn over(node: &Node, transport: &str) -> Vec<String> {
    node.handle.addresses().into_iter().filter(|address| address.contains(transport)).collect()
}

fn transport_to(node: &Node, peer: PeerId) -> Option<&'static str> {
    node.handle.peers().into_iter().find(|it| it.id == peer && it.connected).map(|it| it.transport)
}

/// On a busy machine a member can seem far, so it gets many starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn near_members_come_to_tcp_also_if_they_were_named_by_quic() {
    for named_by in ["/", "/udp/"] {
        let begun = clock::instant();
        loop {
            let b = node(2, with_both()).await.echo();
            let a = node(1, Options { persistent: over(&b, named_by), ..with_both() }).await;
            let knows_b = || a.handle.peers().iter().any(|it| it.agent.is_some() && it.connected);
            eventually("identified", knows_b).await;
            while a.ask(b.id(), Lane::Append, b"?").await.is_err() {
                assert!(begun.elapsed() < PATIENCE, "no answer");
            }
            if transport_to(&a, b.id()) == Some("tcp") {
                break;
            }
            assert!(begun.elapsed() < PATIENCE, "members that are named by {named_by} stay with QUIC");
        }
    }
}

/// Every host with Docker has the same private address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_found_again_although_another_peer_has_one_of_its_addresses() {
    let other = node(3, coordinator()).await;
    let b = node(2, Options { listen: vec![QUIC.to_owned()], ..coordinator() }).await.echo();
    let a = node(1, Options { listen: vec![], ..coordinator() }).await;
    let of_b = |address: &String| (b.id(), address.replace(&other.id().to_string(), &b.id().to_string()));
    a.handle.learn(&addresses(&[&other, &b]).iter().map(of_b).collect::<Vec<_>>());
    a.connected_to(b.id()).await;
    assert_eq!(a.ask(b.id(), Lane::Append, b"?").await.unwrap(), "?");
}
