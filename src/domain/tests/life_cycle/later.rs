//! The generator of today: the [frozen one](super::generator), and what later feature levels add to its entries.

use super::generator::{Dice, Generator};
use crate::feature_level::Rule;
use crate::{Command, LogEntry, Price, State};

pub(super) fn entry(generator: &mut Generator, state: &State) -> LogEntry {
    let LogEntry { at, commands } = generator.entry(state);
    LogEntry { at, commands: commands.into_iter().map(|it| vary(it, state, &mut generator.dice)).collect() }
}

fn vary(command: Command, state: &State, dice: &mut Dice) -> Command {
    match command {
        Command::Assign { job, attempt, worker, price, lease_ms, evidence }
            if state.follows(Rule::HourlyParts) && dice.one_in(2) =>
        {
            let hourly_part = Price(price.0 * u128::from(dice.below(5)) / 3);
            Command::AssignHourly { job, attempt, worker, price, lease_ms, evidence, hourly_part }
        }
        other => other,
    }
}
