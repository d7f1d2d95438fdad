//! Draws log entries that combine every kind of job of version 0.3.0 with every end of an attempt.
//!
//! This file is frozen: the [recorded hashes](super::recorded) follow from every number that it draws. It therefore has
//! its own random numbers and fixtures, and asks the state only for stored facts. [`super::later`] adds the rules of
//! later feature levels.

use crate::access::AccessCommand;
use crate::files::{AcceptedInputs, Copies, FileCommand, FileRef, Object};
use crate::jobs::checkpoints::Save;
use crate::jobs::container::Container;
use crate::jobs::dependencies::{ChildCommand, OutputsOf, ParentOutput};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::{Input, Retry, Source};
use crate::jobs::messages::{Complete, Fail, Submit};
use crate::jobs::resources::Resources;
use crate::money::chain::{Confirmation, Policy, SettlementTerms};
use crate::trust::WorkerChoice;
use crate::trust::check::{Check, Judge};
use crate::trust::lots::LotCommand;
use crate::workers::worker::{Capabilities, Liveness, Location};
use crate::{Command, Digest, Job, JobId, JobSpec, LogEntry, PeerId, Price, State, WorkerId};

const WORKERS: u64 = 9;
/// No more jobs are submitted while this many are unfinished.
const UNFINISHED_MAX: usize = 6;
const IMAGE: &str = "docker.io/library/python:latest";
const PAYLOAD: &[u8] = b"in";

/// Every code that workers of 0.3.0 report or that a rule names, and one that nobody knows.
#[rustfmt::skip]
const CODES: &[&str] = &[
    "exit_code", "signal", "timeout", "out_of_memory", "cancelled", "worker_stopping", "worker_restarted",
    "worker_forgot", "worker_lost", "lease_lost", "lease_expired", "output_too_large", "input_damaged",
    "module_unknown", "wasm_payload", "wasm_invalid", "wasm_trap", "wasm_out_of_fuel", "wasm_out_of_memory",
    "http_status", "http_lost", "input_not_found", "input_refused", "input_mismatch", "input_unreachable",
    "input_forbidden", "image_unavailable", "too_many_processes", "disk_limit", "container_start", "no_output",
    "no_verdict", "not_ready", "workspace", "invented",
];

/// SplitMix64.
pub(crate) struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len().max(1) as u64) as usize).cloned()
    }

    fn of<T: Clone>(&mut self, items: &[T]) -> T {
        self.pick(items).unwrap()
    }
}

pub(super) struct Generator {
    pub dice: Dice,
    /// The level that the cluster reaches.
    level: u32,
    submitted: u8,
    /// The kind of job that this history has most of, so that batches form.
    usual_kind: u64,
}

/// An attempt that a command is about.
#[derive(Clone, Copy)]
struct Target<'a> {
    job: &'a Job,
    attempt: u32,
    worker: WorkerId,
}

impl Generator {
    pub fn new(level: u32, seed: u64) -> Self {
        let mut dice = Dice(seed << 8 | u64::from(level));
        Self { usual_kind: dice.below(6), dice, level, submitted: 0 }
    }

    pub fn entry(&mut self, state: &State) -> LogEntry {
        let step_ms = match self.dice.below(200) {
            0 => 3_600_000,
            1 | 2 => 300_000,
            3..12 => 12_000,
            _ => self.dice.below(900),
        };
        let commands = match state.applied() {
            0 => self.founding(),
            60 => self.raise(self.level),
            _ => (0..=self.dice.below(2)).filter_map(|_| self.command(state)).collect(),
        };
        LogEntry { at: state.now().after_ms(step_ms), commands }
    }

    /// Some clusters begin one level lower, and are raised while their jobs run.
    fn founding(&mut self) -> Vec<Command> {
        let level = if self.dice.one_in(8) { (self.level - 1).max(1) } else { self.level };
        self.raise(level)
    }

    fn raise(&mut self, level: u32) -> Vec<Command> {
        let levels = (2..=level).map(|to| Command::RaiseLevel { to });
        let trusted = (1..=2).map(|n| Command::Access(AccessCommand::TrustWorker(worker(n))));
        let workers = if self.dice.one_in(10) { 1 } else { WORKERS };
        levels.chain(trusted).chain((1..=workers).map(|n| registration(worker(n), level))).collect()
    }

    fn command(&mut self, state: &State) -> Option<Command> {
        match self.dice.below(100) {
            0..12 => self.submission(state),
            12..40 => self.award(state),
            40..78 => self.report(state),
            78..85 => self.lot_command(state),
            85..88 => self.child_command(state),
            88..94 => self.job_command(state),
            _ => Some(self.worker_command(state)),
        }
    }

