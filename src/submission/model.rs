//! The fields of a request to a model.

use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::models::{self, ModelLimits, ModelPath, ModelRequest, QUEUE_MAX_SECS, QUEUE_SECS};
use ciro_domain::money::model_tokens::Tokens;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::{ErrorKind, FieldError, Submission, integer, invalid, small};

pub(super) const MODEL_RULE: &str = "model must have 1 to 256 bytes, and needs the type model";

/// The most tokens that the request pays for. A worker with prices for tokens refuses a payload that may use more. By
/// default they are the payload's bytes plus 512, and 4096.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ModelLimitsIn)]
pub struct ModelLimitsDto {
    #[schema(required, value_type = u32, maximum = 4294967295_u32)]
    pub input_tokens: Option<Int>,
    #[schema(required, value_type = u32, maximum = 4294967295_u32)]
    pub output_tokens: Option<Int>,
    /// How long the job waits for another worker after a server's error, and twice the time that it waits for a cheaper one.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 3600, default = 60)]
    pub queue_secs: Option<Int>,
}

impl ModelLimitsDto {
    pub(super) fn of(limits: ModelLimits) -> Self {
        let [input_tokens, output_tokens, queue_secs] =
            [limits.tokens.input, limits.tokens.output, limits.queue_secs].map(|number| Some(Int(number.into())));
        Self { input_tokens, output_tokens, queue_secs }
    }

    fn check(&self) -> Result<ModelLimits, FieldError> {
        let count = |field, given: Option<Int>| match given {
            Some(_) => integer(field, given, 0..=u32::MAX.into(), 0).map(small),
            None => Err(FieldError { fault: ErrorKind::Missing, ..invalid(field, format!("{field} is required")) }),
        };
        let input = count("model_limits.input_tokens", self.input_tokens)?;
        let output = count("model_limits.output_tokens", self.output_tokens)?;
        let queue = integer("model_limits.queue_secs", self.queue_secs, 1..=QUEUE_MAX_SECS.into(), QUEUE_SECS.into())?;
        Ok(ModelLimits { tokens: Tokens { input, output }, queue_secs: small(queue) })
    }
}

pub(super) fn extensions(submission: &Submission) -> Result<Vec<JobExtension>, FieldError> {
    let Some(name) = submission.model.clone() else { return Ok(vec![]) };
    if !models::is_name(&name) {
        return Err(invalid("model", MODEL_RULE.to_owned()));
    }
    let path = submission.model_path.as_deref().map_or(Some(ModelPath::Chat), ModelPath::parse);
    let unknown = || {
        invalid("model_path", format!("model_path must be one of {}", ModelPath::ALL.map(ModelPath::as_str).join(", ")))
    };
    let request = JobExtension::Model(ModelRequest { name, path: path.ok_or_else(unknown)? }.into());
    let limits = submission.model_limits.as_ref().map(ModelLimitsDto::check).transpose()?;
    Ok([request].into_iter().chain(limits.map(JobExtension::ModelLimits)).collect())
}
