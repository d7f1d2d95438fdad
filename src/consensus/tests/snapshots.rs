//! Snapshots: taking them, purging the log, and installing them on a follower that fell behind.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::NodeId;
use openraft::RaftLogReader as _;

use crate::Options;
use crate::messages::{SnapshotChunk, SnapshotEnd};
use crate::snapshot::streaming::CHUNK;
use crate::testing::cluster::{Cluster, LIMIT, has, steady, submission, submission_of, wait_until};

fn snapshot_files(cluster: &Cluster, id: NodeId) -> Vec<String> {
    let dir = cluster.dir(id).join("files/snapshots");
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

fn newest_snapshot(cluster: &Cluster, id: NodeId) -> PathBuf {
    let names = snapshot_files(cluster, id).into_iter().filter(|name| name.ends_with(".snapshot"));
    cluster.dir(id).join("files/snapshots").join(names.max().unwrap())
}

fn flip_a_bit(file: &Path, place: impl Fn(usize) -> usize) {
    let mut bytes = std::fs::read(file).unwrap();
    let place = place(bytes.len());
    bytes[place] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_behind_the_log_installs_a_snapshot() {
    let mut cluster = Cluster::with(3, Options { snapshot_every: 50, keep_entries: 10, ..steady() }).await;
    let (leader, _) = cluster.leader().await;
    let late = cluster.follower().await;
    cluster.kill(late).await;

    let client = cluster.client(leader);
    for n in 0..300 {
        client.submit(submission_of(n, 2_000), LIMIT).await.unwrap().1.unwrap();
    }
    wait_until("the log is purged", || client.status().purged > 200).await;
    wait_until("only the newest snapshots are kept", || {
        let files = snapshot_files(&cluster, leader);
        files.len() <= 2 && files.iter().all(|name| name.ends_with(".snapshot"))
    })
    .await;

    cluster.start(late).await.unwrap();
    cluster.converge().await;
    let status = cluster.client(late).status();
    assert!(status.snapshot > 0 && status.purged > 0, "{status:?}");
    assert!(cluster.client(late).read(|state| (0..300).all(|n| has(state, n))));
    assert!(snapshot_files(&cluster, late).iter().all(|name| name.ends_with(".snapshot")));

    // The node can restart from the installed snapshot.
    cluster.kill(late).await;
    cluster.start(late).await.unwrap();
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_snapshot_is_enough_in_spite_of_a_cut_link_and_many_writes() {
    let (snapshot_every, snapshot_every_bytes, snapshot_bytes_per_sec) = (40, 32 << 20, 4 * CHUNK as u64);
    let paced = Options { snapshot_every, snapshot_every_bytes, snapshot_bytes_per_sec, keep_entries: 0, ..steady() };
    let mut cluster = Cluster::with(3, paced).await;
    let (leader, _) = cluster.leader().await;
    let late = cluster.follower().await;
    cluster.kill(late).await;
    let client = cluster.client(leader);
    let write = async |from: u64, to: u64, size: usize| {
        for n in from..to {
            client.submit(submission_of(n, size), LIMIT).await.unwrap().1.unwrap();
        }
    };
    write(0, 45, 100 << 10).await;
    let is_due = || {
        let status = client.status();
        status.last_log - status.snapshot >= snapshot_every
    };
    wait_until("no other snapshot is due, and the log begins after the newest", || {
        let status = client.status();
        !is_due() && status.purged == status.snapshot
    })
    .await;
    let chunks = std::fs::metadata(newest_snapshot(&cluster, leader)).unwrap().len().div_ceil(CHUNK as u64);

    let begun = clock::instant();
    cluster.start(late).await.unwrap();
    wait_until("half of the snapshot is transferred", || cluster.hub.carried::<SnapshotChunk>() > 6).await;
    assert!(begun.elapsed() > Duration::from_millis(1_400), "six chunks at four per second took too little time");
    cluster.hub.isolate([late]);
    write(45, 95, 16).await;
    cluster.hub.heal();
    write(95, 145, 16).await;
    cluster.converge().await;
    assert_eq!(cluster.hub.carried::<SnapshotEnd>(), 1, "the follower needed a second snapshot");
    // The checksum at the end is a chunk of its own.
    let carried = cluster.hub.carried::<SnapshotChunk>();
    assert!(carried <= chunks + 1, "{carried} chunks were sent for {chunks}: some were repeated");
    wait_until("the delayed snapshot is taken", || !is_due()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_follower_does_not_prevent_purging_of_the_log() {
    let short = Options { snapshot_every: 2, snapshot_every_bytes: 1 << 20, ..steady() };
    let cluster = Cluster::with(3, short).await;
    let ((leader, term), slow) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.client(leader);
    cluster.converge().await;
    // With one job in each request, replicating all of them would exceed the time limit of this test.
    cluster.hub.slow(slow, LIMIT / 7);
    for n in 0..12 {
        client.submit(submission_of(n, 900 << 10), LIMIT).await.unwrap().1.unwrap();
    }
    wait_until("a short log", || client.context.log.stored_bytes() < 4 << 20).await;

    cluster.hub.heal();
    cluster.converge().await;
    assert!(cluster.client(slow).read(|state| (0..12).all(|n| has(state, n))));
    assert!(cluster.hub.carried::<SnapshotEnd>() > 0, "the follower got no snapshot");
    assert_eq!(cluster.leader().await, (leader, term), "the leader changed");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_trigger_a_snapshot_too() {
    let cluster = Cluster::with(1, Options { snapshot_every_bytes: 1 << 20, ..steady() }).await;
    let client = cluster.client(cluster.ids[0]);
    for n in 0..8 {
        client.submit(submission_of(n, 200 << 10), LIMIT).await.unwrap().1.unwrap();
    }
    wait_until("a snapshot", || client.status().snapshot > 0).await;
    cluster.shutdown().await;
}

/// The leader's snapshot is damaged at `place`, a member needs it, and nobody writes.
async fn a_late_member_gets_a_new_snapshot(place: impl Fn(usize) -> usize) {
    let mut cluster = Cluster::with(3, Options { snapshot_every: 50, keep_entries: 0, ..steady() }).await;
    let (leader, _) = cluster.leader().await;
    let late = cluster.follower().await;
    cluster.kill(late).await;
    let client = cluster.client(leader);
    for n in 0..120 {
        client.submit(submission_of(n, 5_000), LIMIT).await.unwrap().1.unwrap();
    }
    wait_until("no other snapshot is due, and the log begins after the newest", || {
        let status = client.status();
        status.last_log - status.snapshot < 50 && status.purged == status.snapshot
    })
    .await;
    let newest = newest_snapshot(&cluster, leader);
    flip_a_bit(&newest, place);

    cluster.start(late).await.unwrap();
    cluster.converge().await;
    assert!(cluster.client(late).read(|state| (0..120).all(|n| has(state, n))));
    assert!(newest.with_extension("damaged").exists(), "the damaged snapshot must be kept for inspection");
    assert!(client.context.failure.borrow().is_none());
    wait_until("the leader reports no damaged snapshot any more", || client.context.snapshots.problem().is_none())
        .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_with_a_damaged_body_is_replaced() {
    a_late_member_gets_a_new_snapshot(|length| length / 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_with_a_damaged_header_is_replaced() {
    a_late_member_gets_a_new_snapshot(|_| 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_from_an_older_snapshot_if_the_newest_is_damaged() {
    let mut cluster = Cluster::with(1, Options { snapshot_every: 20, keep_entries: 10_000, ..steady() }).await;
    let id = cluster.ids[0];
    for n in 0..100 {
        cluster.client(id).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    wait_until("two snapshots", || snapshot_files(&cluster, id).len() == 2).await;
    let hash = cluster.client(id).read(|state| (state.applied(), state.hash()));
    cluster.kill(id).await;

    flip_a_bit(&newest_snapshot(&cluster, id), |length| length / 2);
    cluster.start(id).await.unwrap();
    let client = cluster.client(id);
    client.wait_linearizable(LIMIT).await.unwrap();
    assert!(client.read(|state| (0..100).all(|n| has(state, n)) && state.applied() >= hash.0));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_entries_are_not_kept_behind_a_snapshot() {
    let cluster = Cluster::with(1, Options { snapshot_every_bytes: 1 << 20, ..steady() }).await;
    let client = cluster.client(cluster.ids[0]);
    for n in 0..40 {
        client.submit(submission_of(n, 200 << 10), LIMIT).await.unwrap().1.unwrap();
    }
    let log = client.context.log.clone();
    wait_until("a short log", || client.status().purged > 0 && log.stored_bytes() < 5 << 20).await;

    // Later entries are never returned in place of purged ones. For a replication that reads too late, an error would
    // stop Raft.
    let purged = client.status().purged;
    let mut reader = log.clone();
    reader.entries_from(purged, purged + 2).unwrap_err();
    assert!(reader.limited_get_log_entries(purged, purged + 2).await.unwrap().is_empty());
    let (index, _) = client.submit(submission(99), LIMIT).await.unwrap();
    let entries = reader.limited_get_log_entries(index, index + 1).await.unwrap();
    assert_eq!(entries[0].log_id.index, index);
    cluster.shutdown().await;
}