    fn submission(&mut self, state: &State) -> Option<Command> {
        if state.unfinished_count() >= UNFINISHED_MAX && !self.dice.one_in(6) {
            return None;
        }
        self.submitted = self.submitted.checked_add(1)?;
        let mut spec = self.plain_spec(state);
        let kind = if self.dice.one_in(3) { self.dice.below(6) } else { self.usual_kind };
        self.add_kind(&mut spec, kind, state.level());
        if state.level() >= 3 || self.dice.one_in(20) {
            self.add_options(&mut spec, state.level());
        }
        let (id, payload) = (JobId([self.submitted; 16]), Some(PAYLOAD.to_vec()));
        Some(Command::Submit(Submit { id, spec, payload, fingerprint: Digest::of(&id.0), source: Source::Api }.into()))
    }

    fn plain_spec(&mut self, state: &State) -> JobSpec {
        let dice = &mut self.dice;
        let policy = if dice.one_in(12) { Policy::RegisterBeforeDistribution } else { Policy::SettleLater };
        let retry = Retry { max_attempts: dice.of(&[1, 2, 3, 3, 9]), initial_delay_ms: 300, ..Retry::default() };
        JobSpec {
            kind: "work".to_owned(),
            input: Input { sha256: Digest::of(PAYLOAD), size: PAYLOAD.len() as u64, uri: None },
            priority: 5,
            max_price: dice.of(&[None, Some(Price(1_000)), Some(Price(1_000)), Some(Price(20_000))]),
            price_escalation: None,
            deadline: dice.one_in(4).then(|| state.now().after_ms(dice.below(12_000))),
            timeout_secs: dice.of(&[4, 10, 600]),
            requirements: Default::default(),
            policy: Default::default(),
            weights: None,
            retry: retry.into(),
            redundancy: 1,
            tags: vec![],
            client_address: None,
            callback_url: dice.one_in(8).then(|| "https://a/".into()),
            settlement: dice.one_in(3).then_some(SettlementTerms { policy, confirmation: Confirmation::Preconfirmed }),
            extensions: Default::default(),
        }
    }

    /// The options that exclude each other.
    fn add_kind(&mut self, spec: &mut JobSpec, kind: u64, level: u32) {
        match kind {
            0 => spec.redundancy = self.dice.of(&[2, 3]),
            _ if level < 4 => {}
            1 | 2 => {
                let judge = self.dice.one_in(4).then(|| Judge::Type("judge".to_owned()));
                let max_wrong_permille = self.dice.of(&[0, 200, 200]);
                let check = Check { max_wrong_permille, budget_permille: 1_000, hold_secs: 60, judge };
                spec.set_extension(JobExtension::Check(check.into()));
            }
            3 => spec.extensions = [JobExtension::SaveEverySecs(1), JobExtension::Metered].into(),
            _ => {}
        }
        if level >= 4 && spec.redundancy == 1 && self.dice.one_in(2) {
            spec.set_extension(JobExtension::Metered);
        }
    }

    fn add_options(&mut self, spec: &mut JobSpec, level: u32) {
        if self.dice.one_in(5) {
            spec.kind = "image".to_owned();
            spec.set_extension(JobExtension::Resources(Resources { millicpus: 500, ram_mb: 64, gpus: 0 }));
            let container = Container { image: IMAGE.to_owned(), args: vec![], workdir: String::new(), outputs: true };
            spec.set_extension(JobExtension::Container(container.into()));
        }
        if self.dice.one_in(5) {
            let parent = JobId([self.submitted.saturating_sub(self.dice.of(&[1, 2, 3])); 16]);
            let output = OutputsOf { name: "parent".to_owned(), jobs: [parent].into(), is_directory: false };
            spec.set_extension(JobExtension::After([parent].into()));
            spec.set_extension(JobExtension::OutputsOf([output].into()));
        }
        let only_trusted = WorkerChoice { trusted: true, only: vec![], except: vec![] };
        let others = [
            (3, JobExtension::DisconnectGraceSecs(5)),
            (4, JobExtension::ExitIsFinal),
            (4, JobExtension::AllowsFailedParents),
            (4, JobExtension::Workers(only_trusted.into())),
        ];
        for (needed, extension) in others {
            if self.dice.one_in(7) && level >= needed {
                spec.set_extension(extension);
            }
        }
    }

    fn award(&mut self, state: &State) -> Option<Command> {
        let lacks_attempts = |job: &Job| {
            job.attempts.iter().filter(|it| !it.is_disconnected()).count() < job.attempts_max() && !job.awaits_chain
        };
        let is_any = self.dice.one_in(12);
        let job = self.unfinished_job(state, |job| is_any || lacks_attempts(job))?;
        let needs_trust = job.spec.workers().is_some() || self.dice.one_in(6);
        let worker = if needs_trust { worker(1 + self.dice.below(2)) } else { self.any_worker() };
        Some(Command::Assign {
            job: job.id,
            attempt: job.attempt + 1 + u32::from(self.dice.one_in(40)),
            worker,
            price: Price(self.dice.of(&[0, 7, 500, 1_000, 1_000, 3_001])),
            lease_ms: self.dice.of(&[500, 9_000, 9_000]),
            evidence: None,
        })
    }

