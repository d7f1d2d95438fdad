//! The state of a worker, as far as this node can vouch for it.
//!
//! The log says that a worker is online until a leader writes the opposite. So on a node that does not hear a leader,
//! a worker counts as online only by a recent heartbeat.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::soft_state::Heartbeats;
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{State, Worker};

use crate::Context;

/// The age up to which a message of the leader or a heartbeat counts. Elections and intervals of heartbeats are shorter.
const RECENT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Presence {
    pub heartbeats: Heartbeats,
    is_log_old: bool,
}

impl Presence {
    pub fn of(context: &Context) -> Self {
        let staleness = context.client.summary().staleness_ms.map(Duration::from_millis);
        Self { heartbeats: context.heartbeats.clone(), is_log_old: staleness.is_none_or(|age| age > RECENT) }
    }

    pub fn state(&self, state: &State, worker: &Worker) -> WorkerState {
        match state.worker_state(worker) {
            WorkerState::Banned => WorkerState::Banned,
            _ if self.is_log_old && !self.has_heard(worker) => WorkerState::Offline,
            logged => logged,
        }
    }

    /// Number of workers in each state, including states without workers.
    pub fn counts(&self, state: &State) -> BTreeMap<&'static str, u64> {
        let mut counts: BTreeMap<_, _> = WorkerState::ALL.iter().map(|state| (state.as_str(), 0)).collect();
        for worker in state.workers() {
            *counts.entry(self.state(state, worker).as_str()).or_default() += 1;
        }
        counts
    }

    fn has_heard(&self, worker: &Worker) -> bool {
        let overdue = self.heartbeats.read(worker.id, |heard| heard.overdue(clock::instant()));
        overdue.is_some_and(|overdue| overdue <= RECENT)
    }
}
