//! Delivery of one batch of proposals to the log: on this node, or forwarded once to the leader.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use ciro_base::clock;
use ciro_base::telemetry::metrics;
use ciro_domain::Timestamp;
use ciro_mesh::Lane;
use ciro_storage as storage;
use openraft::impls::ProgressResponder;
use openraft::impls::leader_id_std::LeaderId;
use openraft::vote::RaftLeaderId;
use tokio::time::{sleep, timeout};

use super::codec::{Blob, Encoded, EncodedEntry, record};
use super::context::{NodeContext, Route};
use super::messages::{RemoteError, Submit, Submitted};
use super::proposal::PendingProposal;
use super::transport::{Failure, jitter};
use super::types::{Metrics, WriteError, Written};
use super::{Committed, Error, preamble, wall_clocks};

/// How long to wait for the answer to a forwarded batch after the leader was replaced. A dead leader never answers.
const REPLACED_LEADER_WAIT: Duration = Duration::from_millis(15);

/// The same if the leader handed over, besides the round trips: it answers once its successor has committed the pending entries.
const HANDED_OVER_LEADER_WAIT: Duration = Duration::from_millis(300);

/// The outcome of sending a batch once.
enum Outcome {
    Done(Submitted),
    /// No effect; worth a retry while there is time.
    Retry,
    /// No effect; a retry is pointless.
    Refused(Error),
    /// No effect: there is no room for the new jobs in the batch.
    Full(Error),
    /// No effect: too many commands are in flight at the leader.
    Overloaded,
    Unknown(String),
}

/// Delivers every proposal of `batch`, and retries until its outcome is known or its time is up.
pub(super) async fn deliver(context: &NodeContext, batch: Vec<PendingProposal>) {
    let mut waiting = batch;
    loop {
        let route = context.route();
        let mut sent = Vec::new();
        for proposal in std::mem::take(&mut waiting) {
            if !proposal.scope.allows(route) {
                proposal.answer(Err(Error::NoLeader));
            } else if route == Route::Nowhere || proposal.claim() {
                sent.push(proposal);
            }
        }
        let Some(deadline) = sent.iter().map(|proposal| proposal.deadline).max() else { return };
        let left = deadline.saturating_duration_since(clock::instant());
        if left.is_zero() {
            return answer_all(sent, &Error::NoLeader);
        }
        let outcome = match route {
            Route::Here { term } => propose(context, term, &sent, left).await,
            Route::There(_) => forward(context, route, &sent, left).await,
            Route::Nowhere => {
                let _ = timeout(left, context.route_changed(route)).await;
                waiting = sent;
                continue;
            }
        };
        match outcome {
            Outcome::Done(submitted) => return answer(sent, submitted),
            Outcome::Refused(error) => return answer_all(sent, &error),
            Outcome::Full(error) => {
                // Results and cancellations must not fail because of new jobs in the same batch.
                let (submits, rest): (Vec<_>, _) = sent.into_iter().partition(|proposal| proposal.submits);
                if submits.is_empty() {
                    return answer_all(rest, &error);
                }
                answer_all(submits, &error);
                rest.iter().for_each(PendingProposal::release);
                waiting = rest;
            }
            Outcome::Overloaded => {
                let pause = jitter();
                let again = clock::instant() + pause;
                let (waits_for_capacity, rest): (Vec<_>, _) =
                    sent.into_iter().partition(|proposal| proposal.waits_for_capacity && again < proposal.deadline);
                answer_all(rest, &Error::Overloaded);
                waits_for_capacity.iter().for_each(PendingProposal::release);
                sleep(pause).await;
                waiting = waits_for_capacity;
            }
            Outcome::Unknown(why) => return answer_all(sent, &Error::Unknown(why)),
            Outcome::Retry => {
                sent.iter().for_each(PendingProposal::release);
                // Wakes as soon as there is another leader.
                let _ = timeout(jitter().min(left), context.route_changed(route)).await;
                waiting = sent;
            }
        }
    }
}

/// Proposes the batch as one log entry, only in `term`.
async fn propose(context: &NodeContext, term: u64, proposals: &[PendingProposal], left: Duration) -> Outcome {
    let at = match timeout(left, stamp(context, term)).await {
        Ok(Ok(at)) => at,
        Ok(Err(error)) => return refused(error),
        Err(_) => return Outcome::Retry,
    };
    let encoded = preamble::commands(context).and_then(|(added, level)| {
        let commands = added.iter().chain(proposals.iter().map(|proposal| &proposal.commands));
        Ok((added.as_ref().map_or(0, |added| added.count as usize), record(level, at, commands)?))
    });
    let (added, data) = match encoded {
        Ok((added, bytes)) => (added, EncodedEntry(Blob(bytes))),
        Err(error) => return Outcome::Refused(Error::Setup(format!("encode a record: {error}"))),
    };
    let begun = clock::instant();
    let leader = LeaderId::new(term, context.node).to_committed();
    let (responder, answer) = ProgressResponder::complete_only();
    if context.raft.write(data).with_leader(leader).responder(responder).await.is_err() {
        return Outcome::Refused(Error::Stopping);
    }
    match timeout(left, answer).await {
        Ok(Ok(written)) => outcome_of(written, added, begun),
        Ok(Err(_)) => Outcome::Unknown("the node is stopping".into()),
        Err(_) => Outcome::Unknown(format!("no quorum within {} ms", left.as_millis())),
    }
}

