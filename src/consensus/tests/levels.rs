//! Builds with two feature levels in one cluster: upgrades, and downgrades where they are possible.

use std::time::Duration;

use ciro_base::caller;
use ciro_domain::access::{AccessCommand, Caller, Identity};
use ciro_domain::basics::feature_level::{ACCESS, FIRST, NEWEST};
use ciro_domain::{Applied, Command, NodeId};

use crate::Error;
use crate::feature_level::Raised;
use crate::messages::{Submit, SubmitWithCallers};
use crate::testing::cluster::{Cluster, LIMIT, has, steady, submission, wait_until};

/// Stops a node and restarts it as a build that supports levels up to `newest`.
async fn rebuilt(cluster: &mut Cluster, node: NodeId, newest: u32) {
    cluster.stop(node).await;
    cluster.options.newest_level = newest;
    cluster.start(node).await.unwrap();
}

async fn write(cluster: &Cluster, n: u64) {
    let (leader, _) = cluster.leader().await;
    for node in cluster.running() {
        let key = n * 10 + u64::from(node.0[0]);
        cluster.client(node).submit(submission(key), LIMIT).await.unwrap().1.unwrap();
        assert!(cluster.client(leader).read(|state| has(state, key)));
    }
}

/// Writes a command that only the newer level has.
async fn note(cluster: &Cluster) {
    let caller = Caller { identity: Identity::Anonymous, address: None };
    let note = Command::Access(AccessCommand::Note { action: "test".to_owned(), target: String::new() });
    let (leader, _) = cluster.leader().await;
    let noted = caller::scope(caller, cluster.client(leader).submit(note, LIMIT)).await;
    assert_eq!(noted.unwrap().1, Ok(Applied::Access));
}

