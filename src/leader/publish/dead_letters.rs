//! The records for dead letters, and for their replays.
//!
//! A dead letter goes to the dead-letter topic unchanged, byte for byte, with headers that name its origin and its
//! error. A replay writes it back to the job topic with its own key, value and headers, so that it keeps its identity.
//! A record whose only identity was its place (topic, partition and offset) got that place as `idempotency-key` when it
//! was read; a dead letter of an earlier version gets it here. So a replay that is sent twice is one job.
//!
//! Both use the topics of the current configuration, even if the dead letter came from another one: a topic that no
//! longer exists must not block results.
//!
//! Headers with the names used here, which a record has if it was copied from a dead-letter topic, are replaced and not
//! repeated.

use ciro_domain::Timestamp;
use ciro_domain::journal::kafka::{DeadLetter, Header, QueuedDeadLetter};
use ciro_kafka::{Message, Topics};
use ciro_submission::json_format::time;
use ciro_submission::record::{Parts, is_named, position_key};

use super::form::{RecordForm, Refused};
use super::headers::{cut, text, why};

/// The only partition of a dead-letter topic.
const PARTITION: u32 = 0;

const ATTEMPTS: &str = "dlq.attempts";
const FIRST_FAILED_AT: &str = "dlq.first_failed_at";
const LEFT_OUT: &str = "dlq.value.left_out";
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// The record of a dead letter for the dead-letter topic.
pub(super) fn dead_letter_record(
    dead: &QueuedDeadLetter,
    topics: &Topics,
    cluster: &str,
    form: &RecordForm,
) -> Message {
    let letter = &*dead.letter;
    let mut ours = describing_headers(dead, cluster);
    let (key, value, theirs) = match form {
        RecordForm::Full => (letter.key.clone(), letter.value.clone(), letter.headers.as_slice()),
        RecordForm::WithoutOutput => (letter.key.clone(), None, letter.headers.as_slice()),
        RecordForm::Stub(refused) | RecordForm::DeadLetter(refused) => {
            ours.extend(why(refused));
            (None, None, [].as_slice())
        }
        RecordForm::Skipped => (None, None, [].as_slice()),
    };
    let left_out = if value.is_some() { 0 } else { letter.value.as_ref().map_or(0, Vec::len) as u64 };
    if left_out.max(letter.left_out) > 0 {
        ours.push(text(LEFT_OUT, &left_out.max(letter.left_out).to_string()));
    }
    Message {
        topic: topics.dead_letters(),
        partition: Some(PARTITION),
        key,
        value,
        headers: without(theirs, &ours).cloned().chain(ours.iter().cloned()).collect(),
    }
}

/// The record that puts a dead letter back into the job topic. If the broker refuses it even without the added headers,
/// a stub that says so goes to the dead-letter topic.
pub(super) fn replay_record(dead: &QueuedDeadLetter, topics: &Topics, cluster: &str, form: &RecordForm) -> Message {
    let letter = &*dead.letter;
    let ours = match form {
        RecordForm::Stub(_) | RecordForm::DeadLetter(_) | RecordForm::Skipped => {
            return dead_letter_record(dead, topics, cluster, form);
        }
        RecordForm::Full => replay_headers(letter, dead.failed_at),
        RecordForm::WithoutOutput => idempotency_header(letter).into_iter().collect(),
    };
    Message {
        topic: topics.jobs.clone(),
        partition: None,
        key: letter.key.clone(),
        value: letter.value.clone(),
        headers: without(&letter.headers, &ours).cloned().chain(ours.iter().cloned()).collect(),
    }
}

/// The stub of a record, for the dead-letter topic, because the record's own topic refuses even the stub.
pub(super) fn for_dead_letter_topic(stub: Message, topics: &Topics, refused: &Refused) -> Message {
    let ours: Vec<Header> = [text("dlq.original.topic", &stub.topic), text("dlq.error.code", refused.code)]
        .into_iter()
        .chain(why(refused))
        .collect();
    Message {
        topic: topics.dead_letters(),
        partition: Some(PARTITION),
        headers: without(&stub.headers, &ours).cloned().chain(ours.iter().cloned()).collect(),
        ..stub
    }
}

/// The headers that describe a dead letter.
fn describing_headers(dead: &QueuedDeadLetter, cluster: &str) -> Vec<Header> {
    let letter = &*dead.letter;
    let (topic, number) = (&*letter.partition.topic, letter.partition.number.to_string());
    let (offset, message) = (letter.offset.to_string(), cut(&letter.message));
    let mut headers = vec![
        text("dlq.cluster", cluster),
        text("dlq.id", &dead.id.to_string()),
        text("dlq.original.topic", topic),
        text("dlq.original.partition", &number),
        text("dlq.original.offset", &offset),
    ];
    headers.extend(letter.timestamp_ms.map(|ms| text("dlq.original.timestamp", &ms.to_string())));
    headers.extend([
        text("dlq.error.code", &letter.code),
        text("dlq.error.message", &message),
        text(ATTEMPTS, &letter.attempts.to_string()),
        text(FIRST_FAILED_AT, &time(dead.failed_at)),
        text("__connect.errors.topic", topic),
        text("__connect.errors.partition", &number),
        text("__connect.errors.offset", &offset),
        text("__connect.errors.exception.message", &message),
    ]);
    headers
}

/// The headers that a replay adds.
fn replay_headers(letter: &DeadLetter, first_failed_at: Timestamp) -> Vec<Header> {
    let mut headers = vec![text(ATTEMPTS, &letter.attempts.to_string()), text(FIRST_FAILED_AT, &time(first_failed_at))];
    headers.extend(idempotency_header(letter));
    headers
}

/// The `idempotency-key` for a record whose only identity is its place.
fn idempotency_header(letter: &DeadLetter) -> Option<Header> {
    let (topic, number) = (&*letter.partition.topic, letter.partition.number);
    let parts = Parts {
        topic,
        partition: number,
        offset: letter.offset,
        key: letter.key.as_deref(),
        value: letter.value.as_deref(),
        headers: &letter.headers,
    };
    (!is_named(&parts)).then(|| text(IDEMPOTENCY_KEY, &position_key(topic, number, letter.offset)))
}

/// The `headers` whose names are not among `others`.
fn without<'a>(headers: &'a [Header], others: &'a [Header]) -> impl Iterator<Item = &'a Header> {
    headers.iter().filter(|header| others.iter().all(|other| !other.name.eq_ignore_ascii_case(&header.name)))
}
