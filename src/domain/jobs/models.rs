//! Requests to the model servers of workers, and jobs whose output a client reads while it is produced.
//!
//! Invariants
//!
//! * A job names one of [`ModelPath::ALL`], so a client reaches no other path of a server.
//! * A streamed job gets no further attempt. If its client or its time ends it, it is [billed](crate::money::bill).
//! * A client can make any server fail. So a worker is rated for that only if another one then answers the request.

use serde::{Deserialize, Serialize};

use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::Cause;
use crate::jobs::messages::Fail;
use crate::money::metering::TOKENS_FIRST;
use crate::money::model_tokens::{Delivered, TokenPrices, Tokens, Usage};
use crate::workers::worker::{Capabilities, Worker};
use crate::{Job, JobId, JobSpec, Timestamp, WorkerId};

/// The type of all jobs that name a model, so that all workers with that model compete.
pub const TYPE: &str = "model";
/// How long a request waits for a worker by default, and at most.
pub const QUEUE_SECS: u32 = 60;
pub const QUEUE_MAX_SECS: u32 = 3_600;
/// Most models of one worker, and the longest name in bytes.
pub const MODELS_MAX: usize = 64;
pub const NAME_MAX: usize = 256;

/// The code of a failure that a server has reported. Its detail begins with [`ANSWERED`] and the status.
pub const HTTP_STATUS: &str = "http_status";
pub const ANSWERED: &str = "the server answered ";
/// The code of an answer that is not whole.
pub const BAD_ANSWER: &str = "bad_answer";
/// The code of an attempt that has stayed silent for too long.
pub const NO_FIRST_TOKEN: &str = "no_first_token";

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ModelPath {
        Chat = "/v1/chat/completions",
        Completions = "/v1/completions",
        Embeddings = "/v1/embeddings",
        Responses = "/v1/responses",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRequest {
    pub name: String,
    pub path: ModelPath,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelLimits {
    pub tokens: Tokens,
    /// How long the client waits for a worker.
    pub queue_secs: u32,
}

/// What a node has seen of an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModelCommand {
    /// As [`Command::Streamed`](crate::Command::Streamed), with all that the client has received so far.
    Delivered { job: JobId, attempt: u32, delivered: Delivered },
    /// The answer of the attempt is whole. Its result follows.
    Answered { job: JobId, attempt: u32, usage: Usage },
    /// Cancels a job whose answer the cluster cannot deliver. The job pays at most for the time used.
    Cut { job: JobId, reason: String },
    /// The last worker has stayed silent too, so the earlier ones are not rated.
    Excuse { job: JobId },
}

/// What a worker's server offers besides the names of its models.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelDetails {
    pub has_responses: bool,
    /// In the order of [`Models::names`].
    pub terms: Vec<ModelTerms>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelTerms {
    /// In tokens; 0 if the server does not say.
    pub context_length: u32,
    pub prices: Option<TokenPrices>,
}

impl ModelDetails {
    /// `None` if there are none.
    pub fn into_extension(self) -> Option<WorkerExtension> {
        (self != Self::default()).then_some(WorkerExtension::ModelDetails(self))
    }
}

/// The models that a worker claims to serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Models {
    pub names: Vec<String>,
    /// Job types that post to a fixed URL. Each is a model by its own name.
    pub types: Vec<String>,
}

impl Models {
    /// `None` if there are none.
    pub fn into_extension(self) -> Option<WorkerExtension> {
        (self != Self::default()).then_some(WorkerExtension::Models(self))
    }

    pub(crate) fn are_valid(&self) -> bool {
        [&self.names, &self.types].iter().all(|list| list.len() <= MODELS_MAX && list.iter().all(|name| is_name(name)))
    }
}

pub fn is_name(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len()) && !name.contains(char::is_control)
}

impl Capabilities {
    pub fn models(&self) -> &Models {
        static NONE: Models = Models { names: Vec::new(), types: Vec::new() };
        self.declared_models().unwrap_or(&NONE)
    }

    pub fn serves_path(&self, path: ModelPath) -> bool {
        path != ModelPath::Responses || self.model_details().is_some_and(|details| details.has_responses)
    }

    pub fn model_terms(&self, name: &str) -> ModelTerms {
        let place = self.models().names.iter().position(|known| known == name);
        place.and_then(|place| self.model_details()?.terms.get(place).copied()).unwrap_or_default()
    }

    /// `None` if the job would not pay this worker by its tokens.
    pub fn token_prices(&self, spec: &JobSpec) -> Option<TokenPrices> {
        let prices = self.model_terms(&spec.model()?.name).prices?;
        (!spec.is_metered() || (spec.keeps_owners_price() && self.has_feature(TOKENS_FIRST))).then_some(prices)
    }
}

impl JobSpec {
    /// How long the client of a request waits for a worker.
    pub fn queue_ms(&self) -> u64 {
        u64::from(self.model_limits().map_or(QUEUE_SECS, |limits| limits.queue_secs)) * 1_000
    }

    pub fn can_be_streamed(&self) -> bool {
        self.redundancy <= 1 && self.check().is_none() && !self.saves()
    }
}

impl Job {
    /// Whether the worker's server has refused this request, or has too short a context for it. The request then waits
    /// for another worker. The wait is limited, because that one may never be ready.
    pub fn was_refused_by(&self, worker: &Worker, now: Timestamp) -> bool {
        let recent = self.history.iter().rev().take_while(|line| now.since(line.at) < self.spec.queue_ms());
        let mut since_queued = recent.take_while(|line| line.cause != Cause::Reopened);
        // A client that names how long it waits would rather get a 429 than have it repeated.
        let includes_retries = self.spec.model_limits().is_some() && self.has_server_error();
        let is_refusal = |cause| cause == Cause::Failed || (cause == Cause::Retry && includes_retries);
        let concerns = |refuser| refuser == Some(worker.id) || self.exceeds_context_of(worker);
        self.spec.model().is_some() && since_queued.any(|it| is_refusal(it.cause) && concerns(it.worker))
    }

    /// Whether other workers' refusals show that this worker's context is too short. An unknown one counts as short.
    pub fn exceeds_context_of(&self, worker: &Worker) -> bool {
        self.spec.context_above().is_some_and(|too_short| self.context_of(worker) <= too_short)
    }

    pub(crate) fn context_of(&self, worker: &Worker) -> u32 {
        self.spec.model().map_or(0, |model| worker.capabilities.model_terms(&model.name).context_length)
    }

    /// Whether the job's last failure is an error that a server has reported.
    pub fn has_server_error(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.code == HTTP_STATUS)
    }

    pub(crate) fn add_suspect(&mut self, worker: WorkerId) {
        let others = self.spec.suspects().iter().copied().filter(|other| *other != worker);
        self.spec.set_extension(JobExtension::Suspects(others.chain([worker]).collect()));
    }
}

/// Whether a request has failed in a way that suggests a broken server. A refusal with a status below 500 does not.
pub(crate) fn is_suspicious(fail: &Fail) -> bool {
    match fail.code.as_str() {
        HTTP_STATUS => fail.detail.strip_prefix(ANSWERED).is_none_or(|status| !status.starts_with('4')),
        code => [BAD_ANSWER, NO_FIRST_TOKEN, "http_lost", "timeout"].contains(&code),
    }
}
