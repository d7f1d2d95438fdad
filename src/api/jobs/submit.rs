//! Writes to jobs.

use bytes::Bytes;
use ciro_base::{clock, telemetry};
use ciro_consensus::{self as consensus, RealTime};
use ciro_domain::access::{ClientId, Right};
use ciro_domain::command::{Rejection, Reply};
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::{Applied, Command, JobId, State, Timestamp};
use ciro_submission::{FieldError, Submission, SubmissionLimits, ValidSubmission, check_level};
use warp::http::HeaderValue;
use warp::reply::Response;

use super::admission::admit;
use super::awaited::{Wait, prefers_minimal};
use super::batch_body::{BatchBody, ItemBody};
use super::read::{read_job, source_of, unknown};
use super::{children, outdated, secrets};
use crate::access::{Authorized, Payer, Prepaid};
use crate::problem::{Code, Problem};
use crate::request::{Request, media_type};
use crate::{Api, Limits, decode, respond};
use ciro_bodies::job::JobBody;

/// Larger bodies are parsed on a blocking thread, so that they do not delay other requests.
const PARSE_INLINE: usize = 64 << 10;

pub(super) const CANCEL_REASON: &str = "cancelled by the client";

pub async fn one(api: Api, request: Request) -> Result<Response, Problem> {
    let wait = Wait::of(&api, &request)?;
    let (id, answer) = accept_one(api, request).await?;
    Ok(continued(answer, wait, vec![id]))
}

fn continued(answer: Response, wait: Option<Wait>, jobs: Vec<JobId>) -> Response {
    match wait {
        Some(wait) => wait.continue_answer(answer, jobs),
        None => answer,
    }
}

pub(super) async fn accept_one(api: Api, request: Request) -> Result<(JobId, Response), Problem> {
    let (key, source) = (request.idempotency_key()?, request.caller.source);
    let trace = ClientTrace::of(&request);
    let prepaid = Prepaid::of(&api, &request.caller);
    let submission_limits = Prepaid::limits(prepaid, &api);
    let mut checked =
        parsed(&api, request.body, move |body| Ok(Submission::from_json(body)?.check(submission_limits)?)).await?;
    if request.caller.needs_trusted_workers(&api) {
        checked.spec.require_trusted();
    }
    prepaid.map_or(Ok(()), |prepaid| prepaid.mark(&mut checked.spec))?;
    let id = key.as_deref().map_or_else(fresh_id, |key| id_of_key(&api, source, "api", key));
    let level = level_for(&api, [&checked]).await?;
    check_level(&mut checked.spec, level)?;
    let conditions = Conditions::of(&api, &request.caller);
    let clock_skew_ms = conditions.clock_skew_ms;
    if let Err(refused) = conditions.check(&checked) {
        accept_retry_or(&api, key.is_some(), id, refused.into()).await?;
    }
    let _permit = admit(&api, &request.caller, 1)?;
    let command = command(id, secrets::store(&api, source, checked).await?, source, clock_skew_ms);
    let created = created(commit(&api, vec![command]).await?.remove(0))?;
    log_submission(id);
    trace.iter().for_each(|trace| trace.link([id]));
    let body = read_job(&api, id, JobBody::of).await?.for_caller(&request.caller);
    let answer = respond::created_or_ok(created, &format!("/jobs/{id}"), &body)?;
    Ok((id, api.cluster_warning.add_to(&api.context, answer)))
}

/// The cluster's feature level, as current as these submissions need it.
fn level_for<'a, S: IntoIterator<Item = &'a ValidSubmission>>(
    api: &Api,
    submissions: S,
) -> impl Future<Output = Result<u32, consensus::Error>> {
    let needed = submissions.into_iter().map(|checked| checked.spec.level()).max();
    api.client().reach_level(needed.unwrap_or_default(), api.limits().read_deadline)
}

/// The trace of a client's request.
struct ClientTrace {
    parent: HeaderValue,
    begun: Timestamp,
}

impl ClientTrace {
    fn of(request: &Request) -> Option<Self> {
        request.headers.get("traceparent").map(|parent| Self { parent: parent.clone(), begun: clock::now() })
    }

    fn link(&self, jobs: impl IntoIterator<Item = JobId>) {
        telemetry::traces::submitted(self.parent.as_bytes(), jobs, self.begun);
    }
}

