//! Time until a node explains why a job waits, while the market is busy.
//!
//! The jobs that are asked about are of a type that no worker runs, so an answer names every worker
//! and what it lacks. Meanwhile other jobs are announced and run at the usual rate.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_submission::json_format;

use super::cluster::{Cluster, submission};
use super::histogram::{Histogram, Summary};
use super::raw_http::Connection;
use super::{EndToEndArgs, MarketArgs, e2e, open_loop};

/// A type that no worker runs.
const KIND: &str = "bench";

/// Deadline of the jobs, so that they end even if the bench fails.
const GONE_AFTER_MS: u64 = 600_000;

/// Time limit for submitting them.
const FILL_SECS: u64 = 300;

/// Pause between two requests: in practice people send them, one at a time.
const ASK_EVERY: Duration = Duration::from_millis(50);

pub(super) async fn measure(args: &MarketArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Summary> {
    if args.waiting == 0 {
        return Ok(Histogram::new().summary());
    }
    let ids = fill(args.waiting, cluster, tasks).await.context("submit jobs that wait")?;
    let duration = Duration::from_secs(args.duration_secs);
    let load = open_loop::submit(cluster, &args.kind, args.jobs_per_sec, duration);
    let (_, took) = tokio::join!(load, ask(&ids, cluster, clock::instant() + duration));
    Ok(took?.summary())
}

/// Submits jobs that no worker will run.
async fn fill(jobs: u32, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Vec<String>> {
    let load = EndToEndArgs::of(jobs, KIND, FILL_SECS);
    let mut job = submission(KIND, b"");
    job["deadline"] = json_format::time(clock::now().after_ms(GONE_AFTER_MS)).into();
    let limit = clock::instant() + Duration::from_secs(FILL_SECS);
    Ok(e2e::submit_all(&load, &job, cluster, tasks, limit).await?.0)
}

/// Asks the nodes in turn, each time about the next job.
async fn ask(ids: &[String], cluster: &Cluster, until: Instant) -> anyhow::Result<Histogram> {
    let readers = cluster.nodes().iter().map(|node| cluster.connection(node));
    let mut readers: Vec<Connection> = readers.collect::<anyhow::Result<_>>()?;
    let mut took = Histogram::new();
    for (turn, id) in ids.iter().cycle().enumerate() {
        if clock::instant() >= until {
            break;
        }
        let reader = turn % readers.len();
        let asked = clock::instant();
        readers[reader]
            .read(&format!("/jobs/{id}/explain"))
            .await
            .map_err(|why| anyhow!("request the explanation of {id}: {why}"))?;
        took.add(asked.elapsed());
        tokio::time::sleep(ASK_EVERY).await;
    }
    Ok(took)
}
