//! Nodes with different states: a node with a wrong state stops, and the others continue.

use ciro_base::clock;
use ciro_domain::LogEntry;
use ciro_domain::apply::Position;
use ciro_mesh::Lane;
use tokio::time::timeout;

use crate::divergence::{Divergence, compare};
use crate::testing::cluster::{Cluster, LIMIT, has, steady, submission, wait_until};
use crate::trackers::state_hashes::MARK_EVERY;
use crate::{Handle, Options};

/// A job that only the wrong state has.
const WRONG: u64 = 1_000_000;

/// Changes this node's state without a log entry, as a build that decides differently would.
fn falsify(client: &Handle) {
    client.context.applied.falsify(|state| {
        let position = Position { index: state.applied(), term: state.applied_term() };
        state.apply(position, &LogEntry { at: state.now(), commands: vec![submission(WRONG)] });
    });
}

/// Submits `jobs` more jobs, each in a log entry of its own.
async fn write(client: &Handle, written: &mut u64, jobs: u64) {
    for _ in 0..jobs {
        client.submit(submission(*written), LIMIT).await.unwrap().1.unwrap();
        *written += 1;
    }
}

fn is_accused(client: &Handle) -> bool {
    client.context.failure.borrow().is_some()
}

/// Writes until every node has confirmed its state, and checks that none was reported as wrong before.
async fn agree(cluster: &Cluster, written: &mut u64) {
    let (leader, _) = cluster.leader().await;
    for id in cluster.running() {
        let (client, begun) = (cluster.client(id), clock::instant());
        while compare(&client.context).await != Divergence::Right {
            assert!(begun.elapsed() < LIMIT, "{id} does not confirm its state");
            write(&cluster.client(leader), written, 1).await;
        }
        assert!(!is_accused(&client) && !client.status().states_differ, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_wrong_state_exits_and_the_others_continue() {
    let mut cluster = Cluster::new(3).await;
    let mut written = 0;
    for leads in [false, true] {
        let (leader, _) = cluster.leader().await;
        let wrong = if leads { leader } else { cluster.follower().await };
        falsify(&cluster.client(wrong));
        write(&cluster.client(leader), &mut written, MARK_EVERY).await;
        let failed = timeout(LIMIT, cluster.raft(wrong).failed()).await.unwrap().to_string();
        assert!(failed.contains("the state of this node is wrong") && failed.contains("--join"), "{failed}");
        cluster.stop(wrong).await;
        write(&cluster.client(cluster.running()[0]), &mut written, 1).await;

        // Its log was correct, and now gives the correct state.
        cluster.start(wrong).await.unwrap();
        cluster.converge().await;
        for id in cluster.running() {
            let client = cluster.client(id);
            assert!(client.read(|state| (0..written).all(|n| has(state, n)) && !has(state, WRONG)), "{id}");
            assert!(!is_accused(&client), "{id}");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_agree_are_never_accused() {
    let mut cluster = Cluster::with(3, Options { snapshot_every: 40, keep_entries: 10, ..steady() }).await;
    let mut written = 0;
    // Stops each node once, including the leader, so that it needs a snapshot afterwards.
    for away in cluster.ids.clone() {
        let missed = cluster.client(away).status().last_log;
        cluster.stop(away).await;
        let client = cluster.client(cluster.leader().await.0);
        write(&client, &mut written, 2 * MARK_EVERY).await;
        wait_until("the log is purged beyond the stopped node's entries", || client.status().purged > missed).await;
        cluster.start(away).await.unwrap();
        cluster.converge().await;
        agree(&cluster, &mut written).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_reported_after_a_snapshot_corrected_its_state() {
    let cluster = Cluster::with(3, Options { snapshot_every: 40, keep_entries: 10, ..steady() }).await;
    let ((leader, _), wrong) = (cluster.leader().await, cluster.follower().await);
    let (client, late) = (cluster.client(leader), cluster.client(wrong));
    let mut written = 0;
    write(&client, &mut written, 1).await;
    // Prevents comparisons until the snapshot is installed.
    cluster.hub.lose_answers(Lane::Forward);
    falsify(&late);
    write(&client, &mut written, MARK_EVERY).await;
    let differs = || {
        let right = client.context.applied.hashes();
        late.context.applied.hashes().iter().any(|(index, hash)| right.get(index).is_some_and(|right| right != hash))
    };
    wait_until("a mark of the wrong state", differs).await;

    cluster.hub.split([wrong]);
    let missed = late.status().last_log;
    write(&client, &mut written, 2 * MARK_EVERY).await;
    wait_until("the log is purged beyond the stopped node's entries", || client.status().purged > missed).await;
    cluster.hub.split([]);
    cluster.converge().await;
    assert!(!differs(), "the marks of the wrong state are still there");
    cluster.hub.heal();
    agree(&cluster, &mut written).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_voters_with_different_states_continue_and_report_it() {
    let mut cluster = Cluster::new(2).await;
    let ((leader, _), wrong) = (cluster.leader().await, cluster.follower().await);
    let mut written = 0;
    falsify(&cluster.client(wrong));
    write(&cluster.client(leader), &mut written, MARK_EVERY).await;
    let all_say = |cluster: &Cluster, differ| {
        cluster.running().iter().all(|id| cluster.client(*id).status().states_differ == differ)
    };
    wait_until("both report the difference", || all_say(&cluster, true)).await;
    write(&cluster.client(leader), &mut written, 1).await;
    assert!(
        [leader, wrong].iter().all(|id| !is_accused(&cluster.client(*id))),
        "with two voters, none can be reported as wrong"
    );

    cluster.kill(wrong).await;
    cluster.start(wrong).await.unwrap();
    wait_until("the nodes agree again", || all_say(&cluster, false)).await;
    agree(&cluster, &mut written).await;
    cluster.shutdown().await;
}
