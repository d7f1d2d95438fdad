//! Waiting for a condition.

use std::time::Duration;

use ciro_base::clock;

/// Calls `probe` until it returns a value.
///
/// # Panics
///
/// If there is none after `limit`. The message contains `what`.
pub async fn until<T>(limit: Duration, what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let start = clock::instant();
    loop {
        if let Some(value) = probe().await {
            return value;
        }
        assert!(start.elapsed() < limit, "not within {limit:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}
