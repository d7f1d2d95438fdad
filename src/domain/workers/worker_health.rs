//! Health of an online worker, as it reports it.
//!
//! Heartbeats report memory and disk usage, and whether jobs can be started. Usage has two limits: a worker is
//! unhealthy from the upper one on and healthy again below the lower one, so that its state does not flap. The
//! leader decides how long a problem must last before it is logged.

/// Health data from a worker's heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthReport {
    pub memory_permille: u32,
    pub disk_permille: u32,
    /// The worker recently failed to start jobs, so it takes none.
    pub cannot_run: bool,
}

named_enum! {
    /// Why a worker is unhealthy.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum HealthProblem {
        MemoryFull = "memory_full",
        DiskFull = "disk_full",
        CannotRun = "cannot_run",
    }
}

/// Limits on usage, in permille.
struct Limits {
    unfit_from: u32,
    fit_below: u32,
}

const MEMORY: Limits = Limits { unfit_from: 970, fit_below: 930 };
const DISK: Limits = Limits { unfit_from: 980, fit_below: 960 };

impl Limits {
    fn are_passed(&self, used: u32, unfit: bool) -> bool {
        used >= if unfit { self.fit_below } else { self.unfit_from }
    }
}

impl HealthReport {
    /// The problems of a worker. `unfit` says whether it counts as unhealthy now.
    pub fn ailments(self, unfit: bool) -> Vec<HealthProblem> {
        let ails = [
            (HealthProblem::MemoryFull, MEMORY.are_passed(self.memory_permille, unfit)),
            (HealthProblem::DiskFull, DISK.are_passed(self.disk_permille, unfit)),
            (HealthProblem::CannotRun, self.cannot_run),
        ];
        ails.into_iter().filter(|(_, ails)| *ails).map(|(ailment, _)| ailment).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_at_the_edge_does_not_come_and_go() {
        let thought = |memory_permille, disk_permille, unfit| {
            HealthReport { memory_permille, disk_permille, cannot_run: false }.ailments(unfit)
        };
        assert_eq!(thought(969, 979, false), []);
        assert_eq!(thought(970, 980, false), [HealthProblem::MemoryFull, HealthProblem::DiskFull]);
        assert_eq!(
            thought(930, 960, true),
            [HealthProblem::MemoryFull, HealthProblem::DiskFull],
            "it was, and is still"
        );
        assert_eq!(thought(929, 959, true), []);
        assert_eq!(
            HealthReport { cannot_run: true, ..HealthReport::default() }.ailments(false),
            [HealthProblem::CannotRun]
        );
    }
}
