//! The leader is killed at every stage of a job.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_base::clock;
use serde_json::json;

use crate::harness::client::Ticket;
use crate::harness::cluster::{Cluster, ELECTION};
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside jobs_complete_when_the_leader_dies_at_any_stage"]
async fn a_pending_job_survives_the_leader() {
    let mut cluster = Cluster::start(3, 0).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let ticket = cluster.client.submit(follower, &cluster.client.mark(0.1)).await;
    cluster.client.in_state(follower, &ticket.id, "pending", secs(5)).await;
    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);
    let answer = cluster.client.get(follower, &format!("/jobs/{}?consistency=linearizable", ticket.id)).await;
    assert_eq!(answer.expect("the follower answers").body["state"], "pending");
    cluster.add_worker();
    let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
    assert_eq!(job["attempt"], 1, "{job}");
    cluster.finish().await;
}

/// Submits a job that stays assigned: its worker is paused between its bid and the award. The leader waits that long
/// for a bid of the other worker, which was paused before.
async fn assigned_and_no_more(cluster: &mut Cluster, leader: usize, follower: usize) -> Ticket {
    for _ in 0..10 {
        let before = bids_heard(cluster, leader).await;
        cluster.pause_worker(1);
        let ticket = cluster.client.submit(follower, &cluster.client.mark(0.1)).await;
        until(secs(10), "the other worker bids", async || (bids_heard(cluster, leader).await > before).then_some(()))
            .await;
        cluster.pause_worker(0);
        let awarded = until(secs(20), "the job is awarded", async || {
            let job = cluster.client.get(follower, &format!("/jobs/{}", ticket.id)).await?.body;
            job["state"].as_str().filter(|state| *state != "pending").map(str::to_owned)
        });
        if tokio::time::timeout(secs(8), awarded).await.is_ok_and(|state| state == "assigned") {
            return ticket;
        }
        // The machine was too slow: the round ended early, or the bid was lost while both workers were paused. The job
        // runs when they continue.
        cluster.resume_worker(0);
        cluster.resume_worker(1);
        cluster.client.ended(follower, &ticket.id, secs(20)).await;
    }
    panic!("no job stays assigned")
}

