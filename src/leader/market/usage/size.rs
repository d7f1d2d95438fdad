//! The size of a batch's jobs: what a worker with the factor 1 uses for one.

use std::cmp::Ordering;
use std::collections::VecDeque;

use ciro_domain::{Timestamp, WorkerId};

use super::Usage;

const VOTES_MAX: usize = 32;

/// The earlier size changes that of trusted workers by at most this factor, and less with each job. Any
/// more is a change of the jobs.
const PULL_MAX: f64 = 2.0;

#[derive(Default)]
pub(super) struct Batch {
    /// The family's last size before this batch, and its own size.
    before: Option<Usage>,
    pub size: Option<Usage>,
    votes: VecDeque<Vote>,
    /// The jobs behind the votes.
    done: f64,
    pub at: Timestamp,
}

/// The size by one worker's attempts.
pub(super) struct Vote {
    pub worker: WorkerId,
    /// Whether the worker is trusted, and whether it is warm. Only the highest rank counts.
    pub rank: (bool, bool),
    pub logarithms: Usage,
}

impl Batch {
    pub fn after(before: Option<Usage>) -> Self {
        Self { before, ..Self::default() }
    }

    /// The size is the geometric mean of the votes. The size before the batch counts less with each job.
    pub fn add(&mut self, vote: Vote) {
        match self.votes.front().map(|best| vote.rank.cmp(&best.rank)) {
            Some(Ordering::Less) if self.votes.iter().any(|other| other.worker != vote.worker) => return,
            Some(Ordering::Equal) => self.votes.retain(|other| other.worker != vote.worker),
            _ => (self.votes, self.done) = Default::default(),
        }
        let (is_trusted, _) = vote.rank;
        self.votes.truncate(VOTES_MAX - 1);
        self.votes.push_front(vote);
        self.done += 1.0;
        let voters = self.votes.len() as f64;
        let own = self.votes.iter().fold(Usage::default(), |sums, it| sums.zip(it.logarithms, |a, b| a + b / voters));
        let most = if is_trusted { PULL_MAX.ln() / self.done } else { f64::MAX };
        let pulled =
            |own: f64, before: f64| own + ((before.ln() - own) / (1.0 + voters * self.done)).clamp(-most, most);
        self.size = Some(self.before.map_or(own, |before| own.zip(before, pulled)).map(f64::exp));
    }
}
