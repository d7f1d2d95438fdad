//! Processors, memory and graphics cards that a job reserves on its worker.
//!
//! The free resources of a worker are its capabilities minus the resources of the jobs that it holds. `apply` refuses
//! an award beyond them. The log counts cards; only the worker knows which card a job has.

use serde::{Deserialize, Serialize};

use super::job::JobSpec;
use crate::workers::gpus::UTILIZATION_FEATURE;
use crate::workers::matching::Requirement;
use crate::workers::worker::Capabilities;

/// The feature of workers that reserve resources, and that compare sizes by [`nominal_mb`].
pub const FEATURE: &str = "resources";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Thousandths of a core.
    pub millicpus: u64,
    pub ram_mb: u64,
    pub gpus: u32,
}

impl Resources {
    pub fn covers(self, other: Self) -> bool {
        self.millicpus >= other.millicpus && self.ram_mb >= other.ram_mb && self.gpus >= other.gpus
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            millicpus: self.millicpus.saturating_add(other.millicpus),
            ram_mb: self.ram_mb.saturating_add(other.ram_mb),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self {
            millicpus: self.millicpus.saturating_sub(other.millicpus),
            ram_mb: self.ram_mb.saturating_sub(other.ram_mb),
            gpus: self.gpus.saturating_sub(other.gpus),
        }
    }
}

/// Such as `0.5 CPUs, 512 MiB, 1 GPU`.
impl std::fmt::Display for Resources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cpus = format!("{}.{:03}", self.millicpus / 1_000, self.millicpus % 1_000);
        let cpus = cpus.trim_end_matches('0').trim_end_matches('.');
        if self.millicpus > 0 {
            write!(f, "{cpus} {}, ", if cpus == "1" { "CPU" } else { "CPUs" })?;
        }
        if self.ram_mb > 0 {
            write!(f, "{} MiB, ", self.ram_mb)?;
        }
        match self.gpus {
            0 => write!(f, "no GPU"),
            1 => write!(f, "1 GPU"),
            gpus => write!(f, "{gpus} GPUs"),
        }
    }
}

/// Slots and resources of one worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    pub slots: u32,
    pub resources: Resources,
}

impl Room {
    pub fn covers(self, other: Self) -> bool {
        self.slots >= other.slots && self.resources.covers(other.resources)
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self { slots: self.slots.saturating_add(other.slots), resources: self.resources.plus(other.resources) }
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self { slots: self.slots.saturating_sub(other.slots), resources: self.resources.minus(other.resources) }
    }
}

/// The MiB that suffice for a requirement, in which a GB counts as 10^9 bytes. Cards and machines report less than
/// their nominal size: a card of 24 GB has 23 028 to 24 576 MiB.
pub fn nominal_mb(required_mb: u64) -> u64 {
    required_mb.saturating_mul(1_000_000_000).div_ceil(1 << 30)
}

/// Whether each word of `wanted` is a word of `model`, in any case. So `A10` does not match `NVIDIA A100-SXM4-80GB`.
pub fn is_gpu_model(model: &str, wanted: &str) -> bool {
    fn words(text: &str) -> impl Iterator<Item = &str> {
        text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty())
    }
    words(wanted).all(|wanted| words(model).any(|word| word.eq_ignore_ascii_case(wanted)))
}

impl JobSpec {
    /// The room that an attempt takes while its worker holds it.
    pub fn room_taken(&self) -> Room {
        Room { slots: 1, resources: self.resources().unwrap_or_default() }
    }

    /// The room that must be free for an award. A limit on the load needs further slots. A job that requires a card
    /// without reserving it needs one that no other job has reserved. A job without a GPU must leave the
    /// [reserve](crate::workers::gpus) of the `free_gpus`.
    pub fn room_needed(&self, worker: &Capabilities, free_gpus: u32) -> Room {
        let (mut room, slots) = (self.room_taken(), u64::from(worker.max_parallel_jobs));
        if let load @ 1.. = u64::from(self.requirements.max_worker_load_permille) {
            let busy_max = ((load + 1) * slots).saturating_sub(1) / 1_000;
            room.slots = u32::try_from(slots.saturating_sub(busy_max)).unwrap_or(u32::MAX).max(1);
        }
        if self.requirements.min_gpu_memory_mb > 0 && self.resources().is_none() {
            room.resources.gpus = worker.gpu_count.min(1);
        }
        room.plus(self.reserve_to_leave(worker, free_gpus))
    }

    /// Whether a worker with a free slot may still lack room for this job.
    pub fn needs_more_than_a_slot(&self) -> bool {
        let needs = &self.requirements;
        needs.max_worker_load_permille > 0 || needs.min_gpu_memory_mb > 0 || self.resources().is_some()
    }
}

impl Capabilities {
    pub fn resources(&self) -> Resources {
        Resources { millicpus: u64::from(self.cpu_cores) * 1_000, ram_mb: self.ram_mb, gpus: self.gpu_count }
    }

    /// See [`FEATURE`]. False below the feature level that stores features.
    pub fn reserves(&self) -> bool {
        self.has_feature(FEATURE)
    }

    /// Why even an idle worker could not reserve the job's resources: the field, the wanted and the offered value.
    pub(crate) fn lacking_resources(&self, spec: &JobSpec) -> Option<(Requirement, String, String)> {
        let wanted = spec.resources()?;
        if !self.reserves() {
            return Some((Requirement::Resources, wanted.to_string(), "a version that reserves nothing".to_owned()));
        } else if !self.resources().covers(wanted) {
            return Some((Requirement::Resources, wanted.to_string(), self.resources().to_string()));
        } else if spec.idle_timeout_secs().is_some() && !self.has_feature(UTILIZATION_FEATURE) {
            return Some((Requirement::Resources, "measured GPUs".to_owned(), "an older version".to_owned()));
        }
        let model = spec.gpu_model().filter(|model| !is_gpu_model(&self.gpu_model, model));
        model
            .map(|it| (Requirement::GpuModel, it.to_owned(), self.gpu_model.clone()))
            .or_else(|| self.lacking_cuda(spec))
    }
}
