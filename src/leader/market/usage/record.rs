//! What one worker has used for the jobs of a program, and how many of them it has done.
//!
//! Usage is measured in *usual jobs*. If the jobs of a batch usually take 2 s, a worker that has billed 12 s for two of
//! them has used 6 usual jobs and done 2. Its factor is then near 3.
//!
//! A worker's first attempts are *cold*: it must download files or load a model first. If its first warm attempt takes
//! less than half as long, the time of the cold ones is *forgiven*, and no longer counts.

use ciro_domain::Timestamp;

use super::size::Vote;
use super::{Key, MEMORY_ATTEMPTS, NOISE, PaidAttempt, Parts, Usage};

/// Every worker begins as if it had done this part of a usual job at the usual speed.
pub(super) const PRIOR: f64 = 0.5;

/// An attempt that takes over this many times its worker's mean is taken for an unusually large job, and counts less.
/// That holds only while all workers are trusted, because a stranger could hide idle time in this way.
const OUTLIER: f64 = 8.0;

/// Cold attempts are forgiven if they took over this many times as long as the first warm one.
const COLD_RATIO: f64 = 2.0;

/// The mean prices follow about this many of the last completed attempts.
const PRICES_AVERAGED: f64 = 4.0;

/// How much a worker has used of one billed thing, such as time, and how many jobs it has done with that.
#[derive(Clone, Copy, Default)]
pub(super) struct Sum {
    pub used: f64,
    pub done: f64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Record {
    /// The batch of the worker's last attempt.
    pub batch: Key,
    /// The usage of one usual job of that batch.
    pub size: Usage,
    /// The sums for that batch. They are in milliseconds and tokens, because the estimate of `size` still changes.
    current: Parts<Sum>,
    /// The sums for the earlier batches, in usual jobs.
    earlier: Parts<Sum>,

    /// If the last attempt was cold: the sum of the time before the cold attempts.
    before_cold: Option<Sum>,
    /// The number of cold starts since the last warm attempt.
    cold_starts: u32,
    /// The time that was forgiven, in usual jobs.
    forgiven: f64,

    /// The mean prices of the last few attempts.
    pub prices: Usage,
    /// The number of the program's completed attempts when the sums last faded.
    attempts: u32,
    /// When the last attempt ended.
    pub at: Timestamp,
}

impl Sum {
    /// How many usual jobs the worker uses for one job. A `gift` of jobs counts as done, for an optimistic estimate.
    pub fn factor(self, gift: f64) -> f64 {
        // A prior at the usual speed would outweigh the few short jobs of a very fast worker. So for a fast worker, the
        // prior has the geometric mean of its speed and the usual one.
        let usual = if self.used < self.done { (self.used / self.done).sqrt() } else { 1.0 };
        (self.used + PRIOR * usual) / (self.done + PRIOR + gift)
    }

    /// Limits the usage of one attempt to [`OUTLIER`] times the mean, or to the whole sum if that is more.
    fn limit(self, used: f64) -> f64 {
        if self.done < 1.0 {
            return used;
        }
        let outlier = OUTLIER * self.used / self.done;
        used.min(outlier.max(self.used))
    }
}

impl Record {
    pub fn new(first: &PaidAttempt, attempts: u32) -> Self {
        Self { size: first.guess, prices: first.prices, attempts, ..Self::default() }
    }

    /// The sums for all batches, in usual jobs.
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

    /// This worker's estimate of the size of the batch's jobs: its mean usage in the batch, divided by its factor in the
    /// earlier ones. [`super::size`] takes the geometric mean of all workers' estimates, so this returns logarithms. The
    /// rank lets those of trusted and of warm workers exclude the others.
    pub fn vote(&self, attempt: &PaidAttempt) -> Vote {
        let logarithms =
            self.current.zip(self.earlier, |sum, earlier| (sum.used / sum.done / earlier.factor(0.0)).ln());
        let rank = (attempt.is_trusted, self.before_cold.is_none());
        Vote { worker: attempt.worker, rank, logarithms }
    }

    /// Lets the sums fade, until the program has this many completed attempts.
    pub fn faded(self, attempts: u32) -> Self {
        let new_attempts = attempts.saturating_sub(self.attempts);
        let kept = (1.0 - 1.0 / f64::from(MEMORY_ATTEMPTS)).powf(new_attempts.into());
        let fade = |sum: Sum| Sum { used: sum.used * kept, done: sum.done * kept };
        Self {
            current: self.current.map(fade),
            earlier: self.earlier.map(fade),
            before_cold: self.before_cold.map(fade),
            forgiven: self.forgiven * kept,
            attempts,
            ..self
        }
    }

    /// Adds an attempt, whose batch has jobs of this `size`. `warm_since` is when the worker's first attempt with the
    /// same files ended, if there was one.
    pub fn add(&mut self, attempt: &PaidAttempt, size: Usage, warm_since: Option<Timestamp>, has_strangers: bool) {
        if self.batch != attempt.like.batch {
            self.earlier = self.totals();
            self.current = Parts::default();
            self.batch = attempt.like.batch;
        }
        self.size = size;
        self.at = attempt.ended;

        let mut used = attempt.used.zip(NOISE, |used, noise| used + noise);
        match warm_since {
            None => self.note_cold_attempt(1),
            Some(warm_since) if attempt.began < warm_since => self.note_cold_attempt(0),
            Some(_) => self.note_warm_attempt(used.ms, attempt.is_completed),
        }
        if !has_strangers {
            used = self.current.zip(used, Sum::limit);
        }

        let done = f64::from(attempt.is_completed);
        self.current = self.current.zip(used, |sum, used| Sum { used: sum.used + used, done: sum.done + done });
        self.prices = self.prices.zip(attempt.prices, |mean, price| mean + (price - mean) * done / PRICES_AVERAGED);
    }

    /// Attempts that overlap with the first one are cold too, but are no new start.
    fn note_cold_attempt(&mut self, new_starts: u32) {
        let time = self.totals().ms;
        self.before_cold.get_or_insert(time);
        self.cold_starts = self.cold_starts.saturating_add(new_starts);
    }

    /// Forgives the cold attempts before this one, if they were much slower.
    fn note_warm_attempt(&mut self, used_ms: f64, is_completed: bool) {
        let Some(before_cold) = self.before_cold.take() else { return };
        self.cold_starts = 0;
        let time = self.totals().ms;
        let cold = Sum { used: time.used - before_cold.used, done: time.done - before_cold.done };
        if is_completed && cold.used > COLD_RATIO * cold.done * used_ms / self.size.ms {
            self.earlier.ms = before_cold;
            self.current.ms = Sum::default();
            self.forgiven += cold.used;
        }
    }

    /// Counts a part of a job as done by attempts that were added before.
    pub fn credit(&mut self, batch: Key, done: f64) {
        let sums = if batch == self.batch { &mut self.current } else { &mut self.earlier };
        *sums = sums.map(|sum| Sum { done: sum.done + done, ..sum });
    }
}
