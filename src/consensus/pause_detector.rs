//! The tasks that notice pauses of this process, and end them by a linearizable read.
//!
//! [`super::trackers::pauses`] explains why.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use tokio::time::sleep;

use super::context::NodeContext;
use super::linearizable_read;

/// Interval of the periodic task.
const BEAT: Duration = Duration::from_millis(100);

/// How long the read after a pause may take before it is repeated. It asks a new leader at once.
const ASK_LIMIT: Duration = Duration::from_secs(5);

/// The periodic task. Runs as long as the node.
pub(super) async fn watch(context: Arc<NodeContext>) {
    loop {
        if context.pause_detector.record_running(clock::instant()) {
            tracing::debug!("this process was suspended");
            context.pause_detector.woke.notify_one();
        }
        if let Some(at) = context.last_quorum() {
            context.pause_detector.on_quorum(at);
        }
        clock::tick(BEAT).await;
    }
}

/// After each pause and each silence, asks the leader until it answers.
pub(super) async fn recover(context: Arc<NodeContext>) {
    loop {
        context.pause_detector.woke.notified().await;
        while context.pause_detector.is_unconfirmed() {
            let asked = clock::instant();
            match linearizable_read::linearize(&context, ASK_LIMIT).await {
                Ok(_) if context.pause_detector.confirm(asked) => context.hear_leader_at(asked),
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(%error, "state not confirmed after a suspension");
                    // A removed node is refused at once, so without this pause it would loop.
                    sleep(BEAT).await;
                }
            }
        }
    }
}
