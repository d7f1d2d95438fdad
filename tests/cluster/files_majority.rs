//! Large files go to a majority first, and a worker uses its own output again.

use std::fs;
use std::time::Duration;

use rand::RngExt as _;

use crate::files::{TYPES, copy_on, damage, get, name, put, put_as, random, until_copied};
use crate::harness::cluster::Cluster;
use crate::harness::programs::run;
use crate::secs;

const LARGE: usize = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    Fill,
    Damage,
    SlowDisk,
}

/// Flips a bit in the node's copy of the file, or in what it has written of it.
fn damage_newest(cluster: &Cluster, node: usize, file: &[u8]) {
    let entries = fs::read_dir(cluster.nodes[node].dir.join("data/files")).unwrap().flatten();
    let drafts = entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|it| it == "draft"));
    let link = cluster.nodes[node].dir.join("damaged");
    // A draft may get its name at any moment, and the link keeps it.
    if drafts.chain([copy_on(cluster, node, file)]).any(|path| fs::hard_link(path, &link).is_ok()) {
        if link.metadata().unwrap().len() > 0 {
            damage(&link, 0);
        }
        fs::remove_file(link).unwrap();
    }
}

async fn term(cluster: &mut Cluster) -> u64 {
    let leader = cluster.leader().await;
    cluster.client.get(leader, "/status").await.unwrap().body["term"].as_u64().unwrap()
}

async fn faults_during_copies(rounds: usize) {
    let (mut cluster, mut acknowledged) = (Cluster::start(3, 0).await, Vec::new());
    let begun = ciro_base::clock::instant();
    assert_eq!(put(&cluster.client, 0, &random(LARGE)).await.status, 201);
    let usual = begun.elapsed();
    for round in 0..rounds {
        let (fault, victim) = ([Fault::Kill, Fault::Fill, Fault::Damage, Fault::SlowDisk][round % 4], round % 3);
        let (file, client, receiver) = (random(LARGE), cluster.client.clone(), cluster.rng.random_range(0..3));
        let (leader, before, delay) = (cluster.leader().await, term(&mut cluster).await, cluster.rng.random::<f64>());
        println!("{fault:?} of node {victim}; node {receiver} receives, node {leader} leads");
        let hit = async {
            tokio::time::sleep(usual.mul_f64(delay)).await;
            match fault {
                Fault::Kill => cluster.kill(victim),
                Fault::Fill => cluster.nodes[victim].machine.free_space(Some(400 << 20)),
                Fault::Damage => damage_newest(&cluster, victim, &file),
                Fault::SlowDisk => cluster.nodes[victim].machine.slow_disk(Duration::from_millis(300)),
            }
        };
        let (answer, ()) = tokio::join!(async { put_as(&client, receiver, &name(&file), &file).await }, hit);
        let is_stored = answer.is_some_and(|answer| answer.status == 201);
        let keeps_leader = victim != leader || matches!(fault, Fault::Fill | Fault::Damage);
        assert!(is_stored || victim == receiver || !keeps_leader, "the two other nodes are a majority");
        assert!(!keeps_leader || term(&mut cluster).await == before, "there was an election");
        cluster.heal().await;
        acknowledged.extend(is_stored.then_some(file));
    }
    for (turn, file) in acknowledged.iter().enumerate() {
        assert!(get(&cluster.client, turn % 3, &name(file)).await.unwrap().1 == *file);
    }
    println!("{}", cluster.cli(0, &["file", "verify"]));
    for (file, node) in acknowledged.iter().flat_map(|file| (0..3).map(move |node| (file, node))) {
        until_copied(&cluster, node, file).await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_is_killed_filled_damaged_and_slowed_during_a_copy() {
    faults_during_copies(12).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside each_node_is_killed_filled_damaged_and_slowed_during_a_copy"]
async fn ninety_six_faults_during_copies_lose_no_file() {
    faults_during_copies(96).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside each_node_is_killed_filled_damaged_and_slowed_during_a_copy"]
async fn the_next_stage_goes_to_the_worker_that_has_its_input_and_is_downloaded_only_if_that_is_damaged() {
    let mut cluster = Cluster::start(3, 0).await;
    (0..3).for_each(|_| _ = cluster.add_worker_with(TYPES));
    cluster.workers_online(3).await;
    let submit =
        |input: &[&str]| cluster.cli(0, &[&["job", "submit", "--type", "twice"], input].concat()).trim().to_owned();
    for worker in cluster.client.get(0, "/workers").await.unwrap().body["workers"].as_array().unwrap() {
        run(&mut cluster.local(0, &["worker", "trust", worker["id"].as_str().unwrap()]));
    }
    for is_damaged in [false, false, true] {
        let input = random(LARGE / 2);
        let (first, passed) = (submit(&[&cluster.file("input", &input)]), input.repeat(2));
        let parent = cluster.client.in_state(0, &first, "completed", secs(60)).await;
        let directory = &cluster.workers[cluster.worker_by_id(parent["worker_id"].as_str().unwrap())].dir;
        if is_damaged {
            damage(&directory.join("data/outputs").join(name(&passed)), LARGE - 1);
        }
        let second = submit(&["--input-of", &first]);
        let child = cluster.client.in_state(0, &second, "completed", secs(60)).await;
        assert_eq!((&child["worker_id"], &child["attempt"]), (&parent["worker_id"], &1.into()));
        assert!(cluster.client.output(0, &second, None).await.unwrap().1 == passed.repeat(2));
        let log = fs::read_to_string(directory.join("log")).unwrap();
        assert_eq!(
            log.lines().any(|line| line.contains("file downloaded") && line.contains(&name(&passed))),
            is_damaged
        );
    }
    cluster.finish().await;
}
