//! Turns a record into a job or a dead letter.

use ciro_base::telemetry::traces;
use ciro_domain::command::Rejection;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::journal::kafka::{DeadLetter, Header, IntakeItem, LETTER_BYTES, Partition};
use ciro_domain::{JobId, JobSpec, Timestamp};
use ciro_kafka::{HEADERS_MAX, Record};
use ciro_submission::record::{Parts, from_record, is_named, job_id, naming_key};
use ciro_submission::settlement::enough;
use ciro_submission::{FieldError, Rejected, SubmissionLimits, ValidSubmission, check_level, code, json_format};

/// The maximum size of one encoded item, so that it fits into the largest command.
const ITEM_BYTES: usize = (2 << 20) - (64 << 10);

/// The maximum size of an encoded job without its texts and payload.
const JOB_BYTES: usize = 512;

/// The maximum size of an encoded dead letter beyond [`DeadLetter::size`], and of each of its headers.
const LETTER_OVERHEAD: usize = 400;
const HEADER_OVERHEAD: usize = 12;

/// The maximum length of a dead letter's error message, in characters.
const MESSAGE_MAX: usize = 4 << 10;

/// How many bytes of a record's key an error message shows.
const KEY_SHOWN: usize = 100;

/// The highest counted number of attempts.
const ATTEMPTS_MAX: u32 = 1_000_000;

/// What records are checked against.
pub(super) struct Rules<'a> {
    pub submission_limits: SubmissionLimits,
    /// The time in the log.
    pub now: Timestamp,
    /// How far the log's clock is ahead of the real time, in milliseconds.
    pub clock_skew_ms: u64,
    /// The smallest payment that the contract accepts for a job, if known.
    pub min_payment: Option<u128>,
    /// The cluster's feature level.
    pub level: u32,
    /// Whether a job from Kafka may spend the money that it would spend.
    pub may_pay: &'a dyn Fn(&JobSpec) -> Result<(), FieldError>,
    /// Whether a job is already known: a repeated submission may be past its deadline.
    pub known: &'a dyn Fn(JobId) -> bool,
}

/// A record and its parsed form.
#[derive(Debug)]
pub(super) struct ParsedRecord {
    pub record: Record,
    /// `None` after it was moved into a command. It is parsed again if that command was not accepted.
    item: Option<IntakeItem>,
    /// The error code if the record is a dead letter; `None` if it is a job.
    dead_letter_code: Option<&'static str>,
    /// The maximum encoded size of the item.
    encoded: usize,
}

impl ParsedRecord {
    /// Parses a record. Whether its deadline has passed is checked in [`Self::take_item`].
    pub fn of(record: Record, submission_limits: SubmissionLimits, now: Timestamp) -> Self {
        let (item, dead_letter_code) = parse(&record, submission_limits, now);
        let encoded = encoded(&item);
        Self { record, item: Some(item), dead_letter_code, encoded }
    }

    /// Its size in memory.
    pub fn bytes(&self) -> usize {
        self.record.size() + self.encoded
    }

    pub fn encoded(&self) -> usize {
        self.encoded
    }

    pub fn dead_letter_code(&self) -> Option<&'static str> {
        self.dead_letter_code
    }

    /// Makes it a dead letter.
    pub fn become_dead_letter(&mut self, code: &'static str, message: &str, now: Timestamp) {
        let letter = IntakeItem::Letter(Box::new(dead_letter(&self.record, code, message, now)));
        self.encoded = encoded(&letter);
        (self.item, self.dead_letter_code) = (Some(letter), Some(code));
    }

    /// Makes it a dead letter because the log refused the job.
    pub fn refuse(&mut self, refusal: &Rejection, now: Timestamp) {
        let key = naming_key(&parts(&self.record)).filter(|_| matches!(refusal, Rejection::Conflict { .. }));
        let message = match key {
            None => refusal.to_string(),
            Some(key) => format!(
                "{refusal}: both records have the key {:?}, which is used as idempotency key. If several jobs share a \
                 key, give each record its own header idempotency-key",
                String::from_utf8_lossy(&key[..key.len().min(KEY_SHOWN)])
            ),
        };
        self.become_dead_letter(refusal.code(), &message, now);
    }

    /// Moves the item out for a command.
    pub fn take_item(&mut self, rules: &Rules) -> IntakeItem {
        if self.item.is_none() {
            let (item, dead_letter_code) = parse(&self.record, rules.submission_limits, rules.now);
            self.encoded = encoded(&item);
            (self.item, self.dead_letter_code) = (Some(item), dead_letter_code);
        }
        if let Some(IntakeItem::Job(submit)) = &mut self.item
            && let Err(Rejected { code, message, .. }) =
                check_level(&mut submit.spec, rules.level).map_err(Rejected::from)
        {
            self.become_dead_letter(code, &message, rules.now);
        }
        if let Some(IntakeItem::Job(submit)) = &self.item
            && let Err(Rejected { code, message, .. }) = still_valid(submit, rules)
            && !(rules.known)(submit.id)
        {
            self.become_dead_letter(code, &message, rules.now);
        }
        let none = || parse(&self.record, rules.submission_limits, rules.now).0;
        let mut item = self.item.take().unwrap_or_else(none);
        if let IntakeItem::Job(submit) = &mut item {
            submit.spec.postpone_deadline(rules.clock_skew_ms);
            let traceparent = self.record.headers.iter().find(|header| &*header.name == "traceparent");
            if let Some(parent) = traceparent.and_then(|header| header.value.as_ref()) {
                traces::submitted(parent, [submit.id], rules.now);
            }
        }
        item
    }
}

