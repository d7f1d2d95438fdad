//! The room that a worker keeps for its free GPUs, and the GPUs that its owner is using.
//!
//! Invariants
//!
//! * The *reserve* never has more than half of a worker's slots, CPUs or memory.
//! * Only the auction follows it. `apply` does not, so nodes of earlier releases accept the same awards.
//! * `gpu_count` has only the GPUs that jobs can get now. The model and the memory also describe those of the owner.

use serde::{Deserialize, Serialize};

use super::worker::{Capabilities, Worker};
use crate::basics::time::Timestamp;
use crate::jobs::extension::WorkerExtension;
use crate::jobs::job::JobSpec;
use crate::jobs::resources::{Resources, Room};

/// The feature of workers that keep a reserve.
pub const RESERVE_FEATURE: &str = "gpu_reserve";

/// The feature of workers that measure what their jobs use, and so can end one whose GPUs are idle.
pub const UTILIZATION_FEATURE: &str = "utilization";

/// The reserve for one GPU: what a small run needs.
const SMALL_RUN_MILLICPUS: u64 = 2_000;
const SMALL_RUN_RAM_MB: u64 = 8_192;

/// Working GPUs that are not offered now, because another program uses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnersGpus {
    pub count: u32,
    /// By the worker's clock.
    pub since: Timestamp,
}

impl Capabilities {
    pub fn set_owners_gpus(&mut self, gpus: Option<OwnersGpus>) {
        let others = self.extensions.iter().filter(|it| !matches!(it, WorkerExtension::OwnersGpus(_)));
        self.extensions = others.cloned().chain(gpus.map(WorkerExtension::OwnersGpus)).collect();
    }

    /// The GPUs that are offered now, and those of the owner.
    pub fn all_gpus(&self) -> u32 {
        self.gpu_count.saturating_add(self.owners_gpus().map_or(0, |gpus| gpus.count))
    }

    /// The CPUs and the memory that are kept for each free GPU.
    pub fn reserve_per_gpu(&self) -> Resources {
        let gpus = u64::from(self.all_gpus());
        if gpus == 0 || !self.has_feature(RESERVE_FEATURE) {
            return Resources::default();
        }
        let total = self.resources();
        Resources {
            millicpus: SMALL_RUN_MILLICPUS.min(total.millicpus / 2 / gpus),
            ram_mb: SMALL_RUN_RAM_MB.min(total.ram_mb / 2 / gpus),
            gpus: 0,
        }
    }

    /// The room that jobs without a GPU do not get while this many GPUs are free.
    pub fn reserve_for(&self, free_gpus: u32) -> Room {
        if free_gpus == 0 || !self.has_feature(RESERVE_FEATURE) {
            return Room::default();
        }
        let each = self.reserve_per_gpu();
        let count = u64::from(free_gpus);
        let resources = Resources { millicpus: each.millicpus * count, ram_mb: each.ram_mb * count, gpus: 0 };
        Room { slots: free_gpus.min(self.max_parallel_jobs / 2), resources }
    }

    /// The most that one job without a GPU can reserve.
    pub fn most_without_gpu(&self) -> Resources {
        Resources { gpus: 0, ..self.resources().minus(self.reserve_for(self.all_gpus()).resources) }
    }
}

impl Worker {
    /// The worker as it will be when its owner has finished. `None` if the owner uses no GPU.
    pub fn with_owners_gpus(&self) -> Option<Self> {
        self.capabilities.owners_gpus()?;
        let mut worker = self.clone();
        worker.capabilities.gpu_count = self.capabilities.all_gpus();
        worker.capabilities.set_owners_gpus(None);
        Some(worker)
    }
}

impl JobSpec {
    /// A request to a server counts, because that server has the GPU.
    fn uses_gpu_of(&self, worker: &Capabilities) -> bool {
        match self.resources() {
            Some(reserved) if reserved.gpus > 0 => true,
            None if self.requirements.min_gpu_memory_mb > 0 => true,
            _ => self.is_served_by(worker),
        }
    }

    pub fn is_served_by(&self, worker: &Capabilities) -> bool {
        self.model().is_some() || worker.models().types.contains(&self.kind)
    }

    /// The part of a worker's reserve that must stay free beside this job: only of the resources that the job takes.
    pub fn reserve_to_leave(&self, worker: &Capabilities, free_gpus: u32) -> Room {
        if free_gpus == 0 || self.uses_gpu_of(worker) {
            return Room::default();
        }
        let mut reserve = worker.reserve_for(free_gpus);
        let taken = self.room_taken().resources;
        if taken.millicpus == 0 {
            reserve.resources.millicpus = 0;
        }
        if taken.ram_mb == 0 {
            reserve.resources.ram_mb = 0;
        }
        reserve
    }

    /// Whether the job would fit on the worker only without the reserve.
    pub(crate) fn exceeds_room_beside_reserve(&self, worker: &Capabilities) -> bool {
        let Some(wanted) = self.resources().filter(|_| !self.uses_gpu_of(worker)) else { return false };
        worker.resources().covers(wanted) && !worker.most_without_gpu().covers(wanted)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn machine(cpu_cores: u32, ram_mb: u64, gpu_count: u32) -> Capabilities {
        let extensions = [WorkerExtension::Features(vec![RESERVE_FEATURE.to_owned()])].into();
        Capabilities { cpu_cores, ram_mb, gpu_count, max_parallel_jobs: cpu_cores, extensions, ..Default::default() }
    }

    #[test]
    fn each_free_gpu_has_a_small_run_unless_the_owner_has_switched_that_off() {
        let mut has = machine(16, 65_536, 2);
        let one = Room { slots: 1, resources: Resources { millicpus: 2_000, ram_mb: 8_192, gpus: 0 } };
        assert_eq!([0, 1, 2].map(|free| has.reserve_for(free)), [Room::default(), one, one.plus(one)]);
        assert_eq!(has.most_without_gpu().to_string(), "12 CPUs, 49152 MiB, no GPU");
        has.extensions = [].into();
        assert_eq!(has.reserve_for(2), Room::default());
    }

    proptest! {
        #[test]
        fn the_reserve_has_at_most_half_of_everything(cpus in 1..64u32, ram_mb in 0..300_000u64, gpus in 0..16u32) {
            let has = machine(cpus, ram_mb, gpus);
            let reserve = has.reserve_for(gpus);
            let whole = Room { slots: cpus, resources: has.resources() };
            prop_assert!(whole.covers(reserve.plus(reserve)));
        }
    }
}
