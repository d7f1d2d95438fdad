//! Encodes journal entries as Kafka records.
//!
//! Every item becomes exactly one record, in the order of the journal. A record's key is the job's or the worker's id,
//! so the events of one job or worker stay in order.

use bytes::Bytes;
use ciro_base::wire::proto::kafka::v1 as proto;
use ciro_domain::jobs::attempt::{Attempt, Vote};
use ciro_domain::jobs::job::{Award, JobError, Outcome, Source};
use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Job, JobId, JobState, Timestamp, Worker, WorkerId};
use ciro_kafka::{Message, Options, Topics};
use prost::Message as _;

use super::batch::{Awarded, Ended, Fact, Item, WorkerChange};
use super::dead_letters;
use super::form::{RecordForm, Refused};
use super::headers::{Event, why};

/// Encodes records for these topics, under this cluster's name.
#[derive(Clone, Debug)]
pub(super) struct RecordEncoder {
    pub topics: Topics,
    /// The name of the network, which is also that of the cluster.
    pub cluster: String,
}

impl RecordEncoder {
    pub fn new(options: &Options) -> Self {
        Self { topics: options.topics.clone(), cluster: options.cluster_name.clone() }
    }

    pub fn message(&self, item: &Item, form: &RecordForm) -> Message {
        if let RecordForm::DeadLetter(refused) = form {
            return self.dead_letter_stub(item, refused);
        }
        match &item.fact {
            Fact::Ended(ended) => self.result(item, ended, form),
            Fact::Awarded(awarded) => self.assigned(item, awarded),
            Fact::Worker { worker, change, known } => {
                let details = known.as_deref().map(of_worker).unwrap_or_default();
                let (kind, r#type) = named(*change);
                self.worker(item, *worker, None, kind, proto::WorkerEvent { r#type: r#type.into(), ..details })
            }
            Fact::Letter(dead) => dead_letters::dead_letter_record(dead, &self.topics, &self.cluster, form),
            Fact::Replay(dead) => dead_letters::replay_record(dead, &self.topics, &self.cluster, form),
        }
    }

    fn dead_letter_stub(&self, item: &Item, refused: &Refused) -> Message {
        let stub = self.message(item, &RecordForm::Stub(refused.clone()));
        dead_letters::for_dead_letter_topic(stub, &self.topics, refused)
    }

    fn result(&self, item: &Item, ended: &Ended, form: &RecordForm) -> Message {
        let details = ended.details.as_deref().filter(|_| !matches!(form, RecordForm::Stub(_)));
        let inline = ended.output.as_deref().filter(|_| *form == RecordForm::Full);
        let known = details.map_or_else(missing, |job| of_job(job, inline));
        let value = proto::JobResult {
            seq: item.seq,
            job_id: ended.job.to_string(),
            state: state(ended.state).into(),
            attempt: ended.attempt,
            finished_at_ms: item.at.0,
            cause: ended.cause.as_str().to_owned(),
            worker_id: ended.worker.map(|worker| worker.to_string()).unwrap_or_default(),
            ..known
        };
        let kind = format!("job.{}", ended.state.as_str());
        let about = (&*value.job_id, Some(ended.job));
        let mut message = self.event(item, &self.topics.results, &kind, about, value.encode_to_vec());
        if let RecordForm::Stub(refused) = form {
            message.headers.extend(why(refused));
        }
        message
    }

    fn assigned(&self, item: &Item, awarded: &Awarded) -> Message {
        let price = awarded.record.as_ref().map(|it| it.award.price.to_string());
        let event = proto::WorkerEvent {
            r#type: proto::WorkerEventType::Assigned.into(),
            job_id: awarded.job.to_string(),
            attempt: awarded.attempt,
            price: price.unwrap_or_default(),
            ..Default::default()
        };
        self.worker(item, awarded.worker, Some(awarded.job), "assigned", event)
    }

    fn worker(
        &self,
        item: &Item,
        worker: WorkerId,
        job: Option<JobId>,
        kind: &str,
        event: proto::WorkerEvent,
    ) -> Message {
        let value = proto::WorkerEvent { seq: item.seq, at_ms: item.at.0, worker_id: worker.to_string(), ..event };
        let kind = format!("worker.{kind}");
        self.event(item, &self.topics.workers, &kind, (&value.worker_id, job), value.encode_to_vec())
    }

    /// `subject` is the id of the job or worker, `job` the job whose trace the event belongs to.
    fn event(
        &self,
        item: &Item,
        topic: &str,
        kind: &str,
        (subject, job): (&str, Option<JobId>),
        value: Vec<u8>,
    ) -> Message {
        let event = Event { cluster: &self.cluster, seq: item.seq, kind, at: item.at, subject, job };
        Message {
            topic: topic.to_owned(),
            partition: None,
            key: Some(subject.as_bytes().to_vec()),
            value: Some(value),
            headers: event.headers(),
        }
    }
}

/// The details of a result of which only the journal entry is known.
fn missing() -> proto::JobResult {
    proto::JobResult { details_missing: true, ..Default::default() }
}

/// `inline`: the output, if the record is to contain it.
fn of_job(job: &Job, inline: Option<&[u8]>) -> proto::JobResult {
    let accepted = job.outcome.as_ref().filter(|_| job.state == JobState::Completed);
    let leading = job.leading_attempt();
    proto::JobResult {
        r#type: job.spec.kind.clone(),
        tags: job.spec.tags.clone(),
        source: source(job.source).to_owned(),
        client_address: job.spec.client_address.as_deref().unwrap_or_default().to_owned(),
        failures: job.failures,
        outcome: accepted.map(|outcome| of_outcome(job, outcome, inline)),
        error: job.error.as_deref().map(of_error),
        redundancy: u32::from(job.spec.redundancy),
        runs: job.attempts.iter().map(|it| of_attempt(job, it)).collect(),
        receipt: accepted.map(|outcome| of_receipt(outcome, leading)),
        submitted_at_ms: job.submitted_at.0,
        check_state: job.check_state().unwrap_or_default().to_owned(),
        owed: job.total_owed().unwrap_or_default().to_string(),
        ..Default::default()
    }
}

fn of_outcome(job: &Job, outcome: &Outcome, inline: Option<&[u8]>) -> proto::Outcome {
    proto::Outcome {
        worker_id: outcome.worker.to_string(),
        price: job.price().unwrap_or_default().to_string(),
        output_sha256: outcome.output_sha256.to_string(),
        output_size: outcome.output_size,
        output: inline.map(Bytes::copy_from_slice),
        kept: outcome.kept,
        exit_code: outcome.exit_code,
        duration_ms: outcome.duration_ms,
        output_omitted: inline.is_none() && !outcome.kept,
    }
}

fn of_attempt(job: &Job, attempt: &Attempt) -> proto::Run {
    let accepted = job.outcome.as_ref();
    let sole = accepted.filter(|outcome| outcome.attempt == attempt.number);
    let brought = attempt.output().or(sole);
    let agrees = |outcome: &Outcome| accepted.is_some_and(|accepted| accepted.output_sha256 == outcome.output_sha256);
    let (vote, error) = match (brought, attempt.vote()) {
        (Some(outcome), _) if agrees(outcome) => (proto::Vote::Agreed, None),
        (Some(_), _) => (proto::Vote::Disagreed, None),
        (None, Some(Vote::Failure(error))) => (proto::Vote::Failed, Some(of_error(error))),
        (None, _) => (proto::Vote::None, None),
    };
    proto::Run {
        attempt: attempt.number,
        worker_id: attempt.award.worker.to_string(),
        price: attempt.award.price.to_string(),
        assigned_at_ms: attempt.award.assigned_at.0,
        started_at_ms: or_never(attempt.award.started_at),
        vote: vote.into(),
        output_sha256: brought.map(|outcome| outcome.output_sha256.to_string()).unwrap_or_default(),
        signature: brought.map(|outcome| Bytes::copy_from_slice(&outcome.signature)).unwrap_or_default(),
        error,
    }
}

fn of_error(error: &JobError) -> proto::Error {
    proto::Error { code: error.code.clone(), detail: error.detail.clone() }
}

fn of_receipt(outcome: &Outcome, attempt: Option<&Attempt>) -> proto::Receipt {
    proto::Receipt {
        attempt: outcome.attempt,
        worker_id: outcome.worker.to_string(),
        worker_public_key: Bytes::copy_from_slice(&outcome.worker.0),
        signature: Bytes::copy_from_slice(&outcome.signature),
        output_sha256: outcome.output_sha256.to_string(),
        award: attempt.map(|it| of_award(&it.award)),
    }
}

fn of_award(award: &Award) -> proto::Award {
    let evidence = award.evidence.as_ref().and_then(|sealed| sealed.open(award.worker, award.price));
    proto::Award {
        price: award.price.to_string(),
        assigned_at_ms: award.assigned_at.0,
        started_at_ms: or_never(award.started_at),
        lease_until_ms: award.lease_until.0,
        bids: evidence.map_or(0, |evidence| evidence.bids),
    }
}

/// The worker's properties at the time the record is encoded.
fn of_worker(worker: &Worker) -> proto::WorkerEvent {
    proto::WorkerEvent {
        reputation: worker.reputation,
        banned_until_ms: or_never(worker.banned_until),
        version: worker.version.clone(),
        region: worker.location.region.clone(),
        job_types: worker.capabilities.job_types.clone(),
        ..Default::default()
    }
}

fn named(change: WorkerChange) -> (&'static str, proto::WorkerEventType) {
    match change {
        WorkerChange::Registered => ("registered", proto::WorkerEventType::Registered),
        WorkerChange::State(WorkerState::Online | WorkerState::Busy) => ("online", proto::WorkerEventType::Online),
        WorkerChange::State(WorkerState::Unhealthy) => ("unhealthy", proto::WorkerEventType::Unhealthy),
        WorkerChange::State(WorkerState::Offline) => ("offline", proto::WorkerEventType::Offline),
        WorkerChange::State(WorkerState::Draining) => ("draining", proto::WorkerEventType::Draining),
        WorkerChange::State(WorkerState::Banned) => ("banned", proto::WorkerEventType::Banned),
        WorkerChange::Departed => ("departed", proto::WorkerEventType::Departed),
    }
}

fn or_never(at: Option<Timestamp>) -> u64 {
    at.map_or(0, |at| at.0)
}

fn state(state: JobState) -> proto::JobState {
    match state {
        JobState::Completed => proto::JobState::Completed,
        JobState::Failed => proto::JobState::Failed,
        JobState::Cancelled => proto::JobState::Cancelled,
        JobState::Pending | JobState::Assigned | JobState::Running => proto::JobState::Unspecified,
    }
}

fn source(source: Source) -> &'static str {
    match source {
        Source::Api | Source::Client(_) => "api",
        Source::Kafka => "kafka",
        Source::Chain => "chain",
    }
}
