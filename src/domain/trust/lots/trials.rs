//! The early checks of a batch, which find a mistake before anybody has worked much for nothing.
//!
//! * Before strangers get jobs of a batch without a judge, a trusted result is *repeated*. If the outputs differ, the batch
//!   stops.
//! * Before each full lot, a stranger gets a *trial lot* of one job, which is checked at once. During its first one it gets
//!   no other job of the batch. A trial lot changes nothing about the sample of the next lot, so a cheat that passes it is
//!   only paid for a job that it has really done.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{LotId, NoPlace};
use crate::basics::ids::{JobId, WorkerId};
use crate::files::FileRef;

/// The lot of the check that repeats a trusted result. No real lot has this id.
pub const NO_LOT: LotId = 0;

/// A batch from before feature level 5 has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trials {
    pub repeat: Repeat,
    /// A stranger without an entry has had no lot yet.
    pub(crate) strangers: BTreeMap<WorkerId, Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repeat {
    Needed,
    /// `check` must give this output.
    Running {
        check: JobId,
        output: FileRef,
    },
    /// The outputs were equal, or the batch has a judge.
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    InFirstTrial,
    FullLotIsNext,
    TrialIsNext,
}

impl Trials {
    pub(crate) fn new(has_judge: bool) -> Self {
        Self { repeat: if has_judge { Repeat::Done } else { Repeat::Needed }, strangers: BTreeMap::new() }
    }

    /// Whether the stranger's next lot is a trial lot.
    ///
    /// # Errors
    ///
    /// It can open no lot now.
    pub(crate) fn is_trial_next(&self, worker: WorkerId) -> Result<bool, NoPlace> {
        match self.strangers.get(&worker) {
            _ if self.repeat != Repeat::Done => Err(NoPlace::NotRepeated),
            Some(Stage::InFirstTrial) => Err(NoPlace::InFirstTrial),
            stage => Ok(stage != Some(&Stage::FullLotIsNext)),
        }
    }

    pub(crate) fn note_opened_lot(&mut self, worker: WorkerId) {
        let next = match self.strangers.get(&worker) {
            None | Some(Stage::InFirstTrial) => Stage::InFirstTrial,
            Some(Stage::FullLotIsNext) => Stage::TrialIsNext,
            Some(Stage::TrialIsNext) => Stage::FullLotIsNext,
        };
        self.strangers.insert(worker, next);
    }

    /// A first trial without a result is made again.
    pub(crate) fn note_ended_lot(&mut self, worker: WorkerId, has_passed: bool) {
        if self.strangers.get(&worker) == Some(&Stage::InFirstTrial) {
            self.strangers.remove(&worker);
            self.strangers.extend(has_passed.then_some((worker, Stage::FullLotIsNext)));
        }
    }
}
