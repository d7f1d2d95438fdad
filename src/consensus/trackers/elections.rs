//! The votes that this node has given and asked for, and when its next candidacy is due.
//!
//! [`crate::leadership::election`] explains the timing.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Add;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::NodeId;
use parking_lot::{Mutex, MutexGuard};

/// Voters stand one after the other, so that they do not split the vote. With fast disks, an election takes less.
pub(crate) const TURN: Duration = Duration::from_millis(50);

/// Syncs that may follow each other between two signs of an election: one that was running already, that of the vote
/// on the candidate, and that on the last voter that it needs.
const SYNCS: u32 = 3;

/// Round trips of an election: the pre-vote and the vote.
const ROUND_TRIPS: u32 = 2;

/// Upper bound for the wait for an election or a vote, however slow the disks are.
pub(crate) const PATIENCE_MAX: Duration = Duration::from_secs(10);

/// The durations of the steps of an election.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    pub sync: Duration,
    /// To the farthest voter.
    pub round_trip: Duration,
}

impl Pace {
    /// How long a voter waits for the elections of the `turn` voters before it. A random delay alone is too short to
    /// keep far voters from splitting the vote.
    pub fn stagger(self, turn: u32) -> Duration {
        self.round_trip * ROUND_TRIPS * turn
    }
}

/// The elections that a voter takes part in. `I` is an instant of the real or of a simulated clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ballots<I> {
    /// Votes saved since a leader was heard, including those for this node.
    cast: u32,
    /// When a vote was last promised, began to be saved, or was saved.
    last: Option<I>,
    saving: Option<I>,
}

impl<I> Default for Ballots<I> {
    fn default() -> Self {
        Self { cast: 0, last: None, saving: None }
    }
}

impl<I: Copy + Ord + Add<Duration, Output = I>> Ballots<I> {
    /// Records a candidate that this node would vote for, which may be this node.
    pub fn promise(&mut self, now: I) {
        self.last = Some(now);
    }

    /// Records that a vote is being saved.
    pub fn begin(&mut self, now: I) {
        self.cast += 1;
        (self.last, self.saving) = (Some(now), Some(now));
    }

    /// Records that the vote is durable. Returns when saving it began.
    pub fn end(&mut self, now: I) -> Option<I> {
        self.last = Some(now);
        self.saving.take()
    }

    /// Records that there is a leader.
    pub fn close(&mut self) {
        *self = Self::default();
    }

    /// When a voter should stand that last heard a leader at `heard`; `None`: it is saving a vote.
    pub fn due(&self, heard: I, lease: Duration, draw: Duration, pace: Pace) -> Option<I> {
        if self.saving.is_some() {
            return None;
        }
        let patience = (pace.sync * SYNCS + pace.round_trip * ROUND_TRIPS).max(TURN)
            * 2_u32.pow(self.cast.saturating_sub(1).min(8));
        let over = self.last.map(|last| last + patience.min(PATIENCE_MAX));
        Some(over.max(Some(heard + lease))? + draw)
    }
}

/// The elections that this node takes part in.
pub(crate) struct Elections {
    /// When this node started: a leader can not have been missed before.
    begun: Instant,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    ballots: Ballots<Instant>,
    /// How long the newest vote took to become durable here, and to be answered by another voter.
    saved_in: Duration,
    answered_in: Duration,
    /// The other voters at this node's last candidacy, and their answers.
    asked: BTreeMap<NodeId, Option<bool>>,
}

/// The outcome of this node's last candidacy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    pub others: usize,
    pub answered: usize,
    pub granted: usize,
    /// Duration of the newest vote, and of syncs on this node.
    pub vote: Duration,
    pub sync: Duration,
}

impl fmt::Display for Candidacy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { others, answered, granted, vote, sync } = self;
        write!(
            f,
            "{answered} of {others} other voters answered its request for votes, and {granted} would vote for it; "
        )?;
        if !vote.is_zero() {
            write!(f, "votes need {} ms, ", vote.as_millis())?;
        }
        write!(f, "syncs take {} ms", sync.as_millis())
    }
}

