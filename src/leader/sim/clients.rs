//! Clients that submit jobs, by the API with retries under one idempotency key and by Kafka, and an operator.

use ciro_domain::command::{Applied, Rejection};
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::{Input, JobSpec, Requirements, Retry, Source};
use ciro_domain::jobs::messages::Submit;
use ciro_domain::money::chain::{ChainCommand, Confirmation, Policy, SettlementTerms, Stage};
use ciro_domain::trust::check::Check;
use ciro_domain::{Command, Digest, JobId, Price, Timestamp};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::cards::draw_reservation;
use super::log::Outcome;
use super::world::{NODES, START, World, note};

/// A job that a client submits.
pub(super) struct SimJob {
    pub submit: Submit,
    at: u64,
    pub acknowledged: bool,
}

#[derive(Default)]
pub(super) struct Clients {
    pub wishes: Vec<SimJob>,
    /// Records of the Kafka topic for incoming jobs, with the time of each.
    feed: Vec<(u64, Submit)>,
}

impl Clients {
    pub fn draw(rng: &mut StdRng, has_cards: bool) -> Self {
        let (wishes, fed) = (rng.random_range(6..=14_u32), rng.random_range(0..=4_u32));
        let mut wish = |n: u32, source| (rng.random_range(500..20_000), draw_submit(rng, n, source, has_cards));
        let wishes: Vec<SimJob> = (0..wishes)
            .map(|n| wish(n, Source::Api))
            .map(|(at, submit)| SimJob { submit, at, acknowledged: false })
            .collect();
        let mut feed: Vec<(u64, Submit)> = (100..100 + fed).map(|n| wish(n, Source::Kafka)).collect();
        feed.sort_by_key(|(at, _)| *at);
        Self { wishes, feed }
    }

    /// Adds jobs of this type that arrive together, and are not settled.
    pub fn add_burst(&mut self, rng: &mut StdRng, kind: &str) {
        let at = rng.random_range(500..20_000);
        for n in 200..220 {
            let mut submit = draw_submit(rng, n, Source::Api, false);
            submit.spec = JobSpec { kind: kind.to_owned(), settlement: None, redundancy: 1, ..submit.spec };
            self.wishes.push(SimJob { submit, at, acknowledged: false });
        }
    }

    /// Adds a batch whose results are all in the sample, in lots of one or of several.
    pub fn add_checked(&mut self, rng: &mut StdRng) {
        let at = rng.random_range(500..8_000);
        let max_wrong_permille = if rng.random_bool(0.3) { 0 } else { 10 };
        let check =
            Check { max_wrong_permille, budget_permille: 1_000, hold_secs: rng.random_range(1..20), judge: None };
        for n in 300..314 {
            let mut submit = draw_submit(rng, n, Source::Api, false);
            submit.spec = JobSpec { kind: "sha256".to_owned(), client_address: None, redundancy: 1, ..submit.spec };
            submit.spec.tags.clear();
            submit.spec.set_extension(JobExtension::Check(check.clone().into()));
            self.wishes.push(SimJob { submit, at, acknowledged: false });
        }
    }

    /// Adds a job without redundancy, for the caller to give it options.
    pub fn add_one(&mut self, rng: &mut StdRng, n: u32) -> &mut JobSpec {
        let mut submit = draw_submit(rng, n, Source::Api, false);
        submit.spec.redundancy = 1;
        self.wishes.push(SimJob { submit, at: rng.random_range(500..20_000), acknowledged: false });
        &mut self.wishes.last_mut().unwrap().submit.spec
    }

    /// Makes every second job without redundancy metered.
    pub fn meter_some(&mut self) {
        for wish in self.wishes.iter_mut().filter(|wish| wish.submit.spec.redundancy == 1).step_by(2) {
            wish.submit.spec.set_extension(JobExtension::Metered);
        }
    }

    /// Records of the topic from an offset on.
    pub fn offered(&self, from: u64, now: u64) -> impl Iterator<Item = (u64, &Submit)> {
        let written = (0..).zip(&self.feed).filter(move |(_, (at, _))| *at <= now);
        written.map(|(offset, (_, submit))| (offset, submit)).skip_while(move |(offset, _)| *offset < from)
    }

    pub fn fed(&self) -> u64 {
        self.feed.len() as u64
    }

    pub fn all(&self) -> impl Iterator<Item = &Submit> {
        self.wishes.iter().map(|wish| &wish.submit).chain(self.feed.iter().map(|(_, submit)| submit))
    }
}

fn draw_submit(rng: &mut StdRng, n: u32, source: Source, has_cards: bool) -> Submit {
    let id = JobId::from_key("sim", &n.to_string());
    let payload = vec![n as u8; rng.random_range(0..40)];
    let settled = rng.random_range(0..100) < 45;
    let policy = if rng.random() { Policy::SettleLater } else { Policy::RegisterBeforeDistribution };
    let confirmation = if rng.random() { Confirmation::Preconfirmed } else { Confirmation::AcceptedL2 };
    let deadline = rng.random_range(0..100) < 12;
    let spec = JobSpec {
        kind: ["sha256", "wordcount"][rng.random_range(0..2)].to_owned(),
        input: Input { sha256: Digest::of(&payload), size: payload.len() as u64, uri: None },
        priority: rng.random_range(1..=10),
        max_price: (settled || rng.random()).then_some(Price(100)),
        price_escalation: None,
        deadline: deadline.then(|| Timestamp(START + rng.random_range(5_000..40_000))),
        timeout_secs: 60,
        requirements: Requirements::default().into(),
        policy: Default::default(),
        weights: None,
        retry: Retry { max_attempts: rng.random_range(2..=5), initial_delay_ms: 200, ..Retry::default() }.into(),
        redundancy: if rng.random_range(0..100) < 25 { rng.random_range(2..=3) } else { 1 },
        tags: vec![],
        client_address: [None, Some("0x1"), Some("0x2")][rng.random_range(0..3)].map(Into::into),
        callback_url: None,
        settlement: settled.then_some(SettlementTerms { policy, confirmation }),
        extensions: if has_cards && source == Source::Api { draw_reservation(rng) } else { Box::default() },
    };
    let fingerprint = Digest::of(&id.0);
    Submit { id, spec, payload: Some(payload), fingerprint, source }
}