/// Gives a record without an idempotency key one that is derived from its place: Kafka cluster, partition and offset.
/// The key is stored as a header, so the record's dead letter and any replay of that keep it. The cluster is included
/// because another one has the same offsets.
pub(super) fn with_idempotency_key(mut record: Record, cluster: &str) -> Record {
    if !record.has_too_many_headers() && !is_named(&parts(&record)) {
        let Partition { topic, number } = &record.partition;
        let place = format!("{cluster}/{topic}/{number}/{}", record.offset);
        // A digest, because a topic's name may be longer than a key.
        let key = JobId::from_key("kafka place", &place).to_string();
        record.headers.push(Header { name: "idempotency-key".into(), value: Some(key.into_bytes()) });
    }
    record
}

/// Parses a record into a job or a dead letter; for a dead letter, also returns the error code.
fn parse(record: &Record, submission_limits: SubmissionLimits, now: Timestamp) -> (IntakeItem, Option<&'static str>) {
    let too_large = || Rejected::new(code::TOO_LARGE, format!("the job needs more than {ITEM_BYTES} bytes in the log"));
    let submit = submit(record, submission_limits).map(|submit| IntakeItem::Job(Box::new(submit)));
    match submit.and_then(|job| if encoded(&job) <= ITEM_BYTES { Ok(job) } else { Err(too_large()) }) {
        Ok(job) => (job, None),
        Err(Rejected { code, message, .. }) => {
            (IntakeItem::Letter(Box::new(dead_letter(record, code, &message, now))), Some(code))
        }
    }
}

fn submit(record: &Record, submission_limits: SubmissionLimits) -> Result<Submit, Rejected> {
    if record.has_too_many_headers() {
        let message = format!("the record has {} headers, the limit is {HEADERS_MAX}", record.unreadable_headers);
        return Err(Rejected::new(code::TOO_LARGE, message));
    }
    let parts = parts(record);
    let id = job_id(&parts)?;
    let checked = from_record(&parts, submission_limits)?;
    let fingerprint = checked.fingerprint();
    let ValidSubmission { spec, payload, .. } = checked;
    Ok(Submit { id, spec, payload, fingerprint, source: Source::Kafka })
}

fn parts(record: &Record) -> Parts<'_> {
    Parts {
        topic: &record.partition.topic,
        partition: record.partition.number,
        offset: record.offset,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        headers: &record.headers,
    }
}

/// Checks the conditions for a new job that change with time.
fn still_valid(submit: &Submit, rules: &Rules) -> Result<(), Rejected> {
    let is_past = |deadline: &Timestamp| deadline.after_ms(rules.clock_skew_ms) <= rules.now;
    if let Some(deadline) = submit.spec.deadline.filter(is_past) {
        let message = format!("deadline must be in the future: {} is past", json_format::time(deadline));
        return Err(Rejected::new(code::EXPIRED, message));
    }
    enough(&submit.spec, rules.min_payment)?;
    (rules.may_pay)(&submit.spec).map_err(Rejected::from)
}

/// The dead letter of a record: its bytes, as far as they fit, and the error.
fn dead_letter(record: &Record, code: &str, message: &str, now: Timestamp) -> DeadLetter {
    let attempts: u32 = header(&record.headers, "dlq.attempts").and_then(|said| said.parse().ok()).unwrap_or(0);
    let first_failed_at = header(&record.headers, "dlq.first_failed_at").and_then(json_format::parse_time);
    let whole = DeadLetter {
        partition: record.partition.clone(),
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.clone(),
        value: None,
        headers: record.headers.clone(),
        left_out: 0,
        code: code.into(),
        message: cut(message).into(),
        attempts: attempts.min(ATTEMPTS_MAX).saturating_add(1),
        // The record's sender controls this header, so its value may be anything.
        first_failed_at: first_failed_at.filter(|at| attempts > 0 && *at <= now),
    };
    let value = record.value.as_ref().map_or(0, Vec::len);
    let size = record.size();
    // A record that lost headers might be another job, so the value is left out, which prevents a replay.
    if size <= LETTER_BYTES && !record.has_too_many_headers() {
        return DeadLetter { value: record.value.clone(), ..whole };
    }
    if size - value <= LETTER_BYTES {
        return DeadLetter { left_out: value as u64, ..whole };
    }
    // Not even key and headers fit. All of it counts as left out, so that the dead letter is not mistaken for complete.
    DeadLetter { key: None, headers: Vec::new(), left_out: size as u64, ..whole }
}

fn header<'a>(headers: &'a [Header], name: &str) -> Option<&'a str> {
    let header = headers.iter().rev().find(|header| &*header.name == name)?;
    std::str::from_utf8(header.value.as_deref()?).ok().map(str::trim)
}

fn cut(message: &str) -> &str {
    match message.char_indices().nth(MESSAGE_MAX) {
        Some((end, _)) => &message[..end],
        None => message,
    }
}

/// The maximum encoded size of an item in a command.
fn encoded(item: &IntakeItem) -> usize {
    match item {
        IntakeItem::Job(submit) => JOB_BYTES + submit.payload.as_ref().map_or(0, Vec::len) + text_bytes(&submit.spec),
        IntakeItem::Letter(letter) => {
            let topic = letter.partition.topic.len();
            LETTER_OVERHEAD + letter.size() + topic + letter.headers.len() * HEADER_OVERHEAD
        }
    }
}

fn text_bytes(spec: &JobSpec) -> usize {
    let lists = [&spec.tags, &spec.requirements.required_frameworks, &spec.requirements.preferred_regions];
    let listed: usize = lists.into_iter().flatten().map(|text| text.len() + 5).sum();
    let one = |text: &Option<Box<str>>| text.as_ref().map_or(0, |text| text.len());
    spec.kind.len() + one(&spec.input.uri) + one(&spec.client_address) + one(&spec.callback_url) + listed
}

#[cfg(test)]
pub(super) mod tests;
