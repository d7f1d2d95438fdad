//! Jobs that save checkpoints, are streamed, ask a model, or wait for others, among the checked and metered jobs of the seeds with
//! strangers.
//!
//! Modelled: the bytes of checkpoints, the client that reads a stream, and the leader's scan for children.

use ciro_base::model::answer::Flaw;
use ciro_base::model::refusal::ModelRequestRefusal;
use ciro_domain::files::{Copies, FileCommand, FileRef, Object};
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::checkpoints::{Content, Save, SaveCommand};
use ciro_domain::jobs::dependencies::{ChildCommand, EndedParent, Verdict};
use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
use ciro_domain::jobs::models::{ModelCommand, ModelDetails, ModelPath, ModelRequest, ModelTerms, Models};
use ciro_domain::jobs::project_run::{Labels, Unsaved};
use ciro_domain::jobs::ssh::Ssh;
use ciro_domain::money::model_tokens::{Delivered, TokenPrices, Usage};
use ciro_domain::{Command, Digest, Job, JobSpec, Price};
use rand::RngExt as _;

use super::world::{NODES, World};

/// The tag of the jobs whose clients read the output while it is produced.
const STREAMED: &str = "streamed";

const MODEL: &str = "tiny";

/// One request in three is too long for this context.
const SHORT_CONTEXT: u32 = 128;

pub(super) fn request() -> JobExtension {
    JobExtension::Model(ModelRequest { name: MODEL.to_owned(), path: ModelPath::Chat }.into())
}

/// What a worker declares about its model.
pub(super) fn models(has_prices: bool) -> [WorkerExtension; 2] {
    models_at(has_prices.then_some(TokenPrices { input: Price(3_000), output: Price(9_000) }))
}

pub(super) fn models_at(prices: Option<TokenPrices>) -> [WorkerExtension; 2] {
    let context_length = if prices.is_some() { SHORT_CONTEXT } else { 4_096 };
    let details = ModelDetails { has_responses: false, terms: vec![ModelTerms { context_length, prices }] };
    [
        WorkerExtension::Models(Models { names: vec![MODEL.to_owned()], types: vec![] }),
        WorkerExtension::ModelDetails(details),
    ]
}

impl World {
    /// The commands for a report. One answer in two claims far more tokens than its limits.
    pub(super) fn with_usage(&self, node: usize, report: Command) -> Vec<Command> {
        let Command::Complete(result) = &report else { return vec![report] };
        let is_answer = self.nodes[node].state.job(result.job).is_some_and(|job| job.spec.model().is_some());
        let terms = self.nodes[node].state.worker(result.worker).map(|it| it.capabilities.model_terms(MODEL));
        if is_answer && result.job.0[1].is_multiple_of(3) && terms.is_some_and(|it| it.context_length == SHORT_CONTEXT)
        {
            return vec![Flaw::Error(ModelRequestRefusal::new(400, b"the prompt exceeds the context")).command(result)];
        }
        let output = if result.job.0[0].is_multiple_of(2) { 700 } else { u32::MAX };
        is_answer.then(|| Usage { input: Some(output), output }.command(result)).into_iter().chain([report]).collect()
    }

    pub(super) fn add_combined_jobs(&mut self) {
        for n in 400..416 {
            let earlier = &self.clients.wishes[self.rng.random_range(0..self.clients.wishes.len())];
            let parent = earlier.submit.id;
            let [has_parent, allows_failure, is_metered] = self.rng.random::<[bool; 3]>();
            let spec = self.clients.add_one(&mut self.rng, n);
            match n % 3 {
                0 => spec.extensions = [JobExtension::SaveEverySecs(1), JobExtension::Metered].into(),
                1 if n % 2 == 0 => spec.tags = vec![STREAMED.to_owned()],
                1 => spec.set_extension(request()),
                _ if n % 4 == 0 => spec.set_extension(request()),
                _ if allows_failure => spec.set_extension(JobExtension::AllowsFailedParents),
                _ => {}
            }
            if n % 6 == 0 {
                let labels = Labels { project: "nets".to_owned(), command: "train".to_owned() };
                spec.set_extension(JobExtension::Run(labels.into()));
                spec.set_extension(JobExtension::NotResumable);
            }
            if has_parent || n % 3 == 2 {
                spec.set_extension(JobExtension::After([parent].into()));
            }
            if is_metered {
                spec.set_extension(JobExtension::Metered);
            }
            if !allows_failure && spec.may_share_a_process() {
                spec.set_extension(JobExtension::KeepWarmSecs(60));
            }
            if n % 4 != 0 && spec.may_permit_ssh() && spec.model().is_none() {
                spec.set_extension(JobExtension::Ssh(Ssh::ALL[usize::from(n % 2 == 0)]));
            }
        }
        self.after(500, "saves and streams", Self::save_and_stream);
    }

