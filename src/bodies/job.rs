//! Jobs as clients see them.

mod newest_attempt;

use std::collections::BTreeMap;

use ciro_domain::JobSpec;
use ciro_domain::jobs::batches::Outdating;
use ciro_domain::jobs::job::{Job, Source};
use ciro_domain::state::archive::Archived;
use ciro_domain::{JobState, State};
use ciro_submission::escalation::EscalationBody;
use ciro_submission::sandbox::SandboxDto;
use ciro_submission::{RunDto, SweepDto};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::newest_attempt::NewestAttempt;
pub use self::newest_attempt::worker_of;
use super::bill::{self, ShareBody};
use super::callback::CallbackBody;
use super::checkpoints;
use super::checks::CheckBody;
use super::inputs::{self, AttachmentBody};
use super::inputs::{InputBody, RetryBody};
use super::job_error::ErrorBody;
use super::membership::MemberBody;
use super::parallel_attempts::RunBody;
use super::requirements::RequirementsBody;
use crate::award::WeightsBody;
use crate::settlement::SettlementBody;
use crate::utilization::UtilizationBody;
use crate::{StateName, json_format, run_files};

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Job)]
pub struct JobBody {
    #[schema(format = "uuid")]
    pub id: String,
    /// In lists: why a pending job waits, as the `reason` of its explanation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reason: Option<String>,
    /// In lists, with the reason awaits_check: why that check waits, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check_reason: Option<String>,
    pub r#type: String,
    /// The client's label for the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub name: Option<String>,
    #[schema(value_type = String, pattern = "^(pending|assigned|running|completed|failed|cancelled)$")]
    pub state: StateName,
    #[schema(minimum = 1, maximum = 10)]
    pub priority: u8,
    /// Number of the newest attempt; 0 before the first award.
    pub attempt: u32,
    pub max_attempts: u32,
    /// Number of failed runs. The job fails at `max_attempts` times `redundancy`. A voting round without a majority
    /// counts as `redundancy` failures.
    pub failures: u32,
    /// The worker that runs the job or ran it last. With redundancy, this field, `assigned_at` and `started_at`
    /// describe the run whose result counts, or the newest active run; `runs` lists all.
    pub worker_id: Option<String>,
    /// The owner's label for that worker, which need not be unique.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub worker_name: Option<String>,
    /// Whether that worker was trusted during its run, as were those of the job's checkpoints and of its parents' outputs.
    pub worker_trusted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check: Option<CheckBody>,
    /// The job whose result this one checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub check_of: Option<String>,
    /// Only if the job has left all its batches. In a list with `tag`: if it has left that batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub replaced: Option<bool>,
    /// Only in a list with `tag`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub in_batch: Option<MemberBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub map: Option<String>,
    /// Only if calls of a Python function have failed in this completed job: their number, as its worker reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub raised_calls: Option<u32>,
    /// Price of the award, in the smallest unit of the token. With redundancy, the sum over the workers; after
    /// completion, only of those whose result is the job's, because the others are not paid.
    pub price: Option<String>,
    /// The part of `price` that a completed job pays only for the time used. The rest is fixed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub hourly_part: Option<String>,
    /// The amount that is due to the job's workers. Null until the job has ended.
    pub owed: Option<String>,
    /// Only if the cluster has a unit, and no balance pays for the job. It owes nothing, whatever its `price` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub free: Option<bool>,
    /// With redundancy or checkpoints: the part of `owed` for each worker.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub shares: Option<Vec<ShareBody>>,
    /// Only while a job with checkpoints has not ended, and if it owes something for earlier attempts.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub earlier_attempts_owed: Option<String>,
    /// Whether the job pays for the time used, also if it is cancelled or fails by itself.
    pub metered: bool,
    /// Whether its client's balance pays for the job.
    pub prepaid: bool,
    /// The time that the job pays for, once it has ended, if it is metered or has an `hourly_part`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub used_ms: Option<u64>,
    /// Only if the job has paid hourly prices for its whole timeout, and used at most a tenth of it: that timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub paid_for_ms: Option<u64>,
    /// Only for a small bill that was rounded up: that part of `owed`, such as 0.997.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub rounding: Option<f64>,
    pub max_price: Option<String>,
    /// Only if the client has set it. 0 means no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub max_price_factor: Option<f64>,
    /// How the offered price rises to `max_price` while the job waits.
    pub price_escalation: Option<EscalationBody>,
    #[schema(format = DateTime)]
    pub lease_until: Option<String>,
    #[schema(format = DateTime)]
    pub submitted_at: String,
    /// Since when the job waits in the queue: its submission, the end of the jobs in `after`, or its last retry.
    #[schema(format = DateTime)]
    pub queued_at: String,
    #[schema(format = DateTime)]
    pub assigned_at: Option<String>,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    #[schema(format = DateTime)]
    pub finished_at: Option<String>,
    /// When a pending job is offered to workers again.
    #[schema(format = DateTime)]
    pub next_attempt_at: Option<String>,
    #[schema(format = DateTime)]
    pub deadline: Option<String>,
    pub timeout_secs: u32,
    /// Only if the client has set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub disconnect_grace_secs: Option<u32>,
    /// Why the job or its last attempt failed.
    pub error: Option<ErrorBody>,
    pub input: InputBody,
    /// The jobs that must complete first, also those whose outputs the job gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub after: Option<Vec<String>>,
    /// The job whose output is the input. Until that has completed, `input` has the size 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, format = "uuid")]
    pub input_of: Option<String>,
    /// Present if the job waits only for the end of the jobs in `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub allow_failed_parents: Option<bool>,
    /// Uploaded files, and the outputs of earlier jobs once all of those have completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub files: Option<Vec<AttachmentBody>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub shared: Option<Vec<AttachmentBody>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub save_every_secs: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub save_grace_secs: Option<u32>,
    /// Present if no attempt follows once the job has a checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub resumable: Option<bool>,
    /// Present if the job may pass its client's limit, and gives way to the jobs of others.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub preemptible: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub run: Option<RunDto>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub sweep: Option<SweepDto>,
    /// `allowed` or `required`. Absent if the job cannot be entered.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ssh: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub sandbox: Option<SandboxDto>,
    /// For a run that has ended: when the cluster removes its files. Absent if they are in the job itself, gone,
    /// or stay until they are fetched.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, format = DateTime)]
    pub files_expire_at: Option<String>,
    /// Whether the client of a run that has ended has confirmed its files. Without `confirms_fetch` or a token, a download
    /// in one response counts too.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub files_fetched: Option<bool>,
    /// Present if the run's files were given up.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub files_removed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub keep_warm_secs: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub tokens: Option<bill::TokensBody>,
    /// The checkpoint that the job continues from.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub saved: Option<checkpoints::CheckpointBody>,
    /// The checkpoints that attempts have failed to start from, newest first. They stay until their room is needed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub given_up: Option<Vec<checkpoints::CheckpointBody>>,
    /// The last saves of a run's attempts that are no checkpoints, oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last_saves: Option<Vec<checkpoints::LastSaveBody>>,
    /// Only if the last save has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub save_failure: Option<checkpoints::FailureBody>,
    /// As sentences: `save_failure`, `given_up`, and the files that a used checkpoint lacked.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub checkpoint_warnings: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub env: Option<BTreeMap<String, String>>,
    /// Their values are never shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub secret_names: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub container: Option<inputs::ContainerBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub resources: Option<inputs::ResourcesBody>,
    /// Only while a job with `resources` runs, and after its worker has measured it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub utilization: Option<UtilizationBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub idle_timeout_secs: Option<u32>,
    pub requirements: RequirementsBody,
    /// How bids are compared.
    #[schema(pattern = "^(balanced|best_match|lowest_cost|fastest_response|highest_reputation)$")]
    pub policy: String,
    /// Weights that replace those of the policy.
    pub weights: Option<WeightsBody>,
    pub retry: RetryBody,
    pub redundancy: u8,
    pub tags: Vec<String>,
    /// The client whose token submitted the job. Null without a token, and when all its tokens are forgotten.
    pub client: Option<String>,
    pub client_address: Option<String>,
    /// With redundancy: the runs of the current voting round.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub runs: Option<Vec<RunBody>>,
    /// Log index at which the job was accepted.
    pub submitted_index: u64,
    #[schema(pattern = "^(api|kafka|chain)$")]
    pub source: String,
    /// Whether a pending job is not offered to workers until its registration on chain is confirmed.
    pub awaits_chain: bool,
    pub settlement: SettlementBody,
    /// Status of the callback to the client; null without a `callback_url`.
    pub callback: Option<CallbackBody>,
    /// Only for a completed job with a large output. False: only its worker has the output.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub output_stored: Option<bool>,
    /// history: the nodes have removed the job. It has no result and no callback any more, and texts only if the
    /// history keeps them.
    #[schema(pattern = "^(nodes|history)$")]
    pub kept_by: String,
    /// The input's URL with its query, and how the job was submitted: see [`Self::for_caller`].
    #[serde(skip)]
    whole_uri: Option<(String, Source)>,
}

