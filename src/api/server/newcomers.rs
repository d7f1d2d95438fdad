//! The open connections that have no place in the pool of connections: new ones, those of probes, and those whose
//! requests were refused. When the node is full, the oldest of them makes room for the next connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Time in which a connection is not closed for another one: a handshake and a request over a long distance.
const GRACE: Duration = Duration::from_secs(2);

/// By the order of arrival: when the connection was accepted, and the signal that closes it.
#[derive(Debug, Default)]
pub struct Newcomers(Mutex<BTreeMap<u64, (Instant, Arc<Notify>)>>);

/// An entry, which is removed when this is dropped.
#[derive(Debug)]
pub struct Newcomer {
    all: Arc<Newcomers>,
    number: u64,
}

impl Newcomers {
    /// `number` grows with every connection.
    pub fn add(self: &Arc<Self>, number: u64, close: Arc<Notify>) -> Newcomer {
        self.0.lock().insert(number, (clock::instant(), close));
        Newcomer { all: Arc::clone(self), number }
    }

    /// Closes the oldest one if its grace is over. Otherwise returns when to try again.
    pub fn close_oldest(&self) -> Option<Duration> {
        let mut all = self.0.lock();
        let Some(oldest) = all.first_entry() else { return Some(GRACE) };
        let left = GRACE.checked_sub(oldest.get().0.elapsed());
        if left.is_none() {
            oldest.remove().1.notify_one();
        }
        left
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.number);
    }
}
