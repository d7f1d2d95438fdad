//! Keeps the reputation rules in the replicated state equal to the leader's configuration.
//!
//! Where they differ, a command replaces the rules, so every node applies the new ones from the
//! same log index on. If nodes are configured differently, the rules of the current leader apply.

use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::workers::reputation::Rules;
use ciro_domain::{Command, State};
use tracing::info;

use super::{Options, PeriodicDuty, TermContext};

pub(super) struct ReputationRules;

impl PeriodicDuty for ReputationRules {
    const NAME: &'static str = "reputation_rules";

    fn period(&self, _: &Options) -> Duration {
        Duration::from_secs(10)
    }

    async fn step(&mut self, term: &TermContext) -> Result<(), consensus::Error> {
        let configured = term.context.options.reputation;
        let Some(command) = term.context.client.read(|state| correction(&configured, state)) else { return Ok(()) };
        term.record(Self::NAME, vec![command]).await?;
        info!(rules = ?configured, "using new rules for the reputation of workers");
        Ok(())
    }
}

/// The command that sets the rules to `configured`, if the state has others.
fn correction(configured: &Rules, state: &State) -> Option<Command> {
    (state.rules() != configured).then_some(Command::SetRules(*configured))
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{LogEntry, Timestamp};

    use super::*;

    #[test]
    fn what_is_configured_is_said_once() {
        let mut state = fixtures::empty();
        assert_eq!(correction(&Rules::default(), &state), None);
        let configured = Rules { completed: 40, ..Rules::default() };
        let said = correction(&configured, &state).unwrap();
        let record = LogEntry { at: Timestamp(1), commands: vec![said] };
        state.apply(Position { index: 1, term: 1 }, &record).remove(0).unwrap();
        assert_eq!((state.rules(), correction(&configured, &state)), (&configured, None));
    }
}
