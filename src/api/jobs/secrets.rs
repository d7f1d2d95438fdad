//! Stores the secrets of a submission as a file, so that they never enter the log.

use ciro_base::wire;
use ciro_base::wire::proto::job::v1::{Secrets, Variable};
use ciro_domain::files::{FileError, Owner};
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::Source;
use ciro_submission::ValidSubmission;

use crate::Api;
use crate::problem::Problem;

/// Returns the submission with the file in place of the values.
pub async fn store(api: &Api, source: Source, mut checked: ValidSubmission) -> Result<ValidSubmission, Problem> {
    if checked.secrets.is_empty() {
        return Ok(checked);
    }
    api.client().wait_linearizable(api.limits().read_deadline).await?;
    if !checked.spec.is_for_known_workers() && !api.client().read(|state| state.access().is_closed()) {
        return Err(FileError::SecretsInOpenCluster.into());
    }
    let secrets = std::mem::take(&mut checked.secrets).into_iter();
    let variables = secrets.map(|(name, value)| Variable { name, value: value.expose().to_owned() }).collect();
    let bytes = wire::encode(&Secrets { salt: rand::random::<[u8; 32]>().to_vec().into(), variables });
    // Boxed, or the future of every submission would have room for an upload.
    let file = Box::pin(api.context.files.put_secrets(Owner::of(source), &bytes)).await?;
    checked.spec.extensions = checked.spec.extensions.into_iter().chain([JobExtension::SecretsFile(file)]).collect();
    Ok(checked)
}
