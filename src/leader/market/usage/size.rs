//! The size of a batch's jobs: what a worker with the factor 1 uses for one.

use std::collections::VecDeque;

use ciro_domain::{Timestamp, WorkerId};

use super::Usage;

const VOTES_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Batch {
    /// The family's last size before this batch, and its own size.
    before: Option<Usage>,
    pub size: Option<Usage>,
    votes: VecDeque<Vote>,
    pub at: Timestamp,
}

/// The size by one worker's runs.
pub(super) struct Vote {
    pub worker: WorkerId,
    /// Whether the worker is trusted, and whether it is warm. Only the highest rank counts.
    pub rank: (bool, bool),
    pub logarithms: Usage,
    pub done: f64,
}

impl Batch {
    pub fn after(before: Option<Usage>) -> Self {
        Self { before, ..Self::default() }
    }

    /// The size is the geometric mean of the votes. The size before the batch counts less with each job.
    pub fn add(&mut self, vote: Vote) {
        self.votes.retain(|other| other.worker != vote.worker && other.rank >= vote.rank);
        if self.votes.iter().any(|other| other.rank > vote.rank) {
            return;
        }
        self.votes.truncate(VOTES_MAX - 1);
        self.votes.push_front(vote);
        let weight = self.before.map_or(0.0, |_| 1.0 / self.votes.iter().map(|vote| vote.done).sum::<f64>());
        let before = self.before.map_or_else(Usage::default, |size| size.map(|part| weight * part.ln()));
        let sums = self.votes.iter().fold(before, |sums, vote| sums.zip(vote.logarithms, |a, b| a + b));
        self.size = Some(sums.map(|sum| (sum / (weight + self.votes.len() as f64)).exp()));
    }
}
