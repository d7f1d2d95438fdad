//! The time until which a client waits for the request that a task works for.
//!
//! No write of that task begins later, however long the node was paused. Spawned tasks do not inherit it.

use std::time::{Duration, Instant};

use ciro_base::clock;

use super::Error;

tokio::task_local! {
    static DEADLINE: Option<Instant>;
}

/// Runs `future`, whose writes begin only before `deadline`.
pub fn writes_until<F: Future>(deadline: Option<Instant>, future: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, future)
}

/// The part of `limit` before the deadline.
///
/// # Errors
///
/// The deadline has passed.
pub(super) fn shorten(limit: Duration) -> Result<Duration, Error> {
    let Ok(Some(deadline)) = DEADLINE.try_with(|deadline| *deadline) else { return Ok(limit) };
    let left = deadline.checked_duration_since(clock::instant()).ok_or(Error::Timeout)?;
    Ok(limit.min(left))
}
