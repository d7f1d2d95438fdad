//! Network links between nodes and workers are cut, while all processes run.

use std::time::Duration;

use ciro_base::clock;
use rand::RngExt as _;
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::harness::client::Mark;
use crate::harness::cluster::{Cluster, ELECTION, LONG_ELECTION_TIMEOUTS};
use crate::harness::links::Party::{Node, Worker};
use crate::{secs, until};

/// A cluster in which cut links can cause an election, but a busy machine does not.
async fn with_long_election_timeouts(workers: usize) -> Cluster {
    let settings = LONG_ELECTION_TIMEOUTS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Cluster::start_with_links_and_spares(3, 0, workers, settings.to_vec()).await
}

async fn term(cluster: &Cluster, node: usize) -> u64 {
    let answer = cluster.client.get(node, "/status").await.expect("the node answers");
    answer.body["term"].as_u64().expect("a term")
}

/// A known bug of other schedulers: a deposed leader continues to act.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnected_leader_is_replaced_and_no_job_is_restarted() {
    let mut cluster = Cluster::start_with_links(3, 2).await;
    let old = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|node| *node != old).collect();
    let mut tickets = Vec::new();
    for _ in 0..6 {
        tickets.push(cluster.client.submit(old, &cluster.client.mark(6.0)).await);
    }
    for ticket in &tickets {
        cluster.client.in_state(old, &ticket.id, "running", secs(10)).await;
    }
    others.iter().for_each(|other| cluster.cut(Node(old), Node(*other)));
    until(ELECTION, "the others elect one of them", async || {
        let status = cluster.client.get(others[0], "/status").await?.body;
        let leader = status["leader_id"].as_str()?;
        others.iter().any(|other| cluster.nodes[*other].id == leader).then_some(())
    })
    .await;
    let refused = cluster.client.try_submit(old, &cluster.client.mark(0.1)).await.expect("the node answers");
    assert_eq!(refused.status, 503, "a write was accepted without a majority: {refused:?}");
    let path = format!("/jobs/{}?consistency=linearizable", tickets[0].id);
    let refused = cluster.client.get(old, &path).await.expect("the node answers");
    assert_eq!(refused.status, 503, "a linearizable read was served without a majority: {refused:?}");
    // The workers can still reach all three nodes. The old leader must not disturb them.
    let late = cluster.client.mark(0.1);
    let late = cluster.client.submit(others[0], &late).await;
    cluster.client.ended(others[0], &late.id, secs(20)).await;
    for ticket in &tickets {
        let job = cluster.client.ended(others[0], &ticket.id, secs(20)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
        assert_eq!(cluster.executions(&ticket.name), 1, "{ticket:?}");
    }
    cluster.mend();
    until(secs(20), "the old leader follows", async || {
        let status = cluster.client.get(old, "/status").await?.body;
        (status["role"] == "follower").then_some(())
    })
    .await;
    // The refused write is repeated with its key, and must become one job.
    let again = Mark { name: "job-00006".to_owned(), ..cluster.client.mark(0.1) };
    cluster.client.submit(old, &again).await;
    cluster.finish().await;
}

