//! Limits a download by its progress, so that a large one may take as long as it needs.

use std::time::{Duration, Instant};

use ciro_base::clock;

use super::{Policy, unreachable};
use crate::executor::Failure;

/// The pause before a connection is opened again, if the last one brought nothing.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Progress<'a> {
    policy: &'a Policy,
    /// When new bytes last arrived, and how many there were in all.
    last: (Instant, u64),
    /// The same for the last time at which the download was as fast as the slowest supported link.
    on_time: (Instant, u64),
}

impl<'a> Progress<'a> {
    pub fn new(policy: &'a Policy) -> Self {
        let start = (clock::instant(), 0);
        Self { policy, last: start, on_time: start }
    }

    /// Fails if the download is too slow. Otherwise a client could hold a slot with a byte now and then.
    pub fn note(&mut self, size: u64) -> Result<(), Failure> {
        let now = clock::instant();
        if size > self.last.1 {
            self.last = (now, size);
        }
        let (since, before) = self.on_time;
        if ciro_mesh::transfer_time(usize::try_from(size - before).unwrap_or(usize::MAX)) >= now - since {
            self.on_time = (now, size);
        } else if now - since > self.policy.total {
            return Err(unreachable(format!("only {} bytes came in {} s", size - before, (now - since).as_secs())));
        }
        Ok(())
    }

    /// The pause before the next connection, or `None` if the download has failed. `asked` is the server's `Retry-After`.
    pub fn pause(&mut self, has_advanced: bool, asked: Option<Duration>) -> Option<Duration> {
        let pause = asked.map_or(if has_advanced { Duration::ZERO } else { PAUSE }, |asked| asked.max(PAUSE));
        let is_worth_it = asked.is_some() || (self.last.1 > 0 && self.last.0.elapsed() < 2 * self.policy.idle);
        if asked.is_some() {
            self.last.0 = clock::instant() + pause;
        }
        (is_worth_it && self.on_time.0.elapsed() + pause < self.policy.total).then_some(pause)
    }
}
