//! Chooses the running jobs that are preempted to make room for a waiting job. These are its *victims*.
//!
//! [`Candidates::of`] collects all jobs that may be preempted. For each waiting job, [`Candidates::take`] then finds the
//! worker on which the fewest of them must stop.
//!
//! Invariants
//!
//! * A victim is preemptible, has run for a while, and can continue later from a checkpoint.
//! * A victim belongs to another client than the waiting job, and that client exceeds its limit while the victim runs.
//! * The client that holds most loses a job first, and it loses its newest job.
//! * No victim is needless: the waiting job would not fit without any one of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ciro_domain::access::ClientId;
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::resources::{Resources, Room};
use ciro_domain::workers::matching::may_win;
use ciro_domain::{Job, JobId, State, Timestamp, Worker, WorkerId};

use crate::leases::millis;
use crate::market::fleet::Fleet;
use crate::market::room::FreeWorker;

/// The time that a victim is expected to need for its saves. Its grace does not count: a long one would make it immune.
const SAVE_MS: u64 = 60_000;

#[derive(Clone)]
pub(super) struct Victim {
    pub job: Arc<Job>,
    pub attempt: u32,
    client: ClientId,
    /// The resources that the job reserves.
    claim: Resources,
    started_at: Timestamp,
}

/// The jobs that may be preempted.
pub(super) struct Candidates<'a> {
    state: &'a State,
    by_worker: BTreeMap<WorkerId, Vec<Victim>>,
    /// What their clients hold, without the victims that are chosen already.
    holdings: Holdings,
}

/// The resources that each client holds.
#[derive(Clone)]
struct Holdings(BTreeMap<ClientId, Resources>);

/// The job with the lowest turn is preempted first. The first field that differs decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    most_gpus_of_client: Reverse<u32>,
    most_cpus_of_client: Reverse<u64>,
    newest: Reverse<Timestamp>,
}

impl Victim {
    /// Returns `None` if the job reserves nothing, or has not started.
    fn of(state: &State, job: &Arc<Job>, attempt: &Attempt) -> Option<Self> {
        Some(Self {
            job: Arc::clone(job),
            attempt: attempt.number,
            client: state.claimant(job),
            claim: job.spec.claim()?,
            started_at: attempt.award.started_at?,
        })
    }

    pub fn is_running(&self, state: &State) -> bool {
        state.job(self.job.id).is_some_and(|job| job.held_attempt(self.attempt).is_some())
    }

    /// The slot and the resources that come free when the job stops.
    fn room(&self) -> Room {
        self.job.spec.room_taken()
    }
}

