//! The workers that a job waits for because they are offline or paused, or because their owners use the GPUs.

use ciro_base::clock;
use ciro_base::soft_state::Heartbeats;
use ciro_domain::basics::plural::counted;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, Timestamp, Worker, WorkerId};

use crate::json_format;

/// Workers that a sentence names.
const NAMED_MAX: usize = 3;

/// Why a worker that meets a job's requirements is away. Those that are likely to be back first come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Absence {
    UsedByOwner { since: Timestamp },
    Paused,
    Unhealthy,
    Offline { since: Timestamp },
    Draining,
}

impl Absence {
    pub fn of(job: &Job, worker: &Worker, state: WorkerState, heartbeats: &Heartbeats) -> Option<Self> {
        match state {
            WorkerState::Banned => None,
            WorkerState::Offline => Some(Self::Offline { since: worker.verdict_at }),
            WorkerState::Unhealthy => Some(Self::Unhealthy),
            WorkerState::Draining => Some(Self::Draining),
            _ if heartbeats.read(worker.id, |heard| heard.paused) == Some(true) => Some(Self::Paused),
            _ => needs_owners_gpus(job, worker).map(|since| Self::UsedByOwner { since }),
        }
    }

    fn describe(self, worker: WorkerId) -> String {
        let why = match self {
            Self::UsedByOwner { since } => {
                format!("whose owner has been using the GPU since {}", json_format::time(since))
            }
            Self::Paused => "which its owner has paused, or which is outside its hours".to_owned(),
            Self::Unhealthy => "which is unhealthy".to_owned(),
            Self::Offline { since } => format!("which has been offline since {}", json_format::time(since)),
            Self::Draining => "which an operator has drained".to_owned(),
        };
        format!("{worker}, {why}")
    }
}

/// Since when the owner uses GPUs, if the others are too few for the job.
pub fn needs_owners_gpus(job: &Job, worker: &Worker) -> Option<Timestamp> {
    let has = &worker.capabilities;
    let is_served = job.spec.resources().is_none() && job.spec.is_served_by(has);
    let lacks_gpus = job.spec.claim().is_some_and(|claim| claim.gpus > has.gpu_count);
    has.owners_gpus().filter(|_| lacks_gpus && !is_served).map(|gpus| gpus.since.min(clock::now()))
}

/// A clause for the job's explanation. It is empty without such workers.
pub fn clause(absent: &[(Absence, WorkerId)]) -> String {
    let mut absent = absent.to_vec();
    absent.sort_unstable();
    let mut named = Vec::from_iter(absent.iter().take(NAMED_MAX).map(|(absence, worker)| absence.describe(*worker)));
    if absent.len() > NAMED_MAX {
        named.push(counted(absent.len() - NAMED_MAX, "further worker"));
    }
    if named.is_empty() { String::new() } else { format!("; it waits for {}", named.join(", or for ")) }
}
