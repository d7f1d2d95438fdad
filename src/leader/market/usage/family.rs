//! How much a [family](super::Likeness::family) of jobs spends on learning about workers: on hope, and on comparisons.

use std::collections::BTreeMap;

use ciro_domain::{JobId, Timestamp, WorkerId};

use super::{MEMORY_ATTEMPTS, PaidAttempt, Usage};

/// The job that is the first comparison. A client with fewer pays nothing for it.
const FIRST_COMPARISON: u32 = 3;

/// The next one is due when strangers have billed this many times its bill, so it comes sooner if they begin to sleep.
const BILLS_BETWEEN: f64 = 32.0;

#[derive(Default)]
pub(in crate::market) struct Family {
    /// Completed attempts.
    attempts: u32,
    awards: u32,
    /// Each recent worker's last job, and `runs` when it last won or ended one.
    workers: BTreeMap<WorkerId, (Option<JobId>, u32)>,
    /// What strangers may still bill before the next comparison.
    until_comparison: Option<f64>,
    /// Whether a stranger has billed anything.
    pub is_billed: bool,
    pub(super) last_size: Option<Usage>,
    pub(super) at: Timestamp,
}

impl Family {
    pub(super) fn note_attempt(&mut self, attempt: &PaidAttempt) {
        self.attempts = self.attempts.saturating_add(attempt.is_completed.into());
        self.is_billed |= !attempt.is_trusted && attempt.bill > 0.0;
        self.workers.entry(attempt.worker).or_default().1 = self.attempts;
        if self.attempts.is_multiple_of(MEMORY_ATTEMPTS / 10) {
            self.workers.retain(|_, (_, attempts)| self.attempts - *attempts < MEMORY_ATTEMPTS);
        }
        match attempt.is_trusted && attempt.is_completed && attempt.bill > 0.0 {
            true => self.note_comparison(attempt.bill),
            false => self.until_comparison = self.until_comparison.map(|left| left - attempt.bill),
        }
    }

    pub fn note_award(&mut self, worker: WorkerId, job: JobId) {
        self.awards = self.awards.saturating_add(1);
        self.workers.insert(worker, (Some(job), self.attempts));
    }

    /// Notes the real or expected bill of an attempt that others are compared with.
    pub fn note_comparison(&mut self, bill: f64) {
        self.until_comparison = Some(bill * BILLS_BETWEEN);
    }

    /// Whether one of these new jobs should show if strangers bill too much.
    pub fn needs_comparison(family: Option<&Self>, jobs: u32) -> bool {
        let (earlier, left) = family.map_or((0, None), |it| (it.awards.max(it.attempts), it.until_comparison));
        left.map_or(earlier.saturating_add(jobs) >= FIRST_COMPARISON, |left| left < 0.0)
    }

    pub fn last_job(&self, worker: WorkerId) -> Option<JobId> {
        self.workers.get(&worker)?.0
    }

    /// The jobs that each worker is hoped to have done for nothing.
    pub(super) fn gift(&self) -> f64 {
        f64::from(self.attempts.min(MEMORY_ATTEMPTS)).sqrt() / (2 * self.workers.len().max(1)) as f64
    }
}