/// The job that an idempotency key names. Each client has its own keys. A key that was used before without a token
/// still names the job of that submission.
pub(super) fn id_of_key(api: &Api, source: Source, scope: &str, key: &str) -> JobId {
    let common = JobId::from_key(scope, key);
    let Source::Client(ClientId(client)) = source else { return common };
    if api.client().read(|state| state.remembers_anonymous(common)) {
        return common;
    }
    JobId::from_key(&format!("{scope} {:016x}", u64::from_be_bytes(client)), key)
}

/// The conditions for a new job that change with time, or depend on its submitter.
struct Conditions {
    now: Timestamp,
    /// How far the log's clock is ahead of `now`, in milliseconds.
    clock_skew_ms: u64,
    /// The contract's minimum payment for a job, if this node knows it.
    min_payment: Option<u128>,
    /// `None`: the job may spend any money.
    payer: Option<Payer>,
}

impl Conditions {
    fn of(api: &Api, caller: &Authorized) -> Self {
        let min_payment = api.context.chain.as_ref().and_then(ciro_chain::Handle::min_payment);
        let RealTime { now, clock_skew_ms } = api.client().real_time();
        Self { now, clock_skew_ms, min_payment, payer: Payer::of(api, caller) }
    }

    fn check(&self, checked: &ValidSubmission) -> Result<(), FieldError> {
        checked.deadline_ahead(self.now)?;
        checked.pays_enough(self.min_payment)?;
        self.payer.as_ref().map_or(Ok(()), |payer| payer.check(&checked.spec))
    }
}

/// Accepts a retry although `refused` now applies, because it must get the outcome of the first submission. The
/// deadline may have passed since, or the contract's minimum may have risen.
async fn accept_retry_or(api: &Api, keyed: bool, id: JobId, refused: Problem) -> Result<(), Problem> {
    if !keyed {
        return Err(refused);
    }
    api.client().wait_linearizable(api.limits().read_deadline).await?;
    let known = api.client().read(|state| state.remembers(id));
    if known { Ok(()) } else { Err(refused) }
}

pub async fn batch(api: Api, request: Request) -> Result<Response, Problem> {
    let (key, source) = (request.idempotency_key()?, request.caller.source);
    let (trace, wait) = (ClientTrace::of(&request), Wait::of(&api, &request)?);
    let lines = media_type(&request.headers).is_some_and(|name| name == "application/x-ndjson");
    let prepaid = Prepaid::of(&api, &request.caller);
    let bounds = Bounds { submission_limits: Prepaid::limits(prepaid, &api), ..Bounds::of(api.limits()) };
    let (shared, batch_key) = (api.clone(), key.clone());
    let first = request.integer("first_index").unwrap_or(0);
    let id = move |index: usize| match &batch_key {
        Some(key) => id_of_key(&shared, source, "api batch", &format!("{key}#{}", first + index as u64)),
        None => fresh_id(),
    };
    let parse = move |body: &[u8]| {
        let texts = if lines { from_lines(body, bounds) } else { from_array(body, bounds) }?;
        let ids: Vec<JobId> = (0..texts.len()).map(id).collect();
        let items: Vec<Item> = texts.iter().enumerate().map(|(index, text)| bounds.item(text, &ids[..index])).collect();
        Ok((ids, items))
    };
    let (ids, mut items) = parsed(&api, request.body.clone(), parse).await?;
    if request.caller.needs_trusted_workers(&api) {
        items.iter_mut().flatten().for_each(|item| item.spec.require_trusted());
    }
    let level = level_for(&api, items.iter().flatten()).await?;
    let stored = |mut checked: ValidSubmission| {
        check_level(&mut checked.spec, level)?;
        prepaid.map_or(Ok(()), |prepaid| prepaid.mark(&mut checked.spec)).map(|()| checked)
    };
    let items: Vec<Item> = items.into_iter().map(|item| item.and_then(stored)).collect();

    let conditions = Conditions::of(&api, &request.caller);
    let refused = |item: &Item| item.as_ref().is_ok_and(|checked| conditions.check(checked).is_err());
    if key.is_some() && items.iter().any(refused) {
        // A retry must get the outcome of the first submission, which this node may not have applied yet.
        api.client().wait_linearizable(api.limits().read_deadline).await?;
    }
    let (shared, keyed) = (api.clone(), key.is_some());
    let decided = move || {
        let remembers = |id| shared.client().read(|state| state.remembers(id));
        decide(remembers, keyed, |index| ids[index], items, source, &conditions)
    };
    let Decided { ids, commands, refused } = api.run_blocking(decided).await?;
    let _permit = admit(&api, &request.caller, commands.len())?;
    let replies = commit(&api, commands).await?;
    outdated::check_batch(&api, &request.caller, keyed, &replies).await?;
    let sent = ids.iter().zip(&refused).filter(|(_, refused)| refused.is_none());
    let accepted: Vec<JobId> = sent.zip(&replies).filter(|(_, reply)| reply.is_ok()).map(|((id, _), _)| *id).collect();
    accepted.iter().copied().for_each(log_submission);
    trace.iter().for_each(|trace| trace.link(accepted.iter().copied()));
    let applied = api.client().read(State::applied);
    let client = api.client().clone();
    let answer = move || {
        let show = |id| item_body(&client, id, &request);
        respond::json(&BatchBody::of(outcomes(ids, refused, replies), show, applied, &request.id))
    };
    let answer = api.run_blocking(answer).await??;
    Ok(continued(api.cluster_warning.add_to(&api.context, answer), wait, accepted))
}

