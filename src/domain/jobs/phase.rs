//! The situation of a job and of an attempt. Both are derived from the record, and never stored.
//!
//! Clients see only the [`JobState`], of which `pending` covers all phases but `Active` and `Ended`. Code that treats
//! these situations differently matches on the phase without a wildcard.
//!
//! | from | event | to |
//! |---|---|---|
//! | | a submission, or a retry by command | `AwaitsParents`, then `AwaitsChain`, then `Open` |
//! | `Open`, `AwaitsVotes`, `Disconnected` | an award | `Active` |
//! | `Active` | the last worker goes offline; it returns | `Disconnected`; `Active` |
//! | `Active`, `Disconnected` | a result | `Ended`, `AwaitsVotes` or `Held` |
//! | `Active`, `Disconnected` | another [end of an attempt](crate::jobs::attempt_end) | `Delayed`, `Open` or `Ended` |
//! | `Delayed` | its time has come | `Open` or `AwaitsVotes` |
//! | `AwaitsVotes` | the round stalls | `Delayed` or `Ended` |
//! | `Held` | the lot passes or cannot be checked; it is rejected | `Ended`; `Open`, or `Ended` if it was cancelled |
//! | all but `Held` and `Ended` | a cancel, or the deadline | `Ended` |

use crate::jobs::attempt::{Attempt, Vote};
use crate::{Job, JobState, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    AwaitsParents,
    AwaitsChain,
    /// The pause before the next attempt, until `next_attempt_at`.
    Delayed,
    Open,
    /// An attempt is assigned or running. With redundancy the job may [need](Job::needs_attempt) more.
    Active,
    /// All attempts without a vote are on offline workers.
    Disconnected,
    /// All attempts have voted, and more are needed.
    AwaitsVotes,
    /// A stranger's result waits for the check of its lot.
    Held,
    Ended(JobState),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptPhase<'a> {
    Assigned,
    Running,
    /// Its worker is offline, and its place is open to others, since this time.
    Disconnected(Timestamp),
    Voted(&'a Vote),
}

impl Job {
    pub fn phase(&self, now: Timestamp) -> Phase {
        match self.state {
            JobState::Completed | JobState::Failed | JobState::Cancelled => Phase::Ended(self.state),
            JobState::Assigned | JobState::Running => Phase::Active,
            JobState::Pending if self.held_result().is_some() => Phase::Held,
            JobState::Pending if self.spec.awaits_parents() => Phase::AwaitsParents,
            JobState::Pending if self.awaits_chain => Phase::AwaitsChain,
            JobState::Pending if self.attempts.iter().any(Attempt::is_disconnected) => Phase::Disconnected,
            JobState::Pending if self.next_attempt_at > now => Phase::Delayed,
            JobState::Pending if self.attempts.is_empty() => Phase::Open,
            JobState::Pending => Phase::AwaitsVotes,
        }
    }
}

impl Phase {
    /// Whether the job has no result yet, so that its deadline can end it.
    pub fn awaits_result(self) -> bool {
        match self {
            Self::AwaitsParents | Self::AwaitsChain | Self::Delayed | Self::Open => true,
            Self::Active | Self::Disconnected | Self::AwaitsVotes => true,
            Self::Held | Self::Ended(_) => false,
        }
    }
}

impl Attempt {
    /// After its job has ended, this is the attempt's last phase.
    pub fn phase(&self) -> AttemptPhase<'_> {
        match (self.vote(), self.voting.as_ref().and_then(|voting| voting.waits_since)) {
            (Some(vote), _) => AttemptPhase::Voted(vote),
            (None, Some(since)) => AttemptPhase::Disconnected(since),
            (None, None) if self.award.started_at.is_some() => AttemptPhase::Running,
            (None, None) => AttemptPhase::Assigned,
        }
    }

    pub fn is_disconnected(&self) -> bool {
        matches!(self.phase(), AttemptPhase::Disconnected(_))
    }
}
