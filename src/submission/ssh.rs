//! The field `ssh` of a submission.

use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::ssh::Ssh;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{FieldError, invalid};

/// `allowed`: the job's client may enter it by SSH, if the worker's owner allows that. `required`: the job also runs
/// only on such a worker. Implies `metered`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Ssh, pattern = "^(allowed|required)$")]
pub struct SshDto(pub String);

impl SshDto {
    pub(super) fn of(ssh: Ssh) -> Self {
        Self(ssh.as_str().to_owned())
    }

    pub(super) fn checked(&self) -> Result<JobExtension, FieldError> {
        let ssh = Ssh::parse(&self.0).ok_or_else(|| invalid("ssh", "ssh must be allowed or required".to_owned()))?;
        Ok(JobExtension::Ssh(ssh))
    }
}
