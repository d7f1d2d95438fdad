//! A node catches up with the leader before it decides on a write, and before it says that it does not know an id:
//! another node may have just accepted a change.
//!
//! Requests share a round trip, but only one that began after them. Without a leader, or after the time limit, a write
//! is refused, and a miss is answered from what the node has.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_consensus::Error;
use ciro_domain::State;
use tokio::sync::Mutex;

use crate::Api;
use crate::problem::Problem;

/// The time limit, beside the round trips of the round under way and of the next. Each has one to the leader, and one
/// from there to a majority.
const LIMIT: Duration = Duration::from_secs(2);
const ROUND_TRIPS: u32 = 4;

#[derive(Default)]
pub struct Rounds {
    begun: AtomicU64,
    /// The number of the last round that succeeded. Locked during a round.
    done: Mutex<u64>,
}

impl Rounds {
    /// Waits for a `round` that began after this call: a successful one of another caller, or its own. Returns whether
    /// it has succeeded.
    async fn join(&self, round: impl Future<Output = bool>) -> bool {
        let earlier = self.begun.load(Ordering::SeqCst);
        let mut done = self.done.lock().await;
        if *done <= earlier {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            if round.await {
                *done = number;
            }
        }
        *done > earlier
    }
}

/// Waits until this node has applied everything that was committed before the call.
///
/// # Errors
///
/// That takes longer than a write may.
pub async fn before_write(api: &Api) -> Result<(), Problem> {
    if within(api, api.limits().write_deadline).await {
        return Ok(());
    }
    Err(if api.client().summary().leader.is_some() { Error::Timeout } else { Error::NoLeader }.into())
}

/// Returns whether this node has applied more than `seen` by then.
pub async fn after_miss(api: &Api, seen: u64) -> bool {
    if let Some(leader) = api.client().summary().leader {
        let limit = LIMIT + api.context.mesh.round_trip(leader) * ROUND_TRIPS;
        within(api, limit.min(api.limits().read_deadline)).await;
    }
    api.client().read(State::applied) > seen
}

/// Returns whether this node has caught up.
async fn within(api: &Api, limit: Duration) -> bool {
    // Boxed, or the future of every request would have room for a linearizable read.
    let round = async { Box::pin(api.client().wait_linearizable(limit)).await.is_ok() };
    tokio::time::timeout(limit, api.catch_up.join(round)).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn misses_share_only_a_round_that_began_after_them() {
        let (rounds, ended) = (Rounds::default(), AtomicU64::new(0));
        let miss_at = async |ms| {
            sleep(Duration::from_millis(ms)).await;
            let round = async {
                sleep(Duration::from_millis(100)).await;
                ended.fetch_add(1, Ordering::SeqCst);
                true
            };
            assert!(rounds.join(round).await);
            ended.load(Ordering::SeqCst)
        };
        assert_eq!(tokio::join!(miss_at(0), miss_at(10), miss_at(90), miss_at(150)), (1, 2, 2, 3));
        assert_eq!(rounds.begun.load(Ordering::SeqCst), 3);
    }
}
