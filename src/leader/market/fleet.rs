//! An index of the workers that accept jobs, and of their room.
//!
//! A plan reads only the workers that have changed, and [`FEW`] others in turn. The turn finds the changes that have no
//! event, such as the end of a ban. So a small fleet is read completely, and a large one costs no more.
//!
//! In a large fleet each class of waiting jobs gets a [`Pool`]. Without one, a search for a class reads all workers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_domain::jobs::resources::Room;
use ciro_domain::workers::matching::Class;
use ciro_domain::workers::reputation::is_banned;
use ciro_domain::workers::worker::{Liveness, is_too_old};
use ciro_domain::{Job, State, Worker, WorkerId, WorkerView};

use super::pool::Pool;
use super::room::{FreeWorker, free_worker};
use super::vetting::{Census, Vetting};

/// A round asks all free workers if there are at most this many.
pub(super) const FEW: usize = 40;

/// Limits of the pools: their number, their workers together, and how many one plan builds.
const POOLS_MAX: usize = 256;
const POOLED_MAX: usize = 400_000;
const BUILT_MAX: usize = 2;

/// A pool is kept for its prices this long after its last job. It gives way to a new one sooner.
const POOL_KEPT: Duration = Duration::from_secs(3_600);
const POOL_KEPT_MIN: Duration = Duration::from_secs(10);

/// The last workers to join that are remembered.
const NEWEST_MAX: usize = 16;

pub(super) type Workers<'a, T> = Box<dyn Iterator<Item = &'a T> + 'a>;

/// The facts about workers that the log does not have.
pub(super) struct Outside<'a> {
    pub attends: &'a dyn Fn(WorkerId) -> bool,
    pub is_far: &'a dyn Fn(WorkerId) -> bool,
    pub waiting_slots: &'a dyn Fn(&Worker) -> u32,
    /// The room of uncommitted awards.
    pub taken: &'a BTreeMap<WorkerId, Room>,
}

/// The workers that an update has found with more room, and those that have begun or ceased to accept jobs.
#[derive(Default)]
pub(super) struct News {
    pub with_more_room: Vec<WorkerId>,
    pub joined: Vec<WorkerId>,
    pub left: Vec<WorkerId>,
}

#[derive(Default)]
pub(super) struct Fleet {
    view: WorkerView,
    last_read: WorkerId,
    /// The workers that had uncommitted awards at the last update.
    with_taken: Vec<WorkerId>,
    /// The workers that accept jobs, with or without room, and their slots if they are near.
    able: BTreeMap<WorkerId, (Arc<Worker>, u32)>,
    near_slots: u64,
    pub free: BTreeMap<WorkerId, FreeWorker>,
    pub pools: BTreeMap<Class, Pool>,
    pub newest: Vec<WorkerId>,
    census: Census,
    /// How often a worker was read since the last update began.
    pub visits: Cell<usize>,
}

/// Whether the log lets a worker win jobs.
pub(super) fn accepts_jobs(state: &State, worker: &Worker) -> bool {
    worker.verdict == Liveness::Online
        && !worker.draining
        && !is_too_old(&worker.version)
        && !is_banned(worker, state.now())
        && state.access().admits(worker.id)
}

impl Fleet {
    /// Brings the index up to date. `changed` has the workers whose [`Outside`] facts may have changed.
    pub fn update(&mut self, state: &State, mut changed: BTreeSet<WorkerId>, outside: &Outside<'_>) -> News {
        changed.extend(self.view.advance(state));
        changed.extend(std::mem::replace(&mut self.with_taken, outside.taken.keys().copied().collect()));
        changed.extend(&self.with_taken);
        self.visits.set(changed.len());
        for worker in self.view.in_turn(self.last_read).take(FEW) {
            self.visit();
            changed.insert(worker);
            self.last_read = worker;
        }
        let mut news = News::default();
        for worker in changed {
            self.read(state, worker, outside, &mut news);
        }
        self.newest.extend(&news.joined);
        self.newest.drain(..self.newest.len().saturating_sub(NEWEST_MAX));
        news
    }

