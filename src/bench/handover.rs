//! Time for which writes wait during a planned hand-over of leadership.
//!
//! Clients write continuously through all nodes. In each round the leader is told to hand over; the
//! gap is the longest time around it in which no client got an acceptance. The usual gap, measured
//! just before, shows how much of it is due to the disk and the load.

use std::time::Duration;

use anyhow::{Context as _, bail};
use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::json;

use super::HandoverArgs;
use super::cluster::Cluster;
use super::histogram::Histogram;
use super::report::Report;
use super::writers::Writers;

/// Time after a hand-over that still counts for the gap, and length of the measurement before it.
const AFTER: Duration = Duration::from_millis(400);

pub(super) async fn run(args: &HandoverArgs, cluster: &Cluster, tasks: &Tasks) -> anyhow::Result<Report> {
    let writers = Writers::start(cluster, args.clients as usize, tasks);
    let rounds = rounds(args.rounds, cluster, &writers).await;
    let noticed = writers.stop().await;
    let (gaps, moves, usual) = rounds?;
    let parameters = json!({ "rounds": args.rounds, "clients": args.clients });
    let report = Report::new("handover", parameters)
        .latency("write_gap", gaps.summary())
        .latency("usual_gap", usual.summary())
        .latency("hand_over", moves.summary())
        .count("rounds", gaps.count())
        .latency("write", noticed.latency)
        .count("writes", noticed.accepted)
        .count("tries_repeated", noticed.repeated)
        .count("writes_failed", noticed.failed);
    Ok(noticed.notes(report))
}

/// The gaps, the durations of the hand-overs, and the usual gaps.
async fn rounds(
    rounds: u32,
    cluster: &Cluster,
    writers: &Writers,
) -> anyhow::Result<(Histogram, Histogram, Histogram)> {
    let (mut gaps, mut moves, mut usual) = (Histogram::new(), Histogram::new(), Histogram::new());
    for round in 1..=rounds {
        writers.flowing().await?;
        let begun = clock::instant();
        tokio::time::sleep(AFTER).await;
        usual.add(writers.gap_since(begun));

        let before = leader(cluster).await?;
        let begun = clock::instant();
        let after = cluster.hand_over(cluster.node(round as usize)).await.with_context(|| format!("round {round}"))?;
        moves.add(begun.elapsed());
        tokio::time::sleep(AFTER).await;
        gaps.add(writers.gap_since(begun));
        if before == after {
            bail!("round {round}: {before} is still the leader");
        }
    }
    Ok((gaps, moves, usual))
}

async fn leader(cluster: &Cluster) -> anyhow::Result<String> {
    let deadline = clock::instant() + Duration::from_secs(10);
    loop {
        let status: serde_json::Value = cluster.get(cluster.node(0), "/cluster").await?;
        match status["leader_id"].as_str() {
            Some(leader) => return Ok(leader.to_owned()),
            None if clock::instant() > deadline => bail!("the cluster has no leader"),
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}
