//! Commits the replicated cursor: the last journal entry up to which Kafka has everything.
//!
//! Sending does not wait for a commit, but the distance between them is bounded, and with it the number of records that
//! a successor repeats.
//!
//! One commit covers many batches. Published entries are committed soon. Entries without a record are committed later
//! and together, only so that the journal can drop them.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::Command;
use ciro_domain::journal::Sink;
use tokio::sync::watch;
use tracing::debug;

use crate::{RETRY_DELAY, TermContext};

/// Shortest time between two commits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(50);

/// This many new entries are committed at once, without that pause.
const ENTRIES_AT_ONCE: u64 = 5_000;

/// The longest time that entries without records wait for a commit.
const IDLE_COMMIT_INTERVAL: Duration = Duration::from_secs(3);

/// How far publishing got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// Everything up to this entry that has a record is in Kafka.
    pub through: u64,
    /// The last entry whose record was published.
    pub published: u64,
}

/// Commits as `progress` grows. Ends when its sender is dropped.
pub(super) async fn follow(term: &TermContext, mut progress: watch::Receiver<Progress>) {
    let mut last: Option<Instant> = None;
    loop {
        let committed = cursor(term).unwrap_or(0);
        let now = *progress.borrow_and_update();
        let since = last.map_or(Duration::MAX, |last| last.elapsed());
        match due(now, committed, since) {
            Some(Duration::ZERO) => {
                last = Some(clock::instant());
                commit(term, now.through).await;
            }
            Some(wait) => tokio::select! {
                () = tokio::time::sleep(wait) => {}
                told = progress.changed() => if told.is_err() { return },
            },
            None => {
                if progress.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}

/// How long to wait before the next commit, `since` being the time since the last one; `None` if there is nothing to
/// commit.
pub(super) fn due(now: Progress, committed: u64, since: Duration) -> Option<Duration> {
    let ahead = now.through.checked_sub(committed).filter(|ahead| *ahead > 0)?;
    let pause = match ahead {
        ENTRIES_AT_ONCE.. => Duration::ZERO,
        _ if now.published > committed => COMMIT_INTERVAL,
        _ => IDLE_COMMIT_INTERVAL,
    };
    Some(pause.saturating_sub(since))
}

/// Commits `through` as the cursor. Returns false, after a pause, if the cursor did not get there.
pub(super) async fn commit(term: &TermContext, through: u64) -> bool {
    let command = Command::Delivered { sink: Sink::Kafka, through };
    if let Err(error) = term.record("publish", vec![command]).await {
        debug!(through, %error, "publishing progress not recorded, will be retried");
    }
    let moved = cursor(term).is_some_and(|cursor| cursor >= through);
    if !moved {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    moved
}

/// The replicated cursor; `None` before the first commit ever.
pub(super) fn cursor(term: &TermContext) -> Option<u64> {
    term.context.client.read(|state| state.journal().cursor(Sink::Kafka))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::MAX;

    fn progress(through: u64, published: u64) -> Progress {
        Progress { through, published }
    }

    #[test]
    fn without_progress_nothing_is_committed() {
        assert_eq!(due(progress(7, 7), 7, LONG), None);
        // The commit of a predecessor was applied after this leader had read the cursor.
        assert_eq!(due(progress(7, 7), 9, LONG), None);
    }

    #[test]
    fn published_entries_are_committed_soon_but_not_batch_by_batch() {
        assert_eq!(due(progress(8, 8), 7, LONG), Some(Duration::ZERO));
        assert_eq!(
            due(progress(8, 8), 7, Duration::from_millis(20)),
            Some(COMMIT_INTERVAL - Duration::from_millis(20))
        );
        assert_eq!(
            due(progress(7 + ENTRIES_AT_ONCE, 8), 7, Duration::ZERO),
            Some(Duration::ZERO),
            "many entries are committed at once"
        );
    }

    #[test]
    fn entries_without_records_are_committed_later_and_together() {
        assert_eq!(due(progress(90, 7), 7, Duration::ZERO), Some(IDLE_COMMIT_INTERVAL));
        assert_eq!(due(progress(90, 7), 7, IDLE_COMMIT_INTERVAL), Some(Duration::ZERO));
        assert_eq!(due(progress(7 + ENTRIES_AT_ONCE, 0), 7, Duration::ZERO), Some(Duration::ZERO));
    }
}