/// A bug of another system, consul #5928: one partly disconnected node makes members flap for everyone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_disconnected_leader_is_replaced_and_no_job_is_restarted"]
async fn one_cut_link_to_the_leader_causes_no_election() {
    let mut cluster = with_long_election_timeouts(2).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let third = 3 - leader - follower;
    let before = term(&cluster, leader).await;
    cluster.cut(Node(leader), Node(follower));
    // By then the follower has tried to start an election.
    until(secs(20), "the follower says how old its state is", async || {
        let answer = cluster.client.get(follower, "/status").await?;
        (answer.header("X-Ciro-Staleness-Ms").parse::<u64>().ok()? > 6_000).then_some(())
    })
    .await;
    for turn in 0..20 {
        let node = if turn % 2 == 0 { leader } else { third };
        let ticket = cluster.client.submit(node, &cluster.client.mark(0.1)).await;
        cluster.client.ended(node, &ticket.id, secs(20)).await;
    }
    assert_eq!(term(&cluster, leader).await, before, "an election although a majority heard the leader");
    cluster.mend();
    let caught_up = cluster.client.submit(leader, &cluster.client.mark(0.1)).await;
    cluster.client.in_state(follower, &caught_up.id, "completed", secs(20)).await;
    assert_eq!(term(&cluster, follower).await, before, "an election when the link was mended");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_disconnected_worker_continues_its_job_if_no_other_took_it"]
async fn a_worker_without_a_link_to_the_leader_uses_other_nodes() {
    let mut cluster = with_long_election_timeouts(1).await;
    let leader = cluster.leader().await;
    // One job runs when the link is cut, the others are submitted later.
    let running = cluster.client.submit(leader, &cluster.client.mark(5.0)).await;
    cluster.client.in_state(leader, &running.id, "running", secs(10)).await;
    cluster.cut(Node(leader), Worker(0));
    let mut tickets = vec![running];
    for _ in 0..5 {
        tickets.push(cluster.client.submit(leader, &cluster.client.mark(0.1)).await);
    }
    for ticket in &tickets {
        let job = cluster.client.ended(leader, &ticket.id, secs(40)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    }
    assert_eq!(cluster.leader().await, leader, "the leader changed");
    cluster.finish().await;
}

/// No other worker could have continued the job, so a short network failure must not cost hours of work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnected_worker_continues_its_job_if_no_other_took_it() {
    let mut cluster = Cluster::start_with_links(3, 1).await;
    let node = cluster.follower().await;
    let ticket = cluster.client.submit(node, &cluster.client.mark(25.0)).await;
    let job = cluster.client.in_state(node, &ticket.id, "running", secs(10)).await;
    let worker = job["worker_id"].as_str().expect("a running job has a worker").to_owned();
    // An award starts with a short lease. The worker's first heartbeat extends it to the full length.
    until(secs(15), "the job has a full lease", async || {
        let job = cluster.client.get(node, &format!("/jobs/{}", ticket.id)).await?.body;
        let at = |field: &str| OffsetDateTime::parse(job[field].as_str()?, &Rfc3339).ok();
        (at("lease_until")? - at("assigned_at")? > secs(50)).then_some(())
    })
    .await;
    for node in 0..3 {
        cluster.cut(Node(node), Worker(0));
    }
    let start = clock::instant();
    cluster.client.in_state(node, &ticket.id, "pending", secs(10)).await;
    println!("the job was offered to others after {:?}", start.elapsed());
    tokio::time::sleep(secs(8).saturating_sub(start.elapsed())).await;
    cluster.mend();
    cluster.client.in_state(node, &ticket.id, "running", secs(15)).await;
    let job = cluster.client.ended(node, &ticket.id, secs(40)).await;
    assert_eq!(
        (&job["state"], &job["attempt"], &job["failures"]),
        (&json!("completed"), &json!(1), &json!(0)),
        "{job}"
    );
    assert_eq!(cluster.executions(&ticket.name), 1);
    let health = cluster.client.get(node, &format!("/workers/{worker}/health")).await.expect("the node answers").body;
    let reputation = &health["reputation"];
    assert!(
        reputation["lost"] == 0 && reputation["score"].as_u64() >= Some(500),
        "the worker lost reputation: {health}"
    );
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_disconnected_leader_is_replaced_and_no_job_is_restarted"]
async fn no_job_is_lost_while_links_are_cut_and_mended() {
    let mut cluster = Cluster::start_with_links(3, 3).await;
    let clients: Vec<_> = (0..3)
        .map(|node| {
            let client = cluster.client.clone();
            cluster.tasks.spawn("client", async move {
                for _ in 0..40 {
                    client.submit(node, &client.mark(0.05)).await;
                }
            })
        })
        .collect();
    let parties: Vec<_> = (0..3).map(Node).chain((0..3).map(Worker)).collect();
    let mut cuts = 0;
    while clients.iter().any(|client| !client.is_finished()) {
        for _ in 0..cluster.rng.random_range(1..=3) {
            let node = Node(cluster.rng.random_range(0..3));
            let other = parties[cluster.rng.random_range(0..parties.len())];
            if node != other {
                cluster.cut(node, other);
                cuts += 1;
            }
        }
        tokio::time::sleep(Duration::from_millis(cluster.rng.random_range(100..2_500))).await;
        cluster.mend();
        tokio::time::sleep(Duration::from_millis(cluster.rng.random_range(0..1_500))).await;
    }
    println!("{cuts} cuts");
    for client in clients {
        client.await.unwrap();
    }
    cluster.finish().await;
}
