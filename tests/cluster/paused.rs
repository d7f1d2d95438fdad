//! The leader is paused beyond its lease and continues as if no time had passed.

use futures::future::join_all;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::secs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_leader_serves_no_stale_linearizable_read() {
    let mut cluster = Cluster::start(3, 0).await;
    let (old, follower) = (cluster.leader().await, cluster.follower().await);
    let before = cluster.client.submit(old, &cluster.client.mark(0.1)).await;
    cluster.pause(old);
    let new = cluster.leader().await;
    assert_ne!(new, old);
    let after = cluster.client.submit(follower, &cluster.client.mark(0.1)).await;
    let answer = cluster.client.cancel(follower, &before.id).await;
    assert!(answer.status < 300, "{answer:?}");
    cluster.client.expect_end(&before.id, "cancelled");

    // The requests wait in the node's socket, so it reads them first when it continues.
    let client = cluster.client.clone();
    let asked = cluster.tasks.spawn("ask", async move {
        let path = |id: &str| format!("/jobs/{id}?consistency=linearizable");
        let (new, old_job) = (path(&after.id), path(&before.id));
        join_all((0..20).map(|turn| client.get(old, if turn % 2 == 0 { &new } else { &old_job }))).await
    });
    tokio::time::sleep(secs(1)).await;
    cluster.resume(old);
    let answers = asked.await.unwrap();
    let mut served = 0;
    for (turn, answer) in answers.into_iter().enumerate() {
        let answer = answer.expect("the resumed node answers");
        match answer.status {
            503 => {}
            200 if turn % 2 == 0 => served += 1,
            200 => assert_eq!(answer.body["state"], "cancelled", "a stale linearizable read: {answer:?}"),
            _ => panic!("a stale linearizable read: {answer:?}"),
        }
    }
    println!("{served} of 10 reads of the new job were served, the others refused");
    cluster.add_worker();
    cluster.finish().await;
}

/// A known bug of other schedulers: a deposed leader continues to act.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_leader_accepts_no_result_twice() {
    let mut cluster = Cluster::start(3, 2).await;
    let (old, follower) = (cluster.leader().await, cluster.follower().await);
    let mut tickets = Vec::new();
    // The jobs are long enough that all of them are seen running, even if submissions are slow.
    for _ in 0..6 {
        tickets.push(cluster.client.submit(follower, &cluster.client.mark(5.0)).await);
    }
    for ticket in &tickets {
        cluster.client.in_state(follower, &ticket.id, "running", secs(10)).await;
    }
    cluster.pause(old);
    // The leader is paused until every job has ended.
    for ticket in &tickets {
        let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    }
    cluster.resume(old);
    // A write to the resumed node is forwarded to the new leader or refused, but never lost.
    let late = cluster.client.submit(old, &cluster.client.mark(0.1)).await;
    cluster.client.ended(follower, &late.id, secs(20)).await;
    let leader = cluster.leader().await;
    println!("node {old} was paused, and now node {leader} leads");
    for ticket in &tickets {
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    cluster.finish().await;
}
