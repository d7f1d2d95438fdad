//! Commands on workers, and their effect on the jobs that workers hold.

use std::sync::Arc;

use super::Applier;
use crate::access::AccessError;
use crate::basics::felt::Felt;
use crate::basics::ids::{JobId, WorkerId};
use crate::command::{Applied, Rejection, Reply};
use crate::jobs::attempt_end::{End, LOST};
use crate::jobs::job::{Cause, JobError};
use crate::journal::Event;
use crate::workers::reputation::{self, Fact, Rules};
use crate::workers::worker::state_without_load;
use crate::workers::worker::{Capabilities, Liveness, Location, REPUTATION_START, Worker, WorkerState};

/// Reason given when a worker leaves.
const UNREGISTERED: &str = "it was unregistered";

/// Waiting jobs that a worker loses within this time count as one in its reputation.
const SAME_LOSS_MS: u64 = 10_000;

impl Applier<'_> {
    /// Registers a worker. A known worker keeps its jobs, draining, reputation and counters.
    pub(super) fn register(
        &mut self,
        id: WorkerId,
        capabilities: &Capabilities,
        location: &Location,
        version: &str,
    ) -> Reply {
        if !self.state.access.admits(id) {
            return Err(Rejection::Access(AccessError::WorkerNotAdmitted(id)));
        }
        let now = self.state.now;
        let known = self.state.workers.get(&id).map(Arc::clone);
        if known.is_none() && self.state.workers.len() >= self.state.limits.workers {
            self.make_room()?;
        }
        let mut was = known.as_deref().cloned().unwrap_or_else(|| Worker {
            id,
            capabilities: Capabilities::default(),
            location: Location::default(),
            version: String::new(),
            verdict: Liveness::Online,
            draining: false,
            reputation: REPUTATION_START,
            changes: Vec::new(),
            banned_until: None,
            registered_at: now,
            verdict_at: now,
            completed: 0,
            failed: 0,
            lost: 0,
            standing: self.state.standing(id),
        });
        self.recall_departed(&mut was);
        // Without a new payout address the earlier one stays, because jobs were awarded with it.
        let said = capabilities.payout_address.filter(Felt::is_address);
        let paid_to = said.or(was.capabilities.payout_address);
        let back = was.verdict == Liveness::Offline;
        let worker = Worker {
            capabilities: Capabilities { payout_address: paid_to, ..capabilities.clone() },
            location: location.clone(),
            version: version.to_owned(),
            verdict: Liveness::Online,
            verdict_at: if was.verdict == Liveness::Online { was.verdict_at } else { now },
            ..was
        };
        if known.as_deref() == Some(&worker) {
            return Ok(Applied::Unchanged);
        }
        let state = state_without_load(&worker);
        self.state.present_workers += usize::from(known.is_none() || back);
        self.state.workers.insert(id, Arc::new(worker));
        self.touched.workers.insert(id);
        if known.is_some() {
            self.announce(id, state);
        } else {
            self.append(Event::WorkerCame { worker: id });
        }
        if back {
            self.take_back(id)?;
        }
        Ok(Applied::Worker { worker: id })
    }

    /// Removes the worker that has been offline the longest. Banned workers are kept.
    fn make_room(&mut self) -> Result<(), Rejection> {
        let gone = |worker: &&Arc<Worker>| {
            worker.verdict == Liveness::Offline && !reputation::has_timed_ban(worker, self.state.now)
        };
        let offline = self.state.workers().filter(gone);
        let Some(gone) = offline.min_by_key(|worker| (worker.verdict_at, worker.id)).map(|worker| worker.id) else {
            return Err(Rejection::WorkersFull { limit: u64::try_from(self.state.limits.workers).unwrap_or(u64::MAX) });
        };
        self.hand_back(gone, UNREGISTERED, true)?;
        self.forget(gone);
        Ok(())
    }

    /// Offers a worker's jobs to others, and removes the worker. A banned one is kept: otherwise it could register
    /// anew and escape its ban.
    pub(super) fn unregister(&mut self, id: WorkerId) -> Reply {
        self.worker(id)?;
        self.hand_back(id, UNREGISTERED, true)?;
        if !reputation::has_timed_ban(self.worker(id)?, self.state.now) {
            self.forget(id);
        }
        Ok(Applied::Worker { worker: id })
    }

    fn forget(&mut self, id: WorkerId) {
        if let Some(worker) = self.state.workers.remove(&id) {
            self.state.present_workers -= usize::from(worker.is_present());
            self.remember_departed(&worker);
        }
        self.touched.workers.insert(id);
        self.append(Event::WorkerGone { worker: id });
    }

    pub(super) fn set_draining(&mut self, id: WorkerId, draining: bool) -> Reply {
        if self.worker(id)?.draining == draining {
            return Ok(Applied::Unchanged);
        }
        self.change_standing(id, |worker| worker.draining = draining)
    }

    pub(super) fn set_liveness(&mut self, id: WorkerId, verdict: Liveness) -> Reply {
        let was = self.worker(id)?.verdict;
        if was == verdict {
            return Ok(Applied::Unchanged);
        }
        let now = self.state.now;
        let reply = self.change_standing(id, |worker| {
            worker.verdict = verdict;
            worker.verdict_at = now;
        })?;
        if verdict == Liveness::Offline {
            self.hand_back(id, "it went offline", false)?;
        } else if was == Liveness::Offline {
            self.take_back(id)?;
        }
        Ok(reply)
    }

    /// Changes a worker, if it is still registered, without a journal entry.
    pub(super) fn change_worker(&mut self, id: WorkerId, change: impl FnOnce(&mut Worker)) {
        if let Some(worker) = self.state.workers.get_mut(&id) {
            self.state.present_workers -= usize::from(worker.is_present());
            change(Arc::make_mut(worker));
            self.state.present_workers += usize::from(worker.is_present());
            self.touched.workers.insert(id);
        }
    }

    pub(super) fn count_lost(&mut self, id: WorkerId, job: JobId) {
        self.change_worker(id, |worker| worker.lost = worker.lost.saturating_add(1));
        if !self.is_loss_rated(id, job) {
            self.rate(id, job, Fact::Lost);
        }
    }

    /// Whether a lost job may only have waited, and its worker was just rated for another loss. Otherwise one crash with
    /// full waiting slots would ban the worker.
    fn is_loss_rated(&self, id: WorkerId, job: JobId) -> bool {
        let state = &self.state;
        let last = state.worker(id).and_then(|worker| worker.changes.last());
        last.is_some_and(|last| last.fact == Fact::Lost && state.now.since(last.at) < SAME_LOSS_MS)
            && state.job(job).is_some_and(|job| job.attempt_of(id).is_some_and(|it| state.could_wait(job, &it.award)))
    }

    pub(super) fn rate(&mut self, id: WorkerId, job: JobId, fact: Fact) {
        let (now, rules) = (self.state.now, self.state.rules);
        let level = self.state.level;
        let mut banned = false;
        self.change_worker(id, |worker| {
            let was = reputation::is_banned(worker, now);
            reputation::rate(worker, now, job, fact, &rules, level);
            banned = !was && reputation::is_banned(worker, now);
        });
        if banned {
            self.announce(id, WorkerState::Banned);
        }
    }

    /// Replaces the reputation rules.
    pub(super) fn set_rules(&mut self, rules: &Rules) -> Reply {
        if self.state.rules == *rules {
            return Ok(Applied::Unchanged);
        }
        self.state.rules = *rules;
        Ok(Applied::Ruled)
    }

    /// Moves every reputation toward its initial value, for each hour that the log's clock has passed.
    pub(super) fn decay_reputations(&mut self) {
        let hours = reputation::hours(self.state.drawn_at, self.state.now);
        if hours == 0 {
            return;
        }
        self.state.drawn_at = self.state.now;
        let moved = |worker: &&Arc<Worker>| worker.reputation != REPUTATION_START;
        let ids: Vec<WorkerId> = self.state.workers().filter(moved).map(|worker| worker.id).collect();
        for id in ids {
            self.change_worker(id, |worker| worker.reputation = reputation::drawn_back(worker.reputation, hours));
        }
    }

    pub(super) fn worker(&self, id: WorkerId) -> Result<&Worker, Rejection> {
        self.state.workers.get(&id).map(Arc::as_ref).ok_or(Rejection::UnknownWorker(id))
    }

    /// Changes a worker, and adds a journal entry if its visible state changes.
    fn change_standing(&mut self, id: WorkerId, change: impl FnOnce(&mut Worker)) -> Reply {
        let was = state_without_load(self.worker(id)?);
        self.change_worker(id, change);
        let is = state_without_load(self.worker(id)?);
        if was != is {
            self.announce(id, is);
        }
        Ok(Applied::Worker { worker: id })
    }

    /// Offers all jobs of a worker to others. Attempts that it had started become disconnected, or are lost if the
    /// worker is gone `for_good`.
    fn hand_back(&mut self, id: WorkerId, why: &str, for_good: bool) -> Result<(), Rejection> {
        for job in self.held_by(id) {
            let held = self.job(job)?.attempt_of(id).map(|it| (it.number, it.award.started_at.is_some()));
            let Some((attempt, begun)) = held else { continue };
            let error = JobError { code: LOST.to_owned(), detail: format!("worker {id} is gone: {why}") };
            if begun && !for_good {
                self.disconnect_attempt(job, attempt, error)?;
                continue;
            }
            self.end_attempt(job, attempt, id, End::Lost { error, cause: Cause::WorkerLost })?;
        }
        Ok(())
    }

    /// Continues the disconnected attempts of a worker that is back.
    fn take_back(&mut self, id: WorkerId) -> Result<(), Rejection> {
        for job in self.held_by(id) {
            if let Some(attempt) = self.job(job)?.attempt_of(id).map(|it| it.number) {
                self.reconnect_attempt(job, attempt)?;
            }
        }
        Ok(())
    }

    pub(super) fn held_by(&self, id: WorkerId) -> Vec<JobId> {
        self.state.jobs_of(id).into_iter().flatten().copied().collect()
    }

    pub(super) fn announce(&mut self, worker: WorkerId, state: WorkerState) {
        self.append(Event::Worker { worker, state });
    }

    /// Appends an event to the journal and returns its sequence number.
    pub(super) fn append(&mut self, event: Event) -> u64 {
        self.state.journal.append(self.state.now, self.position.index, self.position.term, event);
        self.state.journal.last_seq()
    }
}
