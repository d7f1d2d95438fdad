//! The room of a worker during a round: free slots, waiting slots, free resources, and the part that is set aside for a waiting job.

use std::sync::Arc;

use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::resources::{Resources, Room};
use ciro_domain::workers::matching::{Class, class, may_win};
use ciro_domain::{Job, JobId, State, Timestamp, Worker};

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
    takers: Takers,
    /// When the waiting job fits at the latest, by the timeouts of the running ones.
    pub until: Timestamp,
    /// The room that is left beside it then.
    spare: Room,
    /// The part of `spare` that is only for jobs with a GPU.
    reserve: Room,
}

/// The jobs that may take the room that is set aside. They compete for it by their order.
#[derive(Clone, Copy)]
enum Takers {
    Job(JobId),
    Class(Class),
    /// The jobs of one client and class. Others must not take the GPUs that one of these has waited for.
    ClassOf(Class, Source),
    AllForGpus,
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
        // A worker offers waiting slots while its jobs are short. Those block no GPU, and need all slots to be fast.
        let is_short = self.waiting_slots > 0 && !job.spec.needs_more_than_a_slot();
        let free_gpus = if is_short { 0 } else { self.resources.gpus };
        self.free().covers(job.spec.room_needed(&self.worker.capabilities, free_gpus))
    }

    pub fn has_room_for(&self, job: &Job, at: Timestamp) -> bool {
        self.fits_now(job) && self.set_aside.is_none_or(|it| it.spares(job, at) || it.takers.include(job))
    }

    fn has_room_for_class(&self, job: &Job, at: Timestamp) -> bool {
        let is_for_class = |it: SetAside| matches!(it.takers, Takers::ClassOf(of, _) if of == class(&job.spec));
        self.has_room_for(job, at) || (self.fits_now(job) && self.set_aside.is_some_and(is_for_class))
    }

    /// Whether the worker meets the job's requirements, and has room or a waiting slot for a job of its class. The latter
    /// also counts for a job that may not wait, which must be in the round to keep its turn.
    pub fn suits(&self, job: &Job, at: Timestamp) -> bool {
        let has_waiting_slot = self.free_waiting_slots() > 0 && !job.spec.needs_more_than_a_slot();
        may_win(&job.spec, &self.worker, None) && (has_waiting_slot || self.has_room_for_class(job, at))
    }

    pub fn take(&mut self, job: &Job, at: Timestamp) {
        self.waiting += u32::from(self.room == 0);
        Room { slots: self.room, resources: self.resources } = self.free().minus(job.spec.room_taken());
        if let Some(set_aside) = &mut self.set_aside {
            set_aside.spare = set_aside.spare.minus(set_aside.taken_by(job, at));
        }
    }

    /// Adds the room of jobs that are about to end.
    pub fn release(&mut self, room: Room) {
        Room { slots: self.room, resources: self.resources } = self.free().plus(room);
    }

    /// The terms if the worker were set aside for `waiting`.
    pub fn terms_for(&self, waiting: &Job, state: &State, at: Timestamp) -> SetAside {
        let held = state.jobs_of(self.worker.id).into_iter().flatten().filter_map(|id| state.job(*id));
        let end = |job: &Job| Some(latest_end(job, job.attempt_of(self.worker.id)?.award.assigned_at));
        let mut ends: Vec<_> = held.filter_map(|job| Some((end(job)?, job.spec.room_taken()))).collect();
        ends.sort_by_key(|(end, _)| *end);
        let has = &self.worker.capabilities;
        let (mut until, mut room) = (at, self.free());
        for (end, freed) in ends {
            if room.covers(waiting.spec.room_needed(has, room.resources.gpus)) {
                break;
            }
            (until, room) = (end, room.plus(freed));
        }
        let needed = waiting.spec.room_needed(has, 0);
        let reserve = waiting.spec.reserve_to_leave(has, room.resources.gpus);
        let takers = match needed.resources.gpus {
            1 if self.fits_now(waiting) => Takers::AllForGpus,
            0 | 1 => Takers::Class(class(&waiting.spec)),
            _ => Takers::ClassOf(class(&waiting.spec), waiting.source),
        };
        SetAside { takers, until, spare: room.minus(needed), reserve }
    }
}

impl Takers {
    fn include(self, job: &Job) -> bool {
        match self {
            Self::Job(id) => id == job.id,
            Self::Class(of) => of == class(&job.spec),
            Self::ClassOf(of, source) => source == job.source && of == class(&job.spec),
            Self::AllForGpus => job.spec.claim().is_some_and(|claim| claim.gpus > 0),
        }
    }
}

impl SetAside {
    /// The terms during a preemption: other jobs get only the `spare` room.
    pub fn kept_for(job: JobId, spare: Room, at: Timestamp) -> Self {
        Self { takers: Takers::Job(job), until: at, spare, reserve: Room::default() }
    }

    fn spares(&self, job: &Job, at: Timestamp) -> bool {
        let has_gpu = job.spec.claim().is_some_and(|claim| claim.gpus > 0);
        let spare = if has_gpu { self.spare } else { self.spare.minus(self.reserve) };
        spare.covers(self.taken_by(job, at))
    }

    /// The part of the spare room that a job takes if it starts `at`: none if it ends in time.
    fn taken_by(&self, job: &Job, at: Timestamp) -> Room {
        if latest_end(job, at) <= self.until { Room::default() } else { job.spec.room_taken() }
    }
}

fn latest_end(job: &Job, start: Timestamp) -> Timestamp {
    start.after_ms(u64::from(job.spec.timeout_secs) * 1_000)
}
