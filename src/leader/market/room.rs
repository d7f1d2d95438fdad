//! The room of a worker during a round: free slots, waiting slots, free resources, and the part that is set aside for a waiting job.

use std::sync::Arc;

use ciro_domain::matching::{Class, class, may_win};
use ciro_domain::resources::{Resources, Room};
use ciro_domain::{Job, State, Timestamp, Worker};

/// A worker that can win jobs now.
#[derive(Clone)]
pub(crate) struct FreeWorker {
    pub worker: Arc<Worker>,
    /// Its free slots.
    pub room: u32,
    /// The waiting slots that it offers, and the number of its jobs beyond its slots.
    pub waiting_slots: u32,
    pub waiting: u32,
    pub resources: Resources,
    pub set_aside: Option<SetAside>,
}

/// The terms on which other jobs may use a worker while a job waits for its room: see [`super::backfill`].
#[derive(Clone, Copy)]
pub(crate) struct SetAside {
    class: Class,
    /// When the waiting job fits at the latest, by the timeouts of the running ones.
    pub until: Timestamp,
    /// The room that is left beside it then.
    spare: Room,
}

/// `None` if the worker has no free slot, and less than half of its `waiting_slots` are free: a round for a few of them
/// costs as much as one for many.
pub(crate) fn free_worker(state: &State, worker: &Arc<Worker>, taken: Room, waiting_slots: u32) -> Option<FreeWorker> {
    let held = state.held_count(worker).saturating_add(taken.slots);
    let waiting = held.checked_sub(worker.capabilities.max_parallel_jobs);
    let has_room = waiting.is_none_or(|waiting| waiting_slots > 0 && waiting <= waiting_slots / 2);
    has_room.then(|| FreeWorker { waiting_slots, ..FreeWorker::of(state, worker, taken) })
}

impl FreeWorker {
    /// A worker without waiting slots. `taken`: the room that uncommitted awards take.
    pub fn of(state: &State, worker: &Arc<Worker>, taken: Room) -> Self {
        let (slots, held) =
            (worker.capabilities.max_parallel_jobs, state.held_count(worker).saturating_add(taken.slots));
        Self {
            worker: Arc::clone(worker),
            room: slots.saturating_sub(held),
            waiting_slots: 0,
            waiting: held.saturating_sub(slots),
            resources: state.free_resources(worker).minus(taken.resources),
            set_aside: None,
        }
    }

    /// A worker that is set aside has none, so that its slots come free.
    pub fn free_waiting_slots(&self) -> u32 {
        if self.set_aside.is_some() { 0 } else { self.waiting_slots.saturating_sub(self.waiting) }
    }

    pub fn free(&self) -> Room {
        Room { slots: self.room, resources: self.resources }
    }

    /// Whether the job fits into the free room, whether that is set aside or not.
    pub fn fits_now(&self, job: &Job) -> bool {
        self.free().covers(job.spec.room_needed(&self.worker.capabilities))
    }

    pub fn has_room_for(&self, job: &Job, at: Timestamp) -> bool {
        let allows = |it: SetAside| it.spare.covers(it.taken_by(job, at)) || it.class == class(&job.spec);
        self.fits_now(job) && self.set_aside.is_none_or(allows)
    }

    /// Whether the worker meets the job's requirements, and has room or a waiting slot. The latter also counts for a job
    /// that may not wait, which must be in the round to keep its turn.
    pub fn suits(&self, job: &Job, at: Timestamp) -> bool {
        let has_waiting_slot = self.free_waiting_slots() > 0 && !job.spec.needs_more_than_a_slot();
        may_win(&job.spec, &self.worker, None) && (has_waiting_slot || self.has_room_for(job, at))
    }

    pub fn take(&mut self, job: &Job, at: Timestamp) {
        self.waiting += u32::from(self.room == 0);
        Room { slots: self.room, resources: self.resources } = self.free().minus(job.spec.room_taken());
        if let Some(set_aside) = &mut self.set_aside {
            set_aside.spare = set_aside.spare.minus(set_aside.taken_by(job, at));
        }
    }

    /// The terms if the worker were set aside for `waiting`.
    pub fn terms_for(&self, waiting: &Job, state: &State, at: Timestamp) -> SetAside {
        let held = state.jobs_of(self.worker.id).into_iter().flatten().filter_map(|id| state.job(*id));
        let end = |job: &Job| Some(latest_end(job, job.run_of(self.worker.id)?.award.assigned_at));
        let mut ends: Vec<_> = held.filter_map(|job| Some((end(job)?, job.spec.room_taken()))).collect();
        ends.sort_by_key(|(end, _)| *end);
        let (needed, mut until, mut room) = (waiting.spec.room_needed(&self.worker.capabilities), at, self.free());
        for (end, freed) in ends {
            if room.covers(needed) {
                break;
            }
            (until, room) = (end, room.plus(freed));
        }
        SetAside { class: class(&waiting.spec), until, spare: room.minus(needed) }
    }
}

impl SetAside {
    /// The part of the spare room that a job takes if it starts `at`: none if it ends in time.
    fn taken_by(&self, job: &Job, at: Timestamp) -> Room {
        if latest_end(job, at) <= self.until { Room::default() } else { job.spec.room_taken() }
    }
}

fn latest_end(job: &Job, start: Timestamp) -> Timestamp {
    start.after_ms(u64::from(job.spec.timeout_secs) * 1_000)
}
