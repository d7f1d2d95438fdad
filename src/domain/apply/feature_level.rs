//! Raising the feature level, one step at a time.

use std::collections::BTreeSet;

use super::{Applier, Position, Touched};
use crate::basics::cow_map::Map;
use crate::basics::feature_level::{EXTENSIONS, FLOOR, MARKET, Rule};
use crate::command::{Applied, Command, Rejection, Reply};
use crate::market::fair_queueing::ClientShares;
use crate::state::State;
use crate::state::index::Index;

impl State {
    /// The commands that raise this state to `level`. A state that has passed some of them meanwhile ignores those.
    pub fn raises_to(&self, level: u32) -> Vec<Command> {
        (self.level.saturating_add(1)..=level).map(|to| Command::RaiseLevel { to }).collect()
    }

    /// Raises a state that is not part of a log yet. It seals no segment, and leaves the hash to its caller.
    pub(crate) fn raise_to_floor(&mut self) -> Result<(), Rejection> {
        let raises = self.raises_to(FLOOR);
        let position = Position { index: self.applied, term: self.applied_term };
        let mut applier = Applier { state: self, position, touched: Touched::default(), released: BTreeSet::new() };
        for raise in &raises {
            applier.whole_command(raise)?;
        }
        Ok(())
    }
}

impl Applier<'_> {
    /// The proposer must have checked that every member knows the level.
    pub(super) fn raise_level(&mut self, to: u32) -> Reply {
        let level = self.state.level;
        if to <= level {
            return Ok(Applied::Level(level));
        }
        if to != level.saturating_add(1) {
            return Err(Rejection::Invalid(format!(
                "the cluster is at feature level {level}, so {to} is not the next"
            )));
        }
        self.state.level = to;
        self.state.update_all_standings();
        if to == EXTENSIONS {
            self.regroup_jobs();
        }
        if to == MARKET {
            self.open_accounts();
            let children: BTreeSet<_> = self.state.all_children().collect();
            children.into_iter().for_each(|child| self.note_parent_outputs(child, &[]));
        }
        if to == Rule::KnownTime.level() {
            self.confirm_running_jobs()?;
        }
        if to == Rule::Books.level() {
            self.open_books()?;
        }
        if to == Rule::LostTimes.level() {
            self.adopt_lost_time();
        }
        Ok(Applied::Level(to))
    }

    /// Earlier renewals were not recorded, so the whole time up to now counts, as it did then.
    fn confirm_running_jobs(&mut self) -> Result<(), Rejection> {
        let (now, term) = (self.state.now, self.position.term);
        let running = self.state.held_attempts().filter(|(job, attempt)| job.needs_known_time(attempt));
        for id in Vec::from_iter(running.map(|(job, _)| job.id)) {
            self.change(id, |job| {
                job.confirm_attempt(now, term, |_, attempt| now.since(attempt.award.started_at.unwrap_or(now)))
            })?;
        }
        Ok(())
    }

    /// Indexes all jobs again, because the level decides to which client and flow a job belongs.
    fn regroup_jobs(&mut self) {
        let state = &mut *self.state;
        state.shares = ClientShares::from_parts(state.shares.now(), state.shares.awards(), Map::default());
        state.index = Index::build(state.jobs.iter().map(|(_, job)| job), state.now, state.level, &mut state.shares);
    }
}
