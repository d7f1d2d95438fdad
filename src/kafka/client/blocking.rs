//! Runs blocking calls of librdkafka outside the async runtime, whose threads serve Raft.
//!
//! A caller waits at most until the deadline, and not at all once the node stops. The call itself may then still run on
//! its thread; it checks its [`Deadline`] between steps and ends soon. A call that can hang gets [`run_detached`].

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::Error;

/// The longest step between two checks of the deadline.
pub(super) const STEP_MAX: Duration = Duration::from_millis(100);

/// Extra time that a call gets to notice its own timeout.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(500);

/// Until when blocking work may run, and whether its caller still waits.
#[derive(Clone, Debug)]
pub(super) struct Deadline {
    until: Instant,
    limit: Duration,
    given_up: CancellationToken,
}

impl Deadline {
    pub(super) fn new(limit: Duration, given_up: CancellationToken) -> Self {
        Self { until: clock::instant() + limit, limit, given_up }
    }

    /// The remaining time, which is never zero.
    pub(super) fn left(&self) -> Result<Duration, Error> {
        if self.given_up.is_cancelled() {
            return Err(Error::Stopping);
        }
        match self.until.checked_duration_since(clock::instant()) {
            Some(left) if !left.is_zero() => Ok(left),
            _ => Err(late(self.limit)),
        }
    }

    /// The remaining time, limited to `most`.
    pub(super) fn step(&self, most: Duration) -> Result<Duration, Error> {
        Ok(self.left()?.min(most))
    }
}

/// Runs blocking work on its own thread and waits for it until the deadline.
pub(super) async fn run_blocking<T: Send + 'static>(
    tasks: &Tasks,
    limit: Duration,
    work: impl FnOnce(&Deadline) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let working =
        |deadline| async move { tasks.spawn_blocking(move || work(&deadline)).await.map_err(|_| Error::Stopping)? };
    until_deadline(tasks, limit, working).await
}

/// Like [`run_blocking`], on a thread for which the end of the process does not wait.
pub(super) async fn run_detached<T: Send + 'static>(
    tasks: &Tasks,
    limit: Duration,
    work: impl FnOnce(&Deadline) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let working = |deadline| async move {
        let (done, result) = oneshot::channel();
        let started = Tasks::thread("kafka-call", move || drop(done.send(work(&deadline))));
        started.map_err(|error| Error::Spent(format!("start a thread: {error}")))?;
        result.await.map_err(|_| Error::Stopping)?
    };
    until_deadline(tasks, limit, working).await
}

async fn until_deadline<T, F: Future<Output = Result<T, Error>>>(
    tasks: &Tasks,
    limit: Duration,
    working: impl FnOnce(Deadline) -> F,
) -> Result<T, Error> {
    let given_up = tasks.token().child_token();
    let _when_nobody_waits = given_up.clone().drop_guard();
    tokio::select! {
        done = working(Deadline::new(limit, given_up.clone())) => done,
        () = given_up.cancelled() => Err(Error::Stopping),
        () = tokio::time::sleep(limit + TIMEOUT_MARGIN) => Err(late(limit)),
    }
}

pub(super) fn late(limit: Duration) -> Error {
    Error::Down(format!("no answer within {} ms", limit.as_millis()))
}
