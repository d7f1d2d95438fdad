//! Comparison of the nodes' states, so that a node with a wrong state stops instead of serving or leading.
//!
//! `apply` produces the same state on every node, unless memory is faulty or a build decides differently. Then the
//! state's rolling hash differs from there on. So each node stores the hash at certain log indexes (marks), which are
//! the same on all nodes, and regularly asks the voters for theirs. Learners do so too.
//!
//! Invariants
//!
//! * A node stops only if a majority of all voters agrees on another state. Without such a majority nobody can tell
//!   which state is right: all nodes continue, and an alarm is raised.
//! * A voter that does not answer, or whose build does not know the request, neither agrees nor differs.
//! * The stored hashes are dropped with their state: a snapshot may replace it with the right one.
//!
//! Deliberately absent: repair. A restarted node rebuilds its state from its snapshot and the log. A majority that is
//! wrong in the same way is not detected.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ciro_domain::{Digest, NodeId};
use ciro_mesh::Lane;
use ciro_storage as storage;
use futures::future::join_all;
use tokio::time::sleep;

use super::Error;
use super::context::NodeContext;
use super::messages::{self, StateHashRequest};
use super::trackers::state_hashes::Hashes;

/// Interval of comparisons.
const COMPARE_INTERVAL: Duration = if cfg!(test) { Duration::from_millis(200) } else { Duration::from_secs(10) };

/// Time limit for a voter's answer.
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// The result of a comparison, with the log index that it is based on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Divergence {
    /// Too few hashes are known.
    Unknown,
    Right,
    Wrong(u64),
    /// The voters' hashes differ, and none has a majority.
    Undecided(u64),
}

/// Compares periodically, until the node stops or its state proves wrong.
pub(super) async fn watch(context: Arc<NodeContext>) {
    loop {
        sleep(COMPARE_INTERVAL).await;
        // A node that hears no leader may have been removed, and then has nobody to ask.
        if !context.has_leader() {
            continue;
        }
        match compare(&context).await {
            Divergence::Unknown => {}
            Divergence::Right => {
                if context.states_differ.swap(false, Ordering::Relaxed) {
                    tracing::info!("the voters' states agree again");
                }
            }
            Divergence::Undecided(index) => {
                if !context.states_differ.swap(true, Ordering::Relaxed) {
                    tracing::error!(
                        index,
                        "the voters' states differ, and no majority agrees on one: restart the voters one by one"
                    );
                }
            }
            Divergence::Wrong(index) => return context.fail(wrong(index)),
        }
    }
}

/// Asks all voters for their hashes, and compares them with this node's.
pub(super) async fn compare(context: &NodeContext) -> Divergence {
    let voters: Vec<NodeId> = context.metrics().membership_config.membership().voter_ids().collect();
    let votes = voters.contains(&context.node);
    let others = voters.into_iter().filter(|voter| *voter != context.node);
    let mut said = join_all(others.map(async |voter| ask(context, voter).await.unwrap_or_default())).await;
    // Read after the answers, because a snapshot may have been installed meanwhile.
    let own = context.applied.hashes();
    if votes {
        said.push(own.clone());
    }
    judge(&own, &said)
}

/// Does not use [`super::link::Link`], which takes a refusal as a sign that the peer has forgotten this node, and
/// requires a new hello.
async fn ask(context: &NodeContext, voter: NodeId) -> Option<Hashes> {
    let question = messages::request(&StateHashRequest {}).ok()?;
    let answer = context.transport.request(voter, Lane::Forward, question, ASK_LIMIT).await.ok()?;
    messages::read_answer::<StateHashRequest>(&answer).ok()
}

/// `voters`: the hashes of each voter, including this node if it is one; empty for those that did not answer.
fn judge(own: &Hashes, voters: &[Hashes]) -> Divergence {
    let mut verdict = Divergence::Unknown;
    for (index, hash) in own {
        let said: Vec<&Digest> = voters.iter().filter_map(|hashes| hashes.get(index)).collect();
        let count = |one: &Digest| said.iter().filter(|other| **other == one).count();
        match said.iter().find(|one| count(one) * 2 > voters.len()) {
            Some(right) if *right != hash => return Divergence::Wrong(*index),
            Some(_) => verdict = Divergence::Right,
            None if said.iter().any(|one| *one != hash) => verdict = Divergence::Undecided(*index),
            None => {}
        }
    }
    verdict
}

fn wrong(index: u64) -> Error {
    Error::Setup(format!(
        "the state of this node is wrong: it differs from that of a majority at log entry {index}. Possible causes are \
         faulty memory, a different build, or other `cluster.initial_members` at the first start. Start the node \
         again: it may get the right state from its snapshot and the log. If it stops with this error again, replace \
         its data. {}",
        storage::WAY_OUT
    ))
}

#[cfg(test)]
mod tests {
    use super::Divergence::{Right, Undecided, Unknown, Wrong};
    use super::*;

    /// One letter for the hash at each mark; a dot where none is known.
    fn hashes(text: &str) -> Hashes {
        let known = (1..).zip(text.bytes()).filter(|(_, letter)| *letter != b'.');
        known.map(|(index, letter)| (index, Digest([letter; 32]))).collect()
    }

    #[test]
    fn only_a_majority_of_all_voters_decides_which_state_is_wrong() {
        for (own, voters, verdict) in [
            ("aa", "aa aa aa", Right),
            ("ab", "ab aa aa", Wrong(2)),
            ("abcd", "abcd aefg aefg", Wrong(2)),
            ("aa", "aa ab aa", Right),
            // The node was partitioned for long, or the others do not know the request.
            ("aa", "aa .. ..", Unknown),
            ("aa..", "aa.. ..bb ..bb", Unknown),
            ("", " aa aa", Unknown),
            ("aab", "aab aa. aa.", Right),
            // One against one, and all different.
            ("ab", "ab aa", Undecided(2)),
            ("ab", "ab aa a.", Undecided(2)),
            ("ab", "ab ac ad", Undecided(2)),
            // Two of five are no majority, and this node can not tell which state is right.
            ("ab", "ab aa aa .. ..", Undecided(2)),
            ("ab", "ab ab aa aa aa", Wrong(2)),
            // One of two voters that differed was restarted.
            ("ab", "ab cb", Right),
            // A learner has no vote.
            ("ab", "aa aa ..", Wrong(2)),
            ("ab", "aa .. ..", Undecided(2)),
            ("ab", "aa ab", Undecided(2)),
            ("ab", "aa", Wrong(2)),
        ] {
            let said: Vec<Hashes> = voters.split(' ').map(hashes).collect();
            assert_eq!(judge(&hashes(own), &said), verdict, "{own} among {voters}");
        }
    }
}
