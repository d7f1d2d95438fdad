//! How busy the GPUs are that jobs hold, for each worker and for each client.

use std::collections::BTreeMap;
use std::time::Instant;

use ciro_domain::access::ClientId;
use ciro_domain::{State, WorkerId};

use super::Utilization;
use crate::soft_state::Heartbeats;

/// A GPU is shown as idle after this time.
const IDLE_SECS: u32 = 600;

#[derive(Default)]
pub struct HeldGpus {
    pub by_worker: BTreeMap<WorkerId, GpuLoad>,
    by_client: BTreeMap<ClientId, GpuLoad>,
}

/// Some held GPUs.
#[derive(Clone, Copy, Debug, Default)]
pub struct GpuLoad {
    pub held: u32,
    /// The GPUs that have been idle for ten minutes.
    pub idle: u32,
    measured: u32,
    percent_sum: u64,
}

impl HeldGpus {
    pub fn of(state: &State, heartbeats: &Heartbeats, now: Instant) -> Self {
        let mut all = Self::default();
        for (job, attempt) in state.held_attempts() {
            let gpus = job.spec.resources().map_or(0, |reserved| reserved.gpus);
            if gpus == 0 {
                continue;
            }
            let worker = attempt.award.worker;
            let load = GpuLoad::of(gpus, heartbeats.utilization(worker, (job.id, attempt.number), now));
            all.by_worker.entry(worker).or_default().add(load);
            all.by_client.entry(state.claimant(job)).or_default().add(load);
        }
        all
    }

    /// By the names of the clients. `None` stands for all jobs without a token.
    pub fn by_name<'a>(&self, state: &'a State) -> BTreeMap<Option<&'a str>, GpuLoad> {
        let mut named = BTreeMap::<_, GpuLoad>::new();
        for (client, load) in &self.by_client {
            named.entry(state.access().client_name(*client)).or_default().add(*load);
        }
        named
    }
}

impl GpuLoad {
    pub(crate) fn of(gpus: u32, measured: Option<Utilization>) -> Self {
        let Some(Utilization { gpu_percent: Some(percent), gpu_idle_secs, .. }) = measured else {
            return Self { held: gpus, ..Self::default() };
        };
        let idle = if gpu_idle_secs >= IDLE_SECS { gpus } else { 0 };
        Self { held: gpus, idle, measured: gpus, percent_sum: u64::from(gpus) * u64::from(percent) }
    }

    fn add(&mut self, other: Self) {
        self.held = self.held.saturating_add(other.held);
        self.idle = self.idle.saturating_add(other.idle);
        self.measured = self.measured.saturating_add(other.measured);
        self.percent_sum += other.percent_sum;
    }

    /// The mean over those that are measured.
    pub fn percent(self) -> Option<u32> {
        u32::try_from(self.percent_sum.checked_div(self.measured.into())?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_measured_gpu_counts_once_and_is_idle_only_after_ten_minutes() {
        let said = |percent, gpu_idle_secs| {
            Some(Utilization { gpu_percent: Some(percent), gpu_idle_secs, ..Default::default() })
        };
        let mut all = GpuLoad::default();
        assert_eq!(all.percent(), None);
        for (gpus, measured) in [(1, said(100, 0)), (2, said(0, 600)), (1, said(0, 599)), (4, None)] {
            all.add(GpuLoad::of(gpus, measured));
        }
        assert_eq!((all.held, all.idle, all.percent()), (8, 2, Some(25)));
    }
}
