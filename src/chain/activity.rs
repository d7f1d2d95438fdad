//! How often a node asks the chain. Providers count requests, so a node asks often only while it has work.
//!
//! A node is *busy* for a few seconds after settlement has noted work, and *idle* otherwise. Followers are always idle.
//! Somebody who asks for the status gets a view that is at most [`Timing::idle`](crate::Timing::idle) old.

use std::time::{Duration, Instant};

use ciro_base::clock;
use tokio::sync::{Notify, watch};

use crate::{Handle, State};

/// How long a node is busy after its last work: long enough to read the events of the last transaction.
const BUSY_FOR: Duration = Duration::from_secs(10);

/// How long [`Handle::refresh`] waits. After that the caller gets the old view.
const REFRESH_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Activity {
    worked_at: watch::Sender<Option<Instant>>,
    /// When the probe last checked contract and account.
    pub checked_at: watch::Sender<Option<Instant>>,
    /// Wakes the probe.
    pub refresh: Notify,
}

fn is_within(time: Option<Instant>, limit: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < limit)
}

impl Handle {
    /// Makes this node busy.
    pub fn note_work(&self) {
        self.0.activity.worked_at.send_replace(Some(clock::instant()));
    }

    pub fn is_busy(&self) -> bool {
        is_within(*self.0.activity.worked_at.borrow(), BUSY_FOR)
    }

    /// The pause between two requests: `busy` while this node is busy, else `idle`, or until it becomes busy.
    pub async fn pause(&self, busy: Duration, idle: Duration) {
        tokio::time::sleep(busy).await;
        let mut worked_at = self.0.activity.worked_at.subscribe();
        let work = worked_at.wait_for(|at| is_within(*at, BUSY_FOR));
        drop(tokio::time::timeout(idle.saturating_sub(busy), work).await);
    }

    /// Has contract and account checked if the view of them is old. Without a connection the probe does that unasked.
    pub async fn refresh(&self) {
        let mut checked_at = self.0.activity.checked_at.subscribe();
        if self.0.view.read().state != State::Connected || is_within(*checked_at.borrow(), self.options().timing.idle) {
            return;
        }
        self.0.activity.refresh.notify_one();
        drop(tokio::time::timeout(REFRESH_LIMIT, checked_at.changed()).await);
    }
}