impl Elections {
    pub fn new() -> Self {
        Self { begun: clock::instant(), seen: Mutex::default() }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// See [`Ballots::promise`].
    pub fn promise(&self) {
        self.seen().ballots.promise(clock::instant());
    }

    /// See [`Ballots::begin`].
    pub fn begin(&self) {
        self.seen().ballots.begin(clock::instant());
    }

    /// See [`Ballots::end`].
    pub fn end(&self) {
        let now = clock::instant();
        let mut seen = self.seen();
        if let Some(began) = seen.ballots.end(now) {
            seen.saved_in = now - began;
        }
    }

    pub fn stand(&self, others: impl Iterator<Item = NodeId>) {
        let mut seen = self.seen();
        seen.ballots.promise(clock::instant());
        seen.asked = others.map(|id| (id, None)).collect();
    }

    /// Records another voter's answer.
    pub fn answer(&self, voter: NodeId, granted: bool) {
        if let Some(said) = self.seen().asked.get_mut(&voter) {
            *said = Some(granted);
        }
    }

    /// Records how long another voter took to answer a vote request.
    pub fn took(&self, vote: Duration) {
        self.seen().answered_in = vote;
    }

    pub fn candidacy(&self, sync: Duration) -> Option<Candidacy> {
        let seen = self.seen();
        let count = |said: &[Option<bool>]| seen.asked.values().filter(|it| said.contains(it)).count();
        (!seen.asked.is_empty()).then(|| Candidacy {
            others: seen.asked.len(),
            answered: count(&[Some(true), Some(false)]),
            granted: count(&[Some(true)]),
            vote: seen.answered_in.max(seen.saved_in),
            sync,
        })
    }

    /// See [`Ballots::close`].
    pub fn close(&self) {
        let mut seen = self.seen();
        seen.ballots.close();
        seen.asked.clear();
    }

    pub fn due(&self, heard: Option<Instant>, lease: Duration, draw: Duration, pace: Pace) -> Option<Instant> {
        let seen = self.seen();
        seen.ballots.due(heard.unwrap_or(self.begun), lease, draw, Pace { sync: pace.sync.max(seen.saved_in), ..pace })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(300);
    const DRAW: Duration = Duration::from_millis(100);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Times are in ms since an arbitrary origin; the leader was heard at 1000.
    fn due(ballots: &Ballots<Duration>, sync: u64) -> Option<u64> {
        ballots
            .due(ms(1_000), LEASE, DRAW, Pace { sync: ms(sync), ..Pace::default() })
            .map(|due| due.as_millis() as u64)
    }

    #[test]
    fn fast_disks_do_not_delay_elections() {
        let mut ballots = Ballots::default();
        assert_eq!(due(&ballots, 1), Some(1_400), "the lease and the random delay");
        assert_eq!(due(&ballots, 800), Some(1_400), "without a candidate, slow disks change nothing");
        ballots.promise(ms(1_310));
        assert_eq!(due(&ballots, 1), Some(1_460), "another node was a candidate first");
    }

    #[test]
    fn slow_disks_extend_elections() {
        let mut ballots = Ballots::default();
        ballots.promise(ms(1_400));
        assert_eq!(due(&ballots, 800), Some(1_400 + 2_400 + 100));
        ballots.begin(ms(2_000));
        assert_eq!(due(&ballots, 800), None, "a vote is being saved");
        assert_eq!(ballots.end(ms(2_800)), Some(ms(2_000)));
        assert_eq!(due(&ballots, 800), Some(2_800 + 2_400 + 100));
    }

    #[test]
    fn each_failed_election_doubles_the_time_for_the_next() {
        let mut ballots = Ballots::default();
        let mut waits = Vec::new();
        for _ in 0..9 {
            ballots.begin(ms(5_000));
            ballots.end(ms(5_000));
            waits.push(due(&ballots, 100).unwrap() - 5_100);
        }
        assert_eq!(waits, [300, 600, 1_200, 2_400, 4_800, 9_600, 10_000, 10_000, 10_000]);
        ballots.close();
        assert_eq!(due(&ballots, 100), Some(1_400));
    }

    #[test]
    fn a_candidacy_reports_answers_and_sync_times() {
        let elections = Elections::new();
        assert_eq!(elections.candidacy(ms(140)), None);
        let voters = [1, 2].map(|n| ciro_domain::PeerId([n; 32]));
        elections.stand(voters.into_iter());
        elections.answer(voters[0], true);
        elections.took(ms(110));
        let said = elections.candidacy(ms(140)).unwrap().to_string();
        assert_eq!(
            said,
            "1 of 2 other voters answered its request for votes, and 1 would vote for it; votes need 110 ms, syncs \
             take 140 ms"
        );
        elections.close();
        assert_eq!(elections.candidacy(ms(140)), None, "a node was a candidate although there is a leader");
    }
}
