//! The only spawner.
//!
//! Every task belongs to a [`Tasks`]: one token that asks it to stop, one
//! tracker that knows when it has. A child group stops with its parent, and can
//! be stopped and joined alone; that is how leadership ends.
//!
//! A panic in any task aborts the process (the hook is set in `telemetry`), so
//! nobody waits for a result that will not come.

use std::future::Future;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

/// Added to the niceness of the threads of [`Tasks::background`]. On a busy machine they get about a thirtieth of the
/// CPU time of another thread.
const NICER: i32 = 15;

#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    token: CancellationToken,
}

impl Tasks {
    pub fn new() -> Self {
        Self::default()
    }

    /// A group that stops when this one does, and can be joined by itself.
    pub fn child(&self) -> Self {
        Self { tracker: TaskTracker::new(), token: self.token.child_token() }
    }

    /// Completes when the group is asked to stop.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Runs `future` until it ends. It must watch [`Self::token`] itself to stop early.
    #[expect(clippy::disallowed_methods, reason = "this file is the one spawner")]
    pub fn spawn<F>(&self, name: &'static str, future: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        // Boxed: the runtime's code for a task is compiled once, not for each kind of future.
        let future: BoxFuture<'static, F::Output> = Box::pin(future);
        tokio::spawn(self.tracker.track_future(future.instrument(tracing::debug_span!("task", name))))
    }

    /// Runs `future`, dropping it at its next await once the group is asked to stop.
    pub fn spawn_until_stopped<F>(&self, name: &'static str, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let token = self.token.clone();
        self.spawn(name, async move {
            token.run_until_cancelled(future).await;
        });
    }

    /// Runs blocking work on a thread of the runtime's pool.
    #[expect(clippy::disallowed_methods, reason = "this file is the one spawner")]
    pub fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        tokio::task::spawn_blocking(work)
    }

    /// A thread of its own, for work that blocks for the life of the process.
    #[expect(clippy::disallowed_methods, reason = "this file is the one spawner")]
    pub fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<std::thread::JoinHandle<()>> {
        std::thread::Builder::new().name(name.to_owned()).spawn(work)
    }

    /// Runs `work` on a new thread with low priority, for computations that take seconds and are not urgent. The end of
    /// the process does not wait for it.
    pub fn background<T: Send + 'static>(
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::io::Result<oneshot::Receiver<T>> {
        let (done, result) = oneshot::channel();
        Self::thread(name, move || {
            make_way();
            let _ = done.send(work());
        })?;
        Ok(result)
    }

    /// Asks every task of the group to stop.
    pub fn cancel(&self) {
        self.token.cancel();
    }

    /// Waits until every task has ended; false if `limit` passed first.
    pub async fn join(&self, limit: Duration) -> bool {
        self.tracker.close();
        tokio::time::timeout(limit, self.tracker.wait()).await.is_ok()
    }
}

/// Lowers the priority of this thread for ever. Only on Linux: other systems would lower that of the whole process.
fn make_way() {
    if cfg!(target_os = "linux") {
        let usual = rustix::process::getpriority_process(None).unwrap_or(0);
        let _ = rustix::process::setpriority_process(None, usual + NICER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The niceness of the calling thread. A higher value is a lower priority.
    fn niceness() -> i32 {
        rustix::process::getpriority_process(None).unwrap()
    }

    #[tokio::test]
    async fn work_in_the_background_makes_way_and_nothing_else_does() {
        let usual = niceness();
        let nicer = Tasks::background("test", niceness).unwrap().await.unwrap();
        assert_eq!(nicer, (usual + NICER).min(19));
        assert_eq!((niceness(), Tasks::new().spawn_blocking(niceness).await.unwrap()), (usual, usual));
    }
}
