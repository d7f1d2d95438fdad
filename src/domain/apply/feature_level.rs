//! Raising the feature level, one step at a time.

use super::Applier;
use crate::command::{Applied, Rejection, Reply};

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
        Ok(Applied::Level(to))
    }
}
