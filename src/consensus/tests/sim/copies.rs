//! A copy of a node's disk that runs next to the node, like a cloned machine.
//!
//! Both use the same identity, so a message reaches one or the other. When the copy ends, everything that it
//! confirmed is lost, and the original must get it again.
//!
//! No other faults are injected until the original has caught up, because entries that the copy confirmed are on one
//! node less than the leader counts. The copy takes no part in elections: it could vote in a term in which the original
//! has voted for another candidate, and two leaders of one term break Raft. The manual tells operators never to run a
//! copy.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime as _, Instant as _};
use rand::RngExt as _;

use super::pauses::is_paused;
use super::runtime::{Instant, Runtime};
use super::{Inner, NODES, RECOVERY, Raft, World, applied};

/// The nodes and a copy of each.
pub const SEATS: usize = 2 * NODES;

impl Inner {
    /// The process that gets the next message for `node`.
    pub fn seat_of(&mut self, node: usize) -> usize {
        let copied = self.nodes[node + NODES].is_some() && self.rng.random();
        if copied { node + NODES } else { node }
    }
}

impl World {
    /// Runs a copy for a while, in half of all seeds.
    pub async fn wake_a_copy(self) {
        if self.with(|it| it.rng.random()) {
            return;
        }
        self.wait(0, 6_000).await;
        self.with(|it| it.copy_running = true);
        while (0..NODES).any(|node| is_paused(node) || self.with(|it| it.nodes[node].is_none() || it.cut[node])) {
            Runtime::sleep(Duration::from_millis(20)).await;
        }
        let copy = self.with(|it| {
            it.seen.copies += 1;
            let node = it.rng.random_range(0..NODES);
            it.disks[node + NODES] = it.disks[node].survivor();
            node + NODES
        });
        self.start(copy).await;
        self.wait(100, 4_000).await;
        self.crash(copy);
        catch_up(&self.come_together().await).await;
        self.with(|it| it.copy_running = false);
    }
}

/// Waits until every entry of the nodes' logs is applied by all of them, or was replaced. The leader may count the
/// copy's confirmation for an entry that it has not acknowledged yet.
async fn catch_up(nodes: &[Raft]) {
    let longest = || nodes.iter().filter_map(|raft| raft.metrics().borrow_watched().last_log_index).max();
    let (begun, written) = (Instant::now(), longest());
    while nodes.iter().any(|raft| applied(raft) < written.min(longest())) {
        assert!(begun.elapsed() < RECOVERY, "the nodes do not reach index {written:?}");
        Runtime::sleep(Duration::from_millis(50)).await;
    }
}