/// The decisions on a batch: the id of each item, the reason if it is refused, and the commands for the others.
struct Decided {
    ids: Vec<JobId>,
    refused: Vec<Option<Problem>>,
    commands: Vec<Command>,
}

fn decide(
    remembers: impl Fn(JobId) -> bool,
    keyed: bool,
    id: impl Fn(usize) -> JobId,
    items: Vec<Item>,
    source: Source,
    conditions: &Conditions,
) -> Decided {
    let mut decided = Decided { ids: vec![], refused: Vec::with_capacity(items.len()), commands: vec![] };
    for (index, item) in items.into_iter().enumerate() {
        let id = id(index);
        let decided_on = item.and_then(|checked| match conditions.check(&checked) {
            Err(refused) if !keyed || !remembers(id) => Err(refused.into()),
            _ => Ok(command(id, checked, source, conditions.clock_skew_ms)),
        });
        decided.ids.push(id);
        decided.refused.push(match decided_on {
            Ok(command) => {
                decided.commands.push(command);
                None
            }
            Err(problem) => Some(problem),
        });
    }
    decided
}

pub(super) async fn commit(api: &Api, commands: Vec<Command>) -> Result<Vec<Reply>, Problem> {
    if commands.is_empty() {
        return Ok(vec![]);
    }
    let (sent, commands) = (commands.len(), api.client().with_ended_parents(commands).await?);
    let replies = api.client().submit_many(commands, api.limits().write_deadline).await?.replies;
    if replies.len() == sent {
        return Ok(replies);
    }
    tracing::error!(sent, answered = replies.len(), "some items of a batch were not answered");
    Err(Problem::new(Code::OutcomeUnknown, "not every item of the batch was answered"))
}

/// For each item its job, and whether that is new. `replies` are those for the items that were not `refused`.
fn outcomes(
    ids: Vec<JobId>,
    refused: Vec<Option<Problem>>,
    replies: Vec<Reply>,
) -> impl Iterator<Item = Result<(JobId, bool), Problem>> {
    let mut replies = replies.into_iter();
    ids.into_iter().zip(refused).map(move |(id, refused)| {
        refused.map_or(Ok(()), Err)?;
        let reply =
            replies.next().ok_or_else(|| Problem::new(Code::Internal, "the leader did not answer for this item"))?;
        Ok((id, created(reply)?))
    })
}

type Item = Result<ValidSubmission, Problem>;

/// The limits of a batch.
#[derive(Clone, Copy)]
struct Bounds {
    items: usize,
    /// An item may be no larger than the body of a single submission, because parsed JSON takes a multiple of its text.
    item_bytes: usize,
    submission_limits: SubmissionLimits,
}

impl Bounds {
    fn of(limits: &Limits) -> Self {
        Self { items: limits.batch_items, item_bytes: limits.body_bytes, submission_limits: limits.submission_limits }
    }

    /// `earlier`: the ids of the items before this one, which it may wait for.
    fn item(self, text: &[u8], earlier: &[JobId]) -> Item {
        if text.len() > self.item_bytes {
            let detail = format!("the item has {} bytes, the limit is {}", text.len(), self.item_bytes);
            return Err(Problem::new(Code::BodyTooLarge, detail));
        }
        let id_of = |name: &str| earlier.get(name.strip_prefix('#')?.parse::<usize>().ok()?).copied();
        Ok(Submission::from_json(text)?.with_parent_ids(id_of).check(self.submission_limits)?.without_secrets()?)
    }
}

