//! What the state says about lots: their jobs, and the commands that are due for them.

use std::sync::Arc;

use super::{HANG_FACTOR, IDLE_MS, Lot, LotCommand, LotId, Lots, Places, STUCK_MS};
use crate::basics::feature_level::Rule;
use crate::basics::ids::{Digest, JobId};
use crate::basics::time::Timestamp;
use crate::jobs::job::{Job, JobState};
use crate::state::State;

impl State {
    pub fn lots(&self) -> &Lots {
        &self.lots
    }

    pub fn places(&self) -> Places {
        Places { lots: self.lots.clone(), is_full: self.holds_too_many_bytes() }
    }

    /// The unfinished checks of a lot.
    pub fn open_checks<'a>(&'a self, lot: &'a Lot) -> impl Iterator<Item = &'a Arc<Job>> {
        lot.sample.iter().filter_map(|sampled| self.job(sampled.check?)).filter(|check| !check.state.is_final())
    }

    /// The jobs of a lot that have no result yet.
    pub(crate) fn running_in(&self, id: LotId) -> impl Iterator<Item = &Arc<Job>> {
        let of_worker = self.lots.lot(id).and_then(|lot| self.jobs_of(lot.worker)).into_iter().flatten();
        of_worker
            .filter_map(|job| self.job(*job))
            .filter(move |job| job.lot() == Some(id) && job.held_result().is_none())
    }

    /// Whether a lot has results, and all its other attempts take far longer than those did.
    fn hangs(&self, id: LotId, now: Timestamp) -> bool {
        let attempts = self.held_in(id).filter_map(|job| job.attempts.first());
        let Some(slowest_ms) = attempts.filter_map(|it| Some(it.voted_at()?.since(it.award.assigned_at))).max() else {
            return false;
        };
        let is_late =
            |job: &Arc<Job>| job.attempts.iter().all(|it| now.since(it.award.assigned_at) > HANG_FACTOR * slowest_ms);
        self.running_in(id).all(is_late)
    }

    /// The held jobs that [`LotCommand::Abandon`] ends.
    pub(crate) fn abandoned_in(&self, id: LotId, now: Timestamp) -> Vec<JobId> {
        let Some(lot) = self.lots.lot(id).filter(|lot| lot.is_closed()) else { return vec![] };
        let is_stuck = |check: &Arc<Job>| {
            let changed_at = check.history.last().map_or(check.queued_at, |line| line.at);
            check.state == JobState::Pending && now.since(changed_at.max(lot.active_at)) >= STUCK_MS
        };
        if !self.follows(Rule::EarlyChecks) || !self.open_checks(lot).all(is_stuck) {
            return vec![];
        }
        // A held job has an error only if it was cancelled.
        let is_over =
            |job: &&Arc<Job>| job.error.is_some() || job.spec.deadline.is_some_and(|deadline| deadline <= now);
        self.held_in(id).filter(is_over).map(|job| job.id).collect()
    }

    /// The jobs whose results a lot holds.
    pub fn held_in(&self, lot: LotId) -> impl Iterator<Item = &Arc<Job>> {
        // No job has the nil id.
        let held = self.index.lots.held.keys_after(Some((lot, JobId([0; 16]))));
        held.take_while(move |(of, _)| *of == lot).filter_map(|(_, job)| self.job(*job))
    }

    pub fn held_count_in(&self, lot: LotId) -> usize {
        self.index.lots.held.count(&(lot, JobId([0; 16])), &(lot + 1, JobId([0; 16])))
    }

    /// Number of results that wait for a check.
    pub fn held_results(&self) -> usize {
        self.index.lots.held.len()
    }

    /// Whether strangers get no checked jobs, because checks do not keep up with their outputs.
    pub fn holds_too_many_bytes(&self) -> bool {
        self.index.lots.bytes >= self.limits.ballot_bytes
    }

    /// Up to `most` commands that are due at `now`. `draw` gives random seeds.
    pub fn due_lot_commands(&self, now: Timestamp, most: usize, mut draw: impl FnMut() -> Digest) -> Vec<LotCommand> {
        let lots = self.lots.iter().filter_map(|(id, lot)| self.due_for(id, lot, now, &mut draw));
        let largest = self.oversized_lot().map(LotCommand::Seal);
        lots.chain(largest).chain(self.stopped_jobs().map(LotCommand::StopJob)).take(most).collect()
    }

    fn due_for(&self, id: LotId, lot: &Lot, now: Timestamp, draw: impl FnOnce() -> Digest) -> Option<LotCommand> {
        let batch = self.lots.batch(lot.batch)?;
        let is_filling = self.is_filling(id, lot);
        let is_complete = !lot.is_closed() && (!is_filling || now.since(lot.active_at) >= IDLE_MS);
        if (is_complete || batch.is_stopped) && !self.index.lots.running.contains(&id) {
            return Some(LotCommand::Close { lot: id, seed: draw() });
        }
        let is_idle = !lot.is_closed() && now.since(lot.active_at) >= IDLE_MS;
        if is_idle && self.follows(Rule::EarlyChecks) && self.hangs(id, now) {
            return Some(LotCommand::Split(id));
        } else if !self.abandoned_in(id, now).is_empty() {
            return Some(LotCommand::Abandon(id));
        }
        let is_old = now.since(lot.opened_at) >= u64::from(batch.check.hold_secs) * 1_000;
        (is_filling && is_old).then_some(LotCommand::Seal(id))
    }

    fn is_filling(&self, id: LotId, lot: &Lot) -> bool {
        self.lots.batch(lot.batch).is_some_and(|batch| batch.filling.get(&lot.worker) == Some(&id))
    }

    /// The lot with the most bytes, if the lots that still take jobs have more than half of the limit.
    fn oversized_lot(&self) -> Option<LotId> {
        let filling = self.lots.iter().filter(|(id, lot)| self.is_filling(*id, lot));
        let sizes: Vec<_> = filling.filter_map(|(id, _)| Some((*self.index.lots.bytes_of.get(&id)?, id))).collect();
        let total: usize = sizes.iter().map(|(bytes, _)| bytes).sum();
        sizes.into_iter().max().filter(|_| total > self.limits.ballot_bytes / 2).map(|(_, id)| id)
    }

    /// The jobs of stopped batches that no worker has.
    fn stopped_jobs(&self) -> impl Iterator<Item = JobId> {
        let stopped = self.lots.batches.iter().filter(|(_, batch)| batch.is_stopped);
        let jobs = stopped.flat_map(|(id, _)| self.index.lots.jobs_of(*id));
        jobs.filter(|id| self.job(*id).is_some_and(|job| job.attempts.is_empty()))
    }
}