/// The time for a log entry of this leader.
async fn stamp(context: &NodeContext, term: u64) -> Result<Timestamp, Error> {
    if !wall_clocks::confirm(context).await {
        return Err(Error::NoLeader);
    }
    if context.applied.now().0 == 0 || context.time().hold.is_some() {
        // The newest time in the log is known only when all earlier entries are applied.
        let has_all = |metrics: &Metrics| metrics.last_applied.is_some_and(|id| id.leader_id.term >= term);
        context.raft.wait(None).metrics(has_all, "earlier entries applied").await.map_err(|_| Error::Stopping)?;
    }
    // A hold that ends between the two checks must not leave its earlier time on the entry.
    let (before, at, after) = (context.time(), context.log_now(), context.time());
    after.hold.or(before.hold).map_or(Ok(at), |hold| Err(Error::ClockInDoubt(hold)))
}

/// `added`: the number of commands that were put before those of the proposals. Nobody waits for their replies.
fn outcome_of(written: Written, added: usize, begun: Instant) -> Outcome {
    match written {
        Ok(response) => {
            metrics::commit_took(begun.elapsed());
            let (index, term) = (response.log_id.index, response.log_id.leader_id.term);
            Outcome::Done(Submitted { index, term, replies: response.data.into_iter().skip(added).collect() })
        }
        Err(WriteError::ForwardToLeader(_)) => Outcome::Retry,
        Err(error @ WriteError::LogEntryDiscarded(_)) => Outcome::Unknown(error.to_string()),
        Err(error) => Outcome::Refused(Error::Setup(error.to_string())),
    }
}

/// Sends the batch to the leader, and waits until its entry is applied here.
async fn forward(context: &NodeContext, route: Route, proposals: &[PendingProposal], left: Duration) -> Outcome {
    let Route::There(leader) = route else { return Outcome::Retry };
    let begun = clock::instant();
    // Shorter than our own limit, so that the leader answers in time.
    let limit_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX) / 10 * 9;
    let frame = Submit { commands: join(proposals), limit_ms, request_ids: request_ids(proposals) };
    let replaced = async {
        context.route_changed(route).await;
        let handed_over_wait = HANDED_OVER_LEADER_WAIT + context.transport.round_trip(leader) * 4;
        sleep(if context.is_handed_over() { handed_over_wait } else { REPLACED_LEADER_WAIT }).await;
    };
    let sent = tokio::select! {
        sent = context.link.send(leader, Lane::Forward, &frame, left) => sent,
        () = replaced => return Outcome::Unknown(format!("the leader {leader} was replaced before it answered")),
    };
    let submitted = match sent {
        Ok(Ok(submitted)) => submitted,
        Ok(Err(fault)) => return refused(explained(context, fault)),
        Err(Failure::NotSent(why)) => {
            tracing::debug!(%leader, why, "not forwarded");
            return Outcome::Retry;
        }
        Err(Failure::Timeout) => return Outcome::Unknown(format!("no answer from the leader {leader} in time")),
        Err(Failure::Lost(why)) => return Outcome::Unknown(why),
    };
    match context.wait_applied(submitted.index, left.saturating_sub(begun.elapsed())).await {
        Ok(()) => Outcome::Done(submitted),
        Err(_) => Outcome::Unknown(format!("committed at {}, but not applied on this node in time", submitted.index)),
    }
}

/// A leader whose clock is in doubt answers that it is overloaded.
fn explained(context: &NodeContext, fault: RemoteError) -> Error {
    match (fault, context.time().hold) {
        (RemoteError::Overloaded, Some(hold)) => Error::ClockInDoubt(hold),
        (fault, _) => fault.into(),
    }
}

fn refused(error: Error) -> Outcome {
    match error {
        Error::NoLeader => Outcome::Retry,
        Error::Unknown(why) => Outcome::Unknown(why),
        Error::Storage(storage::Error::Full(_)) => Outcome::Full(error),
        Error::Overloaded => Outcome::Overloaded,
        other => Outcome::Refused(other),
    }
}

/// The distinct request ids.
fn request_ids(proposals: &[PendingProposal]) -> Vec<String> {
    let ids: BTreeSet<&str> = proposals.iter().filter_map(|proposal| proposal.request.as_deref()).collect();
    ids.into_iter().map(str::to_owned).collect()
}

fn join(proposals: &[PendingProposal]) -> Encoded {
    let count = proposals.iter().map(|proposal| proposal.commands.count).sum();
    if let [proposal] = proposals {
        return proposal.commands.clone();
    }
    let mut bytes = BytesMut::with_capacity(proposals.iter().map(|proposal| proposal.commands.bytes.0.len()).sum());
    for proposal in proposals {
        bytes.extend_from_slice(&proposal.commands.bytes.0);
    }
    Encoded { count, bytes: Blob(bytes.freeze()) }
}

/// Gives each proposal its own replies, in order.
fn answer(proposals: Vec<PendingProposal>, submitted: Submitted) {
    let Submitted { index, term, replies } = submitted;
    let mut replies = replies.into_iter();
    for proposal in proposals {
        let count = proposal.commands.count as usize;
        let own: Vec<_> = replies.by_ref().take(count).collect();
        let complete = own.len() == count;
        let committed = Committed { index, term, replies: own };
        let missing = || Error::Unknown(format!("committed at {index}, but replies are missing"));
        proposal.answer(if complete { Ok(committed) } else { Err(missing()) });
    }
}

fn answer_all(proposals: Vec<PendingProposal>, error: &Error) {
    for proposal in proposals {
        proposal.answer(Err(error.clone()));
    }
}
