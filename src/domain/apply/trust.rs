//! Commands that trust, block and pardon workers, and what stays of a worker that leaves.

use super::Applier;
use crate::access::{ADMITTED_MAX, AccessError};
use crate::basics::cow_map::Set;
use crate::basics::feature_level::MARKET;
use crate::basics::ids::WorkerId;
use crate::jobs::attempt_end::End;
use crate::trust::Departed;
use crate::workers::reputation::{drawn_back, hours};
use crate::workers::worker::state_without_load;
use crate::workers::worker::{REPUTATION_START, Worker, WorkerState};

impl Applier<'_> {
    /// Also ends a block.
    pub(super) fn trust_worker(&mut self, id: WorkerId) -> Result<bool, AccessError> {
        let is_new = add(&mut self.state.trust.trusted, id)?;
        if self.state.trust.blocked.contains(&id) {
            self.pardon_worker(id);
        }
        self.note_standing(id);
        Ok(is_new)
    }

    /// The attempts that the worker got as a trusted one go to others, unless any stranger could have had them.
    pub(super) fn distrust_worker(&mut self, id: WorkerId) -> bool {
        let was_trusted = self.state.trust.trusted.remove(&id).is_some();
        self.note_standing(id);
        for job in self.held_by(id) {
            let Some((known, worker)) = self.state.job(job).zip(self.state.worker(id)) else { continue };
            let Some(attempt) = known.attempt_of(id).map(|it| it.number) else { continue };
            if !known.was_trusted(attempt) {
                continue;
            }
            let needs_trust = known.spec.check().is_some() || known.spec.objection_to(worker).is_some();
            // Neither step can fail, since the job has this attempt.
            let level = self.state.level;
            drop(self.change(job, |job| job.set_trusted(attempt, false, level)));
            if needs_trust {
                drop(self.end_attempt(job, attempt, id, End::Returned));
            }
        }
        was_trusted
    }

    /// The worker's jobs go to others, at no cost of an attempt.
    pub(super) fn block_worker(&mut self, id: WorkerId) -> Result<bool, AccessError> {
        if !add(&mut self.state.trust.blocked, id)? {
            return Ok(false);
        }
        self.distrust_worker(id);
        for job in self.held_by(id) {
            if let Some(attempt) = self.state.job(job).and_then(|job| job.attempt_of(id)) {
                drop(self.end_attempt(job, attempt.number, id, End::Returned));
            }
        }
        if self.state.workers.contains(&id) {
            self.announce(id, WorkerState::Banned);
        }
        Ok(true)
    }

    /// Ends a ban or a block, and raises the reputation to its initial value.
    pub(super) fn pardon_worker(&mut self, id: WorkerId) {
        self.state.trust.blocked.remove(&id);
        if let Some(departed) = self.state.trust.departed.get_mut(&id) {
            departed.reputation = REPUTATION_START;
        }
        self.change_worker(id, |worker| {
            worker.banned_until = None;
            worker.reputation = worker.reputation.max(REPUTATION_START);
        });
        self.note_standing(id);
        if let Some(worker) = self.state.worker(id) {
            self.announce(id, state_without_load(worker));
        }
    }

    fn note_standing(&mut self, id: WorkerId) {
        self.state.update_standing(id);
        self.touched.standings.insert(id);
    }

    /// At the limit, the oldest key that has completed nothing is forgotten first: new keys are free, and must not
    /// displace the address of a worker that is owed money.
    pub(super) fn remember_departed(&mut self, worker: &Worker) {
        let reputation = worker.reputation.min(REPUTATION_START);
        let payout_address = worker.capabilities.payout_address;
        let is_blank = !worker.draining && reputation == REPUTATION_START && payout_address.is_none();
        if self.state.level < MARKET || is_blank {
            return;
        }
        let all = &mut self.state.trust.departed;
        let has_completed = worker.completed > 0;
        let departed =
            Departed { at: self.state.now, draining: worker.draining, reputation, payout_address, has_completed };
        all.insert(worker.id, departed);
        self.touched.standings.insert(worker.id);
        if all.len() > self.state.limits.workers
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, it)| (it.has_completed, it.at))
        {
            all.remove(&oldest);
            self.touched.standings.insert(oldest);
        }
    }

    /// Gives a new registration what its key had when it left.
    pub(super) fn recall_departed(&mut self, worker: &mut Worker) {
        let Some(departed) = self.state.trust.departed.remove(&worker.id) else { return };
        worker.draining = departed.draining;
        worker.reputation = drawn_back(departed.reputation, hours(departed.at, self.state.now));
        worker.capabilities.payout_address = departed.payout_address;
        self.touched.standings.insert(worker.id);
    }
}

/// Adds a worker to one of the cluster's lists. False if it is there already.
pub(super) fn add(list: &mut Set<WorkerId>, worker: WorkerId) -> Result<bool, AccessError> {
    if list.contains(&worker) {
        return Ok(false);
    }
    if list.len() >= ADMITTED_MAX {
        return Err(AccessError::ListFull { limit: ADMITTED_MAX as u64 });
    }
    list.add(worker);
    Ok(true)
}