fn level(cluster: &Cluster, node: NodeId) -> u32 {
    cluster.client(node).read(ciro_domain::State::level)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_two_builds_cooperate_until_the_level_is_raised() {
    let mut cluster = Cluster::with(3, steady()).await;
    let ids = cluster.ids.clone();
    let early = Command::Access(AccessCommand::Optional);
    assert!(matches!(cluster.client(ids[0]).submit(early, LIMIT).await, Err(Error::NeedsLevel(ACCESS))));
    for (step, node) in ids[..2].iter().enumerate() {
        rebuilt(&mut cluster, *node, ACCESS).await;
        write(&cluster, step as u64 + 1).await;
    }
    // One member does not support the next level, so the level is not raised, and the others can be downgraded.
    let raised = cluster.client(ids[0]).raise_level(LIMIT).await.unwrap();
    assert_eq!(raised, Raised::Behind { next: ACCESS, members: vec![(ids[2], Some(FIRST))] });
    rebuilt(&mut cluster, ids[0], FIRST).await;
    write(&cluster, 3).await;
    cluster.converge().await;
    assert_eq!(level(&cluster, ids[0]), FIRST);

    for node in [ids[0], ids[2]] {
        rebuilt(&mut cluster, node, ACCESS).await;
    }
    write(&cluster, 4).await;
    assert_eq!(
        cluster.hub.carried::<SubmitWithCallers>(),
        0,
        "a message was sent that the previous build does not know"
    );
    let raised = cluster.client(ids[1]).raise_level(LIMIT).await.unwrap();
    assert_eq!(raised, Raised::To(ACCESS));
    write(&cluster, 5).await;
    cluster.converge().await;
    let before = cluster.hub.carried::<Submit>();
    write(&cluster, 6).await;
    note(&cluster).await;
    assert_eq!(cluster.hub.carried::<Submit>(), before, "a node still forwards in the old format");
    assert!(cluster.hub.carried::<SubmitWithCallers>() >= 2);
    cluster.converge().await;
    for node in &ids {
        let (level, audited) = cluster.client(*node).read(|state| (state.level(), state.access().audited_total()));
        assert_eq!(level, ACCESS);
        assert_eq!(audited, 1, "a command of the new level is missing");
    }
    assert_eq!(cluster.client(ids[1]).raise_level(LIMIT).await.unwrap(), Raised::Newest(ACCESS));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_previous_build_refuses_to_join_after_the_level_was_raised() {
    let mut cluster = Cluster::with(3, crate::Options { newest_level: ACCESS, ..steady() }).await;
    let ids = cluster.ids.clone();
    write(&cluster, 1).await;
    assert_eq!(cluster.client(ids[0]).reach_level(ACCESS, LIMIT).await.unwrap(), ACCESS);
    write(&cluster, 2).await;
    let old = cluster.follower().await;
    cluster.stop(old).await;
    cluster.options.newest_level = FIRST;
    // The old build finds out from its own log or snapshot, at the start or during the replay.
    let refused = match cluster.start(old).await {
        Err(error) => error.to_string(),
        Ok(()) => {
            let why = tokio::time::timeout(LIMIT, cluster.raft(old).failed()).await.unwrap().to_string();
            cluster.kill(old).await;
            why
        }
    };
    assert!(refused.contains("start the newer build"), "{refused}");
    write(&cluster, 3).await;

    cluster.options.newest_level = ACCESS;
    cluster.start(old).await.unwrap();
    cluster.converge().await;
    write(&cluster, 4).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_newer_level_is_read_by_builds_that_support_it() {
    let mut cluster = Cluster::with(3, crate::Options { newest_level: ACCESS, ..steady() }).await;
    let (ids, late) = (cluster.ids.clone(), cluster.follower().await);
    assert_eq!(cluster.client(ids[0]).reach_level(ACCESS, LIMIT).await.unwrap(), ACCESS);
    cluster.converge().await;
    note(&cluster).await;
    cluster.kill(late).await;
    let (leader, _) = cluster.leader().await;
    for n in 0..50 {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    let raft = &cluster.client(leader).context.raft;
    raft.trigger().snapshot().await.unwrap();
    wait_until("a snapshot", || cluster.client(leader).status().snapshot > 50).await;
    raft.trigger().purge_log(cluster.client(leader).status().snapshot).await.unwrap();
    wait_until("a purged log", || cluster.client(leader).status().purged > 50).await;

    cluster.options.newest_level = FIRST;
    let refused = match cluster.start(late).await {
        Err(error) => error,
        Ok(()) => tokio::time::timeout(LIMIT, cluster.raft(late).failed()).await.unwrap(),
    };
    assert!(refused.to_string().contains("start the newer build"), "{refused}");
    if cluster.running().contains(&late) {
        cluster.kill(late).await;
    }

    cluster.options.newest_level = ACCESS;
    cluster.start(late).await.unwrap();
    cluster.converge().await;
    assert!(cluster.client(late).read(|state| has(state, 49) && state.access().audited_total() == 1));
    tokio::time::timeout(Duration::from_secs(60), cluster.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_takes_the_newest_level_that_all_founders_support() {
    for last in [ACCESS, NEWEST] {
        let mut cluster = Cluster::stopped(3, crate::Options { newest_level: NEWEST, ..steady() });
        let ids = cluster.ids.clone();
        for node in &ids[..2] {
            cluster.start(*node).await.unwrap();
        }
        write(&cluster, 1).await;
        let reached = cluster.client(ids[0]).reach_level(NEWEST, LIMIT).await.unwrap();
        assert_eq!(reached, FIRST, "the third founder may have an older build");

        cluster.options.newest_level = last;
        cluster.start(ids[2]).await.unwrap();
        wait_until("all nodes are at the common level", || ids.iter().all(|node| level(&cluster, *node) == last)).await;

        rebuilt(&mut cluster, ids[2], NEWEST).await;
        write(&cluster, 2).await;
        let reached = cluster.client(ids[2]).reach_level(NEWEST + 1, LIMIT).await.unwrap();
        assert_eq!(reached, last, "an upgrade leaves the level to the operator");
        cluster.shutdown().await;
    }
}
