//! The error of a job or of one of its runs, as clients see it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = JobError)]
pub struct ErrorBody {
    pub code: String,
    pub detail: String,
    /// Of the command that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub exit_code: Option<i32>,
}

impl ErrorBody {
    pub fn of(error: &ciro_domain::jobs::job::JobError) -> Self {
        Self { code: error.code.clone(), detail: error.detail.clone(), exit_code: error.exit_code() }
    }
}
