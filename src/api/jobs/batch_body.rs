//! The answer to `POST /jobs/batch`.

use ciro_domain::JobId;
use serde::Serialize;
use utoipa::ToSchema;

use crate::problem::{self, Problem};
use ciro_bodies::job::JobBody;

/// The answers to the items of a batch, in the same order.
#[derive(Serialize, ToSchema)]
#[schema(as = BatchAnswer)]
pub struct BatchBody {
    pub accepted: usize,
    pub refused: usize,
    pub results: Vec<ItemBody>,
    pub applied_index: u64,
}

/// The answer that the item would get as a single submission.
#[derive(Default, Serialize, ToSchema)]
#[schema(as = BatchItem)]
pub struct ItemBody {
    pub index: usize,
    #[schema(minimum = 200, maximum = 599)]
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub job: Option<JobBody>,
    /// With `state`, in place of `job` if the request prefers a minimal answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, format = "uuid")]
    pub id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, pattern = "^(pending|assigned|running|completed|failed|cancelled)$")]
    pub state: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub problem: Option<problem::Body>,
}

impl BatchBody {
    /// `outcomes`: for each item its job, and whether that is new. `show` makes the item of an accepted job.
    pub fn of(
        outcomes: impl Iterator<Item = Result<(JobId, bool), Problem>>,
        show: impl Fn(JobId) -> Result<ItemBody, Problem>,
        applied_index: u64,
        request_id: &str,
    ) -> Self {
        let item = |(index, outcome): (usize, Result<(JobId, bool), Problem>)| match outcome
            .and_then(|(id, is_new)| Ok((show(id)?, is_new)))
        {
            Ok((item, is_new)) => ItemBody { index, status: if is_new { 201 } else { 200 }, ..item },
            Err(problem) => {
                let status = problem.code.status();
                ItemBody { index, status, problem: Some(problem.body(request_id)), ..ItemBody::default() }
            }
        };
        let results: Vec<ItemBody> = outcomes.enumerate().map(item).collect();
        let accepted = results.iter().filter(|item| item.problem.is_none()).count();
        Self { accepted, refused: results.len() - accepted, results, applied_index }
    }
}
