//! Validation of the field `sweep`: see [`ciro_domain::jobs::project_run::sweep`].

use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::project_run::sweep::{COMMANDS_MAX, NAME_MAX, Sweep, VALUES_BYTES_MAX, VALUES_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::labels::label;
use super::{FieldError, invalid};

/// A run's place in a sweep. Of its runs with the same `callback_url`, only the last one to end calls back.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Sweep)]
pub struct SweepDto {
    #[schema(min_length = 1, max_length = 64, pattern = "^[^\\x00-\\x1f\\x7f-\\x9f]*$")]
    name: String,
    /// For each command of the run, texts such as `seed=1`. They are only shown.
    #[schema(min_items = 1, max_items = 64)]
    values: Vec<Vec<String>>,
}

impl SweepDto {
    pub fn of(Sweep { name, values }: &Sweep) -> Self {
        Self { name: name.clone(), values: values.clone() }
    }

    pub(super) fn extension(&self) -> Result<JobExtension, FieldError> {
        let sweep = Sweep { name: label("sweep.name", &self.name)?.into(), values: self.values.clone() };
        if sweep.is_valid() {
            return Ok(JobExtension::Sweep(sweep.into()));
        }
        let limits = format!(
            "sweep must have a name of at most {NAME_MAX} bytes, and 1 to {COMMANDS_MAX} lists of 1 to {VALUES_MAX} texts \
             NAME=VALUE, with at most {VALUES_BYTES_MAX} bytes in all"
        );
        Err(invalid("sweep", limits))
    }
}