fn from_array(body: &[u8], bounds: Bounds) -> Result<Vec<&[u8]>, Problem> {
    let items = decode::array(body, bounds.items)?;
    bounded(items.len(), bounds.items)?;
    Ok(items.into_iter().map(|item| item.get().as_bytes()).collect())
}

fn from_lines(body: &[u8], bounds: Bounds) -> Result<Vec<&[u8]>, Problem> {
    let lines: Vec<_> = decode::unmarked(body)
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii)
        .filter(|line| !line.is_empty())
        .take(bounds.items + 1)
        .collect();
    bounded(lines.len(), bounds.items)?;
    Ok(lines)
}

fn bounded(items: usize, most: usize) -> Result<(), Problem> {
    if (1..=most).contains(&items) {
        return Ok(());
    }
    let detail = if items == 0 {
        format!("a batch has from 1 to {most} items, this one has none")
    } else {
        format!("a batch has from 1 to {most} items, this one has more")
    };
    Err(Problem::new(Code::InvalidField, detail))
}

/// Adds to the audit that an operator changes a job of others. Clients can not fill the audit.
pub(super) async fn note_change(api: &Api, action: &str, job: JobId, caller: &Authorized) -> Result<(), Problem> {
    if !caller.has(Right::Operate) {
        return Ok(());
    }
    match source_of(api, job).await? {
        Some(source) if caller.token.is_none() || source != caller.source => api.note(action, job.to_string()).await,
        _ => Ok(()),
    }
}

pub async fn cancel(api: Api, request: Request) -> Result<Response, Problem> {
    let job = request.job()?;
    note_change(&api, "job_cancel", job, &request.caller).await?;
    let reason = request.text("reason").unwrap_or(CANCEL_REASON).to_owned();
    let (_, reply) = api.client().submit(Command::Cancel { job, reason }, api.limits().write_deadline).await?;
    reply.map_err(|refusal| refused(&api, job, refusal))?;
    let body = read_job(&api, job, JobBody::of).await?.for_caller(&request.caller);
    respond::json(&body)
}

/// Idempotent: if the job is already active again, its current state is returned.
pub async fn retry(api: Api, request: Request) -> Result<Response, Problem> {
    let job = request.job()?;
    if let Some(payer) = Payer::of(&api, &request.caller) {
        read_job(&api, job, |_, job| payer.check_retry(job)).await??;
    }
    note_change(&api, "job_retry", job, &request.caller).await?;
    let (_, reply) = api.client().submit(Command::Retry { job }, api.limits().write_deadline).await?;
    reply.map_err(|refusal| refused(&api, job, refusal))?;
    let body = read_job(&api, job, JobBody::of).await?.for_caller(&request.caller);
    children::await_retried(&api, vec![job]).await;
    respond::json(&body)
}

/// Parses a body, on a blocking thread if it is large.
pub(super) async fn parsed<T: Send + 'static>(
    api: &Api,
    body: Bytes,
    parse: impl FnOnce(&[u8]) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    if body.len() <= PARSE_INLINE {
        return parse(&body);
    }
    api.run_blocking(move || parse(&body)).await?
}

fn command(id: JobId, checked: ValidSubmission, source: Source, clock_skew_ms: u64) -> Command {
    // Of the client's own deadline, so that a repeated submission has the same one.
    let fingerprint = checked.fingerprint();
    let ValidSubmission { mut spec, payload, .. } = checked;
    spec.postpone_deadline(clock_skew_ms);
    Command::Submit(Box::new(Submit { id, spec, payload, fingerprint, source }))
}

/// Logs the job's id. The log line's span has the request id, so this connects the two. Nothing is formatted unless the
/// line is logged.
fn log_submission(job: JobId) {
    tracing::debug!(target: telemetry::JOBS, %job, "submitted");
}

fn fresh_id() -> JobId {
    JobId(clock::uuid().into_bytes())
}

pub(super) fn created(reply: Reply) -> Result<bool, Problem> {
    match reply? {
        Applied::Submitted { created, .. } => Ok(created),
        other => {
            tracing::error!(?other, "a submission was answered like something else");
            Err(Problem::new(Code::Internal, "the submission was not answered"))
        }
    }
}

/// Blocking, because the job may be in the archive. The state is read once per job instead of through one view for all,
/// because `apply` must copy what it changes while a view exists.
fn item_body(client: &consensus::Handle, id: JobId, request: &Request) -> Result<ItemBody, Problem> {
    let is_minimal = prefers_minimal(request);
    let body = |state: &State| {
        let job = state.job(id)?;
        Some(match is_minimal {
            true => ItemBody { id: Some(id.to_string()), state: Some(job.state.as_str()), ..ItemBody::default() },
            false => ItemBody { job: Some(JobBody::of(state, job).for_caller(&request.caller)), ..ItemBody::default() },
        })
    };
    if let Some(body) = client.read(body) {
        return Ok(body);
    }
    client.load_archived_blocking(id)?.as_ref().and_then(body).ok_or_else(|| unknown(id))
}

