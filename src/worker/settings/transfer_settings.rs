//! Settings for inputs by reference, for outputs that are too large for the log, and for the logs of jobs.

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_base::egress::{self, Authority};

use crate::config::{self, Inputs, Layered};
use crate::files::inputs::Policy;
use crate::files::job_logs::LogLimits;

/// URI schemes of inputs that the worker supports.
pub const SCHEMES: [&str; 3] = ["file", "http", "https"];

/// A report is sent to a coordinator in one message of at most 1 MiB.
const INLINE_MAX: u64 = 512 * 1024;

/// The limit for an input or output that the cluster does not store, unless the operator has set one.
pub(crate) const USUAL_MAX: u64 = 100 << 20;

/// Far above any real disk, and low enough that sums do not overflow.
const BYTES_MAX: u64 = 1 << 40;

/// The checked settings.
#[derive(Clone, Debug)]
pub struct TransferSettings {
    pub inputs: Policy,
    pub cache_bytes: u64,
    /// Most bytes of the stored files of one job.
    pub stored_max_bytes: u64,
    pub inline_bytes: u64,
    pub store_bytes: u64,
    pub keep: Duration,
    pub job_logs: LogLimits,
}

impl TransferSettings {
    /// The largest allowed input must fit into the cache, including its block digests.
    pub(crate) fn cache_limit(&self) -> u64 {
        self.cache_bytes
            .max(ciro_blobs::blob_store::footprint(self.inputs.max_bytes.max(self.stored_max_bytes)) + (4 << 10))
    }

    /// # Errors
    ///
    /// The first invalid key.
    pub(crate) fn check(layered: &Layered) -> Result<Self, config::Error> {
        let config::File { inputs, outputs, job_logs, limits, .. } = &layered.file;
        let max_bytes = inputs.max_bytes.unwrap_or(USUAL_MAX);
        let numbers = [
            ("inputs.max_bytes", max_bytes, 1..=BYTES_MAX),
            ("inputs.cache_bytes", inputs.cache_bytes, max_bytes..=BYTES_MAX),
            ("inputs.connect_secs", inputs.connect_secs, 1..=3_600),
            ("inputs.idle_secs", inputs.idle_secs, 1..=3_600),
            ("inputs.total_secs", inputs.total_secs, 1..=86_400),
            ("outputs.inline_bytes", outputs.inline_bytes, 0..=INLINE_MAX),
            ("outputs.store_bytes", outputs.store_bytes, 1..=BYTES_MAX),
            ("outputs.keep_hours", outputs.keep_hours, 1..=100_000),
            ("job_logs.store_bytes", job_logs.store_bytes, 0..=BYTES_MAX),
            ("job_logs.keep_hours", job_logs.keep_hours, 1..=100_000),
        ];
        for (key, value, wanted) in numbers {
            config::range(layered, key, value, wanted)?;
        }
        Ok(Self {
            inputs: policy(layered, inputs)?,
            cache_bytes: inputs.cache_bytes,
            stored_max_bytes: inputs.max_bytes.unwrap_or(inputs.cache_bytes),
            inline_bytes: outputs.inline_bytes,
            store_bytes: limits.within_disk(outputs.store_bytes, 1),
            keep: Duration::from_secs(outputs.keep_hours * 3_600),
            job_logs: LogLimits {
                store_bytes: limits.within_disk(job_logs.store_bytes, 10),
                keep: Duration::from_secs(job_logs.keep_hours * 3_600),
            },
        })
    }
}

/// The certificate authorities that are trusted besides the well-known ones.
fn authorities(layered: &Layered, file: &Path) -> Result<Vec<Authority>, config::Error> {
    egress::further_authorities(file, |name| std::env::var_os(name)).map_err(|error| {
        let source = error.source().map(|source| format!(": {source}")).unwrap_or_default();
        layered.refuse("inputs.ca_file", format!("{} {error}{source}", file.display()))
    })
}

fn policy(layered: &Layered, inputs: &Inputs) -> Result<Policy, config::Error> {
    let mut schemes = inputs.schemes.clone();
    schemes.sort();
    schemes.dedup();
    if let Some(scheme) = schemes.iter().find(|scheme| !SCHEMES.contains(&scheme.as_str())) {
        let detail = format!("{scheme:?} is not supported: expected some of {}", SCHEMES.join(", "));
        return Err(layered.refuse("inputs.schemes", detail));
    }
    let files = schemes.iter().any(|scheme| scheme == "file");
    match (files, inputs.file_roots.is_empty()) {
        (true, true) => {
            return Err(layered.refuse("inputs.schemes", "\"file\" needs at least one directory in inputs.file_roots"));
        }
        (false, false) => {
            return Err(layered.refuse("inputs.file_roots", "has no effect unless inputs.schemes has \"file\""));
        }
        _ => {}
    }
    let canonical = |root: &PathBuf| {
        let refuse = |why: String| layered.refuse("inputs.file_roots", format!("{}: {why}", root.display()));
        let path = root.canonicalize().map_err(|error| refuse(error.to_string()))?;
        if path.is_dir() { Ok(path) } else { Err(refuse("not a directory".to_owned())) }
    };
    Ok(Policy {
        schemes,
        roots: inputs.file_roots.iter().map(canonical).collect::<Result<_, _>>()?,
        roots_named: inputs.file_roots.clone(),
        allow_private: inputs.allow_private,
        authorities: authorities(layered, &inputs.ca_file)?,
        max_bytes: inputs.max_bytes.unwrap_or(USUAL_MAX),
        connect: Duration::from_secs(inputs.connect_secs),
        idle: Duration::from_secs(inputs.idle_secs),
        total: Duration::from_secs(inputs.total_secs),
    })
}
