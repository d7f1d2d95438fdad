//! The section `[containers]`.

use serde::{Deserialize, Serialize};

/// The engine and the limits of all job types with `images`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Containers {
    /// The program, and options before its subcommands.
    pub engine: Vec<String>,
    /// Further options of `create`.
    pub options: Vec<String>,
    pub image_cache_mb: u64,
    pub tag_check_secs: u64,
    pub max_disk_mb: u64,
    pub max_processes: u64,
    pub accept_missing_limits: bool,
}

impl Default for Containers {
    fn default() -> Self {
        Self {
            engine: vec!["podman".to_owned()],
            options: vec![],
            image_cache_mb: 50 << 10,
            tag_check_secs: 300,
            max_disk_mb: 20 << 10,
            max_processes: 2_048,
            accept_missing_limits: false,
        }
    }
}
