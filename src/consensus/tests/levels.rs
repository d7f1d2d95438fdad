//! Feature levels: the raise to the floor, members that are too old, and two builds in one cluster.

use std::time::Duration;

use ciro_domain::apply::Position;
use ciro_domain::basics::feature_level::{FLOOR, NEWEST};
use ciro_domain::{LogEntry, NodeId, State, Timestamp};

use crate::feature_level::Raised;
use crate::testing::cluster::{Cluster, LIMIT, has, open_store, steady, submission, wait_until};
use crate::{Error, Leadership, Options, found};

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

fn level(cluster: &Cluster, node: NodeId) -> u32 {
    cluster.client(node).read(State::level)
}

/// Three stopped nodes whose state is at the first level, and has job 0. Its last entry was written at `at`.
async fn old_cluster(at: Timestamp) -> Cluster {
    let cluster = Cluster::stopped(3, steady());
    let mut state = State::default();
    state.apply(Position { index: 1, term: 1 }, &LogEntry { at, commands: vec![submission(0)] });
    for node in &cluster.ids {
        let store = open_store(&cluster.dir(*node), *node).await;
        found(&store, *node, &cluster.options.initial_members, &state).await.unwrap();
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_cluster_is_raised_to_the_floor_before_anything_else_and_no_further() {
    let mut cluster = old_cluster(ciro_base::clock::now()).await;
    for node in cluster.ids.clone() {
        cluster.start(node).await.unwrap();
    }
    let (leader, _) = cluster.leader().await;
    assert_eq!(level(&cluster, leader), FLOOR, "leader duties start below the floor");
    write(&cluster, 1).await;
    cluster.converge().await;
    for node in cluster.running() {
        assert_eq!(cluster.client(node).read(|state| (state.level(), has(state, 0))), (FLOOR, true));
    }
    cluster.shutdown().await;
}

/// The leader writes nothing for a minute, because its clock is years ahead of the log.
#[tokio::test(flavor = "multi_thread")]
async fn below_the_floor_no_node_is_ready_or_leads_and_no_command_is_taken() {
    let mut cluster = old_cluster(Timestamp(1_000)).await;
    for node in cluster.ids.clone() {
        cluster.start(node).await.unwrap();
    }
    let clients = Vec::from_iter(cluster.running().into_iter().map(|node| cluster.client(node)));
    wait_until("all know a leader", || clients.iter().all(|client| client.context.has_leader())).await;
    for client in clients {
        let refused = client.submit(submission(1), Duration::from_millis(300)).await;
        assert!(matches!(refused, Err(Error::ClockInDoubt(_) | Error::Timeout)), "{refused:?}");
        assert!(client.read(State::is_below_floor) && !client.status().ready);
        assert_eq!(*client.leadership().borrow(), Leadership::Following);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_before_the_floor_is_refused_by_name_and_gets_no_entry() {
    let mut cluster = old_cluster(ciro_base::clock::now()).await;
    let ids = cluster.ids.clone();
    for node in &ids[..2] {
        cluster.start(*node).await.unwrap();
    }
    write(&cluster, 1).await;
    let (leader, _) = cluster.leader().await;
    cluster.options.newest_level = FLOOR - 1;
    cluster.start(ids[2]).await.unwrap();
    let refusal = || cluster.client(leader).status().too_old_member();
    wait_until("the leader names the member", || refusal().is_some()).await;
    let said = refusal().unwrap();
    assert!(said.contains(&ids[2].to_string()) && said.contains("install ciro-coordinator"), "{said}");
    cluster.client(leader).submit(submission(2), LIMIT).await.unwrap().1.unwrap();
    assert_eq!(cluster.client(ids[2]).status().last_log, 1, "the old member's log has grown");

    rebuilt(&mut cluster, ids[2], NEWEST).await;
    cluster.converge().await;
    assert!(cluster.client(ids[2]).read(|state| has(state, 0) && has(state, 2)));
    assert_eq!(cluster.client(leader).status().too_old_member(), None);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_two_builds_cooperate_until_the_level_is_raised() {
    let mut cluster = Cluster::with(3, Options { newest_level: FLOOR, ..steady() }).await;
    let ids = cluster.ids.clone();
    write(&cluster, 0).await;
    for (step, node) in ids[..2].iter().enumerate() {
        rebuilt(&mut cluster, *node, NEWEST).await;
        write(&cluster, step as u64 + 1).await;
    }
    // One member does not support the next level, so the level is not raised, and the others can be downgraded.
    let raised = cluster.client(ids[0]).raise_level(LIMIT).await.unwrap();
    assert_eq!(raised, Raised::Behind { next: NEWEST, members: vec![(ids[2], Some(FLOOR))] });
    rebuilt(&mut cluster, ids[0], FLOOR).await;
    write(&cluster, 3).await;

    for node in [ids[0], ids[2]] {
        rebuilt(&mut cluster, node, NEWEST).await;
    }
    write(&cluster, 4).await;
    cluster.converge().await;
    assert_eq!(level(&cluster, ids[0]), FLOOR, "an upgrade leaves the level to the operator");
    assert_eq!(cluster.client(ids[1]).raise_level(LIMIT).await.unwrap(), Raised::To(NEWEST));
    write(&cluster, 5).await;
    cluster.converge().await;
    assert!(ids.iter().all(|node| level(&cluster, *node) == NEWEST));
    assert_eq!(cluster.client(ids[1]).raise_level(LIMIT).await.unwrap(), Raised::Newest(NEWEST));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_previous_build_refuses_to_join_after_the_level_was_raised() {
    let mut cluster = Cluster::new(3).await;
    write(&cluster, 1).await;
    let old = cluster.follower().await;
    cluster.stop(old).await;
    cluster.options.newest_level = FLOOR;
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

    cluster.options.newest_level = NEWEST;
    cluster.start(old).await.unwrap();
    cluster.converge().await;
    write(&cluster, 4).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_newer_level_is_read_by_builds_that_support_it() {
    let mut cluster = Cluster::new(3).await;
    let late = cluster.follower().await;
    cluster.converge().await;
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

    cluster.options.newest_level = FLOOR;
    let refused = match cluster.start(late).await {
        Err(error) => error,
        Ok(()) => tokio::time::timeout(LIMIT, cluster.raft(late).failed()).await.unwrap(),
    };
    assert!(refused.to_string().contains("start the newer build"), "{refused}");
    if cluster.running().contains(&late) {
        cluster.kill(late).await;
    }

    cluster.options.newest_level = NEWEST;
    cluster.start(late).await.unwrap();
    cluster.converge().await;
    assert!(cluster.client(late).read(|state| has(state, 49)));
    tokio::time::timeout(Duration::from_secs(60), cluster.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_starts_at_the_newest_level_unless_a_running_founder_lacks_it() {
    for second in [FLOOR, NEWEST] {
        let mut cluster = Cluster::stopped(3, steady());
        let ids = cluster.ids.clone();
        cluster.start(ids[0]).await.unwrap();
        cluster.options.newest_level = second;
        cluster.start(ids[1]).await.unwrap();
        let (leader, _) = cluster.leader().await;
        assert_eq!(level(&cluster, leader), second);
        cluster.shutdown().await;
    }
}
