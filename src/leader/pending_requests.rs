//! Concurrent requests to workers, at most one to each.
//!
//! A duty waits for all of them only for a moment, so a silent or distant worker delays no other.
//! Requests that have not ended by then are collected in a later step.

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_domain::WorkerId;
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::FuturesUnordered;

/// A request that has ended, with or without an answer.
pub(super) struct CompletedRequest<T> {
    pub note: T,
    pub answered: bool,
}

/// Requests under way, each with a note of what it is about.
pub(super) struct PendingRequests<T> {
    under_way: FuturesUnordered<BoxFuture<'static, (WorkerId, CompletedRequest<T>)>>,
    busy: BTreeSet<WorkerId>,
}

impl<T> Default for PendingRequests<T> {
    fn default() -> Self {
        Self { under_way: FuturesUnordered::new(), busy: BTreeSet::new() }
    }
}

impl<T: Send + 'static> PendingRequests<T> {
    /// Whether a request to `worker` is under way: then no other is sent.
    pub(super) fn is_busy(&self, worker: WorkerId) -> bool {
        self.busy.contains(&worker)
    }

    pub(super) fn len(&self) -> usize {
        self.busy.len()
    }

    /// Sends `request`, which returns whether it was answered, unless `worker` is busy.
    pub(super) fn send(&mut self, worker: WorkerId, note: T, request: impl Future<Output = bool> + Send + 'static) {
        if self.busy.insert(worker) {
            self.under_way.push(request.map(move |answered| (worker, CompletedRequest { note, answered })).boxed());
        }
    }

    /// The requests that end within `limit`. The others stay under way.
    pub(super) async fn collect(&mut self, limit: Duration) -> Vec<CompletedRequest<T>> {
        let mut ended = Vec::new();
        let busy = &mut self.busy;
        let under_way = &mut self.under_way;
        let all = async {
            while let Some((worker, end)) = under_way.next().await {
                busy.remove(&worker);
                ended.push(end);
            }
        };
        // After a timeout, `ended` has the requests that ended in time.
        let _ = tokio::time::timeout(limit, all).await;
        ended
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    const SILENT: WorkerId = PeerId([1; 32]);
    const WELL: WorkerId = PeerId([2; 32]);

    #[tokio::test(start_paused = true)]
    async fn a_silent_worker_delays_itself_and_nobody_else() {
        let mut sends = PendingRequests::default();
        sends.send(SILENT, "first", std::future::pending());
        sends.send(WELL, "second", std::future::ready(true));
        let ended = sends.collect(Duration::from_millis(100)).await;
        assert_eq!(ended.iter().map(|end| (end.note, end.answered)).collect::<Vec<_>>(), [("second", true)]);
        assert_eq!((sends.is_busy(SILENT), sends.is_busy(WELL)), (true, false));
        sends.send(SILENT, "third", std::future::ready(true));
        assert!(sends.collect(Duration::from_millis(100)).await.is_empty(), "one at a time");
    }
}
