//! The section `[reputation]`: how much each event changes a worker's reputation.

use ciro_domain::workers::reputation::RULES;

use super::key::{Key, integer};

/// The largest possible change: from one end of the scale to the other.
const MOST: i64 = 1_000;

const fn reward(path: &'static str, default: i16, doc: &'static str) -> Key {
    integer(path, 0, MOST, default as i64, doc)
}

const fn penalty(path: &'static str, default: i16, doc: &'static str) -> Key {
    integer(path, -MOST, 0, default as i64, doc)
}

pub(super) const COMPLETED: Key =
    reward("reputation.completed", RULES.completed, "The worker delivered the result that counts, in time.");

pub(super) const LATE: Key = penalty(
    "reputation.late",
    RULES.late,
    "The worker delivered it late: more than 3 times the duration in its bid plus 30 s after the award.",
);

pub(super) const FAILED_BY_WORKER: Key = penalty(
    "reputation.failed_by_worker",
    RULES.failed_by_worker,
    "The job failed through the worker's fault, or the worker gave up a job that another could do.",
);

pub(super) const FAILED_BY_JOB: Key = penalty(
    "reputation.failed_by_job",
    RULES.failed_by_job,
    "The job failed, and the worker reports that the job itself caused it.",
);

pub(super) const LOST: Key =
    penalty("reputation.lost", RULES.lost, "The worker went offline with the job, or did not renew its lease.");

pub(super) const TIMED_OUT: Key =
    penalty("reputation.timed_out", RULES.timed_out, "The job ran longer than its timeout.");

pub(super) const DECLINED: Key =
    penalty("reputation.declined", RULES.declined, "The worker won the auction and declined the job.");

pub(super) const WRONG_RESULT: Key = penalty(
    "reputation.wrong_result",
    RULES.wrong_result,
    "A check found the result wrong, or most workers with the same job delivered another one.",
);
