//! Metrics of stored files.

use ciro_domain::files::Removals;

use super::metric::{Metric, Unit, Value};

#[derive(Clone, Debug, Default)]
pub struct Gauges {
    pub stored: u64,
    pub bytes: u64,
    pub limit_bytes: u64,
    pub missing: u64,
    pub missing_bytes: u64,
    pub lost: u64,
    pub below_majority: u64,
    pub unstored_outputs: u64,
    pub is_disk_failing: bool,
    pub removals: Removals,
    pub outputs_without_room: u64,
    pub is_bucket_failing: bool,
}

pub(super) fn metrics(files: &Gauges) -> impl Iterator<Item = Metric> {
    let Removals { expired, evicted, requested } = files.removals;
    let by_reason = [("expired", expired), ("evicted", evicted), ("requested", requested)];
    let samples = by_reason.map(|(reason, count)| (vec![("reason", reason.to_owned())], Value::Counter(count as f64)));
    let help = "Files that the cluster has removed: expired, evicted or requested";
    gauges(files).into_iter().chain([Metric::new("ciro_files_removed", Unit::None, help, samples.into())])
}

fn gauges(files: &Gauges) -> [Metric; 11] {
    [
        ("ciro_files_stored", Unit::None, "Files that the cluster stores", files.stored),
        ("ciro_files_used", Unit::Bytes, "Size of the stored files", files.bytes),
        ("ciro_files_limit", Unit::Bytes, "Limit for the size of all stored files", files.limit_bytes),
        ("ciro_files_missing", Unit::None, "Files that this node still has to copy", files.missing),
        ("ciro_files_to_copy", Unit::Bytes, "Size of the files that this node still has to copy", files.missing_bytes),
        (
            "ciro_files_below_majority",
            Unit::None,
            "Files with fewer copies than a majority of the voters",
            files.below_majority,
        ),
        (
            "ciro_files_outputs_unstored",
            Unit::None,
            "Outputs of completed jobs that only their workers have",
            files.unstored_outputs,
        ),
        ("ciro_files_disk_failing", Unit::None, "Whether this node cannot write files", files.is_disk_failing.into()),
        ("ciro_files_lost", Unit::None, "Files whose bytes this node has found nowhere", files.lost),
        (
            "ciro_files_outputs_waiting",
            Unit::None,
            "On the leader: outputs of paid jobs that wait for room",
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
