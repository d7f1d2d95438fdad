//! The keys about retention: finished jobs and copies of the state.

use super::key::{EMPTY, Key, integer, word};
use super::rule;

pub(super) const HOT: Key = integer(
    "jobs.hot",
    16,
    100_000,
    100_000,
    "Number of finished jobs to keep in memory. Older ones are read from disk.",
);

pub(super) const RETENTION_SECS: Key =
    integer("jobs.retention_secs", 0, 10 * 366 * 86_400, 0, "Jobs are deleted this long after their end. 0: no limit.");

pub(super) const RETENTION_COUNT: Key = integer(
    "jobs.retention_count",
    0,
    100_000_000,
    1_000_000,
    "Finished jobs to keep. The oldest are deleted first, a segment at a time. 0: no limit.",
);

pub(super) const RETENTION_MB: Key =
    integer("jobs.retention_mb", 0, 1 << 24, 16_384, "Disk for finished jobs on each node, MiB. 0: no limit.");

pub(super) const BACKUP_DIRECTORY: Key = word(
    "backup.directory",
    rule::path,
    EMPTY,
    "Directory for scheduled backups, best on another disk. Empty: no scheduled backups.",
);

pub(super) const BACKUP_EVERY_SECS: Key =
    integer("backup.every_secs", 1, 31_536_000, 3_600, "Interval of scheduled backups.");

pub(super) const BACKUP_KEEP: Key =
    integer("backup.keep", 1, 100_000, 24, "Scheduled backups of this node to keep. Older ones are deleted.");

pub(super) const BACKUP_MAX_MB_PER_SEC: Key = integer(
    "backup.max_mb_per_sec",
    1,
    10_000,
    32,
    "Rate at which backups read the state, MiB per second. More is faster, but slows other work down.",
);
