//! Benchmarks of a running cluster, from outside, as clients see it.
//!
//! Most are closed loops: each of N clients sends its next request when the last one is answered,
//! so no queue grows in the bench. Requests that are not accepted are counted and shown, never
//! retried silently. Every report names its setup: nodes, versions, how writes are made durable,
//! hardware, and the cost of `fdatasync` on this disk, because figures without these mean nothing.
//!
//! Deliberately absent: starting a cluster (`scripts/bench.sh` does).

mod args;
mod backup;
mod capacity;
mod chain;
mod clearing;
mod closed_loop;
mod cluster;
mod cpu;
mod devnet;
mod e2e;
mod environment;
mod explain;
mod failover;
mod failure_detection;
mod handover;
mod histogram;
mod hostile;
#[cfg(feature = "kafka")]
mod kafka;
mod market;
mod members;
mod nodes;
mod open_loop;
mod raw_http;
mod reads;
mod report;
mod restore;
mod rolling;
mod scrape;
mod statistics;
mod submit;
mod writers;

use std::path::PathBuf;

use clap::Subcommand;
use reqwest::header::HeaderValue;

#[cfg(feature = "kafka")]
pub use self::args::KafkaArgs;
pub use self::args::{
    BackupArgs, ChainArgs, ClearingArgs, Consistency, DevnetArgs, EndToEndArgs, FailoverArgs, GrowthArgs, HandoverArgs,
    HostileArgs, IdleArgs, MarketArgs, MembersArgs, MillionArgs, NoticeArgs, RatioArgs, ReadsArgs, RestoreArgs,
    RollingArgs, SubmitArgs,
};
use self::cluster::Cluster;
use self::environment::Setup;
use self::report::Report;
use ciro_base::tasks::Tasks;

/// Measure a running cluster: throughput, latency, fail-over.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// URL of a node; repeat the option for several nodes. The clients are distributed over them
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8080", value_delimiter = ',')]
    pub node: Vec<String>,

    /// Print one JSON document instead of a table
    #[arg(long)]
    pub json: bool,

    /// Directory in which to measure the disk's fdatasync [default: the system's temporary directory]
    ///
    /// Use a directory on the disk that the nodes write to. The measurement appends 300 small records to a temporary
    /// file and syncs each.
    #[arg(long, global = true, value_name = "DIR")]
    pub disk_dir: Option<PathBuf>,

    #[command(subcommand)]
    pub bench: Bench,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Bench {
    /// Submission: acknowledged jobs per second
    Submit(SubmitArgs),
    /// From submission to signed result: finished jobs per second
    #[command(name = "e2e")]
    EndToEnd(EndToEndArgs),
    /// Reads of one job: requests per second and latency
    Reads(ReadsArgs),
    /// Fail-over: time from SIGKILL of the leader to the first accepted write
    Failover(FailoverArgs),
    /// Planned hand-over of leadership: how long writes wait
    Handover(HandoverArgs),
    /// Rolling restart of all nodes under load: failed writes, and how long writes waited
    Rolling(RollingArgs),
    /// Growing from three nodes to five and back under load: failed writes, and how long writes waited
    Members(MembersArgs),
    /// Backups under load: latency of writes with and without a backup in progress
    Backup(BackupArgs),
    /// Scheduling at a given rate of jobs: time from announcement to award, gossip and memory
    Market(MarketArgs),
    /// A million finished jobs: memory of each node, and duration of a restart
    Million(MillionArgs),
    /// Failure detection: time from SIGKILL of a worker until it is offline, and false positives
    Notice(NoticeArgs),
    /// Effect of dishonest workers: the same load without and with them
    Hostile(HostileArgs),
    /// Assignment of several jobs at once, compared with the optimum in random rounds; needs no cluster
    Clearing(ClearingArgs),
    /// Restoring a backup of many jobs as a cluster of three nodes; needs no running cluster
    Restore(RestoreArgs),
    /// CPU time of a leader, a follower and a worker without load
    Idle(IdleArgs),
    /// Mean and standard error of a ratio that was measured in rounds; needs no cluster
    Ratio(RatioArgs),
    /// Growth of memory and disk in the samples of a long run; needs no cluster
    Growth(GrowthArgs),
    /// Settlement on chain: calls per second, added latency, and cost for the cluster
    Chain(ChainArgs),
    /// Kafka: jobs read and results written per second
    #[cfg(feature = "kafka")]
    Kafka(KafkaArgs),
}

/// Runs one bench; returns its report as text. `token`: the `Authorization` header that every request shows.
///
/// Fails if the cluster cannot be reached, or if the measurement is invalid (no request accepted, jobs that never
/// ended).
pub async fn run(args: Args, token: Option<HeaderValue>) -> anyhow::Result<String> {
    let tasks = Tasks::new();
    let cluster = Cluster::new(&args.node, token)?;
    let asked = if matches!(args.bench, Bench::Clearing(_) | Bench::Restore(_) | Bench::Ratio(_) | Bench::Growth(_)) {
        None
    } else {
        Some(&cluster)
    };
    let setup = Setup::of(asked, args.disk_dir.clone(), &tasks).await?;
    let report = measure(&args.bench, &cluster, &tasks).await;
    tasks.cancel();
    render(&report?, &setup, args.json)
}

async fn measure(bench: &Bench, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    match bench {
        Bench::Submit(args) => submit::run(args, cluster, tasks).await,
        Bench::EndToEnd(args) => e2e::run(args, cluster, tasks).await,
        Bench::Reads(args) => reads::run(args, cluster, tasks).await,
        Bench::Failover(args) => failover::run(args, cluster, tasks).await,
        Bench::Handover(args) => handover::run(args, cluster, tasks).await,
        Bench::Rolling(args) => rolling::run(args, cluster, tasks).await,
        Bench::Members(args) => members::run(args, cluster, tasks).await,
        Bench::Backup(args) => backup::run(args, cluster, tasks).await,
        Bench::Market(args) => market::run(args, cluster, tasks).await,
        Bench::Million(args) => capacity::run(args, cluster, tasks).await,
        Bench::Notice(args) => failure_detection::run(args, cluster).await,
        Bench::Hostile(args) => hostile::run(args, cluster, tasks).await,
        Bench::Clearing(args) => clearing::run(args),
        Bench::Restore(args) => restore::run(args).await,
        Bench::Idle(args) => cpu::idle(args, cluster).await,
        Bench::Ratio(args) => statistics::ratio(args),
        Bench::Growth(args) => statistics::growth(args),
        Bench::Chain(args) => chain::run(args, cluster, tasks).await,
        #[cfg(feature = "kafka")]
        Bench::Kafka(args) => kafka::run(args, cluster, tasks).await,
    }
}

fn render(report: &Report, setup: &Setup, json: bool) -> anyhow::Result<String> {
    if json {
        return Ok(format!("{}\n", serde_json::to_string_pretty(&report.json(setup)?)?));
    }
    Ok(report.table(setup))
}
