//! Durable submits. Each is answered when a majority has it on disk.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use ciro_base::tasks::Tasks;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::SubmitArgs;
use super::closed_loop::{self, Answer, LoadProfile, RequestSlot};
use super::cluster::{Cluster, Submitted, submission};
use super::cpu::CpuMeter;
use super::raw_http::Connection;
use super::report::Report;

/// A type that no worker runs, so that only the submit is measured.
const KIND: &str = "bench";

pub(super) async fn run(args: &SubmitArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    let cluster = if args.follower { followers(cluster).await? } else { cluster.clone() };
    let plan = LoadProfile {
        clients: args.clients as usize,
        warmup: Duration::from_millis(args.warmup_ms),
        duration: Duration::from_secs(args.duration_secs),
    };
    let submitter = Arc::new(Submitter::new(args, cluster.clone()));
    let meter = CpuMeter::start(&cluster).await?;
    let outcome = closed_loop::closed_loop(plan, tasks, move |turn| {
        let submitter = Arc::clone(&submitter);
        async move { submitter.submit(turn).await }
    });
    let outcome = outcome.await?;
    if outcome.requests == 0 {
        bail!("no submit was accepted: {}", outcome.stopped.or(outcome.first_failure).unwrap_or_default());
    }
    let pending = cluster.status(cluster.node(0)).await?.pending();
    let report = Report::new("submit", parameters(args)).outcome("jobs", "jobs_per_sec", &outcome);
    let report = meter.add_to(report, &cluster).await?;
    Ok(report.count("left_pending", pending).note(format!(
        "{pending} jobs are pending; those of type \"{KIND}\" remain pending, because no worker runs this type"
    )))
}

struct Submitter {
    cluster: Cluster,
    /// Separates the keys of this run from those of others.
    run: u64,
    jobs: Vec<Value>,
    batched: bool,
    /// For single jobs without TLS: a connection of each client, and the job as text.
    connections: Vec<Option<Mutex<Connection>>>,
    text: String,
}

impl Submitter {
    fn new(args: &SubmitArgs, cluster: Cluster) -> Self {
        let job = submission(KIND, &vec![b'x'; args.payload_bytes as usize]);
        let (text, batched) = (job.to_string(), args.batch.is_some());
        let jobs = vec![job; args.batch.unwrap_or(1) as usize];
        let connect = |client| cluster.connection(cluster.node(client)).ok().filter(|_| !batched).map(Mutex::new);
        let connections = (0..args.clients as usize).map(connect).collect();
        Self { cluster, run: rand::random(), jobs, batched, connections, text }
    }

    async fn submit(&self, turn: RequestSlot) -> Answer {
        let node = self.cluster.node(turn.client);
        let key = format!("bench-{:016x}-{}-{}", self.run, turn.client, turn.number);
        if let Some(connection) = &self.connections[turn.client] {
            let Err(why) = connection.lock().await.submit(&key, &self.text).await else { return Answer::Done(1) };
            // The full client repeats a submission that found no room, and so learns the reason.
            if !why.ends_with("answered 429") {
                return Answer::Failed(why);
            }
        }
        let answer = if self.batched {
            self.cluster.submit_batch(node, &key, &self.jobs).await
        } else {
            self.cluster.submit(node, &key, &self.jobs[0]).await
        };
        match answer {
            Submitted::Accepted(jobs) => Answer::Done(jobs.len() as u64),
            Submitted::Refused(why) => Answer::Failed(why),
            Submitted::Full(why) => Answer::Stop(format!(
                "the cluster accepts no more jobs until others end ({why}). Jobs of type \"{KIND}\" never end: cancel \
                 them or start a new cluster"
            )),
        }
    }
}

fn parameters(args: &SubmitArgs) -> Value {
    json!({
        "clients": args.clients,
        "duration_secs": args.duration_secs,
        "jobs_per_request": args.batch.unwrap_or(1),
        "through": if args.follower { "followers" } else { "all nodes given" },
        "payload_bytes": args.payload_bytes,
    })
}

async fn followers(cluster: &Cluster) -> anyhow::Result<Cluster> {
    let mut nodes = Vec::new();
    for node in cluster.nodes() {
        if cluster.status(node).await?.role == "follower" {
            nodes.push(node.clone());
        }
    }
    if nodes.is_empty() {
        bail!("none of the given nodes is a follower: add the other nodes with --node");
    }
    Ok(cluster.with_nodes(nodes))
}