/// The caller that gets a job.
pub trait Viewer {
    /// Whether the caller may see the credentials in a job that was submitted so: its client and administrators may.
    fn sees_credentials(&self, source: Source) -> bool;
}

impl JobBody {
    pub fn of(state: &State, job: &Job) -> Self {
        let newest = NewestAttempt::of(job);
        let is_free = state.is_free(job);
        Self {
            id: job.id.to_string(),
            state: job.state.into(),
            attempt: job.attempt,
            failures: job.failures,
            worker_id: newest.worker.map(|worker| worker.to_string()),
            worker_name: newest.worker.and_then(|id| state.worker(id)?.capabilities.name()).map(str::to_owned),
            worker_trusted: job.is_result_trusted(),
            check: CheckBody::of(state, job),
            check_of: job.spec.check_of().map(|of| of.job.to_string()),
            replaced: state.batches().has_left(job, None).then_some(true),
            raised_calls: Some(job.raised_calls()).filter(|calls| *calls > 0),
            price: job.price().map(|price| price.to_string()),
            owed: state.cost(job).map(|owed| owed.to_string()),
            free: is_free.then_some(true),
            hourly_part: bill::hourly_part(job).map(|part| part.to_string()),
            shares: ShareBody::all(job).filter(|_| !is_free),
            earlier_attempts_owed: bill::owed_earlier(job).filter(|_| !is_free).map(|owed| owed.to_string()),
            paid_for_ms: bill::paid_for_ms(state, job),
            rounding: bill::rounding(state, job),
            used_ms: job.bill().and_then(|bill| bill.used_ms()),
            lease_until: job.attempts_in_force().map(|it| it.award.lease_until).min().map(json_format::time),
            runs: RunBody::all(job, is_free),
            submitted_at: json_format::time(job.submitted_at),
            queued_at: json_format::time(job.queued_at),
            assigned_at: newest.assigned_at,
            started_at: newest.started_at,
            finished_at: job.finished_at.map(json_format::time),
            next_attempt_at: next_attempt_at(job),
            disconnect_grace_secs: job.spec.disconnect_grace_secs(),
            error: job.error.as_deref().map(ErrorBody::of),
            after: parent_ids(job),
            saved: checkpoints::saved(job),
            last_saves: checkpoints::last_saves(state, job),
            files_expire_at: run_files::expiry(state, job),
            files_fetched: run_files::are_fetched(state, job),
            files_removed: job.spec.are_files_removed().then_some(true),
            given_up: checkpoints::given_up(job),
            save_failure: checkpoints::failure(job),
            checkpoint_warnings: checkpoints::warnings(job),
            tokens: bill::TokensBody::of_job(job),
            client: client_name(state, job.source).map(str::to_owned),
            submitted_index: job.submitted_index,
            source: source(job.source).to_owned(),
            awaits_chain: job.state == JobState::Pending && job.awaits_chain,
            settlement: SettlementBody::of(state, job),
            callback: CallbackBody::of(job),
            output_stored: is_output_stored(state, job),
            kept_by: "nodes".to_owned(),
            whole_uri: job.spec.input.uri.as_deref().map(|uri| (uri.to_owned(), job.source)),
            ..Self::of_spec(&job.spec)
        }
    }

