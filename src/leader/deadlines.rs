//! Ends jobs whose deadline has passed, and votes of redundant jobs that have stalled.

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::jobs::outage_wait::OutageWaits;
use ciro_domain::{Command, State, Timestamp};

use super::{Options, PeriodicDuty, TermContext};

/// Most jobs ended in one step; the others follow in the next.
const BATCH: usize = 1_000;

pub(super) struct Deadlines;

impl PeriodicDuty for Deadlines {
    const NAME: &'static str = "deadlines";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_millis(200)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let now = term.context.client.log_now();
        let commands = term.context.client.read(|state| due(state, now));
        term.record(Self::NAME, commands).await.map(drop)
    }
}

/// A vote has not stalled while one of its attempts waits for the end of an outage.
pub(super) fn due(state: &State, now: Timestamp) -> Vec<Command> {
    let waits = OutageWaits::default();
    let stalled = state.stalled(now).filter(|id| !state.job(*id).is_some_and(|job| waits.any(state, job, now)));
    state.overdue(now).chain(stalled).take(BATCH).map(|job| Command::PassDeadline { job }).collect()
}
