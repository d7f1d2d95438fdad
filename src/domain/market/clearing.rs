//! Assignment of jobs to workers, for a whole round at once.
//!
//! If jobs were assigned one by one, the first could take the only worker that suits the second. Here each new job
//! may move earlier ones to other workers, as long as none of them loses its place. The method is successive
//! shortest augmenting paths, one per job in the order of service. So a job is left out only if it cannot be placed
//! together with all jobs before it, and the total cost is minimal.
//!
//! Costs are integers. `step` makes each further job of a worker more expensive, so that equal offers are
//! distributed. Invariant: with the potentials of jobs and workers, no edge of the residual graph has a negative
//! reduced cost.
//!
//! Time: at most one search over the offers of all placed jobs per job; much less while there are free slots, since
//! a search ends at the first one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A worker's offer for a job: the index of the worker, and the cost.
pub type Edge = (usize, i64);

/// Capacity of a worker.
#[derive(Clone, Copy, Debug)]
pub struct Slots {
    pub room: u32,
    /// Additional cost of each further job. Not negative.
    pub step: i64,
}

/// Returns the index of the worker that gets each job, in the order of `offers`.
///
/// A job may have one offer per worker. Offers of unknown workers are ignored.
pub fn clear(offers: &[Vec<Edge>], slots: &[Slots]) -> Vec<Option<usize>> {
    let mut round = Round {
        offers,
        slots,
        holders: vec![None; offers.len()],
        held: vec![Vec::new(); slots.len()],
        job_potential: vec![0; offers.len()],
        worker_potential: vec![0; slots.len()],
        walk: Walk { jobs: vec![None; offers.len()], workers: vec![None; slots.len()], heap: BinaryHeap::new() },
    };
    for job in 0..offers.len() {
        round.assign(job);
    }
    round.holders
}

struct Round<'a> {
    offers: &'a [Vec<Edge>],
    slots: &'a [Slots],
    holders: Vec<Option<usize>>,
    held: Vec<Vec<usize>>,
    job_potential: Vec<i64>,
    worker_potential: Vec<i64>,
    walk: Walk,
}

/// A search for a free slot: the distance to each job and worker reached.
struct Walk {
    jobs: Vec<Option<i64>>,
    workers: Vec<Option<Step>>,
    heap: BinaryHeap<Reverse<(i64, Node)>>,
}

/// How a worker was reached.
#[derive(Clone, Copy)]
struct Step {
    distance: i64,
    /// The job whose offer led to the worker.
    from: usize,
    done: bool,
}

/// Free slots sort first: of two paths of equal length, the complete one is taken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    /// A free slot of this worker.
    Free(usize),
    Worker(usize),
}

impl Round<'_> {
    /// Assigns `job` to a worker, and moves other jobs if necessary.
    fn assign(&mut self, job: usize) {
        let highest_price = self.offers_of(job).map(|(worker, cost)| self.worker_potential[worker] - cost).max();
        let Some(potential) = highest_price else { return };
        self.job_potential[job] = potential;
        self.walk.reset();
        self.leave(job, 0);
        while let Some(Reverse((distance, node))) = self.walk.heap.pop() {
            match node {
                Node::Free(worker) => return self.augment(job, worker, distance),
                Node::Worker(worker) => self.visit(worker, distance),
            }
        }
    }

    fn offers_of(&self, job: usize) -> impl Iterator<Item = Edge> + '_ {
        let known = |(worker, _): &Edge| self.slots.get(*worker).is_some_and(|slots| slots.room > 0);
        self.offers[job].iter().copied().filter(known)
    }

    /// Adds the workers that offered for `job`, which was reached at `distance`.
    fn leave(&mut self, job: usize, distance: i64) {
        self.walk.jobs[job] = Some(distance);
        for (worker, cost) in self.offers[job].iter().copied() {
            if self.slots.get(worker).is_none_or(|slots| slots.room == 0) || self.holders[job] == Some(worker) {
                continue;
            }
            let reduced = cost + self.job_potential[job] - self.worker_potential[worker];
            self.walk.reach(worker, distance + reduced, job);
        }
    }

    /// Adds the worker's free slot, and the jobs that could be moved away from it.
    fn visit(&mut self, worker: usize, distance: i64) {
        match &mut self.walk.workers[worker] {
            Some(step) if !step.done && step.distance == distance => step.done = true,
            _ => return,
        }
        let (used, slots) = (self.held[worker].len(), self.slots[worker]);
        if used < slots.room as usize {
            let wins = i64::try_from(used).unwrap_or(i64::MAX);
            let reduced = slots.step.saturating_mul(wins) + self.worker_potential[worker];
            self.walk.heap.push(Reverse((distance + reduced, Node::Free(worker))));
        }
        for place in 0..used {
            let job = self.held[worker][place];
            // The edge from a worker to a job that it holds has cost 0.
            if self.walk.jobs[job].is_none() {
                self.leave(job, distance);
            }
        }
    }

    /// Applies the path that was found: every job on it moves to the next worker.
    fn augment(&mut self, job: usize, end: usize, distance: i64) {
        for (potential, reached) in self.job_potential.iter_mut().zip(&self.walk.jobs) {
            *potential += reached.map_or(0, |at| (at - distance).min(0));
        }
        for (potential, step) in self.worker_potential.iter_mut().zip(&self.walk.workers) {
            *potential += step.map_or(0, |step| (step.distance - distance).min(0));
        }
        let mut worker = end;
        while let Some(step) = self.walk.workers[worker] {
            let before = self.holders[step.from].replace(worker);
            self.held[worker].push(step.from);
            let Some(before) = before else { break };
            self.held[before].retain(|held| *held != step.from);
            worker = before;
        }
        debug_assert!(self.holders[job].is_some());
    }
}

impl Walk {
    fn reset(&mut self) {
        self.jobs.fill(None);
        self.workers.fill(None);
        self.heap.clear();
    }

    fn reach(&mut self, worker: usize, distance: i64, from: usize) {
        if self.workers[worker].is_some_and(|step| step.distance <= distance) {
            return;
        }
        self.workers[worker] = Some(Step { distance, from, done: false });
        self.heap.push(Reverse((distance, Node::Worker(worker))));
    }
}
