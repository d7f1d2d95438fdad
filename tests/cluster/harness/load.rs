//! Clients that submit jobs continuously to all nodes, while a test causes faults.
//!
//! A submission that is not accepted is repeated at the next node with the same key.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::{secs, until};

/// A job that no node accepts within this time has failed.
const PATIENCE: Duration = secs(15);

/// The pause between two jobs of a client, and between two tries.
const PAUSE: Duration = Duration::from_millis(10);

pub struct Load {
    tasks: Tasks,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    accepted: Vec<Instant>,
    failed: Vec<String>,
    repeated: u64,
}

impl Load {
    pub fn start(client: &Client, clients: usize) -> Self {
        let (tasks, notes) = (Tasks::new(), Arc::new(Mutex::new(Notes::default())));
        for number in 0..clients {
            tasks.spawn("load", write(client.clone(), number, Arc::clone(&notes), tasks.clone()));
        }
        Self { tasks, notes }
    }

    /// Waits until jobs are accepted that were submitted after this call, or shortly before.
    pub async fn flows(&self) {
        let begun = clock::instant();
        until(secs(30), "writes are accepted", async || {
            let since = lock(&self.notes).accepted.iter().rev().take_while(|at| **at > begun).count();
            (since >= 20).then_some(())
        })
        .await;
    }

    /// The longest time since `begun` without an accepted job.
    pub fn gap_since(&self, begun: Instant) -> Duration {
        let notes = lock(&self.notes);
        let since = notes.accepted.iter().copied().filter(|at| *at >= begun).chain([clock::instant()]);
        let pairs = since.scan(begun, |last, at| Some(at.saturating_duration_since(std::mem::replace(last, at))));
        pairs.max().unwrap_or_default()
    }

    /// Stops the clients, and returns how many jobs were accepted.
    ///
    /// # Panics
    ///
    /// If a job was not accepted in spite of all retries.
    pub async fn stop(self) -> usize {
        self.tasks.cancel();
        assert!(self.tasks.join(PATIENCE + secs(10)).await, "a client does not stop");
        let notes = lock(&self.notes);
        println!("{} jobs accepted, {} tries repeated", notes.accepted.len(), notes.repeated);
        assert_eq!(notes.failed, Vec::<String>::new(), "requests failed for good");
        notes.accepted.len()
    }
}

/// Clients that submit jobs whose executions are counted, each to another node.
pub struct Counted {
    stopping: CancellationToken,
    clients: Vec<JoinHandle<usize>>,
}

impl Counted {
    pub fn start(cluster: &Cluster, clients: usize) -> Self {
        let stopping = CancellationToken::new();
        let write = |node| {
            let (client, stopping) = (cluster.client.clone(), stopping.clone());
            cluster.tasks.spawn("client", async move {
                let mut count = 0;
                while !stopping.is_cancelled() {
                    client.submit(node, &client.mark(0.05)).await;
                    count += 1;
                }
                count
            })
        };
        Self { clients: (0..clients).map(write).collect(), stopping }
    }

    /// Stops the clients, and returns how many jobs were accepted.
    pub async fn stop(self) -> usize {
        self.stopping.cancel();
        let mut accepted = 0;
        for client in self.clients {
            accepted += client.await.unwrap();
        }
        accepted
    }
}

fn lock(notes: &Mutex<Notes>) -> MutexGuard<'_, Notes> {
    notes.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Submits jobs until `tasks` is cancelled, and finishes the last one.
async fn write(client: Client, number: usize, notes: Arc<Mutex<Notes>>, tasks: Tasks) {
    let body = json!({"type": "noop", "payload": "aGk="});
    for job in 0u64.. {
        if tasks.token().is_cancelled() {
            return;
        }
        let (key, begun) = (format!("load-{number}-{job}"), clock::instant());
        for turn in number.. {
            let answer = client.post_within(turn % client.nodes(), "/jobs", &key, &body, secs(3)).await;
            if answer.as_ref().is_some_and(|answer| matches!(answer.status, 200 | 201)) {
                lock(&notes).accepted.push(clock::instant());
                break;
            }
            if begun.elapsed() > PATIENCE {
                lock(&notes).failed.push(format!("{key}: {answer:?}"));
                break;
            }
            lock(&notes).repeated += 1;
            tokio::time::sleep(PAUSE).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