/// Why a job can not be changed. An archived job has ended, even if the state in memory does not know it any more.
fn refused(api: &Api, id: JobId, refusal: Rejection) -> Problem {
    match (&refusal, api.client().archived_state(id)) {
        (Rejection::UnknownJob(_), Some(state)) => {
            let detail = format!("job {id} is already {}, and in the archive", state.as_str());
            Problem::new(Code::AlreadyFinished, detail)
        }
        _ => refusal.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"{"type":"sha256","payload":"aGk="}"#;

    fn up_to(items: usize) -> Bounds {
        Bounds { items, item_bytes: 1_000, submission_limits: 16.into() }
    }

    fn checked(texts: Result<Vec<&[u8]>, Problem>) -> Vec<Item> {
        texts.unwrap().into_iter().map(|text| up_to(10).item(text, &[])).collect()
    }

    #[test]
    fn batch_items_are_checked_separately_and_keep_their_order() {
        let array = format!(r#"[{GOOD},{{"type":"sha256"}},7,{GOOD}]"#);
        let lines = format!("\u{feff}\r\n{GOOD}\r\n{{\"type\":\"sha256\"}}\n\n7\n{GOOD}\n");
        for items in [from_array(array.as_bytes(), up_to(10)), from_lines(lines.as_bytes(), up_to(10))] {
            let codes: Vec<_> =
                checked(items).iter().map(|item| item.as_ref().err().map(|problem| problem.code)).collect();
            assert_eq!(codes, [None, Some(Code::MissingField), Some(Code::InvalidField), None]);
        }
    }

    #[test]
    fn an_invalid_line_does_not_affect_the_others() {
        let lines = format!("{GOOD}\n{{\n{GOOD}");
        let items = checked(from_lines(lines.as_bytes(), up_to(10)));
        assert_eq!(items.iter().filter(|item| item.is_ok()).count(), 2);
        assert_eq!(items[1].as_ref().unwrap_err().code, Code::InvalidJson);
        assert_eq!(from_array(b"[{", up_to(10)).unwrap_err().code, Code::InvalidJson);
        assert_eq!(from_array(b"{}", up_to(10)).unwrap_err().code, Code::InvalidField);
    }

    #[test]
    fn deadlines_follow_a_log_that_is_ahead_and_repeated_submissions_stay_the_same() {
        let submitted = |clock_skew_ms| {
            let text = r#"{"type":"sha256","payload":"aGk=","deadline":"2030-01-01T00:00:00Z"}"#;
            let checked = decode::json::<Submission>(text.as_bytes()).unwrap().check(16).unwrap();
            match command(JobId([1; 16]), checked, Source::Api, clock_skew_ms) {
                Command::Submit(submit) => (submit.spec.deadline.unwrap(), submit.fingerprint),
                other => panic!("no submission: {other:?}"),
            }
        };
        let (usual, postponed) = (submitted(0), submitted(3_600_000));
        assert_eq!(postponed.0, usual.0.after_ms(3_600_000));
        assert_eq!(postponed.1, usual.1);
    }

    #[test]
    fn batches_are_bounded() {
        let array = format!("[{}]", [GOOD; 3].join(","));
        assert!(from_array(array.as_bytes(), up_to(3)).is_ok());
        assert!(from_array(array.as_bytes(), up_to(2)).is_err());
        assert!(from_array(b"[]", up_to(2)).is_err());
        assert!(from_lines(b"\n\n", up_to(2)).is_err());
    }

    #[test]
    fn a_batch_item_may_be_no_larger_than_a_single_submission() {
        let large = format!(r#"{{"type":"sha256","payload":"","tags":[{}]}}"#, vec![r#""""#; 1_000].join(","));
        for items in [
            from_array(format!("[{GOOD},{large}]").as_bytes(), up_to(10)),
            from_lines(format!("{GOOD}\n{large}").as_bytes(), up_to(10)),
        ] {
            let items = checked(items);
            assert!(items[0].is_ok());
            assert_eq!(items[1].as_ref().unwrap_err().code, Code::BodyTooLarge);
        }
    }
}