impl World {
    pub(super) fn begin_clients(&mut self) {
        for wish in 0..self.clients.wishes.len() {
            let at = self.clients.wishes[wish].at;
            self.after(at, "wish", move |world| world.ask(wish));
        }
        let poisoned: Vec<JobId> = self.clients.all().map(|submit| submit.id).collect();
        for job in poisoned {
            if self.chance(self.faults.poison) {
                self.contract.poisoned.insert(job);
            }
        }
        self.after(2_000, "operator", Self::operate);
    }

    /// Submits a job, and repeats it under the same key until an answer arrives.
    fn ask(&mut self, wish: usize) {
        let node = self.rng.random_range(0..NODES);
        let mut submit = self.clients.wishes[wish].submit.clone();
        self.add_ended_parents(&mut submit.spec);
        let job = submit.id;
        if submit.spec.level() > self.nodes[node].state.level() {
            return self.after(300, "wish", move |world| world.ask(wish));
        }
        self.submit(node, None, vec![Command::Submit(Box::new(submit))], move |world, outcome| {
            let again = match outcome {
                Outcome::Done(replies) => match &replies[0] {
                    Ok(Applied::Submitted { job: told, .. }) => {
                        assert_eq!(*told, job);
                        world.acknowledged(wish, node, job)
                    }
                    Err(Rejection::Forgotten { .. }) => world.acknowledged(wish, node, job),
                    Err(refusal) if refusal.is_for_room() && !world.clients.wishes[wish].acknowledged => Some(1_000),
                    Err(Rejection::CannotCheck(_) | Rejection::UnknownParent(_)) => Some(1_000),
                    other => panic!("job {job} was answered with {other:?}"),
                },
                Outcome::NoLeader => Some(300),
                Outcome::Unknown => Some(50),
            };
            if let Some(pause) = again {
                let pause = pause + world.between(0, 700);
                world.after(pause, "wish", move |world| world.ask(wish));
            }
        });
    }

    fn acknowledged(&mut self, wish: usize, node: usize, job: JobId) -> Option<u64> {
        note!(self, "job {job} is acknowledged by node {node}");
        self.clients.wishes[wish].acknowledged = true;
        self.checks.acknowledged(job);
        if self.is_quiet() {
            return None;
        }
        if self.chance(120) {
            let at = self.between(100, 4_000);
            let reason = "no longer wanted".to_owned();
            self.after(at, "cancel", move |world| {
                let node = world.rng.random_range(0..NODES);
                world.submit(node, None, vec![Command::Cancel { job, reason }], |_, _| {});
            });
        }
        // Some clients miss the answer and repeat the request.
        self.chance(300).then(|| self.between(10, 6_000))
    }

    /// Acts as an operator: drains, removes and resumes workers, retries failed jobs, and handles dead letters of
    /// settlement.
    fn operate(&mut self) {
        let node = self.rng.random_range(0..NODES);
        let worker = self.crew[self.rng.random_range(0..self.crew.len())].id;
        let commands = match self.rng.random_range(0..12) {
            0 if !self.is_quiet() => vec![Command::Drain { worker }],
            1 if !self.is_quiet() && self.chance(300) => vec![Command::UnregisterWorker { worker }],
            2 if !self.is_quiet() => self.reopen(node),
            3..5 => self.unpark(node),
            _ => vec![Command::Resume { worker }],
        };
        if !commands.is_empty() {
            self.submit(node, None, commands, |_, _| {});
        }
        let next = self.between(400, 1_500);
        self.after(next, "operator", Self::operate);
    }

    pub(super) fn rest_of_clients(&mut self) {
        let workers: Vec<_> = self.crew.iter().map(|hand| hand.id).collect();
        for worker in workers {
            self.submit(0, None, vec![Command::Resume { worker }], |_, _| {});
        }
    }

    fn reopen(&mut self, node: usize) -> Vec<Command> {
        let failed = |job: &&std::sync::Arc<ciro_domain::Job>| job.state == ciro_domain::JobState::Failed;
        let found = self.nodes[node].state.jobs_after(None).find(failed);
        found.map(|job| Command::Retry { job: job.id }).into_iter().collect()
    }

    /// Retries the first dead letter of each job, or drops the registration of a job that was lost.
    fn unpark(&mut self, node: usize) -> Vec<Command> {
        let mut seen = std::collections::BTreeSet::new();
        let parked = self.nodes[node].state.chain().parked_after(None);
        let first = parked.filter(|parked| seen.insert(parked.item.job));
        let act = |parked: &std::sync::Arc<ciro_domain::money::chain::ParkedStage>| {
            let (seq, lost) = (parked.item.seq, self.checks.is_lost(parked.item.job));
            let drops = lost && matches!(parked.item.stage, Stage::Register | Stage::Assign);
            Command::Chain(if drops { ChainCommand::Drop { seq } } else { ChainCommand::Retry { seq } })
        };
        first.map(act).collect()
    }
}
