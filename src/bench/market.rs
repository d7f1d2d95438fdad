//! Cost of the market under load: time from announcement to award, gossip, and memory of the nodes.
//!
//! All figures are the nodes' own counters, read before and after. The time to an award runs from
//! the job's first announcement, also over several rounds. Gossip is counted at the busiest
//! coordinator, with duplicates and heartbeats; the count without duplicates is shown too. At the
//! end the bench measures how soon nodes explain why a job waits ([`super::explain`]), which needs
//! many waiting jobs.

use std::time::Duration;

use anyhow::bail;
use ciro_base::tasks::Tasks;

use super::MarketArgs;
use super::closed_loop::per_sec;
use super::cluster::Cluster;
use super::cpu::CpuMeter;
use super::report::Report;
use super::scrape::{self, COPIES, DISTINCT, Scrape, growth, observed, whole};
use super::{explain, open_loop};

/// Interval between two readings of the nodes' memory.
const WATCH: Duration = Duration::from_secs(2);

const DRAIN_LIMIT: Duration = Duration::from_secs(120);

pub(super) async fn run(args: &MarketArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    open_loop::workers_online(cluster, args.workers, Duration::from_secs(args.join_secs)).await?;
    open_loop::submit(cluster, &args.kind, args.jobs_per_sec, Duration::from_millis(args.warmup_ms)).await;
    open_loop::drained(cluster, DRAIN_LIMIT).await?;

    let before = scrape::all(cluster).await?;
    let meter = CpuMeter::start(cluster).await?;
    let watch = Watch::start(cluster.clone(), tasks);
    let paced =
        open_loop::submit(cluster, &args.kind, args.jobs_per_sec, Duration::from_secs(args.duration_secs)).await;
    let after = scrape::all(cluster).await?;
    open_loop::drained(cluster, DRAIN_LIMIT).await?;
    let report = Report::new("market", open_loop::parameters(&args.kind, args.jobs_per_sec, args.duration_secs));
    let report = meter.add_to(report, cluster).await?;
    let memory = watch.stop().await?;
    let explained = explain::measure(args, cluster, tasks).await?;

    let wait = observed("ciro_award_seconds", &before, &after);
    if wait.count == 0 {
        let why = paced.first_refusal.unwrap_or_else(|| "check that a worker runs this type".to_owned());
        bail!("no job was assigned: {why}");
    }
    let busiest = |name: &str| growth(name, &before, &after).into_iter().fold(0.0, f64::max);
    let per_award = |count: f64| count / wait.count as f64;
    let sum = |name: &str| whole(growth(name, &before, &after).into_iter().sum());
    let report = report
        .rate("awards_per_sec", per_sec(wait.count, paced.elapsed))
        .latency("announce_to_award", wait)
        .latency("round", observed("ciro_auction_seconds", &before, &after))
        .latency("explain", explained)
        .count("jobs_waiting_meanwhile", args.waiting.into())
        .seconds("gossip_messages_per_award", per_award(busiest(COPIES)))
        .seconds("gossip_messages_per_award_without_copies", per_award(busiest(DISTINCT)))
        .count("bids", sum("ciro_auction_bids_total"))
        .count("awards", wait.count)
        .count("jobs", paced.ids.len() as u64)
        .count("workers", args.workers)
        .count("largest_node_mib", whole(memory))
        .count("batches_refused", paced.refused)
        .text("announce_to_award_is", "upper bound of the histogram bucket");
    Ok(match paced.first_refusal {
        Some(why) => report.note(format!("the first refused batch: {why}")),
        None => report,
    })
}

/// Watches the nodes' memory until it is stopped.
pub(super) struct Watch {
    tasks: Tasks,
    looking: tokio::task::JoinHandle<f64>,
}

impl Watch {
    pub(super) fn start(cluster: Cluster, tasks: &Tasks) -> Self {
        let tasks = tasks.child();
        let token = tasks.token().clone();
        let looking = tasks.spawn("bench memory", async move {
            let mut most = 0.0f64;
            while !token.is_cancelled() {
                // A node that does not answer is read again next time.
                let scrapes = scrape::all(&cluster).await.unwrap_or_default();
                most = scrapes.iter().map(Scrape::resident_mib).fold(most, f64::max);
                token.run_until_cancelled(tokio::time::sleep(WATCH)).await;
            }
            most
        });
        Self { tasks, looking }
    }

    /// Highest memory use of any node, in MiB.
    pub(super) async fn stop(self) -> anyhow::Result<f64> {
        self.tasks.cancel();
        Ok(self.looking.await?)
    }
}
