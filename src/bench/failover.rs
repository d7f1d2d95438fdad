//! Time for which the cluster refuses writes when its leader is killed.
//!
//! All surviving nodes are asked continuously to accept the same write. The time runs from just
//! before the SIGKILL to the first acceptance, as a client that knows all nodes would see it.
//! Meanwhile jobs run that take longer than the whole bench; those that a fail-over restarts are
//! counted.

use std::time::Duration;

use anyhow::{Context as _, bail};
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use futures::FutureExt as _;
use futures::future::select_all;
use serde_json::{Value, json};

use super::FailoverArgs;
use super::cluster::{Cluster, Submitted, submission};
use super::devnet::Devnet;
use super::histogram::Histogram;
use super::report::Report;
use super::writers::Writers;

/// Time limit for an election, and for a restarted node to be ready.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);

/// Pause between two attempts at the same node.
const TRY: Duration = Duration::from_millis(5);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Added to the run time of held jobs for their timeout.
const SLACK_SECS: u32 = 300;

pub(super) async fn run(args: &FailoverArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    let devnet = Devnet::new(&args.devnet);
    let held = hold(args, cluster).await?;
    let mut bench = Rounds { cluster, devnet, run: rand::random(), took: Histogram::new() };
    let writers = (args.load > 0).then(|| Writers::start(cluster, args.load as usize, tasks));
    let result = bench.run(args.rounds).await;
    let noticed = match writers {
        Some(writers) => Some(writers.stop().await),
        None => None,
    };
    let restarted = restarted(&held, cluster).await;
    for id in &held {
        cluster.cancel(id).await;
    }
    result?;
    let restarted = restarted?;
    let report = Report::new("failover", parameters(args))
        .latency("first_write_accepted", bench.took.summary())
        .count("rounds", bench.took.count())
        .count("running_jobs", held.len() as u64)
        .count("running_jobs_restarted", restarted.len() as u64)
        .text("measured_from", "just before SIGKILL of the leader");
    let report = match &noticed {
        Some(load) => load.notes(report.count("writes_meanwhile", load.accepted).count("writes_failed", load.failed)),
        None => report,
    };
    Ok(match restarted.first() {
        Some(why) => report.note(format!("first restarted job: {why}")),
        None => report,
    })
}

struct Rounds<'a> {
    cluster: &'a Cluster,
    devnet: Devnet,
    run: u64,
    took: Histogram,
}

impl Rounds<'_> {
    async fn run(&mut self, rounds: u32) -> anyhow::Result<()> {
        for round in 1..=rounds {
            self.round(round).await.with_context(|| format!("round {round}"))?;
        }
        Ok(())
    }

    async fn round(&mut self, round: u32) -> anyhow::Result<()> {
        let (leader, others) = self.devnet.until_ready(self.cluster, RECOVERY_LIMIT).await?;
        let others = self.cluster.with_nodes(others.into_iter().map(|member| member.api).collect());
        let key = format!("bench-failover-{:016x}-{round}", self.run);
        let began = clock::instant();
        leader.kill()?;
        let id = first_acceptance(&others, &key).await?;
        self.took.add(began.elapsed());
        others.cancel(&id).await;
        self.devnet.restart(&leader).await
    }
}

/// Asks all nodes at once; returns the id of the job that was accepted first.
async fn first_acceptance(nodes: &Cluster, key: &str) -> anyhow::Result<String> {
    let asking = nodes.nodes().iter().map(|node| ask_until_accepted(nodes, node, key).boxed());
    match tokio::time::timeout(RECOVERY_LIMIT, select_all(asking)).await {
        Ok((id, ..)) => Ok(id),
        Err(_) => bail!("no write was accepted for {} s", RECOVERY_LIMIT.as_secs()),
    }
}

async fn ask_until_accepted(nodes: &Cluster, node: &str, key: &str) -> String {
    let job = submission("bench", b"fail-over");
    loop {
        if let Submitted::Accepted(mut jobs) = nodes.submit(node, key, &job).await {
            return jobs.pop().unwrap_or_default().id;
        }
        tokio::time::sleep(TRY).await;
    }
}

/// Submits the jobs that run through all rounds, and waits until they run.
async fn hold(args: &FailoverArgs, cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let run: u64 = rand::random();
    let mut job = submission(&args.hold_type, args.hold_secs.to_string().as_bytes());
    job["timeout_secs"] = json!(args.hold_secs + SLACK_SECS);
    let mut held = Vec::new();
    for number in 0..args.hold_jobs {
        match cluster.submit(cluster.node(0), &format!("bench-hold-{run:016x}-{number}"), &job).await {
            Submitted::Accepted(jobs) => held.extend(jobs.into_iter().map(|job| job.id)),
            Submitted::Full(why) | Submitted::Refused(why) => {
                bail!("submit a job that runs during the measurement: {why}")
            }
        }
    }
    let deadline = clock::instant() + RECOVERY_LIMIT;
    for id in &held {
        while cluster.job(cluster.node(0), id).await?.state != "running" {
            if clock::instant() > deadline {
                bail!("job {id} does not run: check that a worker for type {:?} has free slots", args.hold_type);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(held)
}

/// Describes the jobs that are not running in their first attempt any more.
async fn restarted(held: &[String], cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut restarted = Vec::new();
    for id in held {
        let job = cluster.job(cluster.node(0), id).await?;
        if job.attempt != 1 || job.state != "running" {
            restarted.push(format!("job {id} is {} in attempt {}", job.state, job.attempt));
        }
    }
    Ok(restarted)
}

fn parameters(args: &FailoverArgs) -> Value {
    json!({ "rounds": args.rounds, "load_clients": args.load, "running_jobs": args.hold_jobs, "running_type": args.hold_type })
}
