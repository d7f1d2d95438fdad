//! Workers are killed or paused, alone or together with the leader, and come back.

use std::fs;
use std::time::Duration;

use ciro_base::clock;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::{Ticket, answer};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// The longest time until a silent worker is noticed, also when the leader dies with it.
const NOTICED: Duration = secs(5);

/// The longest time from the answer to a cancellation until the job's process is gone. The leader looks for cancelled
/// jobs every 200 ms, and needs an answer of a majority and one message to the worker, none of which waits for a disk.
/// That must take at most two seconds. A process that ignores SIGTERM is killed after two more.
const STOPPED: Duration = secs(4);

/// Submits a job whose first execution takes `first` seconds and whose later ones are short. Returns it with the id of
/// its worker.
async fn running_job(cluster: &Cluster, node: usize, first: f64) -> (Ticket, String) {
    let ticket = cluster.client.submit(node, &cluster.client.mark(first)).await;
    let job = cluster.client.in_state(node, &ticket.id, "running", secs(10)).await;
    (ticket, job["worker_id"].as_str().expect("a running job has a worker").to_owned())
}

/// Submits a job whose first execution takes longer than the test. Returns it with the number of its worker.
async fn long_job(cluster: &Cluster, node: usize) -> (Ticket, usize) {
    let (ticket, worker) = running_job(cluster, node, 50.0).await;
    (ticket, cluster.worker_by_id(&worker))
}

/// Waits until the worker's last heartbeat, as `node` received it, reports so many running jobs.
async fn until_running_jobs(cluster: &Cluster, node: usize, worker: &str, jobs: u64) {
    until(secs(10), &format!("{worker} reports {jobs} running jobs"), async || {
        let health = cluster.client.get(node, &format!("/workers/{worker}/health")).await?.body;
        (health["heartbeat"]["jobs_running"].as_u64()? == jobs).then_some(())
    })
    .await;
}

