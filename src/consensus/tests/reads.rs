//! Linearizable reads, staleness, and leadership transfers.

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_mesh::Lane;

use crate::context::NodeContext;
use crate::messages::ReadIndex;
use crate::testing::cluster::{Cluster, LIMIT, has, options, submission, wait_until};
use crate::{Error, Leadership, Options, Reason, Role, linearizable_read};

async fn leased() -> Cluster {
    Cluster::with(3, Options { lease_reads: true, ..options() }).await
}

async fn lease_is_held(context: &NodeContext, wanted: bool) {
    let begun = clock::instant();
    while lease_index(context).await.is_ok() != wanted {
        assert!(begun.elapsed() < LIMIT, "wrong state of the lease: {}", !wanted);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn lease_index(context: &NodeContext) -> Result<u64, Error> {
    linearizable_read::lease_index(&context.raft, &context.options).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_retry_requests_a_new_read_index() {
    let cluster = Cluster::new(3).await;
    let (leader, follower) = (cluster.leader().await.0, cluster.follower().await);
    // Before its first entry, the leader asks for the time on the lane that loses answers below.
    cluster.client(leader).submit(submission(0), LIMIT).await.unwrap().1.unwrap();
    cluster.client(follower).wait_linearizable(LIMIT).await.unwrap();
    cluster.hub.lose_answers(Lane::Forward);
    let before = cluster.hub.lost::<ReadIndex>();
    let client = cluster.client(follower);
    let read = async { client.wait_linearizable(LIMIT).await.unwrap() };
    let write = async {
        wait_until("the leader's answer is lost", || cluster.hub.lost::<ReadIndex>() > before).await;
        let index = cluster.client(leader).submit(submission(1), LIMIT).await.unwrap().0;
        cluster.hub.heal();
        index
    };
    let (read, written) = tokio::join!(read, write);
    assert!(read >= written, "the retry used an index from before the write ({read} < {written})");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_messages_do_not_make_the_state_look_fresh() {
    let cluster = Cluster::with(3, options()).await;
    let (leader, follower) = (cluster.leader().await.0, cluster.follower().await);
    cluster.client(leader).submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    let fresh = || cluster.client(follower).status().staleness_ms.is_some_and(|ms| ms < 600);
    wait_until("the follower is up to date", || cluster.client(follower).read(|state| has(state, 1)) && fresh()).await;

    cluster.hub.isolate([follower]);
    let cut = clock::instant();
    wait_until("the follower misses its leader", || !fresh()).await;
    let missed = cluster.client(leader).submit(submission(2), LIMIT).await.unwrap().0;
    for _ in 0..3 {
        cluster.hub.repeat_append(follower).await;
        let silent = u64::try_from(cut.elapsed().as_millis()).unwrap();
        let staleness = cluster.client(follower).status().staleness_ms.unwrap();
        assert!(staleness + 300 > silent, "old messages reduced the staleness to {staleness} ms");
    }
    cluster.hub.heal();
    wait_until("the follower is up to date again", fresh).await;
    let applied = cluster.client(follower).status().applied;
    assert!(applied >= missed, "the follower reports that with only {applied} of {missed}");
    cluster.shutdown().await;
}

/// The answer for the first entry makes the leader send its commit, in a request without entries. That request never
/// arrives, and the answer for the second entry must not count for it.
#[tokio::test(flavor = "multi_thread")]
async fn answers_from_before_a_read_do_not_confirm_it() {
    let cluster = leased().await;
    let leader = cluster.leader().await.0;
    let client = cluster.client(leader);
    client.submit(submission(0), LIMIT).await.unwrap().1.unwrap();
    // At this distance, several requests are under way at once.
    cluster.hub.delay(Duration::from_millis(40));
    cluster.hub.hold_answers();
    for n in [1, 2] {
        let held = cluster.hub.held_answers();
        client.submit(submission(n), Duration::from_millis(100)).await.unwrap_err();
        wait_until("both followers have answered", || cluster.hub.held_answers() >= held + 2).await;
    }
    cluster.hub.isolate([leader]);
    let cut = clock::instant();
    lease_is_held(&client.context, false).await;

    let deliver = async {
        for answer in cluster.hub.take_held_answers() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(answer);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        lease_index(&client.context).await
    };
    let (read, leased) =
        tokio::join!(linearizable_read::read_index(&client.context.raft, Duration::from_secs(1)), deliver);
    assert!(read.is_err() && leased.is_err(), "a leader without a quorum serves reads: {read:?}, {leased:?}");
    assert!(client.context.last_quorum() < Some(cut), "old answers make its state look fresh");
    drop(client);
    cluster.hub.heal();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_reads_need_no_quorum_and_end_with_the_lease() {
    let cluster = leased().await;
    let (leader, follower) = (cluster.leader().await.0, cluster.follower().await);
    for (n, id) in [(1, leader), (2, follower)] {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
        cluster.client(id).wait_linearizable_by_lease(LIMIT).await.unwrap();
        assert!(cluster.client(id).read(|state| has(state, n)), "{id}");
    }
    let context = cluster.client(leader).context;
    lease_is_held(&context, true).await;

    cluster.hub.isolate([leader]);
    let lost = clock::instant();
    lease_is_held(&context, false).await;
    println!("the lease expired at most {:?} after the last answer", lost.elapsed());
    assert!(lost.elapsed() < context.options.lease() + Duration::from_secs(5));
    let others = cluster.ids.iter().copied().filter(|id| *id != leader);
    let leads = |id| cluster.client(id).status().role == Role::Leader;
    wait_until("another node leads", || others.clone().any(leads)).await;
    assert!(lease_index(&context).await.is_err(), "two leaders hold a lease");
    let refused = cluster.client(leader).wait_linearizable_by_lease(Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(refused, Error::NoLeader | Error::Timeout), "{refused}");
    drop(context);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_reads_are_refused_when_disabled() {
    let cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let context = cluster.client(leader).context;
    assert!(lease_index(&context).await.is_err());
    assert!(
        cluster.client(leader).wait_linearizable_by_lease(LIMIT).await.is_ok(),
        "without a lease, a quorum confirms the read"
    );
    drop(context);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_does_not_report_itself_as_leader() {
    let cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    cluster.hub.isolate([leader]);
    wait_until("the old leader reports itself as a candidate", || {
        cluster.client(leader).summary().role == Role::Candidate
    })
    .await;
    let status = cluster.client(leader).status();
    let late = u64::try_from(cluster.options.election_max.as_millis()).unwrap();
    assert_eq!(status.leader, None);
    assert!(status.staleness_ms.is_some_and(|ms| ms >= late), "{status:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_of_a_leader_without_a_quorum_reports_its_state_as_old() {
    let cluster = Cluster::with(5, options()).await;
    let (leader, follower) = (cluster.leader().await.0, cluster.follower().await);
    cluster.hub.split([leader, follower]);
    let cut = clock::instant();
    let others: Vec<_> = cluster.ids.iter().copied().filter(|id| ![leader, follower].contains(id)).collect();
    let leads = |id: &&NodeId| *cluster.client(**id).leadership().borrow() != Leadership::Following;
    wait_until("the others elect a leader", || others.iter().any(|id| leads(&id))).await;
    let elected = *others.iter().find(leads).unwrap();
    let written = cluster.client(elected).submit(submission(1), LIMIT).await.unwrap().0;
    let lease = cluster.options.leader_timeout();
    // The old leader sends heartbeats during its lease, and then still looks for a quorum now and then.
    while cut.elapsed() < lease * 4 {
        let least = cut.elapsed().saturating_sub(lease + cluster.options.heartbeat);
        let status = cluster.client(follower).status();
        let staleness = status.staleness_ms.map(Duration::from_millis);
        assert!(
            status.applied < written && staleness.is_none_or(|staleness| staleness >= least),
            "after {least:?}: {status:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.hub.heal();
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_a_silent_member() {
    let mut cluster = Cluster::new(3).await;
    let (leader, term) = cluster.leader().await;
    let dead = cluster.follower().await;
    cluster.kill(dead).await;
    let refused = cluster.client(leader).transfer_leadership(Some(dead), LIMIT).await;
    // For a second after its death it may count as alive.
    if let Err(refused) = refused {
        assert!(matches!(refused, Error::Behind { node, .. } if node == dead), "{refused}");
        assert_eq!(cluster.leader().await, (leader, term), "the leader changed");
    }
    let (leader, term) = cluster.leader().await;
    let refused = cluster.client(leader).transfer_leadership(Some(dead), LIMIT).await.unwrap_err();
    assert!(matches!(refused, Error::Behind { node, .. } if node == dead), "{refused}");
    assert_eq!(cluster.leader().await, (leader, term), "the leader changed");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_a_member_that_is_behind() {
    let cluster = Cluster::new(3).await;
    let (leader, term) = cluster.leader().await;
    let behind = cluster.follower().await;
    cluster.hub.isolate([behind]);
    for n in 0..300 {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    let refused = cluster.client(leader).transfer_leadership(Some(behind), LIMIT).await.unwrap_err();
    assert!(matches!(refused, Error::Behind { node, entries } if node == behind && entries > 256), "{refused}");
    assert_eq!(cluster.leader().await, (leader, term), "the leader changed");

    let moved = cluster.client(leader).transfer_leadership(None, LIMIT).await.unwrap();
    assert!(moved != leader && moved != behind, "to {moved}");
    let handed = cluster.client(leader).handed_over().unwrap();
    assert_eq!((handed.to, handed.reason), (moved, Reason::Asked));
    cluster.hub.heal();
    cluster.converge().await;
    cluster.shutdown().await;
}
