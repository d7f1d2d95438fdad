//! Limits a download by its progress, so that a large one may take as long as it needs.

use std::time::{Duration, Instant};

use ciro_base::clock::{self, Backoff};

use super::overload::Wait;
use super::{Policy, unreachable};
use crate::executor::Failure;

/// The pause before a connection is opened again, if the last one brought nothing.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause after an overloaded server has named none.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Progress<'a> {
    pub policy: &'a Policy,
    /// No wait for an overloaded server lasts beyond this.
    waits_until: Option<Instant>,
    backoff: Backoff,
    /// When new bytes last arrived, and how many there were in all.
    last: (Instant, u64),
    /// The same for the last time at which the download was as fast as the slowest supported link.
    on_time: (Instant, u64),
}

impl<'a> Progress<'a> {
    pub fn new(policy: &'a Policy, waits_until: Option<Instant>) -> Self {
        let start = (clock::instant(), 0);
        Self { policy, waits_until, backoff: Backoff::new(2 * PAUSE, PAUSE_MAX), last: start, on_time: start }
    }

    /// Fails if the download is too slow. Otherwise a client could hold a slot with a byte now and then.
    pub fn note(&mut self, size: u64) -> Result<(), Failure> {
        let now = clock::instant();
        if size > self.last.1 {
            self.last = (now, size);
            self.backoff.reset();
        }
        let (since, before) = self.on_time;
        if ciro_mesh::transfer_time(usize::try_from(size - before).unwrap_or(usize::MAX)) >= now - since {
            self.on_time = (now, size);
        } else if now - since > self.policy.total {
            return Err(unreachable(format!("only {} bytes came in {} s", size - before, (now - since).as_secs())));
        }
        Ok(())
    }

    /// The pause before the next connection, or `None` if the download has failed.
    pub fn pause(&mut self, has_advanced: bool, asked: Option<Wait>) -> Option<Duration> {
        let left = self.policy.total.saturating_sub(self.on_time.0.elapsed());
        if let Some(asked) = asked {
            return self.wait(asked, left);
        }
        let pause = if has_advanced { Duration::ZERO } else { PAUSE };
        let is_worth_it = self.last.1 > 0 && self.last.0.elapsed() < 2 * self.policy.idle;
        (is_worth_it && pause < left).then_some(pause)
    }

    /// A pause that the server has not named takes at most half of the time that is `left`, so that the request has some.
    fn wait(&mut self, asked: Wait, left: Duration) -> Option<Duration> {
        let now = clock::instant();
        let left = self.waits_until.map_or(left, |end| left.min(end.saturating_duration_since(now)));
        let pause = match asked {
            Wait::Named(named) => named,
            Wait::AtLeast(least) => self.backoff.next_pause().min(left / 2).max(least),
        };
        let pause = Some(pause.max(PAUSE)).filter(|pause| *pause < left)?;
        self.last.0 = now + pause;
        Some(pause)
    }
}
