//! Advances the log's clock while nothing happens.
//!
//! Reputations drift back to their initial value, and bans end, by the log's clock, which only
//! moves with log entries. On an idle cluster this duty writes an empty entry as soon as that would
//! change something: at most once an hour, at the end of a ban or a month, and when a token expires. A new cluster
//! that requires tokens gets its first entry here, if nothing else is written.

use std::time::Duration;

use ciro_consensus as consensus;

use super::{COMMIT_LIMIT, Options, PeriodicDuty, TermContext};

pub(super) struct LogTick;

impl PeriodicDuty for LogTick {
    const NAME: &'static str = "log_tick";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_secs(10)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let client = &term.context.client;
        let now = client.log_now();
        if !client.needs_first_entry() && !client.read(|state| state.needs_tick(now)) {
            return Ok(());
        }
        client.append_tick(term.number, COMMIT_LIMIT).await
    }
}
