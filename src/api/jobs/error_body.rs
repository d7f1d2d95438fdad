//! The error of a job or of one of its runs, as clients see it.

use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
#[schema(as = JobError)]
pub struct ErrorBody {
    pub code: String,
    pub detail: String,
}

impl ErrorBody {
    pub fn of(error: &ciro_domain::job::JobError) -> Self {
        Self { code: error.code.clone(), detail: error.detail.clone() }
    }
}
