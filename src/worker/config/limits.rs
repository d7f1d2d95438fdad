//! The sections `[limits]` and `[inputs]`: what a job may ask of a worker, and what the worker downloads for it.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    pub max_input_bytes: u64,
    pub max_output_bytes: Option<u64>,
    pub max_run_secs: u32,
    pub refused_clients: Vec<String>,
    pub refuse_checked: bool,
    pub max_unpaid_percent: u32,
    pub unpaid_allowance_secs: u32,
    pub low_priority: bool,
    pub enforce_share: bool,
    /// 0: no limit.
    pub disk_mb: u64,
}

impl Limits {
    pub fn disk_bytes(&self) -> Option<u64> {
        Some(self.disk_mb.saturating_mul(1 << 20)).filter(|bytes| *bytes > 0)
    }

    /// The size of a store that may take one of this many parts of the disk's limit.
    pub(crate) fn within_disk(&self, bytes: u64, parts: u64) -> u64 {
        self.disk_bytes().map_or(bytes, |limit| bytes.min(limit / parts))
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_input_bytes: 512 * 1024,
            max_output_bytes: None,
            max_run_secs: 86_400,
            refused_clients: vec![],
            refuse_checked: false,
            max_unpaid_percent: 100,
            unpaid_allowance_secs: 600,
            low_priority: false,
            enforce_share: false,
            disk_mb: 0,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Inputs {
    pub schemes: Vec<String>,
    pub file_roots: Vec<PathBuf>,
    pub allow_private: bool,
    pub ca_file: PathBuf,
    pub max_bytes: Option<u64>,
    pub cache_bytes: u64,
    pub connect_secs: u64,
    pub idle_secs: u64,
    pub total_secs: u64,
}

impl Default for Inputs {
    fn default() -> Self {
        Self {
            schemes: vec![],
            file_roots: vec![],
            allow_private: false,
            ca_file: PathBuf::new(),
            max_bytes: None,
            cache_bytes: 8 << 30,
            connect_secs: 10,
            idle_secs: 30,
            total_secs: 600,
        }
    }
}
