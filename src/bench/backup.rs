//! Effect of a backup on writes.
//!
//! Many jobs are submitted first, so that a backup takes some time. Clients write continuously
//! through all nodes. In each round one node sends a backup, which is discarded, and then the same
//! is measured for as long without one: the difference is the cost of the backup. The nodes take
//! turns, so the leader is included.

use std::time::Duration;

use anyhow::Context as _;
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::json;

use super::cluster::{Cluster, submission};
use super::histogram::Histogram;
use super::report::Report;
use super::writers::Writers;
use super::{BackupArgs, EndToEndArgs, e2e};

/// A type that no worker runs.
const KIND: &str = "bench";

/// Payload of the jobs that are submitted first.
const PAYLOAD: [u8; 1024] = [7; 1024];

/// Time limit for submitting them.
const FILL_SECS: u64 = 300;

/// Time limit of one backup.
const LIMIT: Duration = Duration::from_secs(300);

pub(super) async fn run(args: &BackupArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    let fill = EndToEndArgs::of(args.jobs, KIND, FILL_SECS);
    let limit = clock::instant() + Duration::from_secs(FILL_SECS);
    e2e::submit_all(&fill, &submission(KIND, &PAYLOAD), cluster, tasks, limit)
        .await
        .context("submit jobs to back up")?;

    let writers = Writers::start(cluster, args.clients as usize, tasks);
    let rounds = rounds(args.rounds, cluster, &writers).await;
    let noticed = writers.stop().await;
    let seen = rounds?;
    let parameters = json!({ "rounds": args.rounds, "clients": args.clients, "jobs": args.jobs });
    let times = noticed.marked.p99_us as f64 / noticed.latency.p99_us.max(1) as f64;
    let report = Report::new("backup", parameters)
        .latency("write_during_backup", noticed.marked)
        .latency("write_without", noticed.latency)
        .seconds("p99_times", times)
        .latency("write_gap", seen.gaps.summary())
        .latency("usual_gap", seen.usual.summary())
        .latency("backup", seen.backups.summary())
        .count("backup_bytes", seen.bytes)
        .count("writes", noticed.accepted)
        .count("tries_repeated", noticed.repeated)
        .count("writes_failed", noticed.failed);
    Ok(noticed.notes(report))
}

/// Results of all rounds.
struct Seen {
    /// The longest gap during a backup, and in as much time without one.
    gaps: Histogram,
    usual: Histogram,
    backups: Histogram,
    /// Size of the last backup.
    bytes: u64,
}

async fn rounds(rounds: u32, cluster: &Cluster, writers: &Writers) -> anyhow::Result<Seen> {
    let mut seen = Seen { gaps: Histogram::new(), usual: Histogram::new(), backups: Histogram::new(), bytes: 0 };
    for round in 0..rounds {
        writers.flowing().await?;
        writers.mark(true);
        let begun = clock::instant();
        let node = cluster.node(round as usize);
        seen.bytes = cluster.backup(node, LIMIT).await.with_context(|| format!("take a backup of {node}"))?;
        let took = begun.elapsed();
        seen.gaps.add(writers.gap_since(begun));
        seen.backups.add(took);

        writers.mark(false);
        let begun = clock::instant();
        tokio::time::sleep(took).await;
        seen.usual.add(writers.gap_since(begun));
    }
    Ok(seen)
}
