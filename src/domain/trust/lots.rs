//! Batches and lots: how results of strangers are checked by sample.
//!
//! A *batch* is the unfinished checked jobs of one client, type, image, program, first tag and [`Check`]. A *lot* is the jobs of a batch
//! that one stranger has won. Its results are held until it closes. Only then is a sample drawn, so the worker cannot
//! know which results are checked. If one of them is wrong, no result of the lot counts.
//!
//! With a share w of wrong results, a lot passes a sample of n with a probability below (1 − w)^n. So a cheat saves w of
//! its work and loses more than that of its pay, whatever its past and however many keys it has.
//!
//! Invariants
//!
//! * A job enters a lot with its award, and a lot closes only when none of its jobs runs.
//! * A batch's `used` is the sum of the reservations of its lots and the completed checks of its ended lots.
//! * A batch exists as long as it has an unfinished job or a lot.

mod program;
mod queries;
pub mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::trials::Trials;
use super::check::{Check, LotReport};
use crate::basics::cow_map::Map;
use crate::basics::encoding::encode;
use crate::basics::ids::{Digest, JobId, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::job::{JobSpec, Source};
use crate::workers::matching::{Requirement, UnmetRequirement};
use crate::workers::worker::Worker;

/// Most awards in one lot.
pub const LOT_MAX: u32 = 1_000;

/// A lot closes when its worker has had no job of the batch for this long, in milliseconds.
pub const IDLE_MS: u64 = 10_000;

/// An attempt hangs if it takes this many times as long as the slowest finished one of its lot.
const HANG_FACTOR: u64 = 4;

/// A cancel or a deadline ends a held job when the checks of its lot have found no worker for this long.
pub const STUCK_MS: u64 = 600_000;

pub type BatchId = Digest;
pub type LotId = u64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LotCommand {
    /// The lot takes no more jobs.
    Seal(LotId),
    /// Draws the sample with `seed`, which no worker may know before, and starts the first check.
    Close { lot: LotId, seed: Digest },
    /// Fails a waiting job of a batch that is not repeatable.
    StopJob(JobId),
    /// Takes the hanging attempts out of a lot, so that it can close.
    Split(LotId),
    /// Ends the held jobs that are cancelled or past their deadlines, if the lot's checks are [stuck](STUCK_MS).
    Abandon(LotId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lots {
    pub(crate) batches: Map<BatchId, Arc<Batch>>,
    pub(crate) lots: Map<LotId, Arc<Lot>>,
    pub(crate) totals: Totals,
    pub(crate) trials: Map<BatchId, Arc<Trials>>,
}

/// What decides whether a stranger can get a checked job.
#[derive(Clone, Default)]
pub struct Places {
    lots: Lots,
    /// No more outputs can be held.
    is_full: bool,
}

/// Counts since the cluster began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Also the id of the newest lot.
    pub opened: u64,
    pub passed: Count,
    pub rejected: Count,
    pub unchecked: Count,
    /// The completed checks of ended lots, and their price.
    pub checks: u64,
    pub cost: Price,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub lots: u64,
    pub results: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub check: Check,
    /// Jobs since the batch began.
    pub jobs: u64,
    /// The part of the budget that is spent or reserved, in checks.
    pub used: u64,
    /// Whether a trusted worker has won one of the jobs. That shows that `max_price` can pay for checks.
    pub has_trusted_award: bool,
    /// Two trusted attempts of one job gave different outputs.
    pub is_stopped: bool,
    pub(crate) lots: u32,
    /// For each stranger, the lot that takes its next job.
    pub(crate) filling: BTreeMap<WorkerId, LotId>,
    /// The strangers whose lots were rejected.
    pub(crate) excluded: BTreeSet<WorkerId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lot {
    pub batch: BatchId,
    pub worker: WorkerId,
    pub opened_at: Timestamp,
    /// The time of the last award or result, and from feature level 5 on of the last check that has ended.
    pub active_at: Timestamp,
    pub awards: u32,
    /// Its part of the batch's budget, in checks.
    pub reserved: u32,
    /// Empty until the lot closes.
    pub sample: Vec<Sampled>,
    pub(crate) seed: Digest,
    /// The completed checks, their price and their workers.
    pub checks: u32,
    pub cost: Price,
    pub(crate) checkers: BTreeSet<WorkerId>,
}

/// A result in the sample of a lot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sampled {
    pub job: JobId,
    /// Its latest check, once that is submitted.
    pub check: Option<JobId>,
    pub finding: Finding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    Unknown,
    Right,
    /// One check contradicts the result. A check can be wrong too, so it is repeated.
    Doubted {
        by: WorkerId,
        output: Digest,
    },
    Repeating {
        output: Digest,
    },
}

/// Why a worker cannot get a job of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoPlace {
    #[error("the batch is not repeatable")]
    Stopped,
    #[error("its results for this batch were rejected")]
    Excluded,
    #[error("no trusted worker has taken a job of this batch at its price yet")]
    NoTrustedAward,
    #[error("trusted workers have not yet shown that a job of this batch is repeatable")]
    NotRepeated,
    #[error("its first result for this batch has not been checked yet")]
    InFirstTrial,
    #[error("the batch's budget for checks does not cover another lot")]
    NoBudget,
    #[error("the cluster holds too many unchecked outputs")]
    TooManyBytes,
}

/// `is_divided`: by the first tag and the program, as from feature level 5 on.
pub(crate) fn batch_id(source: Source, spec: &JobSpec, is_divided: bool) -> BatchId {
    let image = spec.container().map(|container| &container.image);
    let mut bytes = Vec::new();
    // Writing to memory does not fail.
    let _ = encode((source, &spec.client_address, &spec.kind, image, spec.shared(), spec.check()), &mut bytes);
    bytes.extend(spec.prepaid_by().into_iter().flat_map(|client| client.0));
    if is_divided {
        let _ = encode((spec.tags.first(), program::of(spec)), &mut bytes);
    }
    Digest::of(&bytes)
}

impl Places {
    /// `None` if the job is not checked, or the worker can get it as far as checks are concerned.
    pub fn refusal(&self, spec: &JobSpec, worker: &Worker) -> Option<NoPlace> {
        self.lots.place(spec, worker, self.is_full).err()
    }

    /// The same as an unmet requirement.
    pub fn obstacle(&self, spec: &JobSpec, worker: &Worker) -> Option<UnmetRequirement> {
        let (wanted, why) =
            ("a trusted worker, or a stranger with a place in a lot".to_owned(), self.refusal(spec, worker)?);
        Some(UnmetRequirement { requirement: Requirement::Check, wanted, offered: format!("no place, because {why}") })
    }
}

impl Lots {
    pub fn batch(&self, id: BatchId) -> Option<&Arc<Batch>> {
        self.batches.get(&id)
    }

    pub fn lot(&self, id: LotId) -> Option<&Arc<Lot>> {
        self.lots.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (LotId, &Arc<Lot>)> {
        self.lots.iter().map(|(id, lot)| (*id, lot))
    }

    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// The checks that an award of this job to this worker must reserve. `is_full`: no more outputs can be held.
    ///
    /// # Errors
    ///
    /// The worker cannot get the job now.
    pub fn place(&self, spec: &JobSpec, worker: &Worker, is_full: bool) -> Result<u32, NoPlace> {
        match spec.checking().and_then(|checking| Some((checking.batch, self.batch(checking.batch)?))) {
            Some((_, batch)) if batch.is_stopped => Err(NoPlace::Stopped),
            Some((id, batch)) if !worker.standing.is_trusted => self.place_stranger(id, batch, worker.id, is_full),
            _ => Ok(0),
        }
    }

    /// As [`Self::place`], for a stranger that has no lot in the batch.
    ///
    /// # Errors
    ///
    /// No further lot can open now.
    pub fn place_new_stranger(&self, id: BatchId, is_full: bool) -> Result<u32, NoPlace> {
        self.batch(id).map_or(Ok(0), |batch| self.place_stranger(id, batch, WorkerId::default(), is_full))
    }

    fn place_stranger(&self, id: BatchId, batch: &Batch, worker: WorkerId, is_full: bool) -> Result<u32, NoPlace> {
        if is_full {
            return Err(NoPlace::TooManyBytes);
        }
        if batch.excluded.contains(&worker) {
            return Err(NoPlace::Excluded);
        }
        if !batch.has_trusted_award && batch.check.needs_trusted_attempts() {
            return Err(NoPlace::NoTrustedAward);
        }
        let lot = batch.filling.get(&worker).and_then(|id| self.lot(*id));
        let needed = match lot {
            None if self.is_trial_next(id, worker)? => batch.trial_reservation(),
            _ => batch.reservation(lot.map_or(0, |lot| lot.reserved)),
        };
        if u64::from(needed) <= batch.budget_left() { Ok(needed) } else { Err(NoPlace::NoBudget) }
    }

    pub(crate) fn is_trial_next(&self, id: BatchId, worker: WorkerId) -> Result<bool, NoPlace> {
        self.trials.get(&id).map_or(Ok(false), |trials| trials.is_trial_next(worker))
    }
}

impl Batch {
    /// The strangers whose lots take more jobs.
    pub fn workers_with_open_lots(&self) -> impl Iterator<Item = WorkerId> {
        self.filling.keys().copied()
    }

    /// The checks that the client allows for the batch.
    pub fn budget(&self) -> u64 {
        self.jobs.saturating_mul(self.check.budget_permille.into()) / 1_000
    }

    pub(crate) fn budget_left(&self) -> u64 {
        self.budget().saturating_sub(self.used)
    }

    /// The checks that one more job adds to a lot that has `reserved`. A lot reserves its sample and one repeat when it
    /// opens, or many small lots would use up the budget. A budget of one check for each job covers lots of any size.
    fn reservation(&self, reserved: u32) -> u32 {
        let sample = self.check.sample_size();
        match self.check.budget_permille {
            _ if self.check.covers_every_result() => 0,
            1_000.. => u32::from(reserved < sample),
            _ => (sample + 1).saturating_sub(reserved),
        }
    }

    /// A trial lot saves the client nothing, so it also reserves the full lot after it.
    pub(crate) fn trial_reservation(&self) -> u32 {
        self.reservation(0) + u32::from(self.reservation(0) > 1)
    }

    /// The checks that a sealed lot of this many jobs can need.
    pub(crate) fn checks_for(&self, jobs: u32) -> u32 {
        match self.check.budget_permille {
            _ if self.check.covers_every_result() => 0,
            permille => jobs.min(self.check.sample_size()) + u32::from(permille < 1_000),
        }
    }
}

impl Lot {
    pub fn is_closed(&self) -> bool {
        !self.sample.is_empty()
    }

    /// The checks so far, for one job of a lot with this many results.
    pub fn report(&self, job: JobId, results: usize, has_passed: bool) -> LotReport {
        LotReport {
            has_passed,
            results: u32::try_from(results).unwrap_or(LOT_MAX),
            sample: u32::try_from(self.confirmed()).unwrap_or(LOT_MAX),
            checkers: self.checkers.iter().copied().collect(),
            cost: self.cost,
            check: self.sample.iter().find(|sampled| sampled.job == job).and_then(|sampled| sampled.check),
        }
    }

    /// Number of results that checks have confirmed.
    pub fn confirmed(&self) -> usize {
        self.sample.iter().filter(|sampled| sampled.finding == Finding::Right).count()
    }
}
