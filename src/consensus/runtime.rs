//! The async runtime for Raft's library: tokio, except that futures may outlast the library's time limits.
//!
//! The library abandons a vote after the shortest election timeout, and a heartbeat after its interval. But a vote is
//! answered once it is durable, and a heartbeat after a round trip. So the network sets limits of its own for both,
//! and marks them with [`own_limit`]; all other limits of the library apply.
//!
//! Deliberately absent: any other difference from tokio.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::impls::TokioRuntime as Tokio;

thread_local! {
    /// Set while a future with its own limit is polled.
    static OWN_LIMIT: Cell<bool> = const { Cell::new(false) };
}

/// Runs `future` to its end, regardless of the time limit that Raft's library set for it.
pub(super) async fn own_limit<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| {
        let polled = future.as_mut().poll(context);
        OWN_LIMIT.set(polled.is_pending());
        polled
    })
    .await
}

/// A future and its time limit, which `S` waits for.
pub(super) struct Timeout<F, S = tokio::time::Sleep> {
    future: Pin<Box<F>>,
    sleep: Pin<Box<S>>,
}

impl<F, S> Timeout<F, S> {
    pub fn new(future: F, sleep: S) -> Self {
        Self { future: Box::pin(future), sleep: Box::pin(sleep) }
    }
}

impl<F: Future, S: Future<Output = ()>> Future for Timeout<F, S> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        OWN_LIMIT.set(false);
        let polled = self.future.as_mut().poll(context);
        match polled {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending if OWN_LIMIT.replace(false) => Poll::Pending,
            Poll::Pending => self.sleep.as_mut().poll(context).map(|()| Err(Elapsed)),
        }
    }
}

#[derive(Debug)]
pub(super) struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the time limit has passed")
    }
}

#[derive(Debug)]
pub(super) struct Runtime(Tokio);

impl AsyncRuntime for Runtime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        Tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Self::Instant, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Tokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const SHORT: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn only_votes_may_exceed_the_time_limit_of_the_library() {
        let waits_for_capacity = || own_limit(tokio::time::sleep(SHORT * 5));
        assert!(Runtime::timeout(SHORT, waits_for_capacity()).await.is_ok());
        assert!(Runtime::timeout(SHORT, pending::<()>()).await.is_err());
        let then_not = async {
            waits_for_capacity().await;
            pending::<()>().await;
        };
        assert!(Runtime::timeout(SHORT, then_not).await.is_err(), "only while that future runs");
    }
}
