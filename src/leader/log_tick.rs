//! Advances the log's clock while nothing happens.
//!
//! Reputations drift back to their initial value, and bans end, by the log's clock, which only moves with log entries.
//! On an idle cluster this duty writes an empty entry at the end of a ban or a month, when a token expires, and once an
//! hour, so that a stop of the cluster can be told from an idle time. A new cluster that requires tokens gets its first
//! entry here, if nothing else is written.

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::State;
use ciro_domain::files::IDLE_MS;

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
        let is_due = |state: &State| state.needs_tick(now) || (state.now().0 > 0 && now.since(state.now()) > IDLE_MS);
        if client.doubted_time().is_some() || !client.read(is_due) {
            return Ok(());
        }
        client.append_tick(term.number, COMMIT_LIMIT).await
    }
}
