//! Closes the [lots](ciro_domain::trust::lots) that are due. Only the chance comes from here: the log does the rest.

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::{Command, Digest};

use super::{Options, PeriodicDuty, TermContext};

/// Most commands in one step; the others follow in the next.
const COMMANDS_MAX: usize = 500;

pub(super) struct Lots;

impl PeriodicDuty for Lots {
    const NAME: &'static str = "lots";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_millis(200)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let client = &term.context.client;
        let now = client.log_now();
        let due = client.read(|state| state.due_lot_commands(now, COMMANDS_MAX, || Digest(rand::random())));
        term.record(Self::NAME, due.into_iter().map(Command::Lot).collect()).await.map(drop)
    }
}
