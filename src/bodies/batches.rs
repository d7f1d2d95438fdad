//! The answers about many jobs: the lists of a batch, comparisons, changes by a filter, and what retention has left.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BatchLists)]
pub struct Lists {
    pub batches: Vec<ListBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = BatchList)]
pub struct ListBody {
    pub client: Option<String>,
    /// Whether the batch is the caller's.
    pub is_own: bool,
    /// The log index at which the last update finished; 0 during the first one.
    pub revision: u64,
    #[schema(format = DateTime)]
    pub updated_at: String,
    /// An update still runs, or was interrupted.
    pub is_unfinished: bool,
    pub members: usize,
    /// The members that retention has removed, and the first 20 of their names.
    pub missing: usize,
    pub missing_names: Vec<String>,
    /// The names that only former members had; at most 10000.
    pub former_names: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobComparison)]
pub struct Compared {
    /// Whether input and options are equal. The name, the deadline and the values of secrets do not count. For a job
    /// that waits, the default of `max_price` counts too.
    pub same: bool,
    /// Whether the job has completed, and differs at most in time limits, prices, priority, retries and tags.
    pub same_output: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobsChanged)]
pub struct Changed {
    /// The jobs after the cursor to which the change applies.
    pub matched: usize,
    pub changed: usize,
    /// The jobs that ended meanwhile, or were refused.
    pub refused: usize,
    /// The reason for the first of these.
    pub first_refusal: Option<String>,
    pub next_cursor: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = HistoryCoverage)]
pub struct Coverage {
    /// The nodes lack jobs that ended before this time, by retention or a lost segment. Null if they lack none.
    #[schema(format = DateTime)]
    pub on_nodes_since: Option<String>,
    /// Whether `GET /jobs?order=ended` can add removed jobs from the history now.
    pub uses_history: bool,
    /// Even that list may lack jobs that ended before this time. Null if it lacks none.
    #[schema(format = DateTime)]
    pub complete_since: Option<String>,
    /// Whether jobs are missing because no reachable member has their segment of the archive. They may come back.
    pub has_lost_segment: bool,
}