    fn read(&mut self, state: &State, id: WorkerId, outside: &Outside<'_>, news: &mut News) {
        let taken = outside.taken.get(&id).copied().unwrap_or_default();
        let known = state.worker(id);
        let able = known.filter(|worker| (outside.attends)(id) && accepts_jobs(state, worker));
        let free = able.and_then(|worker| free_worker(state, worker, taken, (outside.waiting_slots)(worker)));
        self.census.note(id, known.map(|worker| (&**worker, state.held_count(worker) + taken.slots)), able.is_some());

        let slots = able.filter(|_| !(outside.is_far)(id)).map_or(0, |worker| worker.capabilities.max_parallel_jobs);
        let (was_able, had_slots) = replace(&mut self.able, id, able.map(|worker| (Arc::clone(worker), slots))).unzip();
        self.near_slots = self.near_slots + u64::from(slots) - u64::from(had_slots.unwrap_or(0));
        match (&was_able, able) {
            (None, Some(_)) => news.joined.push(id),
            (Some(_), None) => news.left.push(id),
            _ => {}
        }

        let room = free.as_ref().map(FreeWorker::free);
        let was_free = replace(&mut self.free, id, free);
        if room
            .is_some_and(|room| was_free.as_ref().is_none_or(|was| !was.free().covers(room) || was.set_aside.is_some()))
        {
            news.with_more_room.push(id);
        }
        if was_able.as_ref().map(Arc::as_ptr) != able.map(Arc::as_ptr) || was_free.is_some() != room.is_some() {
            self.pools.values_mut().for_each(|pool| pool.note(id, able.map(AsRef::as_ref), room.is_some()));
        }
    }

    /// Keeps or builds the pools of these classes.
    pub fn pool(&mut self, classes: &[(Class, &Arc<Job>)], now: Instant) {
        let pooled: usize = self.pools.values().map(Pool::len).sum();
        let is_full = self.pools.len() >= POOLS_MAX || pooled >= POOLED_MAX;
        let mut builds_left = if is_full || self.is_small() { 0 } else { BUILT_MAX };
        for &(class, example) in classes {
            if let Some(pool) = self.pools.get_mut(&class) {
                pool.used_at = now;
            } else if builds_left > 0 {
                builds_left -= 1;
                let mut pool = Pool::new(Arc::clone(example), now);
                for worker in self.able_for(class) {
                    pool.note(worker.id, Some(worker), self.free.contains_key(&worker.id));
                }
                self.pools.insert(class, pool);
            }
        }
        let kept = if is_full { POOL_KEPT_MIN } else { POOL_KEPT };
        self.pools.retain(|_, pool| now.saturating_duration_since(pool.used_at) < kept);
    }

    /// The number of workers that accept jobs.
    pub fn len(&self) -> usize {
        self.able.len()
    }

    pub fn is_small(&self) -> bool {
        self.len() <= FEW
    }

    /// Slots, free or taken, of all near workers that accept jobs.
    pub fn near_slots(&self) -> u32 {
        u32::try_from(self.near_slots).unwrap_or(u32::MAX)
    }

    pub fn able(&self, id: WorkerId) -> Option<&Worker> {
        self.able.get(&id).map(|(worker, _)| &**worker)
    }

    /// Whether the worker has an award that is not committed yet.
    pub fn has_new_award(&self, id: WorkerId) -> bool {
        self.with_taken.binary_search(&id).is_ok()
    }

    pub fn vetting(&self, state: &State, taken: &BTreeMap<WorkerId, Room>) -> Vetting {
        Vetting::of(state, &self.census, &self.view, taken)
    }

    /// At least the workers that fit a class, busy or not. A pool has the trusted ones first, and the new ones last.
    pub fn able_for(&self, class: Class) -> Workers<'_, Worker> {
        match self.pools.get(&class) {
            Some(pool) => self.visited(pool.by_trust().filter_map(|id| self.able(id))),
            None => self.visited(self.able.values().map(|(worker, _)| &**worker)),
        }
    }

    /// At least the free workers that fit a class. A pool has those first that are most likely to win.
    pub fn free_for(&self, class: Class) -> Workers<'_, FreeWorker> {
        match self.pools.get(&class) {
            Some(pool) => self.free_among(pool.free_by_price()),
            None => self.visited(self.free.values()),
        }
    }

    /// The same workers in the order of their ids, beginning with `first`.
    pub fn free_in_turn(&self, class: Class, first: WorkerId) -> Workers<'_, FreeWorker> {
        match self.pools.get(&class) {
            Some(pool) => self.free_among(pool.free_in_turn(first)),
            None => self.visited(self.free.range(first..).chain(self.free.range(..first)).map(|(_, free)| free)),
        }
    }

    pub fn free_among<'a>(&'a self, ids: impl Iterator<Item = WorkerId> + 'a) -> Workers<'a, FreeWorker> {
        Box::new(ids.inspect(|_| self.visit()).filter_map(|id| self.free.get(&id)))
    }

    fn visited<'a, T>(&'a self, workers: impl Iterator<Item = &'a T> + 'a) -> Workers<'a, T> {
        Box::new(workers.inspect(|_| self.visit()))
    }

    fn visit(&self) {
        self.visits.update(|visits| visits + 1);
    }
}

fn replace<T>(map: &mut BTreeMap<WorkerId, T>, id: WorkerId, value: Option<T>) -> Option<T> {
    match value {
        Some(value) => map.insert(id, value),
        None => map.remove(&id),
    }
}
