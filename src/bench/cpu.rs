//! The costs of each job of a load: CPU time, log entries, auction rounds and disk syncs. Also the CPU time at rest.
//!
//! The counts depend less on the machine than the times do.

use std::time::Duration;

use anyhow::Context as _;
use ciro_base::clock;
use serde_json::json;

use super::IdleArgs;
use super::cluster::Cluster;
use super::devnet::Devnet;
use super::report::Report;
use super::scrape::{self, Scrape, growth, whole};

const NODE_CPU: &str = "process_cpu_seconds_total";
const ENTRIES: &str = "ciro_raft_applied_index";
const ROUNDS: &str = "ciro_auction_seconds_count";
const SYNCS: &str = "ciro_storage_syncs_total";

/// The unit of `/proc/stat` is a hundredth of a second.
const MICROS_PER_TICK: f64 = 10_000.0;

const READY_LIMIT: Duration = Duration::from_secs(60);

/// Readings at the begin of a load.
pub(super) struct CpuMeter {
    jobs: u64,
    /// Empty if the nodes show no metrics to this client.
    nodes: Vec<Scrape>,
    busy_ticks: Option<u64>,
}

impl CpuMeter {
    pub(super) async fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let jobs = cluster.status(cluster.node(0)).await?.jobs_submitted_total;
        let nodes = scrape::all(cluster).await.unwrap_or_default();
        let busy_ticks = std::fs::read_to_string("/proc/stat").ok().and_then(|stat| busy_ticks(&stat));
        Ok(Self { jobs, nodes, busy_ticks })
    }

    /// Adds the costs of each job that was submitted since the start. CPU time and syncs are those of the given nodes
    /// together.
    pub(super) async fn add_to(self, mut report: Report, cluster: &Cluster) -> anyhow::Result<Report> {
        let end = Self::start(cluster).await?;
        let jobs = end.jobs.saturating_sub(self.jobs).max(1) as f64;
        let per_job = |name| growth(name, &self.nodes, &end.nodes).into_iter().map(|grown| grown / jobs);
        if let Some(entries) = per_job(ENTRIES).reduce(f64::max) {
            report = report
                .ratio("entries_per_job", entries)
                .ratio("rounds_per_job", per_job(ROUNDS).sum())
                .ratio("syncs_per_job", per_job(SYNCS).sum())
                .count("nodes_cpu_us_per_job", whole(per_job(NODE_CPU).sum::<f64>() * 1e6));
        }
        if let Some((begin, end)) = self.busy_ticks.zip(end.busy_ticks) {
            let micros = end.saturating_sub(begin) as f64 * MICROS_PER_TICK;
            report = report.count("machine_cpu_us_per_job", whole(micros / jobs));
        }
        Ok(report)
    }
}

/// The time of all cores in programs, in the kernel and in interrupts.
fn busy_ticks(stat: &str) -> Option<u64> {
    let ticks = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().map(|ticks| ticks.parse().ok());
    let ticks: Vec<u64> = ticks.collect::<Option<_>>()?;
    let [user, nice, system, _idle, _waiting, interrupts, soft_interrupts, ..] = ticks[..] else { return None };
    Some(user + nice + system + interrupts + soft_interrupts)
}

/// Measures the leader, a follower and a worker of a development network without load.
pub(super) async fn idle(args: &IdleArgs, cluster: &Cluster) -> anyhow::Result<Report> {
    let devnet = Devnet::new(&args.devnet);
    let (leader, followers) = devnet.until_ready(cluster, READY_LIMIT).await?;
    let processes = [
        ("leader_percent_of_a_core", leader.pid),
        ("follower_percent_of_a_core", followers.first().and_then(|follower| follower.pid)),
        ("worker_percent_of_a_core", devnet.workers().await?.first().and_then(|worker| worker.pid)),
    ];
    let processes: Vec<_> = processes.into_iter().filter_map(|(name, pid)| Some((name, pid?))).collect();
    let read = || processes.iter().map(|(_, pid)| run_time(*pid)).collect::<anyhow::Result<Vec<_>>>();
    let (begun, before) = (clock::instant(), read()?);
    tokio::time::sleep(Duration::from_secs(args.duration_secs)).await;
    let (elapsed, after) = (begun.elapsed(), read()?);
    let mut report = Report::new("idle", json!({ "duration_secs": args.duration_secs }));
    for ((name, _), (before, after)) in processes.iter().zip(before.into_iter().zip(after)) {
        report = report.seconds(name, 100.0 * after.saturating_sub(before).div_duration_f64(elapsed));
    }
    Ok(report)
}

/// The time that the threads of a process have run, as the scheduler counts it. Metrics have only hundredths of a second.
fn run_time(pid: i32) -> anyhow::Result<Duration> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).with_context(|| format!("find process {pid}"))?;
    let nanos = |thread: std::fs::DirEntry| {
        std::fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse::<u64>().ok()
    };
    let nanos = threads.flatten().filter_map(nanos).reduce(u64::saturating_add);
    nanos.map(Duration::from_nanos).context("this kernel does not count the run times of threads")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_and_stolen_time_is_not_busy() {
        assert_eq!(busy_ticks("cpu  1 2 4 1000 2000 8 16 4000 0 0\ncpu0 1 1 1 1 1 1 1 1\n"), Some(31));
        assert_eq!(busy_ticks("cpu  1 2 4"), None);
    }
}
