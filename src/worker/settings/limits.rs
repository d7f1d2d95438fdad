//! Resource limits of commands.

use std::path::PathBuf;

use super::range;
use crate::config::{self, Layered};
use crate::programs::{rlimits, wasm};

/// Largest size, in MiB.
const SIZE_MAX_MB: u64 = 1 << 24;

/// The program and its arguments. A command with limits is started through this program's hidden subcommand.
pub(super) fn wrapped(
    layered: &Layered,
    kind: &str,
    job: &config::Job,
    path: PathBuf,
    arguments: &[String],
) -> Result<(PathBuf, Vec<String>), config::Error> {
    let check = |name: &str, value: Option<u64>, most: u64| {
        value.map_or(Ok(()), |value| range(layered, &format!("jobs.{kind}.{name}"), value, 1..=most))
    };
    check("max_memory_mb", job.max_memory_mb, SIZE_MAX_MB)?;
    check("max_file_mb", job.max_file_mb, SIZE_MAX_MB)?;
    check("max_cpu_secs", job.max_cpu_secs, 86_400 * 1_024)?;
    let bytes = |mb: Option<u64>| mb.map(|mb| mb << 20);
    let limits = rlimits::Args {
        memory_bytes: bytes(job.max_memory_mb),
        cpu_secs: job.max_cpu_secs,
        file_bytes: bytes(job.max_file_mb),
        token: rand::random(),
        ..rlimits::Args::default()
    };
    if !limits.is_limited() {
        return Ok((path, arguments.to_vec()));
    }
    let arguments = limits.wrap(&path, arguments);
    Ok((wasm::runner().to_owned(), arguments))
}