impl<'a> Candidates<'a> {
    /// Returns `None` if no client with preemptible jobs exceeds its limit.
    ///
    /// `already_chosen` are the victims of preemptions that are under way. A job is safe until it has run for
    /// `protected_for`.
    pub fn of<'b>(
        state: &'a State,
        already_chosen: impl Iterator<Item = &'b Victim>,
        protected_for: Duration,
        at: Timestamp,
    ) -> Option<Self> {
        let mut holdings = Holdings::of_clients_above_limit(state)?;
        let mut chosen_jobs = BTreeSet::<JobId>::new();
        for victim in already_chosen {
            holdings.release(victim);
            chosen_jobs.insert(victim.job.id);
        }

        let mut by_worker = BTreeMap::<WorkerId, Vec<Victim>>::new();
        for (job, attempt) in state.held_attempts().filter(|(job, _)| job.spec.is_preemptible()) {
            let Some(victim) = Victim::of(state, job, attempt) else { continue };
            let is_exempt = !holdings.includes(victim.client) || chosen_jobs.contains(&job.id);
            let is_protected = at.since(victim.started_at) < millis(protected_for);
            if !is_exempt && !is_protected && job.can_give_way(at.after_ms(SAVE_MS)) {
                by_worker.entry(attempt.award.worker).or_default().push(victim);
            }
        }
        Some(Self { state, by_worker, holdings })
    }

    /// Chooses a worker for the `waiting` job among those that are `is_allowed`, and the victims on it. Later choices
    /// count these victims as stopped.
    pub fn take(
        &mut self,
        waiting: &Job,
        fleet: &Fleet,
        is_allowed: impl Fn(WorkerId) -> bool,
    ) -> Option<(WorkerId, Vec<Victim>)> {
        let mut choices = Vec::new();
        for &id in self.by_worker.keys() {
            let Some(worker) = self.state.worker(id) else { continue };
            if is_allowed(id)
                && could_take(worker, waiting, fleet)
                && let Some(victims) = self.victims_on(worker, waiting)
            {
                choices.push((id, victims));
            }
        }

        // The fewest victims are best. Among equals, the victim with the latest turn decides.
        let (worker, victims) = choices.into_iter().min_by_key(|(_, victims)| {
            let latest_turn = victims.iter().map(|victim| self.holdings.turn_of(victim)).max();
            (victims.len(), latest_turn)
        })?;
        for victim in &victims {
            self.holdings.release(victim);
        }
        Some((worker, victims))
    }

    /// Adds victims in their turn until the job fits. Returns `None` if it fits without any, or not even with all.
    fn victims_on(&self, worker: &Arc<Worker>, waiting: &Job) -> Option<Vec<Victim>> {
        let own_client = self.state.claimant(waiting);
        let mut candidates: Vec<&Victim> = self.by_worker.get(&worker.id)?.iter().collect();
        candidates.retain(|candidate| candidate.client != own_client);

        let mut free = FreeWorker::of(self.state, worker, Room::default()).free();
        let mut holdings = self.holdings.clone();
        let mut victims = Vec::new();
        while let Some(missing) = missing_room(worker, waiting, free) {
            // A candidate must free something that is missing, and its client must still exceed its limit.
            candidates.retain(|candidate| missing.minus(candidate.room()) != missing);
            candidates.retain(|candidate| holdings.exceeds_limit_with(self.state, candidate));
            let first = (0..candidates.len()).min_by_key(|index| holdings.turn_of(candidates[*index]))?;
            let victim = candidates.swap_remove(first);
            holdings.release(victim);
            free = free.plus(victim.room());
            victims.push(victim.clone());
        }

        // A large victim can make smaller ones before it needless.
        for index in (0..victims.len()).rev() {
            let free_if_spared = free.minus(victims[index].room());
            if missing_room(worker, waiting, free_if_spared).is_none() {
                free = free_if_spared;
                victims.remove(index);
            }
        }
        (!victims.is_empty()).then_some(victims)
    }
}

/// Whether the worker could win the job if it had room. An uncommitted award leaves its room in doubt.
fn could_take(worker: &Worker, job: &Job, fleet: &Fleet) -> bool {
    let accepts_jobs = fleet.able(worker.id).is_some() && !fleet.has_new_award(worker.id);
    accepts_jobs && may_win(&job.spec, worker, None) && !job.has_worker(worker.id)
}

/// What the job needs on this worker beyond the `free` room. Returns `None` if the job fits.
fn missing_room(worker: &Worker, job: &Job, free: Room) -> Option<Room> {
    let needed = job.spec.room_needed(&worker.capabilities, free.resources.gpus);
    (!free.covers(needed)).then(|| needed.minus(free))
}

impl Holdings {
    /// Has only the clients that run preemptible jobs and exceed their limits. Returns `None` if there is none.
    fn of_clients_above_limit(state: &State) -> Option<Self> {
        let mut by_client = BTreeMap::new();
        for (client, holding) in state.holdings() {
            let has_preemptible_jobs = holding.preemptible != Resources::default();
            let limit = state.share_rules().limit_of(client);
            if has_preemptible_jobs && !limit.allows(Resources::default(), holding.all()) {
                by_client.insert(client, holding.all());
            }
        }
        (!by_client.is_empty()).then_some(Self(by_client))
    }

    fn includes(&self, client: ClientId) -> bool {
        self.0.contains_key(&client)
    }

    fn of(&self, client: ClientId) -> Resources {
        self.0.get(&client).copied().unwrap_or_default()
    }

    /// Counts the victim as stopped.
    fn release(&mut self, victim: &Victim) {
        if let Some(held) = self.0.get_mut(&victim.client) {
            *held = held.minus(victim.claim);
        }
    }

    /// Whether the victim does not fit into its client's limit beside that client's other jobs.
    fn exceeds_limit_with(&self, state: &State, victim: &Victim) -> bool {
        let other_jobs = self.of(victim.client).minus(victim.claim);
        !state.limit_for(victim.job.source).allows(other_jobs, victim.claim)
    }

    fn turn_of(&self, victim: &Victim) -> Turn {
        let held = self.of(victim.client);
        Turn {
            most_gpus_of_client: Reverse(held.gpus),
            most_cpus_of_client: Reverse(held.millicpus),
            newest: Reverse(victim.started_at),
        }
    }
}
