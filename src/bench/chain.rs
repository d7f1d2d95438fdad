//! Cost and speed of settlement on chain.
//!
//! * Rate: the Starknet node is paused while jobs run to their end, so that the journal holds all
//!   their stages; then it resumes. The time runs from the first confirmed transaction until
//!   nothing is left to settle, by the replicated counts.
//! * Latency: single jobs, alternately not settled and registered before distribution, from
//!   submission to end by the cluster's timestamps.
//! * Throughput: the same load not settled, settled later, and settled later with a dozing Starknet
//!   node. Unlike in production, the Starknet node runs on this machine and takes most of a core.
//!   With a tenth of the time it answers as late as over a network, and the load shows what
//!   settlement costs the cluster. Each load changes the cluster, so the order of the three differs
//!   between rounds.
//!
//! All jobs have the same `max_price`, settled or not, so that the market treats them alike. The
//! Starknet node is paused, not killed, and resumes even if the bench fails.

use std::time::Duration;

use anyhow::{Context as _, bail};
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde::Deserialize;
use serde_json::{Value, json};

use super::closed_loop::per_sec;
use super::cluster::{Cluster, Submitted, submission};
use super::devnet::{Devnet, Paused};
use super::e2e;
use super::histogram::{Histogram, Summary};
use super::report::Report;
use super::{ChainArgs, EndToEndArgs};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Time limit for the nodes to be ready, and for a single job.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// Most transactions whose jobs are counted.
const PAGE: usize = 1_000;

const OFF: &str = "none";
const LATER: &str = "settle_later";
const BEFORE: &str = "register_before_distribution";

/// The fields of `GET /blockchain/status` that benches need.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    state: String,
    rpc_url: Option<String>,
    chain_id: Option<String>,
    last_error: Option<String>,
    pending_transactions: u64,
    again: u64,
    parked: u64,
    unsettled: u64,
    /// Defaults for jobs that do not say how they are settled; null without a chain.
    settlement: Value,
}

impl Status {
    fn left(&self) -> u64 {
        self.unsettled + self.again + self.pending_transactions
    }
}

/// The fields of `GET /blockchain/metrics` that benches need.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Counts {
    transactions_confirmed: u64,
    transactions_reverted: u64,
    calls: u64,
}

struct Settled {
    took: Duration,
    calls: u64,
    transactions: u64,
    jobs_per_transaction: f64,
}

pub(super) async fn run(args: &ChainArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    let devnet = Devnet::new(&args.devnet);
    devnet.wait_ready(cluster, READY_LIMIT).await?;
    let status = status(cluster).await?;
    if status.state != "connected" {
        bail!(
            "the node is not connected to a chain; its state is {}: {}",
            status.state,
            status.last_error.unwrap_or_default()
        );
    }
    all_settled(cluster, args.limit()).await?;
    let job = priced(&args.kind, &status)?;
    let settled = rate(args, &job, cluster, &devnet, tasks).await?;
    let (off, before) = latencies(args, &job, cluster).await?;
    let speeds = throughput(args, &job, cluster, &devnet, tasks).await?;
    let percent = |secs: f64| speeds.off / secs.max(f64::EPSILON) * 100.0;
    let jobs = u64::from(args.jobs) * u64::from(args.rounds);
    let speed = |secs: f64| per_sec(jobs, Duration::from_secs_f64(secs));
    Ok(Report::new("chain", parameters(args, &status))
        .rate("calls_per_sec", per_sec(settled.calls, settled.took))
        .seconds("jobs_per_transaction", settled.jobs_per_transaction)
        .seconds("calls_per_transaction", settled.calls as f64 / settled.transactions.max(1) as f64)
        .count("transactions", settled.transactions)
        .latency("submit_to_finish_registered_before", before)
        .latency("submit_to_finish_chain_off", off)
        .seconds("registration_adds_p50_ms", (before.p50_us as f64 - off.p50_us as f64) / 1000.0)
        .rate("e2e_chain_off_jobs_per_sec", speed(speeds.off))
        .rate("e2e_settle_later_jobs_per_sec", speed(speeds.later))
        .rate("e2e_settle_later_chain_dozing_jobs_per_sec", speed(speeds.dozing))
        .seconds("settle_later_percent_of_chain_off", percent(speeds.later))
        .seconds("settle_later_chain_dozing_percent_of_chain_off", percent(speeds.dozing))
        .note("the Starknet node runs on the same machine and uses some of its CPU"))
}

