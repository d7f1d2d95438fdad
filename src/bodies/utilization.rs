//! A job's use of the GPUs, CPUs and memory that it has reserved, as its worker reports it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The use during the last seconds.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Utilization)]
pub struct UtilizationBody {
    pub cpus: f64,
    /// MiB.
    pub memory_mb: u32,
    /// The mean load of the job's GPUs. Null if it has none, or if they report none.
    #[schema(maximum = 100)]
    pub gpu_percent: Option<u32>,
    /// The MiB in use on the fullest of them.
    pub gpu_memory_mb: Option<u32>,
    /// For how long all of them have had no load.
    pub gpu_idle_secs: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UtilizationHistory)]
pub struct HistoryBody {
    /// At most 120, oldest first. A node keeps them only in its memory.
    pub points: Vec<PointBody>,
}

/// The mean loads and the peaks of the memory, from `at` until the next point.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UtilizationPoint)]
pub struct PointBody {
    #[schema(format = DateTime)]
    pub at: String,
    pub cpus: f64,
    pub memory_mb: u32,
    pub gpu_percent: Option<f64>,
    pub gpu_memory_mb: Option<u32>,
}
