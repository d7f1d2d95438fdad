//! A worker as recorded in the log: its declared capabilities, liveness and reputation. Heartbeats and load change
//! every second and are not logged; `soft_state` has them.

use serde::{Deserialize, Serialize};

use super::reputation::Change;
use crate::basics::felt::Felt;
use crate::basics::ids::WorkerId;
use crate::basics::time::Timestamp;
use crate::jobs::extension::{Extension, WorkerExtension, serde_with_extensions};
use crate::trust::Standing;

/// Initial reputation, to which it also returns over time.
pub const REPUTATION_START: u32 = 500;
pub const REPUTATION_MAX: u32 = 1_000;

/// How long an offline worker is expected back: 14 days.
const EXPECTED_FOR_MS: u64 = 14 * 86_400_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Capabilities {
    pub cpu_cores: u32,
    pub ram_mb: u64,
    pub gpu_count: u32,
    pub gpu_model: String,
    pub gpu_memory_mb: u64,
    pub storage_gb: u64,
    pub network_bandwidth_mbps: u64,
    pub job_types: Vec<String>,
    pub frameworks: Vec<String>,
    pub accelerators: Vec<String>,
    pub max_parallel_jobs: u32,
    pub cuda_compute_capability: String,
    pub tee: Tee,
    /// URI schemes of inputs that the worker can download, such as `https`. Empty: inline inputs only.
    pub input_schemes: Vec<String>,
    /// The account that the worker is paid to. Registering without one keeps the earlier one.
    #[serde(skip)]
    pub payout_address: Option<Felt>,
    #[serde(skip)]
    pub extensions: Box<[WorkerExtension]>,
}

serde_with_extensions!(Capabilities, payout_address);

impl Capabilities {
    pub fn has_feature(&self, name: &str) -> bool {
        self.features().iter().any(|feature| feature == name)
    }

    /// Removes the old features, and appends the new ones. A worker without a list of features gets none.
    pub fn replace_features(&mut self, is_old: impl Fn(&String) -> bool, new: impl IntoIterator<Item = String>) {
        for extension in &mut self.extensions {
            if let WorkerExtension::Features(features) = extension {
                features.retain(|feature| !is_old(feature));
                features.extend(new);
                return;
            }
        }
    }

    /// Removes the extensions that a cluster at this feature level can not store.
    pub fn limit_to_level(&mut self, level: u32) {
        self.extensions = self.extensions.iter().filter(|extension| extension.level() <= level).cloned().collect();
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tee {
    #[default]
    None,
    Cpu,
    Full,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    pub region: String,
    pub country: String,
    /// In microdegrees.
    pub latitude_e6: Option<i32>,
    pub longitude_e6: Option<i32>,
}

impl Location {
    /// Whether the worker is in `place`: its region, a wider one (`eu-north` is in `eu`), or its country.
    pub fn is_in(&self, place: &str) -> bool {
        let within = self.region.strip_prefix(place).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
        within || self.country.eq_ignore_ascii_case(place)
    }
}

/// Liveness of a worker. `busy` is not in the log, since it follows from the jobs that the worker holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Liveness {
    Online,
    Unhealthy,
    Offline,
}

named_enum! {
    /// The state of a worker that users see.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum WorkerState {
        Online = "online",
        Busy = "busy",
        Draining = "draining",
        Unhealthy = "unhealthy",
        Offline = "offline",
        Banned = "banned",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub id: WorkerId,
    pub capabilities: Capabilities,
    pub location: Location,
    pub version: String,
    pub verdict: Liveness,
    pub draining: bool,
    /// 0 to 1000.
    pub reputation: u32,
    /// The latest changes of the reputation, oldest first.
    pub changes: Vec<Change>,
    /// No jobs are awarded to the worker until then.
    pub banned_until: Option<Timestamp>,
    pub registered_at: Timestamp,
    pub verdict_at: Timestamp,
    pub completed: u64,
    pub failed: u64,
    pub lost: u64,
    #[serde(skip)]
    pub standing: Standing,
}

impl Worker {
    /// Whether waiting jobs may count on the worker: it is not offline, or only since a short time.
    pub(crate) fn is_expected(&self, now: Timestamp) -> bool {
        self.verdict != Liveness::Offline || now.since(self.verdict_at) < EXPECTED_FOR_MS
    }
}

pub fn is_worker_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && !text.contains(char::is_control)
}

/// Whether a worker of this version is older than [`FLOOR_RELEASE`](crate::basics::feature_level::FLOOR_RELEASE).
/// Such a worker cannot register, and wins no job. `apply` must not ask, because old logs have its awards.
pub fn is_too_old(version: &str) -> bool {
    matches!(version.as_bytes(), [b'0', b'.', b'0'..=b'6', b'.', ..])
}

/// A worker's state without regard to the jobs it holds.
pub(crate) fn state_without_load(worker: &Worker) -> WorkerState {
    match (worker.verdict, worker.draining) {
        (Liveness::Offline, _) => WorkerState::Offline,
        (Liveness::Unhealthy, _) => WorkerState::Unhealthy,
        (Liveness::Online, true) => WorkerState::Draining,
        (Liveness::Online, false) => WorkerState::Online,
    }
}
