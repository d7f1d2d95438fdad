//! Stored files while disks are damaged, voters change, and nodes and workers are killed.

use std::fs;
use std::time::Duration;

use rand::RngExt as _;
use serde_json::json;

use crate::files::{SHORT_GRACE, TYPES, copy_on, get, job_on, name, put, put_as, random, until_copied, until_health};
use crate::harness::cluster::Cluster;
use crate::harness::links::Links;
use crate::harness::links::Party::{Node, Worker};
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_and_damaged_copies_are_repaired_and_a_lost_file_can_be_uploaded_again() {
    let mut cluster = Cluster::start(3, 0).await;
    let file = random(1_000_000);
    cluster.kill(2);
    cluster.leader().await;
    assert_eq!(put(&cluster.client, 0, &file).await.status, 201);
    assert!(copy_on(&cluster, 0, &file).exists() && copy_on(&cluster, 1, &file).exists());
    cluster.restart(2).await;
    until_copied(&cluster, 2, &file).await;

    fs::write(copy_on(&cluster, 1, &file), [&file[..600_000], &[0; 400_000]].concat()).unwrap();
    assert!(get(&cluster.client, 1, &name(&file)).await.unwrap().1 == file);
    until_copied(&cluster, 1, &file).await;

    (0..3).for_each(|node| fs::remove_file(copy_on(&cluster, node, &file)).unwrap());
    assert_eq!(get(&cluster.client, 0, &name(&file)).await.unwrap().0, 410);
    until_health(&cluster, 0, "degraded", "1 file is lost").await;
    cluster.add_worker_with(TYPES);
    let made = cluster.client.accepted(0, "lost", &job_on(&file)).await;
    let job = cluster.client.ended(0, made.body["id"].as_str().unwrap(), secs(60)).await;
    assert_eq!(job["error"]["code"], "input_not_found", "{job}");
    assert_eq!(put(&cluster.client, 2, &file).await.status, 201);
    until_health(&cluster, 0, "healthy", "1 file,").await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_is_replaced_only_when_its_successor_has_the_files() {
    let mut cluster = Cluster::start_with_spares(1, 1, 0).await;
    let file = random(3_000_000);
    assert_eq!(put(&cluster.client, 0, &file).await.status, 201);
    // Enough for the log, but not for files.
    cluster.nodes[1].machine.free_space(Some(400 << 20));
    let invitation = cluster.invite(0, &[]);
    cluster.join(1, &invitation);
    until_health(&cluster, 1, "degraded", "has to copy 1 file,").await;
    assert!(get(&cluster.client, 1, &name(&file)).await.unwrap().1 == file);
    assert_eq!(cluster.client.get(0, "/cluster").await.unwrap().body["voters"], json!([cluster.nodes[0].id]));

    cluster.nodes[1].machine.free_space(None);
    cluster.voters(0, &[0, 1]).await;
    assert!(copy_on(&cluster, 1, &file).exists());
    cluster.cli(1, &["cluster", "remove", "--force", &cluster.nodes[0].id]);
    cluster.retire(0).await;
    assert!(get(&cluster.client, 1, &name(&file)).await.unwrap().1 == file);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside acknowledged_files_and_outputs_survive_kills"]
async fn a_job_runs_again_if_its_worker_goes_before_the_output_is_copied() {
    let mut cluster =
        Cluster::start_far_apart(Links::with_round_trips(&[0, 1, 2].map(|node| (Worker(0), Node(node), 400)))).await;
    let types = "[jobs.zeros]\ncommand = ['head', '-c', '20000000', '/dev/zero']\n";
    cluster.add_worker_with(types);
    let made = cluster.client.accepted(0, "zeros", &json!({"type": "zeros", "payload": ""})).await;
    let id = made.body["id"].as_str().unwrap();
    until(secs(60), "the output is being copied", async || {
        let explained = cluster.client.get(0, &format!("/jobs/{id}/explain")).await?.body;
        explained["detail"].as_str()?.contains("is being copied").then_some(())
    })
    .await;
    cluster.kill_worker(0);
    cluster.add_worker_with(types);
    assert_eq!(cluster.client.in_state(0, id, "completed", secs(90)).await["attempt"], 2);
    assert!(cluster.client.output(0, id, None).await.unwrap().1 == vec![0; 20_000_000]);
    cluster.finish().await;
}

/// Uploads and runs jobs, and kills the leader, the receiving node or the worker at a random moment of each.
async fn kills(rounds: usize) {
    let mut cluster = Cluster::start_with(3, 0, &[SHORT_GRACE]).await;
    cluster.add_worker_with(TYPES);
    let (mut acknowledged, mut jobs) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let (file, client, leader) = (random(2_000_000), cluster.client.clone(), cluster.leader().await);
        let (receiver, delay) =
            (cluster.rng.random_range(0..3), Duration::from_millis(cluster.rng.random_range(0..1_200)));
        let work = async {
            put_as(&client, receiver, &name(&file), &file).await.filter(|answer| answer.status == 201)?;
            let mut job = job_on(&file);
            job["retry"] = json!({"max_attempts": 100, "initial_delay_ms": 0});
            Some(
                client
                    .post(receiver, "/jobs", &format!("job-{round}"), &job)
                    .await
                    .filter(|answer| answer.status == 201),
            )
        };
        let kill = async {
            tokio::time::sleep(delay).await;
            match round % 3 {
                0 => cluster.kill(leader),
                1 => cluster.kill(receiver),
                _ => cluster.kill_worker(0),
            }
        };
        if let (Some(job), ()) = tokio::join!(work, kill) {
            jobs.extend(job.map(|job| (job.body["id"].as_str().unwrap().to_owned(), name(&file.repeat(2)))));
            acknowledged.push(name(&file));
        }
        cluster.heal().await;
    }
    for (id, _) in &jobs {
        cluster.client.in_state(0, id, "completed", secs(180)).await;
    }
    cluster.kill_worker(0);
    println!("{} uploads and {} jobs of {rounds} were acknowledged", acknowledged.len(), jobs.len());
    assert!(!jobs.is_empty());
    for (turn, file) in acknowledged.iter().enumerate() {
        assert_eq!(&name(&get(&cluster.client, turn % 3, file).await.unwrap().1), file);
    }
    for (id, output) in &jobs {
        assert_eq!(&name(&cluster.client.output(0, id, None).await.unwrap().1), output);
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_files_and_outputs_survive_kills() {
    kills(9).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside acknowledged_files_and_outputs_survive_kills"]
async fn acknowledged_files_and_outputs_survive_a_hundred_kills() {
    kills(100).await;
}
