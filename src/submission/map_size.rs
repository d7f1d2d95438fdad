//! Validation of the [size of a map](MapSize).

use ciro_domain::jobs::calls::MapSize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::decode::Int;
use super::{FieldError, integer, small};

/// The number of calls of the job's whole map, and of each of its jobs. Not compared.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = MapSize)]
pub struct MapSizeDto {
    #[schema(value_type = u32, minimum = 1, maximum = 4294967295_u32)]
    calls: Int,
    #[schema(value_type = u32, minimum = 1, maximum = 4294967295_u32)]
    per_job: Int,
}

impl MapSizeDto {
    pub(super) fn of(MapSize { calls, per_job }: MapSize) -> Self {
        Self { calls: Int(calls.into()), per_job: Int(per_job.into()) }
    }

    pub(super) fn checked(&self) -> Result<MapSize, FieldError> {
        let count = |field, value| integer(field, Some(value), 1..=u32::MAX.into(), 1).map(small);
        Ok(MapSize { calls: count("map_size.calls", self.calls)?, per_job: count("map_size.per_job", self.per_job)? })
    }
}
