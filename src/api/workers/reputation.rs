//! A worker's reputation as the API shows it, with its last changes and the rules.

use ciro_domain::Worker;
use ciro_domain::workers::reputation::{Change, Fact, Rules};
use ciro_domain::workers::worker::REPUTATION_START;
use serde::Serialize;
use utoipa::ToSchema;

use crate::json_format;

/// How the reputation was calculated: it begins at `start`, changes with the outcome of jobs, and slowly returns to
/// `start`.
#[derive(Serialize, ToSchema)]
#[schema(as = Reputation)]
pub(super) struct ReputationBody {
    #[schema(minimum = 0, maximum = 1000)]
    score: u32,
    start: u32,
    completed: u64,
    failed: u64,
    /// Number of attempts whose lease expired or whose worker went offline.
    lost: u64,
    /// Until then, the worker gets no jobs.
    #[schema(format = DateTime)]
    banned_until: Option<String>,
    /// The last changes, oldest first, without the hourly return towards `start`.
    changes: Vec<ChangeBody>,
    /// The change for each kind of event; the same on every node.
    rules: Vec<RuleBody>,
}

impl ReputationBody {
    pub fn of(worker: &Worker, rules: &Rules) -> Self {
        Self {
            score: worker.reputation,
            start: REPUTATION_START,
            completed: worker.completed,
            failed: worker.failed,
            lost: worker.lost,
            banned_until: worker.banned_until.map(json_format::time),
            changes: worker.changes.iter().map(ChangeBody::of).collect(),
            rules: RuleBody::all(rules),
        }
    }
}

/// A kind of event, and the change that it causes.
#[derive(Serialize, ToSchema)]
#[schema(as = ReputationRule)]
struct RuleBody {
    fact: &'static str,
    delta: i16,
    about: &'static str,
}

impl RuleBody {
    fn all(rules: &Rules) -> Vec<Self> {
        let rule = |fact: Fact| Self { fact: fact.as_str(), delta: rules.delta(fact), about: fact.about() };
        Fact::ALL.into_iter().map(rule).collect()
    }
}

/// One or several consecutive events of the same kind that changed the reputation.
#[derive(Serialize, ToSchema)]
#[schema(as = ReputationChange)]
struct ChangeBody {
    times: u32,
    /// Time of the last of these events, to which `job_id` belongs as well.
    #[schema(format = DateTime)]
    at: String,
    #[schema(format = "uuid")]
    job_id: String,
    #[schema(pattern = "^(completed|failed_by_worker|failed_by_job|timed_out|lost|declined|late|wrong_result)$")]
    fact: &'static str,
    /// The change by each of these events, according to the rules at that time.
    delta: i16,
    /// The score after the last of these events.
    score: u32,
}

impl ChangeBody {
    fn of(change: &Change) -> Self {
        let Change { times, at, job, fact, delta, value } = *change;
        let (at, job_id) = (json_format::time(at), job.to_string());
        Self { times, at, job_id, fact: fact.as_str(), delta, score: value }
    }
}