    /// Mostly an attempt without a result. Sometimes the last attempt of a job that has ended, or the wrong attempt or
    /// worker.
    fn target<'a>(&mut self, state: &'a State) -> Option<Target<'a>> {
        let is_any = self.dice.one_in(12);
        let attempts = state.jobs_after(None).flat_map(|job| job.attempts.iter().map(move |attempt| (job, attempt)));
        let attempts = attempts.filter(|(job, attempt)| is_any || (!job.state.is_final() && attempt.vote().is_none()));
        let (job, attempt) = self.dice.pick(&attempts.collect::<Vec<_>>())?;
        let worker = if self.dice.one_in(40) { self.any_worker() } else { attempt.award.worker };
        Some(Target { job, attempt: attempt.number - u32::from(self.dice.one_in(40)), worker })
    }

    fn report(&mut self, state: &State) -> Option<Command> {
        let target @ Target { job, attempt, worker } = self.target(state)?;
        let id = job.id;
        if state.files().produced_by(id, attempt).is_some() && !self.dice.one_in(3) {
            let copies = (!self.dice.one_in(4)).then(bucket);
            return Some(FileCommand::AcceptOutput { job: id, attempt, copies }.into());
        }
        if job.spec.saves() && self.dice.one_in(2) {
            return Some(self.save(target));
        }
        if job.spec.deadline.is_some_and(|deadline| deadline <= state.now()) && self.dice.one_in(2) {
            return Some(Command::PassDeadline { job: id });
        }
        let is_compared = job.spec.check().is_some() || job.spec.check_of().is_some() || job.spec.redundancy > 1;
        Some(match self.dice.below(if is_compared { 36 } else { 24 }) {
            0..5 => Command::Started { job: id, attempt, worker },
            5..8 => Command::Streamed { job: id, attempt },
            8 => Command::Renew { job: id, attempt, lease_ms: 9_000 },
            9 | 10 => Command::Expire { job: id, attempt },
            11 => Command::Decline { job: id, attempt, worker },
            12 => Command::NotReady { job: id, attempt, worker },
            13..21 => self.failure(target, state.level()),
            _ => self.result(target),
        })
    }

    fn save(&mut self, Target { job, attempt, worker }: Target<'_>) -> Command {
        let last = job.spec.checkpoints().last().filter(|last| last.attempt == attempt);
        let number = last.map_or(1, |last| last.number + u32::from(!self.dice.one_in(8)));
        let file = FileRef { sha256: Digest::of(&[self.dice.below(40) as u8]), size: 1 };
        let save = Save { job: job.id, attempt, worker, number, file, used_ms: self.duration_ms() };
        FileCommand::Save { save: save.into(), copies: bucket() }.into()
    }

    fn failure(&mut self, Target { job, attempt, worker }: Target<'_>, level: u32) -> Command {
        let usual = ["exit_code", "exit_code", "timeout", "worker_stopping", "input_refused"];
        let code = if self.dice.one_in(2) { self.dice.of(&usual) } else { self.dice.of(CODES) };
        let detail = "exit code 3\nthe end of the log".to_owned();
        let retryable = !self.dice.one_in(3);
        let fail = Box::new(Fail { job: job.id, attempt, worker, code: code.to_owned(), detail, retryable });
        match level >= 4 && !self.dice.one_in(4) {
            true => Command::FailAfter { fail, duration_ms: self.duration_ms() },
            false => Command::Fail(fail),
        }
    }

    fn result(&mut self, Target { job, attempt, worker }: Target<'_>) -> Command {
        let output: &[u8] = match self.dice.below(10) {
            0 => b"junk",
            1 => b"wrong",
            _ => b"right",
        };
        let is_large = self.dice.one_in(8);
        Command::Complete(Box::new(Complete {
            job: job.id,
            attempt,
            worker,
            output: if is_large { vec![] } else { output.to_vec() },
            kept_size: if is_large { output.len() as u64 } else { 0 },
            output_sha256: Digest::of(output),
            exit_code: 0,
            duration_ms: self.duration_ms(),
            signature: vec![7; 64],
        }))
    }

    fn duration_ms(&mut self) -> u64 {
        self.dice.of(&[0, 20, 1_500, 40_000, u64::MAX])
    }

    fn lot_command(&mut self, state: &State) -> Option<Command> {
        let lot = self.dice.pick(&state.lots().iter().map(|(id, _)| id).collect::<Vec<_>>());
        Some(Command::Lot(match self.dice.below(6) {
            0 => LotCommand::StopJob(self.unfinished_job(state, |job| job.spec.check().is_some())?.id),
            1 => LotCommand::Seal(lot?),
            _ => LotCommand::Close { lot: lot?, seed: Digest::of(&self.dice.below(1 << 32).to_be_bytes()) },
        }))
    }

    fn child_command(&mut self, state: &State) -> Option<Command> {
        let child = self.unfinished_job(state, |job| job.spec.awaits_parents())?;
        let parent = state.job(*child.spec.parents().first()?)?;
        let has_no_result = parent.state.is_final() && parent.outcome.is_none();
        Some(Command::Child(match has_no_result && !child.spec.allows_failed_parents() {
            true => ChildCommand::Fail { job: child.id, parent: parent.id, state: Some(parent.state) },
            false => ChildCommand::Release { job: child.id, outputs: [ParentOutput::of(parent)].into() },
        }))
    }

    fn job_command(&mut self, state: &State) -> Option<Command> {
        let any = JobId([self.submitted.saturating_sub(self.dice.below(8) as u8); 16]);
        let may_be_due = |job: &Job| job.spec.deadline.is_some() || job.spec.redundancy > 1;
        Some(match self.dice.below(7) {
            0 => Command::Cancel { job: any, reason: "too late".to_owned() },
            1 | 2 => Command::Cancel { job: self.unfinished_job(state, |_| true)?.id, reason: String::new() },
            3 | 4 => Command::PassDeadline { job: self.unfinished_job(state, may_be_due)?.id },
            _ => Command::Retry { job: any },
        })
    }

    fn worker_command(&mut self, state: &State) -> Command {
        let is_away = |id: &WorkerId| state.worker(*id).is_none_or(|it| it.verdict != Liveness::Online);
        let away = self.dice.pick(&(1..=WORKERS).map(worker).filter(is_away).collect::<Vec<_>>());
        let busy = self.target(state).map_or(worker(1), |target| target.worker);
        match (self.dice.below(20), away) {
            (0..4, Some(worker)) => Command::SetLiveness { worker, liveness: Liveness::Online },
            (4..9, Some(worker)) => registration(worker, state.level()),
            (9, _) => Command::UnregisterWorker { worker: busy },
            (10, _) => Command::Access(AccessCommand::BlockWorker(busy)),
            (11, _) => Command::Access(AccessCommand::DistrustWorker(busy)),
            (12 | 13, _) => Command::Access(AccessCommand::TrustWorker(worker(1 + self.dice.below(2)))),
            (14, _) => Command::Access(AccessCommand::PardonWorker(self.any_worker())),
            _ => Command::SetLiveness { worker: busy, liveness: Liveness::Offline },
        }
    }

    fn unfinished_job<'a>(&mut self, state: &'a State, is_wanted: impl Fn(&Job) -> bool) -> Option<&'a Job> {
        let jobs: Vec<&Job> = state.active_jobs_after(None).map(AsRef::as_ref).filter(|job| is_wanted(job)).collect();
        self.dice.pick(&jobs)
    }

    /// Mostly one of the first five, so that lots have several results.
    fn any_worker(&mut self) -> WorkerId {
        let among = if self.dice.one_in(4) { WORKERS } else { 5 };
        worker(1 + self.dice.below(among))
    }
}

