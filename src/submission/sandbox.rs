//! The field `sandbox` of a submission.

use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::sandbox::{DIRECTORIES_MAX, Needs, PATH_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{FieldError, invalid};

/// The job runs only where it has its own view of the worker: in a sandbox or a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Sandbox)]
pub struct SandboxDto {
    /// The absolute paths that the worker must offer, or have below an offered directory.
    #[serde(default)]
    #[schema(max_items = 16)]
    pub directories: Vec<String>,
    /// An empty cache takes the place of the client's on that worker.
    #[serde(default)]
    pub fresh_cache: bool,
}

impl SandboxDto {
    pub fn of(needs: &Needs) -> Self {
        Self { directories: needs.directories.to_vec(), fresh_cache: needs.fresh_cache }
    }

    pub(super) fn checked(&self) -> Result<JobExtension, FieldError> {
        let needs = Needs { directories: self.directories.clone().into(), fresh_cache: self.fresh_cache };
        if needs.is_valid() {
            return Ok(JobExtension::Sandbox(needs.into()));
        }
        let detail = format!(
            "sandbox.directories may have {DIRECTORIES_MAX} absolute paths of up to {PATH_MAX} bytes, without a colon, \
             `.`, `..` or a slash at the end"
        );
        Err(invalid("sandbox.directories", detail))
    }
}
