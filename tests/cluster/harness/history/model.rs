//! A job as a register: what clients can do to it, and how it changes by itself.
//!
//! A job is absent until it is submitted. Then workers move it, at any time and unseen by clients, along `pending →
//! assigned → running` to `completed` or `failed`, or back to `pending` with one more attempt used. Ordered by attempt
//! this is one line on which a job only moves forward: pending after attempt 1 comes before assigned with
//! attempt 2. Only a client cancels a job, and only a client's retry takes a job out of `failed`.
//!
//! The history does not contain what workers do. So a [`State`] is the last seen position of a job, and represents
//! every position that the job can reach from there by itself. If an answer allows two next states, one of them always
//! covers the other, so [`step`] is a function.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    Pending,
    Assigned,
    Running,
    Completed,
    Failed,
    Cancelled,
}

impl Phase {
    pub fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Cancelled)
    }
}

/// An observed state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Observed {
    pub phase: Phase,
    pub attempt: u32,
}

impl std::fmt::Display for Observed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}({})", self.phase, self.attempt)
    }
}

impl Observed {
    pub const fn new(phase: Phase, attempt: u32) -> Self {
        Self { phase, attempt }
    }

    /// The position on the line.
    pub fn rank(self) -> u64 {
        let within = match self.phase {
            Phase::Assigned => 0,
            Phase::Running => 1,
            Phase::Completed | Phase::Failed => 2,
            Phase::Pending => 3,
            Phase::Cancelled => 4,
        };
        // Each attempt has five positions. Cancelled while pending comes after pending.
        u64::from(self.attempt) * 5 + within
    }

    /// Whether workers and clients can move a job from here to `later`.
    pub fn may_become(self, later: Self) -> bool {
        match self.phase {
            Phase::Completed | Phase::Cancelled => self == later,
            // Completion needs another attempt.
            Phase::Failed if later.phase == Phase::Completed => later.attempt > self.attempt,
            _ => later.rank() >= self.rank(),
        }
    }
}

/// An operation of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// `body` distinguishes submissions with different bodies and the same idempotency key.
    Submit {
        body: u8,
    },
    Cancel,
    Retry,
    Look,
}

/// An answer to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Submission: accepted as a new job.
    Created,
    /// Submission: the job exists already.
    Existing,
    /// Submission: the job exists with another body.
    Conflict,
    /// Cancellation or retry: done, now or earlier.
    Done,
    /// Cancellation or retry: too late, the job has ended in this state.
    Ended(Phase),
    /// The job does not exist.
    Absent,
    /// Read: the job in this state.
    Seen(Observed),
    /// Read of the result: the job has not ended.
    Open,
    /// Read of the result: the job has ended without one.
    NoResult,
    /// Unknown outcome: it may have taken effect or not.
    Unknown,
    /// It did not take effect.
    Refused,
}

/// The last known position of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    Absent,
    Known {
        body: u8,
        observed: Observed,
        /// Whether `observed` has the exact attempt; otherwise it may be a later one. Only relevant after the job has
        /// ended.
        exact: bool,
    },
}

/// The state after this answer. `None`: the answer is impossible in this state.
pub fn step(state: State, call: Call, answer: Answer) -> Option<State> {
    match (call, state) {
        (Call::Submit { body }, State::Absent) => match answer {
            Answer::Created | Answer::Unknown => {
                Some(State::Known { body, observed: Observed::new(Phase::Pending, 0), exact: true })
            }
            _ => None,
        },
        (Call::Submit { body: sent }, State::Known { body, .. }) => match answer {
            Answer::Existing if sent == body => Some(state),
            Answer::Conflict if sent != body => Some(state),
            _ => None,
        },
        (_, State::Absent) => (answer == Answer::Absent).then_some(state),
        (Call::Cancel, State::Known { body, observed, exact }) => match answer {
            Answer::Done | Answer::Unknown if !observed.phase.is_final() => {
                Some(State::Known { body, observed: Observed::new(Phase::Cancelled, observed.attempt), exact: false })
            }
            Answer::Done if observed.phase == Phase::Cancelled => Some(state),
            Answer::Ended(phase) if phase != Phase::Cancelled => ended(body, observed, exact, phase),
            _ => None,
        },
        (Call::Retry, State::Known { body, observed, exact }) => match answer {
            Answer::Done | Answer::Unknown if observed.phase == Phase::Failed => {
                Some(State::Known { body, observed: Observed::new(Phase::Pending, observed.attempt), exact: true })
            }
            Answer::Done if !observed.phase.is_final() => Some(state),
            Answer::Ended(phase) if phase != Phase::Failed => ended(body, observed, exact, phase),
            _ => None,
        },
        (Call::Look, State::Known { body, observed, exact }) => look(body, observed, exact, answer),
    }
}

fn look(body: u8, observed: Observed, exact: bool, answer: Answer) -> Option<State> {
    match answer {
        Answer::Seen(seen) => {
            reaches(observed, exact, seen).then_some(State::Known { body, observed: seen, exact: true })
        }
        Answer::Open => (!observed.phase.is_final()).then_some(State::Known { body, observed, exact }),
        Answer::NoResult if observed.phase == Phase::Cancelled => Some(State::Known { body, observed, exact }),
        Answer::NoResult => ended(body, observed, exact, Phase::Failed),
        _ => None,
    }
}

/// The job has ended in `phase`, with an unknown attempt.
fn ended(body: u8, observed: Observed, exact: bool, phase: Phase) -> Option<State> {
    if observed.phase == phase {
        return Some(State::Known { body, observed, exact });
    }
    // Only clients cancel, and the history would contain that.
    if observed.phase.is_final() || phase == Phase::Cancelled {
        return None;
    }
    let attempt = if observed.phase == Phase::Pending { observed.attempt + 1 } else { observed.attempt };
    Some(State::Known { body, observed: Observed::new(phase, attempt), exact: false })
}

/// Whether workers alone can move a job between these positions.
fn reaches(from: Observed, exact: bool, to: Observed) -> bool {
    if from.phase.is_final() {
        return from.phase == to.phase && (from.attempt == to.attempt || !exact && to.attempt > from.attempt);
    }
    // Only clients cancel. A job ends from an attempt that was running, so never with attempt 0.
    to.phase != Phase::Cancelled && to.rank() >= from.rank() && (to.attempt > 0 || to.phase == Phase::Pending)
}
