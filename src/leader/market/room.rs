//! The room of a worker during a round: free slots, free resources, and the part that is set aside for a waiting job.

use std::sync::Arc;

use ciro_domain::matching::{Class, class, may_win};
use ciro_domain::resources::{Resources, Room};
use ciro_domain::{Job, State, Timestamp, Worker, WorkerId};

/// A worker that can win jobs now.
#[derive(Clone)]
pub(crate) struct FreeWorker {
    pub worker: Arc<Worker>,
    /// Its free slots.
    pub room: u32,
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

/// `taken`: the room that uncommitted awards take. `None` if the worker has no free slot.
pub(crate) fn free_worker(state: &State, worker: &Arc<Worker>, taken: Room) -> Option<(WorkerId, FreeWorker)> {
    let room = Some(state.free_slots(worker).saturating_sub(taken.slots)).filter(|room| *room > 0)?;
    let resources = state.free_resources(worker).minus(taken.resources);
    Some((worker.id, FreeWorker { worker: Arc::clone(worker), room, resources, set_aside: None }))
}

impl FreeWorker {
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

    /// Whether the worker meets the job's requirements and has room for it.
    pub fn suits(&self, job: &Job, at: Timestamp) -> bool {
        may_win(&job.spec, &self.worker, None) && self.has_room_for(job, at)
    }

    pub fn take(&mut self, job: &Job, at: Timestamp) {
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