async fn bids_heard(cluster: &Cluster, node: usize) -> u64 {
    let stats = cluster.client.get(node, "/network/stats").await.expect("the node answers").body;
    let topics = stats["topics"].as_array().expect("topics");
    topics.iter().filter(|topic| topic["topic"] == "bids").filter_map(|topic| topic["messages_in"].as_u64()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside jobs_complete_when_the_leader_dies_at_any_stage"]
async fn an_assigned_job_survives_the_leader() {
    let settings = [("CIRO__SCHEDULER__WINDOW_MS", "2000"), ("CIRO__SCHEDULER__OFFLINE_AFTER_MS", "30000")];
    let mut cluster = Cluster::start_with(3, 2, &settings).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let ticket = assigned_and_no_more(&mut cluster, leader, follower).await;
    cluster.kill(leader);
    assert_ne!(cluster.leader().await, leader);
    let answer = cluster.client.get(follower, &format!("/jobs/{}?consistency=linearizable", ticket.id)).await;
    assert_eq!(answer.expect("the follower answers").body["state"], "assigned");
    cluster.resume_worker(0);
    cluster.resume_worker(1);
    let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_complete_when_the_leader_dies_at_any_stage() {
    let mut cluster = Cluster::start(3, 2).await;
    let mut stages = BTreeSet::new();
    // The moments cover the announcement, the award, which comes early when all workers have bid, the run and the
    // result. The last one waits until the job runs, because on a slow machine none of the others may hit that.
    let moments = [0, 2, 5, 10, 15, 20, 30, 60, 200, 400, 420, 450].map(Some);
    for after in moments.into_iter().chain([None]) {
        let (leader, follower) = (cluster.leader().await, cluster.follower().await);
        let takes = if after.is_some() { 0.4 } else { 5.0 };
        let ticket = cluster.client.submit(follower, &cluster.client.mark(takes)).await;
        match after {
            Some(after) => tokio::time::sleep(Duration::from_millis(after)).await,
            None => drop(cluster.client.in_state(follower, &ticket.id, "running", secs(20)).await),
        }
        cluster.kill(leader);
        let seen = cluster.client.get(follower, &format!("/jobs/{}", ticket.id)).await.expect("the follower answers");
        let stage = seen.body["state"].as_str().expect("a job has a state").to_owned();
        let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
        let when = after.map_or("when it ran".to_owned(), |after| format!("{after} ms after the submission"));
        println!("leader killed {when}, job {stage}: attempt {}", job["attempt"]);
        assert_eq!(job["state"], "completed", "{job}");
        assert!(stage != "running" || job["attempt"] == 1, "leader killed {when}, a running job was restarted: {job}");
        stages.insert(stage);
        cluster.restart(leader).await;
    }
    assert!(stages.contains("running") && stages.len() > 1, "the leader died in one stage only: {stages:?}");
    cluster.finish().await;
}

/// Bugs of other systems, hatchet #552 and chronos #371: the same task runs twice after a restart or a handover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside jobs_complete_when_the_leader_dies_at_any_stage"]
async fn a_running_job_is_not_restarted_because_the_leader_died() {
    let mut cluster = Cluster::start(3, 3).await;
    let marks: Vec<_> = (0..10).map(|_| cluster.client.mark(10.0)).collect();
    let mut tickets = Vec::new();
    for (turn, mark) in marks.iter().enumerate() {
        tickets.push(cluster.client.submit(turn % 3, mark).await);
    }
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    for ticket in &tickets {
        cluster.client.in_state(follower, &ticket.id, "running", secs(10)).await;
    }
    cluster.kill(leader);
    let start = clock::instant();
    cluster.leader().await;
    println!("a new leader after {:?}", start.elapsed());
    for ticket in &tickets {
        let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    cluster.finish().await;
}

/// Like an upgrade at its fastest. A worker takes seconds to notice that a QUIC connection to a killed node is dead,
/// and could end up with connections to dead nodes only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside jobs_complete_when_the_leader_dies_at_any_stage"]
async fn running_jobs_are_not_restarted_when_leaders_are_killed_in_quick_succession() {
    let mut cluster = Cluster::start(3, 3).await;
    let marks: Vec<_> = (0..6).map(|_| cluster.client.mark(30.0)).collect();
    let mut tickets = Vec::new();
    for mark in &marks {
        tickets.push(cluster.client.submit(0, mark).await);
    }
    for ticket in &tickets {
        cluster.client.in_state(0, &ticket.id, "running", secs(10)).await;
    }
    let start = clock::instant();
    let mut kills = 0;
    while start.elapsed() < secs(20) {
        let leader = cluster.leader().await;
        cluster.kill(leader);
        cluster.leader().await;
        cluster.restart(leader).await;
        kills += 1;
    }
    println!("{kills} leaders killed in {:?}", start.elapsed());
    for ticket in &tickets {
        let job = cluster.client.ended(0, &ticket.id, secs(40)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside jobs_complete_when_the_leader_dies_at_any_stage"]
async fn an_undelivered_result_survives_the_leader() {
    let mut cluster = Cluster::start(3, 1).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let ticket = cluster.client.submit(follower, &cluster.client.mark(3.0)).await;
    cluster.client.in_state(follower, &ticket.id, "running", secs(10)).await;
    // The job ends while the leader is paused, so its result waits for a node that accepts it.
    cluster.pause(leader);
    tokio::time::sleep(Duration::from_millis(3_300)).await;
    cluster.kill(leader);
    let job = cluster.client.ended(follower, &ticket.id, secs(20)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    assert_eq!(cluster.executions(&ticket.name), 1);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idempotency_key_gives_the_same_job_across_leaders() {
    let mut cluster = Cluster::start(3, 1).await;
    let leader = cluster.leader().await;
    let mark = cluster.client.mark(0.1);
    let first = cluster.client.submit(leader, &mark).await;
    cluster.kill(leader);
    cluster.leader().await;
    for node in cluster.running() {
        let again = cluster.client.submit(node, &mark).await;
        assert_eq!(again.id, first.id, "on node {node}");
    }
    let mut other = cluster.client.mark(0.2);
    other.name.clone_from(&mark.name);
    let node = cluster.running()[0];
    let refused = cluster.client.try_submit(node, &other).await.expect("the node answers");
    assert_eq!(refused.status, 409, "the same key was accepted with another body: {refused:?}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_accepted_soon_after_the_leader_died() {
    let mut cluster = Cluster::start(3, 0).await;
    let mut taken = Vec::new();
    for _ in 0..5 {
        let (leader, follower) = (cluster.leader().await, cluster.follower().await);
        let mark = cluster.client.mark(0.1);
        cluster.kill(leader);
        let start = clock::instant();
        until(ELECTION, "a write is accepted", async || {
            let answer = cluster.client.try_submit(follower, &mark).await?;
            (answer.status == 201 || answer.status == 200).then_some(())
        })
        .await;
        taken.push(start.elapsed());
        cluster.restart(leader).await;
    }
    println!("from SIGKILL to the first accepted write: {taken:?}");
    cluster.add_worker();
    cluster.finish().await;
}
