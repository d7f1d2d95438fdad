//! A client that uploads and reads files during the faults, and the faults that hit their copies.
//!
//! No fault takes the last intact copy of a file. So no acknowledged file may ever be unknown, lost or wrong.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio_util::sync::CancellationToken;

use crate::files::{BLOCK, damage, get, name, put_as, random};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::secs;

const FILES_MAX: usize = 30;
const PAUSE: Duration = Duration::from_millis(300);

/// Returns the names of the acknowledged files.
pub async fn client(client: Client, nodes: usize, seed: u64, stop: CancellationToken) -> Vec<String> {
    let (mut rng, mut acknowledged) = (StdRng::seed_from_u64(seed), Vec::<String>::new());
    while !stop.is_cancelled() {
        let node = rng.random_range(0..nodes);
        match acknowledged.choose(&mut rng).filter(|_| acknowledged.len() >= FILES_MAX || rng.random_bool(0.8)) {
            Some(file) => {
                let read = tokio::time::timeout(secs(3), get(&client, node, file)).await;
                if let Ok(Some((status, bytes))) = read {
                    assert!(matches!(status, 200 | 429 | 503), "node {node} answers {status} for the file {file}");
                    assert!(status != 200 || name(&bytes) == *file, "node {node} sends wrong bytes for {file}");
                }
            }
            None => {
                // Only a large file goes to a majority first.
                let bytes = random(if rng.random_bool(0.3) { 9 * BLOCK } else { 2 * BLOCK + 1_000 });
                let stored = tokio::time::timeout(secs(3), put_as(&client, node, &name(&bytes), &bytes)).await;
                acknowledged.extend(stored.ok().flatten().filter(|answer| answer.status == 201).map(|_| name(&bytes)));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    acknowledged
}

/// After the faults, every file is read, and every node gets an intact copy of it.
pub async fn check(cluster: &Cluster, acknowledged: &[String]) {
    assert!(!acknowledged.is_empty(), "no upload was acknowledged");
    for file in acknowledged {
        assert_eq!(name(&get(&cluster.client, 0, file).await.unwrap().1), *file);
    }
    println!("{}", cluster.cli(0, &["file", "verify"]));
}

pub fn damage_blocks(cluster: &mut Cluster, node: usize, founders: usize) {
    for copy in expendable(cluster, node, founders) {
        damage(&copy, cluster.rng.random_range(0..3) * BLOCK);
    }
}

pub fn empty(cluster: &Cluster, node: usize, founders: usize) {
    expendable(cluster, node, founders).iter().for_each(|copy| fs::remove_file(copy).unwrap());
}

/// The intact copies on a node that another founder has intact too.
fn expendable(cluster: &Cluster, node: usize, founders: usize) -> Vec<PathBuf> {
    let directory = |node: usize| cluster.nodes[node].dir.join("data/files");
    let has = |node, file: &str| fs::read(directory(node).join(file)).is_ok_and(|bytes| name(&bytes) == file);
    let names = fs::read_dir(directory(node)).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let is_expendable = |file: &String| has(node, file) && (0..founders).any(|other| other != node && has(other, file));
    names.filter(is_expendable).map(|file| directory(node).join(file)).collect()
}
