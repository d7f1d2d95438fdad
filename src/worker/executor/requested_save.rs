//! A save that a preemption asks of a running attempt, beside those of its interval.
//!
//! The leader repeats its order, and each repeat [requests](RequestedSave::request) the save again.
//!
//! Invariants
//!
//! * All repeats of an order get the outcome of one save, also if they come from another leader.
//! * An order that follows a pause of [`REMEMBERED`] gets a new save.
//! * A failure is not remembered for longer, however often it is asked for.

use std::time::{Duration, Instant};

use tokio::sync::watch;

/// The time for which an outcome holds without a repeat of the order. It is far above the leader's pause between them.
const REMEMBERED: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveState {
    Saving,
    /// A stop would lose nothing that the program has written before the request.
    Saved,
    Failed,
}

#[derive(Debug, Default)]
pub struct RequestedSave(watch::Sender<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Before its start a program has nothing to save, and its end is saved in any case.
    is_running: bool,
    /// The state of the last request, and when an order last waited for it.
    last: Option<(SaveState, Instant)>,
}

impl Shared {
    fn request(&mut self, now: Instant) -> SaveState {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < REMEMBERED;
        let state = match self.last {
            Some((SaveState::Failed, at)) if is_recent(at) => return SaveState::Failed,
            _ if !self.is_running => return SaveState::Saved,
            Some((state, at)) if is_recent(at) => state,
            _ => SaveState::Saving,
        };
        self.last = Some((state, now));
        state
    }
}

impl RequestedSave {
    /// Begins a save, unless there is one for this order.
    pub fn request(&self, now: Instant) -> SaveState {
        let mut state = SaveState::Saving;
        self.0.send_modify(|shared| state = shared.request(now));
        state
    }

    pub(super) fn set_running(&self, is_running: bool) {
        self.0.send_modify(|shared| shared.is_running = is_running);
    }

    /// Completes when a request has no outcome yet. Cancel-safe.
    pub(super) async fn until_requested(&self) {
        let is_open = |shared: &Shared| matches!(shared.last, Some((SaveState::Saving, _)));
        // The sender is in `self`, so this cannot fail.
        drop(self.0.subscribe().wait_for(is_open).await);
    }

    pub(super) fn finish(&self, is_saved: bool) {
        let state = if is_saved { SaveState::Saved } else { SaveState::Failed };
        self.0.send_modify(|shared| shared.last = shared.last.map(|(_, at)| (state, at)));
    }
}

#[cfg(test)]
mod tests {
    use super::SaveState::{Failed, Saved, Saving};
    use super::*;

    #[test]
    fn repeats_of_an_order_share_a_save_and_a_later_order_gets_its_own() {
        let (save, began) = (RequestedSave::default(), ciro_base::clock::instant());
        let at = |secs| save.request(began + Duration::from_secs(secs));
        assert_eq!(at(0), Saved, "the program has not started");
        save.set_running(true);
        assert_eq!([at(1), at(20), at(100)], [Saving; 3]);
        save.finish(true);
        assert_eq!([at(102), at(125), at(150), at(200)], [Saved, Saved, Saved, Saving]);
        save.finish(false);
        assert_eq!([at(202), at(225), at(231)], [Failed, Failed, Saving]);
        save.set_running(false);
        assert_eq!(at(233), Saved, "the program has ended");
    }
}
