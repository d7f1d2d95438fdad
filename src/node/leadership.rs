//! Starts a [`LeaderTerm`] when this node is elected, and stops it when the node no longer leads or leads in another
//! term.

use ciro_base::tasks::Tasks;
use ciro_consensus::Leadership;
use ciro_files::Files;
use ciro_leader::{BidMessage, Context, LeaderTerm};
use tokio::sync::{mpsc, watch};

/// Passes bids to the auctions of the current term, if this node leads.
#[derive(Clone)]
pub(super) struct BidInbox(watch::Sender<Option<mpsc::Sender<BidMessage>>>);

impl Default for BidInbox {
    fn default() -> Self {
        Self(watch::channel(None).0)
    }
}

impl BidInbox {
    /// Passes on a worker's bids. They are dropped if this node does not lead, or if the queue is full.
    pub(super) fn deliver(&self, message: BidMessage) {
        let auctions = self.0.borrow().clone();
        if let Some(auctions) = auctions {
            auctions.try_send(message).ok();
        }
    }
}

/// Runs until `tasks` is cancelled, and then stops the current term.
pub(super) async fn watch(context: Context, files: Files, bid_inbox: BidInbox, tasks: Tasks) {
    let mut leadership = context.client.leadership();
    let mut current: Option<(u64, LeaderTerm)> = None;
    loop {
        let now = *leadership.borrow_and_update();
        current = switch_to(now, current, &context, &files, &bid_inbox, &tasks).await;
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { break },
            () = tasks.token().cancelled() => break,
        }
    }
    switch_to(Leadership::Following, current, &context, &files, &bid_inbox, &tasks).await;
}

/// Starts or stops a term, so that the running one matches `now`.
async fn switch_to(
    now: Leadership,
    current: Option<(u64, LeaderTerm)>,
    context: &Context,
    files: &Files,
    bid_inbox: &BidInbox,
    tasks: &Tasks,
) -> Option<(u64, LeaderTerm)> {
    let wanted = match now {
        Leadership::Following => None,
        Leadership::Leading { term } => Some(term),
    };
    if current.as_ref().map(|(term, _)| *term) == wanted {
        return current;
    }
    if let Some((_, term)) = current {
        bid_inbox.0.send_replace(None);
        term.stop().await;
    }
    let number = wanted?;
    let term = LeaderTerm::start(number, context.clone(), tasks);
    files.start_leader_duties(term.tasks());
    bid_inbox.0.send_replace(Some(term.bids()));
    Some((number, term))
}
