//! Chooses the preemptible jobs that make room for a waiting one.
//!
//! A victim belongs to another client, which holds more than its limit as long as the victim runs. It has run for a while,
//! and can continue later. The client that holds most gives way first, with its newest job. No victim is needless.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ciro_domain::access::ClientId;
use ciro_domain::jobs::resources::{Resources, Room};
use ciro_domain::jobs::run::Run;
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
    claim: Resources,
    started_at: Timestamp,
}

/// The jobs that may give way, and what their clients hold.
pub(super) struct Candidates<'a> {
    state: &'a State,
    by_worker: BTreeMap<WorkerId, Vec<Victim>>,
    /// Without the victims that are chosen already.
    held: BTreeMap<ClientId, Resources>,
}

/// The lowest one gives way first.
type Turn = Reverse<(u32, u64, Timestamp)>;

impl Victim {
    fn of(state: &State, job: &Arc<Job>, run: &Run) -> Option<Self> {
        let (claim, started_at) = (job.spec.claim()?, run.award.started_at?);
        Some(Self { job: Arc::clone(job), attempt: run.attempt, client: state.claimant(job), claim, started_at })
    }

    pub fn is_running(&self, state: &State) -> bool {
        state.job(self.job.id).is_some_and(|job| job.run(self.attempt).is_some())
    }

    fn turn(&self, held: &BTreeMap<ClientId, Resources>) -> Turn {
        let held = held.get(&self.client).copied().unwrap_or_default();
        Reverse((held.gpus, held.millicpus, self.started_at))
    }

    fn leave(&self, held: &mut BTreeMap<ClientId, Resources>) {
        held.entry(self.client).and_modify(|held| *held = held.minus(self.claim));
    }
}

impl<'a> Candidates<'a> {
    /// `None` if no client with preemptible jobs is beyond its limit.
    pub fn of<'b>(
        state: &'a State,
        leaving: impl Iterator<Item = &'b Victim>,
        protected_for: Duration,
        at: Timestamp,
    ) -> Option<Self> {
        let is_beyond = |client, all| !state.share_rules().limit_of(client).allows(Resources::default(), all);
        let holdings = state.holdings().filter(|(_, it)| it.preemptible != Resources::default());
        let holdings = holdings.map(|(client, it)| (client, it.all())).filter(|(client, all)| is_beyond(*client, *all));
        let mut held: BTreeMap<_, _> = holdings.collect();
        if held.is_empty() {
            return None;
        }
        let mut chosen = BTreeSet::<JobId>::new();
        for victim in leaving {
            victim.leave(&mut held);
            chosen.insert(victim.job.id);
        }
        let may_give_way = |it: &Victim| {
            held.contains_key(&it.client)
                && !chosen.contains(&it.job.id)
                && at.since(it.started_at) >= millis(protected_for)
                && it.job.can_give_way(at.after_ms(SAVE_MS))
        };
        let mut by_worker = BTreeMap::<_, Vec<_>>::new();
        for (job, run) in state.held_runs().filter(|(job, _)| job.spec.is_preemptible()) {
            if let Some(victim) = Victim::of(state, job, run).filter(may_give_way) {
                by_worker.entry(run.award.worker).or_default().push(victim);
            }
        }
        Some(Self { state, by_worker, held })
    }

    /// The worker on which the fewest jobs give way to `job`, and those jobs. Later choices count them as gone.
    pub fn take(
        &mut self,
        job: &Job,
        fleet: &Fleet,
        is_possible: impl Fn(WorkerId) -> bool,
    ) -> Option<(WorkerId, Vec<Victim>)> {
        let workers = self.by_worker.keys().filter(|id| is_possible(**id) && !fleet.has_new_award(**id));
        let workers = workers.filter_map(|id| self.state.worker(*id).filter(|_| fleet.able(*id).is_some()));
        let workers = workers.filter(|worker| may_win(&job.spec, worker, None) && !job.has_worker(worker.id));
        let choices = workers.filter_map(|worker| Some((worker.id, self.victims_on(worker, job)?)));
        let best =
            choices.min_by_key(|(_, victims)| (victims.len(), victims.iter().map(|it| it.turn(&self.held)).max()));
        let (worker, victims) = best?;
        victims.iter().for_each(|victim| victim.leave(&mut self.held));
        Some((worker, victims))
    }

    /// `None` if the job needs no victim on this worker, or if all together do not make enough room.
    fn victims_on(&self, worker: &Arc<Worker>, job: &Job) -> Option<Vec<Victim>> {
        let needed = |room: Room| job.spec.room_needed(&worker.capabilities, room.resources.gpus);
        let mut room = FreeWorker::of(self.state, worker, Room::default()).free();
        let mut others: Vec<&Victim> = self.by_worker.get(&worker.id)?.iter().collect();
        others.retain(|victim| victim.client != self.state.claimant(job));
        let mut held = self.held.clone();
        let mut victims = Vec::new();
        while !room.covers(needed(room)) {
            let lacking = needed(room).minus(room);
            let helps = |it: &Victim| lacking.minus(it.job.spec.room_taken()) != lacking;
            others.retain(|victim| helps(victim) && self.is_beyond_limit(victim, &held));
            let (index, _) = others.iter().enumerate().min_by_key(|(_, victim)| victim.turn(&held))?;
            let victim = others.swap_remove(index);
            victim.leave(&mut held);
            room = room.plus(victim.job.spec.room_taken());
            victims.push(victim.clone());
        }
        // A large victim can make smaller ones before it needless.
        for index in (0..victims.len()).rev() {
            let without = room.minus(victims[index].job.spec.room_taken());
            if without.covers(needed(without)) {
                room = without;
                victims.remove(index);
            }
        }
        Some(victims).filter(|victims| !victims.is_empty())
    }

    fn is_beyond_limit(&self, victim: &Victim, held: &BTreeMap<ClientId, Resources>) -> bool {
        let others = held.get(&victim.client).copied().unwrap_or_default().minus(victim.claim);
        !self.state.limit_for(victim.job.source).allows(others, victim.claim)
    }
}
