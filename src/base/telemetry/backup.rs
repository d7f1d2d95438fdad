//! Metrics of scheduled backups.

use super::gauges::Backup;
use super::metric::{Metric, Unit, Value};

pub(super) fn metrics(backup: &Backup) -> Vec<Metric> {
    let one = |name, unit, help, value| Metric::one(name, unit, help, value);
    let mut metrics = vec![
        one("ciro_backups_taken", Unit::None, "Scheduled backups taken", Value::Counter(backup.taken as f64)),
        one("ciro_backups_failed", Unit::None, "Scheduled backups that failed", Value::Counter(backup.failed as f64)),
        one(
            "ciro_backup_failing",
            Unit::None,
            "Whether the last scheduled backup failed",
            Value::Gauge(f64::from(u8::from(backup.failing))),
        ),
    ];
    if let Some(at) = backup.last_at_ms {
        let at = Value::Gauge(at as f64 / 1_000.0);
        metrics.push(one("ciro_backup_last_timestamp", Unit::Seconds, "Time of the last backup", at));
    }
    if let Some(bytes) = backup.last_bytes {
        let bytes = Value::Gauge(bytes as f64);
        metrics.push(one("ciro_backup_last_size", Unit::Bytes, "Size of the last backup", bytes));
    }
    metrics
}
