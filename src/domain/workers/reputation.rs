//! The reputation of workers.
//!
//! It ranges from 0 to 1000 and starts at 500. Only facts in the log change it, by the amounts in [`Rules`]. With
//! every hour of the log's clock it moves a little back toward 500. The latest changes are kept with the worker and
//! explain the value.
//!
//! Below [`FLOOR`] a worker wins no jobs until its reputation has risen again. Below [`BAN_BELOW`] it is banned for
//! a day. From feature level 4 on only lost jobs can bring it there. A client or other strangers can cause every other
//! fact, for example with a short timeout or a random output, so those end at [`SAFE_FLOOR`].
//!
//! [`Rules`] are part of the state. A leader with other rules in its configuration writes them to the log, so that
//! all nodes switch at the same entry. Earlier changes keep their value.

use serde::{Deserialize, Serialize};

use super::worker::{REPUTATION_MAX, REPUTATION_START, Worker};
use crate::basics::feature_level::MARKET;
use crate::basics::ids::JobId;
use crate::basics::time::Timestamp;
use crate::jobs::job::Award;
use crate::market::auction::PackedEvidence;

/// Minimum reputation for winning a job.
pub const FLOOR: u32 = 100;

pub const BAN_BELOW: u32 = 50;

/// Far enough above [`FLOOR`] that a worker which a client has pushed down still survives a crash.
pub const SAFE_FLOOR: u32 = 250;

const BAN_MS: u64 = 24 * HOUR_MS;

pub(crate) const HOUR_MS: u64 = 3_600_000;

/// Each hour, the distance to the initial value shrinks by this fraction: it halves in eleven hours.
const DRAW: u32 = 16;

/// More hours than this make no further difference.
const HOURS_MAX: u64 = 256;

/// Changes kept per worker. Equal consecutive changes are combined.
pub const CHANGES_MAX: usize = 16;

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Fact {
        Completed = "completed",
        /// The attempt failed because of the worker.
        FailedByWorker = "failed_by_worker",
        /// The attempt exceeded the job's timeout: the machine is too slow, or the job too long.
        TimedOut = "timed_out",
        /// The worker went offline during the attempt, or let its lease expire.
        Lost = "lost",
        /// The worker declined a job that it had bid for and won.
        Declined = "declined",
        /// The result was accepted, but came much later than the bid promised, see [`is_late`].
        Late = "late",
        /// Most workers that ran the same job returned another result, or a check found the result wrong.
        WrongResult = "wrong_result",
        /// The attempt failed because of the job, according to the worker.
        FailedByJob = "failed_by_job",
    }
}

impl Fact {
    /// A one-line description.
    pub fn about(self) -> &'static str {
        match self {
            Self::Completed => "delivered the result that counts, in time",
            Self::FailedByWorker => {
                "the job failed through the worker's fault, or the worker gave up a job that another could do"
            }
            Self::TimedOut => "the job ran longer than its timeout",
            Self::Lost => "went offline with the job, or did not renew its lease",
            Self::Declined => "won the auction and declined the job",
            Self::Late => "delivered the result that counts, but later than 3 times the duration in its bid plus 30 s",
            Self::WrongResult => "delivered another result than the majority of the workers with the same job",
            Self::FailedByJob => "the job failed, and the worker reports that the job itself caused it",
        }
    }
}

/// How much each fact changes a reputation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rules {
    pub completed: i16,
    pub failed_by_worker: i16,
    pub timed_out: i16,
    pub lost: i16,
    pub declined: i16,
    pub late: i16,
    pub wrong_result: i16,
    pub failed_by_job: i16,
}

/// The default rules.
pub const RULES: Rules = Rules {
    completed: 15,
    failed_by_worker: -25,
    timed_out: -5,
    lost: -25,
    declined: -1,
    late: -5,
    wrong_result: -100,
    failed_by_job: 0,
};

impl Default for Rules {
    fn default() -> Self {
        RULES
    }
}

impl Rules {
    pub fn delta(&self, fact: Fact) -> i16 {
        match fact {
            Fact::Completed => self.completed,
            Fact::FailedByWorker => self.failed_by_worker,
            Fact::TimedOut => self.timed_out,
            Fact::Lost => self.lost,
            Fact::Declined => self.declined,
            Fact::Late => self.late,
            Fact::WrongResult => self.wrong_result,
            Fact::FailedByJob => self.failed_by_job,
        }
    }
}

/// A result is late after this many times the promised duration, plus [`LATE_GRACE_MS`].
const LATE_TIMES: u64 = 3;

/// Allowance for the network, and for a change of leader.
const LATE_GRACE_MS: u64 = 30_000;

/// Whether a result that arrives now is late, compared with the duration that the bid promised.
pub(crate) fn is_late(award: &Award, now: Timestamp) -> bool {
    let promised = u64::from(award.evidence.as_ref().map_or(0, PackedEvidence::expected_ms));
    promised > 0 && now.since(award.assigned_at) > promised * LATE_TIMES + LATE_GRACE_MS
}

/// A change of a reputation. Equal consecutive changes are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub times: u32,
    /// Time and job of the last one.
    pub at: Timestamp,
    pub job: JobId,
    pub fact: Fact,
    /// The change each time, by the rules at that time.
    pub delta: i16,
    /// The reputation after the last one.
    pub value: u32,
}

/// Applies a fact to a worker's reputation. Not recorded if the reputation is already at its limit.
pub(crate) fn rate(worker: &mut Worker, at: Timestamp, job: JobId, fact: Fact, rules: &Rules, level: u32) {
    let delta = rules.delta(fact);
    let floor = if level >= MARKET && fact != Fact::Lost { SAFE_FLOOR.min(worker.reputation) } else { 0 };
    let value = worker.reputation.saturating_add_signed(delta.into()).clamp(floor, REPUTATION_MAX);
    if value == worker.reputation && delta != 0 {
        return;
    }
    worker.reputation = value;
    // Combined, so that many successes do not displace the record of failures.
    let same = worker.changes.pop_if(|last| (last.fact, last.delta) == (fact, delta));
    if worker.changes.len() >= CHANGES_MAX {
        worker.changes.remove(0);
    }
    let times = same.map_or(0, |last| last.times).saturating_add(1);
    worker.changes.push(Change { times, at, job, fact, delta, value });
    if value < BAN_BELOW && !is_banned(worker, at) {
        worker.banned_until = Some(at.after_ms(BAN_MS));
    }
}

/// Whether the worker is blocked, or banned for its reputation.
pub fn is_banned(worker: &Worker, now: Timestamp) -> bool {
    worker.standing.is_blocked || has_timed_ban(worker, now)
}

/// A timed ban is stored with the worker's registration, which therefore must stay.
pub(crate) fn has_timed_ban(worker: &Worker, now: Timestamp) -> bool {
    worker.banned_until.is_some_and(|until| until > now)
}

/// Full hours of the log's clock between two times, at most [`HOURS_MAX`].
pub(crate) fn hours(from: Timestamp, to: Timestamp) -> u64 {
    (to.0 / HOUR_MS).saturating_sub(from.0 / HOUR_MS).min(HOURS_MAX)
}

/// The reputation after `hours` without a fact.
pub(crate) fn drawn_back(mut value: u32, hours: u64) -> u32 {
    for _ in 0..hours {
        let away = value.abs_diff(REPUTATION_START).div_ceil(DRAW);
        value = if value > REPUTATION_START { value - away } else { value + away };
    }
    value
}
