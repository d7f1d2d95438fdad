//! A leader's heartbeats, and answers to them that do not wait for the disk.
//!
//! Raft's library answers a heartbeat only when all earlier entries are durable. But a heartbeat confirms no entries,
//! only that this node follows the leader. With slow disks, a leader under steady load would seem to have lost its
//! quorum.

use std::time::Duration;

use ciro_base::clock;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftState, RaftTypeConfig};
use tokio::sync::oneshot;

/// Sends heartbeats while this node leads, at the ticks at which the other periodic tasks run.
pub(super) async fn send<C: RaftTypeConfig, SM: RaftStateMachine<C>>(raft: Raft<C, SM>, interval: Duration) {
    loop {
        clock::tick(interval.max(Duration::from_millis(1))).await;
        let leads = raft.metrics().borrow_watched().state.is_leader();
        if leads && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Answers as soon as Raft has registered the leader. Any answer except success is left to Raft.
///
/// Only for heartbeats: on the append lane, the answer to an empty request means that the preceding entries are
/// durable.
pub(super) async fn answer<C, SM>(
    raft: &Raft<C, SM>,
    request: AppendEntriesRequest<C>,
) -> Result<AppendEntriesResponse<C>, RaftError<C>>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let (vote, matched) = (request.vote.clone(), request.prev_log_id.clone());
    let follows = move |state: &RaftState<C>| {
        *state.vote_ref() == vote && matched.is_none_or(|id| state.log_ids.get(id.index).as_ref() == Some(&id))
    };
    // Raft processes both in this order.
    tokio::select! {
        biased;
        response = raft.append_entries(request) => response,
        true = state_is(raft, follows) => Ok(AppendEntriesResponse::Success),
    }
}

/// Whether Raft's state meets the condition. This future may be dropped: `Raft::with_raft_state` logs an error then.
async fn state_is<C, SM>(raft: &Raft<C, SM>, condition: impl FnOnce(&RaftState<C>) -> bool + Send + 'static) -> bool
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let (sender, receiver) = oneshot::channel();
    let asked = raft.external_request(move |state| {
        let _ = sender.send(condition(state));
    });
    asked.await.is_ok() && receiver.await == Ok(true)
}