    /// The fields that the job was submitted with.
    fn of_spec(spec: &JobSpec) -> Self {
        Self {
            r#type: spec.kind.clone(),
            name: spec.name().map(str::to_owned),
            map: spec.map().map(str::to_owned),
            priority: spec.priority,
            max_attempts: spec.retry.max_attempts,
            max_price_factor: spec.max_price_factor().map(json_format::fraction),
            metered: spec.is_metered(),
            prepaid: spec.prepaid_by().is_some(),
            max_price: spec.max_price.map(|price| price.to_string()),
            price_escalation: spec.price_escalation.map(EscalationBody::of),
            deadline: spec.deadline.map(json_format::time),
            timeout_secs: spec.timeout_secs,
            input: InputBody::of(&spec.input),
            files: inputs::attachments(spec),
            shared: inputs::shared(spec),
            save_every_secs: spec.save_every_secs(),
            save_grace_secs: spec.save_grace_secs(),
            resumable: (!spec.is_resumable()).then_some(false),
            preemptible: spec.is_preemptible().then_some(true),
            run: spec.run_labels().map(RunDto::of),
            sweep: spec.sweep().map(SweepDto::of),
            sandbox: spec.sandbox().map(SandboxDto::of),
            ssh: spec.ssh().map(ciro_domain::jobs::ssh::Ssh::as_str).map(str::to_owned),
            idle_timeout_secs: spec.idle_timeout_secs(),
            keep_warm_secs: spec.keep_warm_secs(),
            model: spec.model().map(|request| request.name.clone()),
            env: spec.env().cloned(),
            secret_names: inputs::secret_names(spec),
            container: inputs::container(spec),
            resources: inputs::resources(spec),
            requirements: RequirementsBody::of(spec),
            policy: spec.policy.as_str().to_owned(),
            weights: spec.weights.map(WeightsBody::of),
            input_of: spec.input_parent().map(|parent| parent.to_string()),
            allow_failed_parents: spec.allows_failed_parents().then_some(true),
            retry: RetryBody::of(&spec.retry, spec.is_exit_final()),
            redundancy: spec.redundancy,
            tags: spec.tags.clone(),
            client_address: spec.client_address.as_deref().map(str::to_owned),
            ..Self::default()
        }
    }

