//! What the state says about lots: their jobs, and the commands that are due for them.

use std::sync::Arc;

use super::{IDLE_MS, Lot, LotCommand, LotId, Lots};
use crate::ids::{Digest, JobId};
use crate::job::Job;
use crate::state::State;
use crate::time::Timestamp;

impl State {
    pub fn lots(&self) -> &Lots {
        &self.lots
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
        jobs.filter(|id| self.job(*id).is_some_and(|job| job.runs.is_empty()))
    }
}
