//! Before a node says that it does not know an id, it catches up with the leader: another node may have just accepted it.
//!
//! Misses share a round trip, but only one that began after them. Without a leader, or after the time limit, the node
//! answers from what it has.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_domain::State;
use tokio::sync::Mutex;

use crate::Api;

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
    /// Waits for a successful `round` that began after this call: its own, or that of another caller.
    async fn join(&self, round: impl Future<Output = bool>) {
        let earlier = self.begun.load(Ordering::SeqCst);
        let mut done = self.done.lock().await;
        if *done <= earlier {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            if round.await {
                *done = number;
            }
        }
    }
}

/// Returns whether this node has applied more than `seen` by then.
pub async fn after_miss(api: &Api, seen: u64) -> bool {
    let client = api.client();
    if let Some(leader) = client.summary().leader {
        let limit = (LIMIT + api.context.mesh.round_trip(leader) * ROUND_TRIPS).min(api.limits().read_deadline);
        let round = async { client.wait_linearizable(limit).await.is_ok() };
        let _ = tokio::time::timeout(limit, api.catch_up.join(round)).await;
    }
    client.read(State::applied) > seen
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
            rounds.join(round).await;
            ended.load(Ordering::SeqCst)
        };
        assert_eq!(tokio::join!(miss_at(0), miss_at(10), miss_at(90), miss_at(150)), (1, 2, 2, 3));
        assert_eq!(rounds.begun.load(Ordering::SeqCst), 3);
    }
}