    /// For a list that may be that of one tag.
    #[must_use]
    pub fn in_batch(self, state: &State, job: &Job, tag: Option<&str>, outdating: &mut Outdating) -> Self {
        let Some(tag) = tag else { return self };
        let replaced = state.batches().has_left(job, Some(tag)).then_some(true);
        Self { replaced, in_batch: MemberBody::of(state, job, tag, outdating), ..self }
    }

    /// Adds what only some callers may see.
    #[must_use]
    pub fn for_caller(mut self, caller: &impl Viewer) -> Self {
        if let Some((uri, _)) = self.whole_uri.take().filter(|(_, source)| caller.sees_credentials(*source)) {
            self.input.uri = Some(uri);
        }
        self
    }

    /// A job that may not be in the state. `is_old`: only the history has it.
    pub fn of_archived(state: &State, archived: Archived, is_old: bool) -> Self {
        let job = archived.job.clone();
        Self::of(&state.with_archived_job(archived), &job).old_if(is_old)
    }

    #[must_use]
    pub fn old_if(self, is_old: bool) -> Self {
        if is_old { Self { kept_by: "history".to_owned(), ..self } } else { self }
    }
}

fn next_attempt_at(job: &Job) -> Option<String> {
    (job.state == JobState::Pending).then(|| json_format::time(job.next_attempt_at.max(job.submitted_at)))
}

fn parent_ids(job: &Job) -> Option<Vec<String>> {
    let parents = job.spec.parents();
    (!parents.is_empty()).then(|| parents.iter().map(ToString::to_string).collect())
}

/// `None` unless the job has a large output.
fn is_output_stored(state: &State, job: &Job) -> Option<bool> {
    let has_large_output = job.outcome.as_ref().is_some_and(|outcome| outcome.kept);
    has_large_output.then(|| state.stored_output(job).is_some())
}

pub fn client_name(state: &State, source: Source) -> Option<&str> {
    if let Source::Client(client) = source { state.access().client_name(client) } else { None }
}

fn source(source: Source) -> &'static str {
    match source {
        Source::Api | Source::Client(_) => "api",
        Source::Kafka => "kafka",
        Source::Chain => "chain",
    }
}

/// A page of jobs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobList {
    pub jobs: Vec<JobBody>,
    pub next_cursor: Option<String>,
    pub applied_index: u64,
}

impl JobList {
    #[must_use]
    pub fn for_caller(self, caller: &impl Viewer) -> Self {
        Self { jobs: self.jobs.into_iter().map(|job| job.for_caller(caller)).collect(), ..self }
    }
}