    /// Sends the commands that a node's view of the running jobs calls for. That view may be old.
    fn save_and_stream(&mut self) {
        let node = self.rng.random_range(0..NODES);
        let running = self.nodes[node].state.held_attempts().filter(|(job, attempt)| self.is_running(job.id, attempt));
        let commands: Vec<Command> =
            running.filter_map(|(job, attempt)| self.next_save_or_stream(job, attempt)).collect();
        if !commands.is_empty() {
            self.submit(node, None, commands, |_, _| {});
        }
        let next = self.between(200, 900);
        self.after(next, "saves and streams", Self::save_and_stream);
    }

    fn next_save_or_stream(&self, job: &Job, current: &Attempt) -> Option<Command> {
        let used_ms = self.wall().since(current.award.assigned_at);
        if job.spec.model().is_some() && job.spec.parents().is_empty() {
            let delivered = Delivered { bytes: used_ms, tokens: u32::try_from(used_ms / 10).unwrap_or(u32::MAX) };
            return Some(Command::Model(match used_ms % 7 {
                0 => ModelCommand::Cut { job: job.id, reason: "its node stops".to_owned() },
                _ => ModelCommand::Delivered { job: job.id, attempt: current.number, delivered },
            }));
        }
        if job.spec.tags == [STREAMED] && !job.spec.is_streamed() {
            return Some(Command::Streamed { job: job.id, attempt: current.number });
        }
        if job.spec.ssh().is_some() && used_ms.is_multiple_of(11) {
            return Some(Command::Enter { job: job.id, attempt: current.number });
        }
        let number = u32::try_from(used_ms / 1_000 + 1).unwrap();
        let file =
            FileRef { sha256: Digest::of(format!("{} {} {number}", job.id, current.number).as_bytes()), size: 1 };
        let save = Save { job: job.id, attempt: current.number, worker: current.award.worker, number, file, used_ms };
        let copies = Copies::Bucket(Object { cluster_id: 1, uuid: job.id.0 });
        let Save { job: id, attempt, worker, .. } = save;
        let command = match used_ms % 4 {
            0 if job.spec.is_run() => {
                let unsaved = Unsaved { of: (attempt, number), worker, kept: Some(file) };
                SaveCommand::LastFailed { job: id, unsaved, why: "the store is full".to_owned() }
            }
            0 => SaveCommand::Failed { job: id, attempt, worker, number, why: "the disk is full".to_owned() },
            1 => SaveCommand::Part {
                save,
                part: FileRef { sha256: Digest::of(&used_ms.to_be_bytes()), size: 1 },
                copies,
            },
            2 => SaveCommand::Whole { save, content: Content::One(copies), left_out: "rows.csv".to_owned() },
            _ => return job.spec.saves().then(|| FileCommand::Save { save: save.into(), copies }.into()),
        };
        job.spec.saves().then(|| FileCommand::Checkpoint(command.into()).into())
    }

    /// Lists the parents that have ended, as the node that takes a submission does.
    pub(super) fn add_ended_parents(&self, spec: &mut JobSpec) {
        let ended = spec.parents().iter().filter(|parent| self.checks.end_of(**parent).is_some());
        spec.add_ended_parents(ended.map(|&job| EndedParent { job, output: None }).collect());
    }

    /// The commands that are due for children, as `node` sees them.
    pub(super) fn child_commands(&self, node: usize) -> Vec<Command> {
        let state = &self.nodes[node].state;
        let state_of = |parent| state.job(parent).map(|parent| parent.state).or(self.checks.end_of(parent));
        let due = |job| match state.job(job)?.verdict(state_of) {
            Verdict::Wait => None,
            Verdict::Retry => (!self.is_quiet()).then_some(Command::Retry { job }),
            Verdict::Release => Some(Command::Child(ChildCommand::Release { job, outputs: [].into() })),
            Verdict::Fail(parent, state) => Some(Command::Child(ChildCommand::Fail { job, parent, state })),
        };
        state.all_children().filter_map(due).collect()
    }
}
