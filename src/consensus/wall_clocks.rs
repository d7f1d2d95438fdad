//! Asks the other voters for their time.
//!
//! [`super::trackers::clocks`] keeps the answers, and derives the time for the log from them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::{NodeId, Timestamp};
use ciro_mesh::Lane;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use super::context::NodeContext;
use super::messages::{self, ClockRequest};

/// Interval of requests to the other voters.
const ASK_INTERVAL: Duration = if cfg!(test) { Duration::from_millis(200) } else { Duration::from_secs(10) };

/// Time limit for a member's answer.
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// Asks the other voters for the time, as long as this node runs.
pub(super) async fn watch(context: Arc<NodeContext>) {
    let mut reported = false;
    loop {
        let all = ask_all(&context).await;
        let is_recovered = context.recovered.load(Ordering::Acquire);
        let trouble = context.wall_clocks.problem().or_else(|| log_problem(&context).filter(|_| is_recovered));
        match &trouble {
            Some(trouble) if !reported => tracing::warn!("{trouble}"),
            None if reported => tracing::info!("the clocks agree again"),
            _ => {}
        }
        reported = trouble.is_some();
        sleep(if all && is_recovered { ASK_INTERVAL } else { ASK_INTERVAL / 10 }).await;
    }
}

/// Describes how the log's clock differs from the members' time, if it does.
pub(super) fn log_problem(context: &NodeContext) -> Option<String> {
    context.time().hold.map(|hold| hold.to_string()).or_else(|| context.real_time().problem())
}

/// Whether this node may stamp log entries. If nothing has confirmed its clock, it asks the other voters first. False
/// if none answers: then no entry could be committed either.
pub(super) async fn confirm(context: &NodeContext) -> bool {
    if context.time().is_confirmed {
        return true;
    }
    let ask = async |voter| (voter, ask(context, voter).await);
    let mut answers: FuturesUnordered<_> = other_voters(context).into_iter().map(ask).collect();
    if answers.is_empty() {
        context.wall_clocks.known().accept_alone();
        return true;
    }
    while let Some((voter, answer)) = answers.next().await {
        if answer.is_some() {
            context.wall_clocks.known().record(voter, answer);
            return context.time().is_confirmed;
        }
    }
    false
}

fn other_voters(context: &NodeContext) -> BTreeSet<NodeId> {
    context.metrics().membership_config.membership().voter_ids().filter(|voter| *voter != context.node).collect()
}

/// False if a voter did not answer.
async fn ask_all(context: &NodeContext) -> bool {
    let voters = other_voters(context);
    let said = join_all(voters.iter().map(async |voter| (*voter, ask(context, *voter).await))).await;
    let all = said.iter().all(|(_, said)| said.is_some());
    let mut known = context.wall_clocks.known();
    known.retain(&voters);
    for (voter, said) in said {
        known.record(voter, said);
    }
    all
}

/// Does not use [`super::link::Link`]: see [`super::divergence`].
async fn ask(context: &NodeContext, voter: NodeId) -> Option<(Timestamp, Instant)> {
    let question = messages::request(&ClockRequest {}).ok()?;
    let answer = context.transport.request(voter, Lane::Forward, question, ASK_LIMIT).await.ok()?;
    let time = messages::read_answer::<ClockRequest>(&answer).ok()?;
    Some((time, clock::instant()))
}
