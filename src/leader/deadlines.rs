//! Ends jobs whose deadline has passed, and votes of redundant jobs that have stalled.

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::{Command, JobId};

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
        let commands = term
            .context
            .client
            .read(|state| state.overdue(now).chain(state.stalled(now)).take(BATCH).map(pass).collect::<Vec<_>>());
        term.record(Self::NAME, commands).await.map(drop)
    }
}

fn pass(job: JobId) -> Command {
    Command::PassDeadline { job }
}
