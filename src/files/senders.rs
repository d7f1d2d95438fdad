//! The members that ask this node to download their files.
//!
//! Invariant: a member that is cut off holds up only its own files, and those only until another one offers them.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ciro_domain::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Downloads at once for each sender. Each holds up to 4 MiB.
const AT_ONCE: usize = 8;

/// How long a step may take before a newer sender is asked. The time doubles with each change, so that two senders on
/// a slow link do not replace each other forever.
const STALL: Duration = Duration::from_secs(2);

/// The member that has asked for a file last. A repair has none.
pub(super) struct Sender {
    last: watch::Receiver<Option<NodeId>>,
    stall: Duration,
}

impl Sender {
    pub fn new(last: watch::Receiver<Option<NodeId>>) -> Self {
        Self { last, stall: STALL }
    }

    pub fn now(&mut self) -> Option<NodeId> {
        *self.last.borrow_and_update()
    }

    /// `None` if the step stalls, and another member has asked since [`Self::now`].
    pub async fn unless_replaced<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        let replaced = async {
            tokio::time::sleep(self.stall).await;
            self.last.changed().await
        };
        tokio::select! {
            biased;
            done = step => Some(done),
            Ok(()) = replaced => {
                self.stall *= 2;
                None
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Turns(Mutex<HashMap<Option<NodeId>, Weak<Semaphore>>>);

impl Turns {
    /// Waits among the downloads of the file's sender.
    pub async fn take(&self, sender: &mut Sender) -> OwnedSemaphorePermit {
        loop {
            let turns = self.of(sender.now());
            if let Some(Ok(turn)) = sender.unless_replaced(turns.acquire_owned()).await {
                return turn;
            }
        }
    }

    fn of(&self, sender: Option<NodeId>) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        all.retain(|_, turns| turns.strong_count() > 0);
        let turns = all.get(&sender).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(AT_ONCE)));
        all.insert(sender, Arc::downgrade(&turns));
        turns
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;
    use tokio::time::{sleep, timeout};

    use super::*;

    const DEAD: Option<NodeId> = Some(PeerId([1; 32]));
    const ALIVE: Option<NodeId> = Some(PeerId([2; 32]));

    #[tokio::test(start_paused = true)]
    async fn the_downloads_of_a_dead_sender_hold_up_no_file_of_another() {
        let (turns, mut stuck) = (Turns::default(), Vec::new());
        let (asks, last) = watch::channel(DEAD);
        let mut sender = Sender::new(last);
        for _ in 0..AT_ONCE {
            stuck.push(turns.take(&mut sender).await);
        }
        assert!(timeout(STALL * 100, turns.take(&mut sender)).await.is_err(), "the limit holds");
        let mut other = Sender::new(watch::channel(ALIVE).1);
        assert!(timeout(Duration::ZERO, turns.take(&mut other)).await.is_ok());
        let (turn, _) = tokio::join!(timeout(STALL * 2, turns.take(&mut sender)), async { asks.send(ALIVE) });
        assert!(turn.is_ok(), "the same file was uploaded again at another node");
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_that_delivers_is_not_replaced() {
        let (asks, last) = watch::channel(DEAD);
        let mut sender = Sender::new(last);
        assert_eq!(sender.unless_replaced(sleep(STALL * 9)).await, Some(()), "nobody else has asked");
        asks.send_replace(ALIVE);
        assert_eq!(sender.unless_replaced(sleep(STALL / 2)).await, Some(()));
        assert_eq!(sender.unless_replaced(sleep(STALL * 9)).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn two_senders_that_ask_in_turns_let_a_slow_step_end() {
        let (asks, last) = watch::channel(DEAD);
        let (mut sender, mut steps) = (Sender::new(last), Vec::new());
        for other in [ALIVE, DEAD, ALIVE] {
            asks.send_replace(other);
            steps.push(sender.unless_replaced(sleep(STALL * 3)).await);
        }
        assert_eq!(steps, [None, None, Some(())]);
    }
}
