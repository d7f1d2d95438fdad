//! Decides which caller may enter a job, and for how long.

use std::pin::pin;
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::access::{AccessError, ClientId, Identity, Right};
use ciro_domain::jobs::attempt::Attempt;
use ciro_domain::jobs::job::Source;
use ciro_domain::{Digest, Job, JobId, JobState, State, WorkerId};
use tokio::time::sleep;

use crate::Api;
use crate::jobs::read::unknown;
use crate::problem::{Code, Problem};
use crate::request::Request;

/// How often an open pipe is compared with the state.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// A pipe ends when this node's state is so old, because its token may have been revoked. An election is much shorter.
const STALE_MAX: Duration = Duration::from_secs(30);

/// The time for a worker to end the pipes of an attempt that has ended, with their last bytes.
const AFTER_END: Duration = Duration::from_secs(5);

/// The same after a cancel, besides the job's time to save.
const AFTER_CANCEL: Duration = Duration::from_secs(60);

/// A caller's permission to enter one attempt.
pub struct Entry {
    pub job: JobId,
    pub source: Source,
    pub attempt: u32,
    pub worker: WorkerId,
    /// The name of the job's client. Empty if it has none.
    pub client: String,
    caller: Caller,
}

/// Only the secret is kept, so that a connection ends when its token gets another one.
#[derive(Clone, Copy)]
struct Caller {
    identity: Identity,
    secret: Option<Digest>,
}

impl Entry {
    pub fn decide(state: &State, job: &Job, request: &Request) -> Result<Self, Problem> {
        let caller = Caller { identity: request.caller.caller.identity, secret: request.connection.shown_secret() };
        match caller.check(state, job.source) {
            Err(problem) if problem.code == Code::NotOwnJob && !request.caller.finds(state, job.source) => {
                return Err(unknown(job.id));
            }
            checked => checked?,
        }
        let attempt = attempt_to_enter(state, job)?;
        let client = match job.source {
            Source::Client(client) => state.access().client_name(client).unwrap_or_default().to_owned(),
            Source::Api | Source::Kafka | Source::Chain => String::new(),
        };
        Ok(Self {
            job: job.id,
            source: job.source,
            attempt: attempt.number,
            worker: attempt.award.worker,
            client,
            caller,
        })
    }

    pub fn check_caller(&self, state: &State) -> Result<(), Problem> {
        self.caller.check(state, self.source)
    }

    /// Completes with the reason when the node must end the pipe. `closed` completes when the worker has closed it.
    pub async fn must_end(&self, api: &Api, closed: impl Future<Output = ()>) -> String {
        let outlived = async {
            let (mut closed, time) = (pin!(closed), self.attempt_ended(api).await);
            tokio::select! {
                // The bytes that have arrived are still passed on, however slowly the client reads.
                () = &mut closed => std::future::pending().await,
                () = sleep(time) => {}
            }
        };
        tokio::select! {
            reason = self.access_ended(api) => reason,
            () = outlived => format!("attempt {} of the job has ended", self.attempt),
        }
    }

    async fn access_ended(&self, api: &Api) -> String {
        let stale_max = api.limits().access.cut_off.map_or(STALE_MAX, |limit| limit.min(STALE_MAX));
        // The staleness is unknown for moments, as in an election. Then the last known one grows.
        let mut known = (clock::instant(), Duration::ZERO);
        loop {
            clock::tick(CHECK_EVERY).await;
            if let Err(problem) = api.client().read(|state| self.check_caller(state)) {
                return problem.detail;
            }
            if let Some(staleness) = api.client().summary().staleness_ms {
                known = (clock::instant(), Duration::from_millis(staleness));
            }
            if known.0.elapsed() + known.1 > stale_max {
                return "this node is cut off from its cluster; connect again through another one".to_owned();
            }
        }
    }

    /// Returns the time that the worker has to end the pipe.
    async fn attempt_ended(&self, api: &Api) -> Duration {
        let time_left = |state: &State| match state.job(self.job) {
            Some(job) if job.held_attempt(self.attempt).is_some() => None,
            Some(job) if job.state == JobState::Cancelled => {
                Some(AFTER_CANCEL + Duration::from_secs(job.spec.save_grace_secs().unwrap_or(0).into()))
            }
            _ => Some(AFTER_END),
        };
        loop {
            clock::tick(CHECK_EVERY).await;
            if let Some(time) = api.client().read(time_left) {
                return time;
            }
        }
    }
}

impl Caller {
    /// Unlike other routes, this one needs the client's token also while the cluster requires none.
    fn check(self, state: &State, source: Source) -> Result<(), Problem> {
        let Source::Client(owner) = source else {
            if !state.requires_tokens() {
                return Ok(());
            }
            let problem = Problem::new(Code::NotOwnJob, "the job has no client, and the cluster requires tokens");
            return Err(problem.hint("Submit the job again with your token."));
        };
        let not_own = || Problem::new(Code::NotOwnJob, "only the job's own client may enter it");
        let Identity::Token(id) = self.identity else { return Err(not_own()) };
        let token = state.access().valid(id, state.now())?;
        if !self.secret.is_some_and(|secret| token.is_proved_by(secret, state.now())) {
            return Err(Problem::new(Code::TokenUnknown, format!("the token {id} has got another secret")));
        }
        if !token.rights.has(Right::Submit) {
            return Err(AccessError::NotAllowed(Right::Submit).into());
        }
        if ClientId::of(&token.client) == owner { Ok(()) } else { Err(not_own()) }
    }
}

/// The refusals that waiting does not change come first.
fn attempt_to_enter<'a>(state: &State, job: &'a Job) -> Result<&'a Attempt, Problem> {
    if job.spec.ssh().is_none() {
        return Err(Problem::new(Code::SshNotPermitted, "the job was submitted without the field ssh"));
    }
    let not_running = || Problem::new(Code::NotRunning, format!("the job is {}", job.state.as_str()));
    let attempt = job.held_attempts().last().ok_or_else(not_running)?;
    let (id, kind) = (attempt.award.worker, &job.spec.kind);
    if state.worker(id).is_some_and(|worker| !worker.capabilities.allows_ssh(kind)) {
        let detail = format!("the owner of worker {id} does not allow SSH into jobs of the type {kind}");
        return Err(Problem::new(Code::SshNotAllowed, detail));
    }
    attempt.award.started_at.map(|_| attempt).ok_or_else(not_running)
}