async fn until_reassigned(cluster: &Cluster, node: usize, ticket: &Ticket, limit: Duration) {
    let start = clock::instant();
    until(limit, "the job is taken from the dead worker", async || {
        let job = cluster.client.get(node, &format!("/jobs/{}", ticket.id)).await?.body;
        (job["attempt"] != 1 || job["state"] == "pending").then_some(())
    })
    .await;
    println!("the job moved on after {:?}", start.elapsed());
    let job: Value = cluster.client.ended(node, &ticket.id, secs(20)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(2)), "{job}");
    assert_eq!(cluster.executions(&ticket.name), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_job_of_a_killed_worker_is_reassigned_within_five_seconds() {
    let mut cluster = Cluster::start(3, 2).await;
    let (ticket, worker) = long_job(&cluster, 0).await;
    cluster.kill_worker(worker);
    until_reassigned(&cluster, 0, &ticket, NOTICED).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_job_of_a_killed_worker_is_reassigned_within_five_seconds"]
async fn a_job_is_reassigned_when_worker_and_leader_die_together() {
    let mut cluster = Cluster::start(3, 2).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (ticket, worker) = long_job(&cluster, follower).await;
    cluster.kill_worker(worker);
    cluster.kill(leader);
    until_reassigned(&cluster, follower, &ticket, NOTICED).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_job_of_a_killed_worker_is_reassigned_within_five_seconds"]
async fn a_job_that_its_worker_has_forgotten_is_reassigned_before_the_lease_ends() {
    let mut cluster = Cluster::start(3, 1).await;
    for remembers in [true, false] {
        let (ticket, id) = running_job(&cluster, 0, 50.0).await;
        // By then the heartbeat has extended the lease to a minute.
        until_running_jobs(&cluster, 0, &id, 1).await;
        let worker = cluster.worker_by_id(&id);
        cluster.kill_worker(worker);
        if !remembers {
            fs::remove_dir_all(cluster.workers[worker].dir.join("data/work")).unwrap();
        }
        // The worker is back before it is missed. If it still knows the job, it reports a failure. Otherwise its
        // heartbeats show that it does not run the job.
        cluster.launch_worker(worker);
        until_reassigned(&cluster, 0, &ticket, secs(20)).await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_cancelled_job_is_stopped_on_its_worker"]
async fn a_draining_worker_finishes_its_job_and_gets_no_others() {
    let mut cluster = Cluster::start(3, 2).await;
    let follower = cluster.follower().await;
    let (running, drained) = running_job(&cluster, follower, 4.0).await;
    let order = async |worker: &str, verb: &str, state: &str| {
        let path = format!("/workers/{worker}/{verb}");
        let reported = until(secs(30), &format!("{path} has a definite answer"), async || {
            let reported = answer(cluster.client.request(follower, Method::POST, &path)).await;
            reported.filter(|reported| reported.status != 503)
        })
        .await;
        assert_eq!((reported.status, &reported.body["state"]), (200, &json!(state)), "{reported:?}");
    };
    let run_on = async |seconds: f64| {
        let ticket = cluster.client.submit(follower, &cluster.client.mark(seconds)).await;
        cluster.client.ended(follower, &ticket.id, secs(20)).await["worker_id"].clone()
    };
    order(&drained, "drain", "draining").await;
    let other = run_on(0.1).await;
    assert_ne!(other, drained.as_str());
    for _ in 0..5 {
        assert_eq!(run_on(0.1).await, other);
    }
    let job = cluster.client.ended(follower, &running.id, secs(20)).await;
    let reported = (&job["state"], &job["attempt"], &job["worker_id"]);
    assert_eq!(reported, (&json!("completed"), &json!(1), &json!(drained)), "{job}");

    order(&drained, "resume", "online").await;
    order(other.as_str().unwrap(), "drain", "draining").await;
    assert_eq!(run_on(0.1).await, drained.as_str());
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_worker_delivers_its_stored_result() {
    let mut cluster = Cluster::start(3, 1).await;
    let ticket = cluster.client.submit(0, &cluster.client.mark(3.0)).await;
    cluster.client.in_state(0, &ticket.id, "running", secs(10)).await;
    // No node can accept the result, and then the worker is killed.
    for node in 0..3 {
        cluster.pause(node);
    }
    let outbox = cluster.workers[0].dir.join("data/outbox/reports.log");
    let finished = async || fs::metadata(&outbox).is_ok_and(|file| file.len() > 0).then_some(());
    until(secs(30), "the worker has stored the result", finished).await;
    cluster.kill_worker(0);
    cluster.launch_worker(0);
    for node in 0..3 {
        cluster.resume(node);
    }
    cluster.all_ready().await;
    let job = cluster.client.ended(0, &ticket.id, secs(30)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(1)), "{job}");
    assert_eq!(cluster.executions(&ticket.name), 1, "the job was executed again instead of delivering its result");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_job_is_stopped_on_its_worker() {
    let mut cluster = Cluster::start(3, 1).await;
    let follower = cluster.follower().await;
    let (ticket, worker) = running_job(&cluster, follower, 50.0).await;
    until_running_jobs(&cluster, follower, &worker, 1).await;
    // A worker reports a job before its process is started.
    until(secs(10), "the job's process runs", async || cluster.runs_job(&ticket.id).then_some(())).await;
    let answer = cluster.client.cancel(follower, &ticket.id).await;
    let accepted = clock::instant();
    assert!(answer.status < 300, "{answer:?}");
    cluster.client.expect_end(&ticket.id, "cancelled");
    until(STOPPED, "the job's process is gone", async || (!cluster.runs_job(&ticket.id)).then_some(())).await;
    println!("the process was gone {:?} after its job was cancelled", accepted.elapsed());
    until_running_jobs(&cluster, follower, &worker, 0).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_paused_beyond_its_lease_changes_nothing_when_resumed() {
    let mut cluster = Cluster::start(3, 2).await;
    let (ticket, paused_worker) = running_job(&cluster, 0, 8.0).await;
    until_running_jobs(&cluster, 0, &paused_worker, 1).await;
    // Only the worker is paused. The job's process continues and ends meanwhile.
    let number = cluster.worker_by_id(&paused_worker);
    cluster.pause_worker(number);
    let job = cluster.client.ended(0, &ticket.id, secs(20)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&json!("completed"), &json!(2)), "{job}");
    assert_ne!(job["worker_id"], paused_worker.as_str(), "{job}");
    until(secs(20), "the paused worker's process has ended, too", async || {
        (!cluster.runs_job(&ticket.id)).then_some(())
    })
    .await;
    cluster.resume_worker(number);
    until_running_jobs(&cluster, 0, &paused_worker, 0).await;
    cluster.workers_online(2).await;
    let result = cluster.client.result(0, &ticket.id).await;
    assert_eq!((&result["attempt"], &result["worker_id"]), (&json!(2), &job["worker_id"]), "{result}");
    assert_eq!(cluster.executions(&ticket.name), 2);
    cluster.finish().await;
}
