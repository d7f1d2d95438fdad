//! Validation of the [earlier stages](ciro_domain::jobs::batches::Stage) of a job or a batch.

use ciro_domain::jobs::batches::{STAGES_MAX, Stage};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::input::digest;
use super::labels::label;
use super::{FieldError, integer, invalid};

/// A batch of the same client, as it was when a later stage was made from it.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Stage)]
pub struct StageDto {
    #[schema(min_length = 1, max_length = 255, pattern = "^[^\\x00-\\x1f\\x7f-\\x9f]*$")]
    pub tag: String,
    /// As in `GET /batches`; 0 for a batch that was never updated.
    #[schema(value_type = u64, minimum = 0, maximum = 9007199254740991_u64)]
    revision: Int,
    /// The SHA-256 of its members by id: for each the 16 bytes of the id, its name in the batch, and a line feed.
    #[schema(pattern = "^(0x)?[0-9a-fA-F]{64}$")]
    members: String,
}

impl StageDto {
    pub fn of(Stage { tag, revision, members }: &Stage) -> Self {
        Self { tag: tag.to_string(), revision: Int((*revision).into()), members: members.to_string() }
    }
}

/// # Errors
///
/// There are too many stages, or one is not valid.
pub fn checked(all: &[StageDto]) -> Result<Box<[Stage]>, FieldError> {
    if all.len() > STAGES_MAX {
        return Err(invalid("stages", format!("stages has {} items, and the most is {STAGES_MAX}", all.len())));
    }
    let stage = |dto: &StageDto| {
        Ok(Stage {
            tag: label("stages.tag", &dto.tag)?,
            revision: integer("stages.revision", Some(dto.revision), 0..=(1 << 53) - 1, 0)?,
            members: digest("stages.members", &dto.members)?,
        })
    };
    all.iter().map(stage).collect()
}
