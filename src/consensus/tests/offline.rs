//! Changes to the stores of stopped nodes: restored backups and recoveries.

use std::time::Duration;

use ciro_domain::apply::restore::{Sinks, TERMS};
use ciro_domain::{Digest, NodeId, PeerId, State};
use ciro_storage::{OpenOptions, Store};

use crate::testing::cluster::{Cluster, LIMIT, has, open_store, options, steady, submission, wait_until};
use crate::{Error, Options, found, incarnation_after_restore, survey};

async fn open(cluster: &Cluster, id: NodeId) -> Store {
    open_store(&cluster.dir(id), id).await
}

/// The state of a small cluster, as a backup contains it.
async fn used_state() -> State {
    let cluster = Cluster::new(1).await;
    let client = cluster.client(cluster.ids[0]);
    for n in 0..30 {
        client.submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    let state = State::clone(&client.view());
    cluster.shutdown().await;
    state
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_restored_with_another_state_takes_no_part() {
    let state = used_state().await;
    let restored = |byte| state.clone().restored(&Sinks::new(), 0, Digest([byte; 32])).unwrap();
    let mut cluster = Cluster::stopped(3, options());
    let ids = cluster.ids.clone();
    for (id, state) in ids.iter().zip([1, 1, 2].map(restored)) {
        let options = OpenOptions::new().ballast_bytes(0).incarnation(incarnation_after_restore(&state));
        let store = options.open(&cluster.dir(*id), *id).unwrap();
        found(&store, *id, &cluster.options.initial_members, &state).await.unwrap();
    }
    for id in &ids {
        cluster.start(*id).await.unwrap();
    }
    cluster.client(ids[0]).submit(submission(77), LIMIT).await.unwrap().1.unwrap();
    let odd = cluster.client(ids[2]);
    assert!(odd.submit(submission(78), Duration::from_secs(2)).await.is_err());
    assert_eq!(odd.read(State::applied), restored(2).applied());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_starts_with_a_restored_state() {
    let state = used_state().await;
    let restored = state.clone().restored(&Sinks::new(), 0, Digest::default()).unwrap();
    let mut cluster = Cluster::stopped(3, options());
    for id in cluster.ids.clone() {
        let store = open(&cluster, id).await;
        found(&store, id, &cluster.options.initial_members, &restored).await.unwrap();
        let again = found(&store, id, &cluster.options.initial_members, &restored).await.unwrap_err();
        assert!(again.to_string().contains("already has data"), "{again}");
    }
    for id in cluster.ids.clone() {
        cluster.start(id).await.unwrap();
        let client = cluster.client(id);
        let begins = client.read(|state| (state.applied(), state.hash()));
        assert_eq!(begins, (restored.applied(), restored.hash()), "the nodes must begin with the restored state");
    }
    let (leader, term) = cluster.leader().await;
    assert!(term > state.applied_term() + TERMS, "the old cluster may have had this term: {term}");
    cluster.client(leader).submit(submission(77), LIMIT).await.unwrap().1.unwrap();
    cluster.converge().await;
    for id in cluster.ids.clone() {
        assert!(cluster.client(id).read(|state| (0..30).all(|n| has(state, n)) && has(state, 77)), "on {id}");
        assert_eq!(cluster.client(id).status().members.len(), 3);
    }

    // The new cluster works like any other: a node that was down catches up, and the leader can fail.
    let late = cluster.follower().await;
    cluster.kill(late).await;
    cluster.client(leader).submit(submission(78), LIMIT).await.unwrap().1.unwrap();
    cluster.start(late).await.unwrap();
    cluster.converge().await;
    cluster.kill(leader).await;
    cluster.leader().await;
    cluster.start(leader).await.unwrap();
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_outside_the_restored_members_is_refused() {
    let cluster = Cluster::stopped(1, options());
    let stranger = PeerId([9; 32]);
    let store = open(&cluster, stranger).await;
    let refused = found(&store, stranger, &cluster.options.initial_members, &State::default()).await.unwrap_err();
    assert!(refused.to_string().contains("not among the members"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_node_continues_alone_and_the_others_stop() {
    let mut cluster = Cluster::with(3, Options { snapshot_every: 20, keep_entries: 5, ..steady() }).await;
    let (leader, _) = cluster.leader().await;
    for n in 0..50 {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    cluster.converge().await;
    let survivor = cluster.follower().await;
    let others: Vec<NodeId> = cluster.ids.iter().copied().filter(|id| *id != survivor).collect();
    let term = cluster.client(survivor).status().term;
    for id in cluster.ids.clone() {
        cluster.kill(id).await;
    }

    let found = survey(open(&cluster, survivor).await, survivor).await.unwrap();
    let findings = found.findings().clone();
    assert_eq!((findings.jobs, findings.members.len(), findings.term), (50, 3, term));
    assert!(findings.committed <= findings.last && findings.jobs_uncommitted <= 50, "{findings:?}");
    let (new_term, index) = found.recover().await.unwrap();
    assert!(new_term >= term + TERMS && index == findings.last + 1);
    let again = survey(open(&cluster, survivor).await, survivor).await.err().unwrap();
    assert!(again.to_string().contains("already the only voter"), "{again}");

    cluster.start(survivor).await.unwrap();
    let (leads, leads_in) = cluster.leader().await;
    assert!(leads == survivor && leads_in > new_term);
    let client = cluster.client(survivor);
    client.submit(submission(60), LIMIT).await.unwrap().1.unwrap();
    assert!(client.read(|state| (0..50).all(|n| has(state, n)) && has(state, 60)));
    assert_eq!(client.status().members.len(), 1);

    // The two others restart. They could elect one of them, but they reach the survivor first, and stop.
    for id in &others {
        cluster.start(*id).await.unwrap();
    }
    for id in &others {
        let failed = tokio::time::timeout(LIMIT, cluster.raft(*id).failed()).await.unwrap();
        assert!(matches!(&failed, Error::LostData(why) if why.contains("was recovered")), "{failed:?}");
        cluster.kill(*id).await;
    }
    client.submit(submission(61), LIMIT).await.unwrap().1.unwrap();
    wait_until("the recovered node still leads", || client.status().leader == Some(survivor)).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_recovery_is_finished_before_the_node_starts() {
    let mut cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    for n in 0..10 {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    cluster.converge().await;
    for id in cluster.ids.clone() {
        cluster.kill(id).await;
    }

    let survivor = leader;
    let refused = async |cluster: &mut Cluster| {
        let error = cluster.start(survivor).await.unwrap_err().to_string();
        assert!(error.contains("cluster recover"), "{error}");
    };
    // Interrupted after the other members were recorded as dismissed, and before the snapshot.
    let found = survey(open(&cluster, survivor).await, survivor).await.unwrap();
    let term = found.findings().term;
    found.begin(&State::default()).await.unwrap();
    drop(found);
    refused(&mut cluster).await;

    // Interrupted after the snapshot, and before the log positions were written.
    let found = survey(open(&cluster, survivor).await, survivor).await.unwrap();
    found.recover().await.unwrap();
    let store = open(&cluster, survivor).await;
    store.tree("raft_meta").unwrap().put(b"recovering", b"").unwrap();
    store.tree("raft_meta").unwrap().delete(b"purged").unwrap();
    drop(store);
    refused(&mut cluster).await;

    let found = survey(open(&cluster, survivor).await, survivor).await.unwrap();
    let (recovered, _) = found.recover().await.unwrap();
    assert!(recovered >= term + TERMS);
    cluster.start(survivor).await.unwrap();
    cluster.client(survivor).submit(submission(60), LIMIT).await.unwrap().1.unwrap();
    assert!(cluster.client(survivor).read(|state| (0..10).all(|n| has(state, n)) && has(state, 60)));
    assert_eq!(cluster.client(survivor).status().members.len(), 1);
    cluster.shutdown().await;
}
