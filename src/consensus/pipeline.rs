//! Several append requests in flight to one member, so that a write needs one round trip however many are under way.
//!
//! A near member gets one request at a time: entries that wait meanwhile share the next one, which costs less.
//!
//! Invariants
//!
//! * Raft gets the answers in the order of the requests, and none after a failure.
//! * A request may overtake the one before it after a new connection. Its conflict
//!   says nothing about the member's log, so the stream ends without it, and Raft begins again.

use std::future::Future;
use std::time::Duration;

use futures::stream::{self, FuturesOrdered};
use futures::{Stream, StreamExt as _};
use openraft::RaftTypeConfig;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

/// One more request may be in flight for each such part of the round trip.
const SPACING: Duration = Duration::from_millis(4);

/// Most requests in flight. Each holds up to a mebibyte of entries.
const DEPTH_MAX: usize = 24;

/// How many requests may be in flight at this distance.
pub(super) fn depth(round_trip: Duration) -> usize {
    let more = round_trip.as_micros() / SPACING.as_micros();
    usize::try_from(more + 1).map_or(DEPTH_MAX, |depth| depth.min(DEPTH_MAX))
}

/// Sends `requests`, up to `depth` at once, and yields the answers. `send` has its own time limit.
pub(super) fn answers<C, F>(
    requests: impl Stream<Item = AppendEntriesRequest<C>> + Unpin,
    depth: impl Fn() -> usize,
    send: impl Fn(AppendEntriesRequest<C>) -> F,
) -> impl Stream<Item = Result<AppendResult<C>, RPCError<C>>>
where
    C: RaftTypeConfig,
    F: Future<Output = Result<AppendResult<C>, RPCError<C>>>,
{
    let start = (requests.fuse(), FuturesOrdered::new(), depth, send);
    stream::unfold(Some(start), |state| async move {
        let (mut requests, mut in_flight, depth, send) = state?;
        loop {
            tokio::select! {
                biased;
                Some(answer) = in_flight.next() => {
                    let answer: Option<Result<AppendResult<C>, _>> = answer;
                    let answer = answer?;
                    let goes_on = matches!(answer, Ok(Ok(_)));
                    return Some((answer, goes_on.then_some((requests, in_flight, depth, send))));
                }
                Some(request) = requests.next(), if in_flight.len() < depth() => {
                    let (may_overtake, sent) = (!in_flight.is_empty(), send(request));
                    in_flight.push_back(async move {
                        match sent.await {
                            Ok(Err(AppendError::Conflict { .. })) if may_overtake => None,
                            answer => Some(answer),
                        }
                    });
                }
                else => return None,
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_std::LeaderId;
    use openraft::vote::RaftLeaderId as _;
    use tokio::time::sleep;

    use super::*;
    use crate::types::{LogId, TypeConfig, Vote};

    /// Sends eight requests whose answers take 100 ms, the later ones a little less. Returns the acknowledged indexes,
    /// with `None` for a conflict, and the milliseconds taken.
    async fn send_eight(depth: usize, conflict_at: u64) -> (Vec<Option<u64>>, u128) {
        let leader = ciro_domain::PeerId([1; 32]);
        let request = |index| AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(1, leader),
            prev_log_id: Some(LogId::new(LeaderId::new(1, leader).to_committed(), index)),
            entries: vec![],
            leader_commit: None,
        };
        let send = |request: AppendEntriesRequest<TypeConfig>| async move {
            let log_id = request.prev_log_id.unwrap();
            sleep(Duration::from_millis(100 - log_id.index)).await;
            Ok(if log_id.index == conflict_at {
                Err(AppendError::Conflict { log_id, hint: None })
            } else {
                Ok(Some(log_id))
            })
        };
        // The deadline of an empty sleep is the time on tokio's paused clock.
        let begun = sleep(Duration::ZERO).deadline();
        let answers = answers(stream::iter(0..8).map(request), || depth, send);
        let indexes = answers.map(|answer| answer.unwrap().ok().map(|id| id.unwrap().index)).collect().await;
        (indexes, begun.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_round_trip_and_answers_keep_their_order() {
        let all: Vec<_> = (0..8).map(Some).collect();
        assert_eq!(send_eight(8, 99).await, (all.clone(), 100));
        assert_eq!(send_eight(1, 99).await, (all, 772));
    }

    #[tokio::test(start_paused = true)]
    async fn a_conflict_counts_only_if_its_request_can_not_have_overtaken_another() {
        assert_eq!(send_eight(8, 2).await.0, [Some(0), Some(1)]);
        assert_eq!(send_eight(8, 0).await.0, [None]);
        assert_eq!(send_eight(1, 2).await.0, [Some(0), Some(1), None]);
    }
}