fn parameters(args: &ChainArgs, status: &Status) -> Value {
    json!({
        "jobs": args.jobs,
        "rounds": args.rounds,
        "latency_jobs": args.latency_jobs,
        "rpc_url": status.rpc_url,
        "chain_id": status.chain_id,
    })
}

/// The job of all loads, with the nodes' default `max_price`.
fn priced(kind: &str, status: &Status) -> anyhow::Result<Value> {
    let price = status.settlement["default_max_price"].as_str();
    let mut job = submission(kind, b"");
    job["max_price"] = json!(price.context("set blockchain.default_max_price of the nodes")?);
    Ok(job)
}

/// The same job with another settlement.
fn with_settlement(job: &Value, settlement: &str) -> Value {
    let mut job = job.clone();
    job["settlement"] = json!(settlement);
    job
}

// ---------------------------------------------------------------------- rate

async fn rate(
    args: &ChainArgs,
    job: &Value,
    cluster: &Cluster,
    devnet: &Devnet,
    tasks: &Tasks,
) -> anyhow::Result<Settled> {
    let before = counts(cluster).await?;
    let paused: Paused = devnet.pause_chain().await?;
    load(args, &with_settlement(job, LATER), cluster, tasks).await?;
    drop(paused);
    let took = settling(cluster, before.calls, args.limit()).await?;
    let after = counts(cluster).await?;
    if after.transactions_reverted > before.transactions_reverted {
        bail!("{} transactions were reverted", after.transactions_reverted - before.transactions_reverted);
    }
    let transactions = after.transactions_confirmed - before.transactions_confirmed;
    let jobs_per_transaction = jobs_per_transaction(cluster, transactions).await?;
    Ok(Settled { took, calls: after.calls - before.calls, transactions, jobs_per_transaction })
}