fn worker(n: u64) -> WorkerId {
    PeerId([n as u8; 32])
}

fn bucket() -> Copies {
    Copies::Bucket(Object { cluster_id: 1, uuid: [1; 16] })
}

/// The last worker is an old one, which lacks all features.
fn registration(id: WorkerId, level: u32) -> Command {
    let accepts = |kind: &str, images: &[&str]| AcceptedInputs {
        kind: kind.to_owned(),
        attachments: true,
        images: images.iter().map(|image| (*image).to_owned()).collect(),
        ..AcceptedInputs::default()
    };
    let features = ["metered", "resources", "trees", "checkpoints", "checkpoints:work"];
    let extensions = [
        WorkerExtension::Features(features.map(str::to_owned).into()),
        WorkerExtension::AcceptedInputs(vec![accepts("work", &[]), accepts("judge", &[]), accepts("image", &[IMAGE])]),
    ];
    let capabilities = Capabilities {
        cpu_cores: 2,
        ram_mb: 1_024,
        job_types: ["work", "judge", "image"].map(str::to_owned).into(),
        max_parallel_jobs: 4,
        payout_address: Some(u128::from(id.0[0]).into()),
        extensions: if level >= 3 && id != worker(WORKERS) { extensions.into() } else { Default::default() },
        ..Capabilities::default()
    };
    let location = Location { region: "north".to_owned(), ..Location::default() };
    Command::RegisterWorker { worker: id, capabilities: capabilities.into(), location, version: String::new() }
}
