//! The fields of a submission that are stored as [extensions](ciro_domain::jobs::extension), and need a feature level.

use ciro_domain::JobSpec;
use ciro_domain::jobs::disconnect_grace::GRACE_MAX_SECS;
use ciro_domain::jobs::extension::{Extension, JobExtension};
use ciro_domain::market::price_limit::FACTORS_PERMILLE;

use super::json_format::fraction;
use super::labels::label;
use super::{FieldError, Submission, files, integer, invalid, parents, permille, resources, small, unavailable};

/// The hint for a request that needs a later feature level.
pub const RAISE_LEVEL: &str = "When all nodes run this build: ciro-coordinator cluster feature-level --raise";

pub(super) fn of(submission: &Submission) -> Result<Box<[JobExtension]>, FieldError> {
    let grace = submission.disconnect_grace_secs.map(|secs| {
        let secs = integer("disconnect_grace_secs", Some(secs), 0..=GRACE_MAX_SECS.into(), 0)?;
        Ok(JobExtension::DisconnectGraceSecs(small(secs)))
    });
    let attachments = submission.files.as_deref().and_then(|all| files::attachments(all).transpose());
    let env = submission.env.as_ref().filter(|all| !all.is_empty()).map(files::env);
    let secrets = submission.secrets.as_ref().filter(|all| !all.is_empty()).map(files::secret_names);
    let saving = super::checkpoints::extensions(submission)?;
    let ssh = submission.ssh.as_ref().map(super::ssh::SshDto::checked);
    let sandbox = submission.sandbox.as_ref().map(super::sandbox::SandboxDto::checked);
    let metered =
        (submission.metered == Some(true) || !saving.is_empty() || ssh.is_some()).then_some(Ok(JobExtension::Metered));
    let is_exit_final = submission.retry.as_ref().is_some_and(|retry| retry.exit_is_final == Some(true));
    let exit = is_exit_final.then_some(Ok(JobExtension::ExitIsFinal));
    let factor = submission.max_price_factor.map(price_factor);
    let name = submission.name.as_deref().map(|name| label("name", name).map(JobExtension::Name));
    let map = submission.map.as_deref().map(|map| label("map", map).map(JobExtension::Map));
    let size = submission.map_size.as_ref().map(|size| size.checked().map(JobExtension::MapSize));
    let stages = submission.stages.as_deref().filter(|all| !all.is_empty());
    let stages = stages.map(|all| super::stages::checked(all).map(JobExtension::Stages));
    let warm = submission.keep_warm_secs.map(|secs| {
        let secs = integer("keep_warm_secs", Some(secs), 1..=ciro_domain::jobs::keep_warm::SECS_MAX.into(), 0)?;
        Ok(JobExtension::KeepWarmSecs(small(secs)))
    });

    let simple = [name, grace, attachments, env, secrets, metered, exit, factor, warm, map, size, stages, ssh, sandbox]
        .into_iter()
        .flatten();
    let others = resources::extensions(submission)?.into_iter().chain(parents::extensions(submission)?);
    let others = others.chain(super::trust::extensions(submission)?).chain(files::shared(submission)?);
    let others = others.chain(files::shared_uris(submission)?);
    saving
        .into_iter()
        .map(Ok)
        .chain(simple)
        .chain(others.chain(super::model::extensions(submission)?).map(Ok))
        .collect()
}

fn price_factor(factor: f64) -> Result<JobExtension, FieldError> {
    let least = fraction(*FACTORS_PERMILLE.start());
    let most = fraction(*FACTORS_PERMILLE.end());
    if factor != 0.0 && !(least..=most).contains(&factor) {
        let detail = format!("max_price_factor must be from {least} to {most}, or 0 for no limit, not {factor}");
        return Err(invalid("max_price_factor", detail));
    }
    Ok(JobExtension::MaxPriceFactor(permille(factor)))
}

/// Makes the job one that a cluster at this feature level can store. It loses the defaults of later levels.
///
/// # Errors
///
/// The first field that needs a later level.
pub fn check_level(spec: &mut JobSpec, level: u32) -> Result<(), FieldError> {
    if JobExtension::MayBeMetered.level() > level {
        spec.remove_extensions(|extension| *extension == JobExtension::MayBeMetered);
    }
    let Some(later) = spec.extensions.iter().find(|extension| extension.level() > level) else { return Ok(()) };
    let field = later.field();
    let detail = format!("{field} needs feature level {}, and the cluster is at level {level}", later.level());
    Err(unavailable(field, &detail, RAISE_LEVEL))
}