/// Time from the last poll without a settled call to the first poll with nothing left to settle.
async fn settling(cluster: &Cluster, calls: u64, limit: Duration) -> anyhow::Result<Duration> {
    let start = clock::instant();
    let mut began = start;
    loop {
        let asked = clock::instant();
        if counts(cluster).await?.calls <= calls {
            began = asked;
        } else if status(cluster).await?.left() == 0 {
            return Ok(began.elapsed());
        }
        if start.elapsed() > limit {
            bail!("not settled after {} s: {:?}", limit.as_secs(), status(cluster).await?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Average over the newest `transactions`.
async fn jobs_per_transaction(cluster: &Cluster, transactions: u64) -> anyhow::Result<f64> {
    #[derive(Deserialize)]
    struct Page {
        transactions: Vec<Listed>,
    }
    #[derive(Deserialize)]
    struct Listed {
        job_ids: Vec<String>,
    }
    let count = usize::try_from(transactions).unwrap_or(PAGE).clamp(1, PAGE);
    let page: Page = cluster.get(cluster.node(0), &format!("/blockchain/transactions?limit={count}")).await?;
    let jobs: usize = page.transactions.iter().map(|transaction| transaction.job_ids.len()).sum();
    Ok(jobs as f64 / page.transactions.len().max(1) as f64)
}

// ------------------------------------------------------------------- latency

/// Latencies of jobs that are not settled, and of jobs that wait for their registration.
async fn latencies(args: &ChainArgs, job: &Value, cluster: &Cluster) -> anyhow::Result<(Summary, Summary)> {
    let (mut off, mut before) = (Histogram::new(), Histogram::new());
    let run: u64 = rand::random();
    for number in 0..args.latency_jobs {
        off.add(one(cluster, &format!("bench-chain-{run:016x}-{number}-off"), &with_settlement(job, OFF)).await?);
        before.add(
            one(cluster, &format!("bench-chain-{run:016x}-{number}-before"), &with_settlement(job, BEFORE)).await?,
        );
    }
    Ok((off.summary(), before.summary()))
}

async fn one(cluster: &Cluster, key: &str, job: &Value) -> anyhow::Result<Duration> {
    let job = match cluster.submit(cluster.node(0), key, job).await {
        Submitted::Accepted(mut jobs) if jobs.len() == 1 => jobs.remove(0),
        other => bail!("submit a job: {other:?}"),
    };
    let start = clock::instant();
    loop {
        let job = cluster.job(cluster.node(0), &job.id).await?;
        match job.state.as_str() {
            "completed" => return e2e::took(&job).context("the job has no times"),
            "failed" | "cancelled" => bail!("job {} ended as {}", job.id, job.state),
            _ if start.elapsed() > READY_LIMIT => bail!("job {} has not ended", job.id),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

// ---------------------------------------------------------------- throughput

/// Seconds that all rounds took, for each phase.
#[derive(Default)]
struct Speeds {
    off: f64,
    later: f64,
    dozing: f64,
}

/// How a load is settled, and whether the Starknet node dozes meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Off,
    Later,
    Dozing,
}

/// In three rounds each phase has each position once; in six rounds each order occurs once.
fn order(round: u32) -> [Phase; 3] {
    let mut turns = match round % 3 {
        0 => [Phase::Off, Phase::Later, Phase::Dozing],
        1 => [Phase::Later, Phase::Dozing, Phase::Off],
        _ => [Phase::Dozing, Phase::Off, Phase::Later],
    };
    if round % 6 >= 3 {
        turns.reverse();
    }
    turns
}

async fn throughput(
    args: &ChainArgs,
    job: &Value,
    cluster: &Cluster,
    devnet: &Devnet,
    tasks: &Tasks,
) -> anyhow::Result<Speeds> {
    let (off, later) = (with_settlement(job, OFF), with_settlement(job, LATER));
    let mut speeds = Speeds::default();
    for turn in (0..args.rounds).flat_map(order) {
        match turn {
            Phase::Off => speeds.off += load(args, &off, cluster, tasks).await?.as_secs_f64(),
            Phase::Later => speeds.later += load(args, &later, cluster, tasks).await?.as_secs_f64(),
            Phase::Dozing => {
                let chain = devnet.pause_chain().await?;
                speeds.dozing += chain.doze_beside(load(args, &later, cluster, tasks)).await?.as_secs_f64();
            }
        }
        all_settled(cluster, args.limit()).await?;
    }
    Ok(speeds)
}

/// Time from the first submission to the last end of `args.jobs` copies of this job.
async fn load(args: &ChainArgs, job: &Value, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Duration> {
    let load = EndToEndArgs::of(args.jobs, &args.kind, args.timeout_secs);
    Ok(e2e::timed(&load, job, cluster, tasks).await?.elapsed)
}

async fn all_settled(cluster: &Cluster, limit: Duration) -> anyhow::Result<()> {
    let start = clock::instant();
    loop {
        let status = status(cluster).await?;
        if status.parked > 0 {
            bail!("{} stages of jobs are parked: see `ciro-coordinator blockchain dlq list`", status.parked);
        }
        if status.left() == 0 {
            return Ok(());
        }
        if start.elapsed() > limit {
            bail!("not settled after {} s: {status:?}", limit.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn status(cluster: &Cluster) -> anyhow::Result<Status> {
    cluster.get(cluster.node(0), "/blockchain/status").await
}

async fn counts(cluster: &Cluster) -> anyhow::Result<Counts> {
    cluster.get(cluster.node(0), "/blockchain/metrics").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_differ_only_in_their_settlement() {
        let mut status = Status::default();
        assert!(priced("noop", &status).is_err(), "without a default price, the phases are not comparable");
        status.settlement = json!({"default_max_price": "7"});
        let job = priced("noop", &status).unwrap();
        for settlement in [OFF, LATER, BEFORE] {
            let wanted = json!({"type": "noop", "payload": "", "max_price": "7", "settlement": settlement});
            assert_eq!(with_settlement(&job, settlement), wanted);
        }
    }

    #[test]
    fn every_order_comes_once_in_six_rounds() {
        let orders: std::collections::BTreeSet<_> = (0..6).map(order).collect();
        assert_eq!(orders.len(), 6);
        assert_eq!(order(6), order(0));
    }

    #[test]
    fn stages_to_repeat_count_as_unsettled() {
        let status: Status = serde_json::from_value(
            json!({"state": "connected", "unsettled": 2, "again": 3, "pending_transactions": 4}),
        )
        .unwrap();
        assert_eq!((status.left(), status.parked), (9, 0));
    }
}
