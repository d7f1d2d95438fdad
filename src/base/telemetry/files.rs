//! Metrics of stored files.

use super::metric::{Metric, Unit, Value};

#[derive(Clone, Debug, Default)]
pub struct Gauges {
    pub stored: u64,
    pub bytes: u64,
    pub limit_bytes: u64,
    pub missing: u64,
    pub lost: u64,
    pub outputs_without_room: u64,
    pub is_bucket_failing: bool,
}

pub(super) fn metrics(files: &Gauges) -> [Metric; 7] {
    [
        ("ciro_files_stored", Unit::None, "Files that the cluster stores", files.stored),
        ("ciro_files_used", Unit::Bytes, "Size of the stored files", files.bytes),
        ("ciro_files_limit", Unit::Bytes, "Limit for the size of all stored files", files.limit_bytes),
        ("ciro_files_missing", Unit::None, "Files that this node has still to copy", files.missing),
        ("ciro_files_lost", Unit::None, "Files whose bytes this node has found nowhere", files.lost),
        (
            "ciro_files_outputs_waiting",
            Unit::None,
            "Outputs of settled jobs that wait for room",
            files.outputs_without_room,
        ),
        (
            "ciro_files_bucket_failing",
            Unit::None,
            "Whether the last request to the bucket failed",
            files.is_bucket_failing.into(),
        ),
    ]
    .map(|(name, unit, help, value)| Metric::one(name, unit, help, Value::Gauge(value as f64)))
}
