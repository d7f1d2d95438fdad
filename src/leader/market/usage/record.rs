//! What one worker has used for the jobs of a program, and how many of them it has done.

use ciro_domain::Timestamp;

use super::size::Vote;
use super::{Key, MEMORY_ATTEMPTS, NOISE, PaidAttempt, Parts, Usage};

/// Every worker begins as if it had done this part of a usual job at the usual speed.
pub(super) const PRIOR: f64 = 0.5;

/// A trusted worker does not sleep, so an attempt of over this many times its mean is rather a large job. Beside
/// strangers it counts in full, as theirs must.
const OUTLIER: f64 = 8.0;

#[derive(Clone, Copy, Default)]
pub(super) struct Sum {
    pub used: f64,
    pub done: f64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Record {
    /// The batch of its last attempt, and its sums since it has turned to that batch.
    pub batch: Key,
    current: Parts<Sum>,
    /// Its sums before that, with the usage in usual jobs.
    earlier: Parts<Sum>,
    /// The size of the batch's jobs at its last attempt.
    pub size: Usage,
    /// While its last attempt was cold: its time before the cold ones.
    before_cold: Option<Sum>,
    /// Its cold starts since its last warm run.
    cold_starts: u32,
    /// The time of the cold runs that no longer count, in usual jobs.
    forgiven: f64,
    /// The mean prices of its last few attempts.
    pub prices: Usage,
    /// The program's completed attempts up to which the sums have faded.
    attempts: u32,
    pub at: Timestamp,
}

impl Sum {
    /// How many usual jobs' usage one job takes, if `gift` more were done for nothing.
    pub fn factor(self, gift: f64) -> f64 {
        // For a worker that has been fast, the prior moves halfway to its speed. Otherwise it hides a tenfold speed.
        let usual = if self.used < self.done { (self.used / self.done).sqrt() } else { 1.0 };
        (self.used + PRIOR * usual) / (self.done + PRIOR + gift)
    }

    /// One run at most doubles a sum of many.
    fn limit(self, used: f64) -> f64 {
        if self.done < 1.0 { used } else { used.min(self.used.max(OUTLIER * self.used / self.done)) }
    }
}

impl Record {
    pub fn new(first: &PaidAttempt, attempts: u32) -> Self {
        Self { size: first.guess, prices: first.prices, attempts, ..Self::default() }
    }

    pub fn totals(&self) -> Parts<Sum> {
        let current = self.current.zip(self.size, |sum, size| Sum { used: sum.used / size, ..sum });
        self.earlier.zip(current, |a, b| Sum { used: a.used + b.used, done: a.done + b.done })
    }

    pub fn unforgiven_factors(&self) -> Usage {
        let mut totals = self.totals();
        totals.ms.used += self.forgiven;
        totals.map(|sum| sum.factor(0.0))
    }

    /// Whether its next attempt may be much faster. That is not hoped twice in a row.
    pub fn is_cold(&self) -> bool {
        self.before_cold.is_some() && self.cold_starts <= 1
    }

    /// The size of the batch's jobs, if the worker's factors are those of its earlier batches.
    pub fn vote(&self, attempt: &PaidAttempt) -> Vote {
        let logarithms =
            self.current.zip(self.earlier, |sum, earlier| (sum.used / sum.done / earlier.factor(0.0)).ln());
        let rank = (attempt.is_trusted, self.before_cold.is_none());
        Vote { worker: attempt.worker, rank, logarithms }
    }

    /// Lets the sums fade until the program has completed `runs`.
    pub fn faded(self, attempts: u32) -> Self {
        let kept = (1.0 - 1.0 / f64::from(MEMORY_ATTEMPTS)).powf(attempts.saturating_sub(self.attempts).into());
        let fade = |sum: Sum| Sum { used: sum.used * kept, done: sum.done * kept };
        let (current, earlier, before_cold) =
            (self.current.map(fade), self.earlier.map(fade), self.before_cold.map(fade));
        Self { current, earlier, before_cold, forgiven: self.forgiven * kept, attempts, ..self }
    }

    /// Adds an attempt. `size` is that of its batch's jobs, and `first_end` that of an earlier attempt with its setup.
    /// A fast warm run takes the place of the cold ones before it.
    pub fn add(&mut self, attempt: &PaidAttempt, size: Usage, first_end: Option<Timestamp>, has_strangers: bool) {
        if self.batch != attempt.like.batch {
            (self.batch, self.earlier, self.current) = (attempt.like.batch, self.totals(), Parts::default());
        }
        (self.size, self.at) = (size, attempt.ended);
        let (used, time) = (attempt.used.zip(NOISE, |used, noise| used + noise), self.totals().ms);
        if first_end.is_none_or(|end| attempt.began < end) {
            self.before_cold.get_or_insert(time);
            self.cold_starts = self.cold_starts.saturating_add(first_end.is_none().into());
        } else if let Some(before) = self.before_cold.take() {
            self.cold_starts = 0;
            let cold = Sum { used: time.used - before.used, done: time.done - before.done };
            if attempt.is_completed && cold.used > 2.0 * cold.done * used.ms / size.ms {
                (self.earlier.ms, self.current.ms, self.forgiven) = (before, Sum::default(), self.forgiven + cold.used);
            }
        }
        let used = if has_strangers { used } else { self.current.zip(used, Sum::limit) };
        let done = f64::from(attempt.is_completed);
        self.prices = self.prices.zip(attempt.prices, |mean, price| mean + (price - mean) * done / 4.0);
        self.current = self.current.zip(used, |sum, used| Sum { used: sum.used + used, done: sum.done + done });
    }

    /// Counts a part of a job as done by runs that were added before.
    pub fn credit(&mut self, batch: Key, done: f64) {
        let sums = if batch == self.batch { &mut self.current } else { &mut self.earlier };
        *sums = sums.map(|sum| Sum { done: sum.done + done, ..sum });
    }
}
