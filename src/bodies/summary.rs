//! Waiting and failed jobs, counted by their reasons.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::job_error::ErrorBody;
use crate::totals::{MapJobs, TaggedJobs, Totals};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobSummary)]
pub struct Summary {
    /// Jobs in memory by state.
    pub counts: BTreeMap<String, usize>,
    pub waiting: Vec<GroupBody>,
    pub failed: Vec<GroupBody>,
    /// The 50 tags that were used last.
    pub batches: Vec<TaggedJobs>,
    /// The 50 maps that were submitted last.
    pub maps: Vec<MapJobs>,
    /// The calls of Python functions that have failed in completed jobs.
    pub raised_calls: u64,
    /// With a filter: the jobs that were made from results that are no longer current, and one of the reasons.
    pub outdated: usize,
    pub outdated_reason: Option<String>,
    /// Null without a filter.
    pub totals: Option<Totals>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobGroup)]
pub struct GroupBody {
    pub r#type: String,
    /// For waiting jobs the `reason` of their explanation, or `unknown`; for failed ones the code of their error.
    pub reason: String,
    pub exit_code: Option<i32>,
    pub count: usize,
    /// Since when the example waits, or when it failed.
    #[schema(format = DateTime)]
    pub oldest_at: String,
    /// The oldest job.
    #[schema(format = "uuid")]
    pub example_id: String,
    pub example_name: Option<String>,
    /// Present if the example is a run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub example_project: Option<String>,
    pub example_error: Option<ErrorBody>,
}
