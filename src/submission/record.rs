//! Submissions in Kafka records: the id and the content of the job.
//!
//! The headers of a record name its format. Without them the value decides: JSON begins with `{`, possibly after white
//! space, and no valid job in protobuf does. The content is validated by the common rules for submissions in both
//! formats.
//!
//! Invariants
//!
//! * No input causes a panic, and the allocated memory is at most a small multiple of the input's size.
//! * The same record always results in the same job, wherever and however often it is read.
//!
//! Deliberately absent: a check whether the deadline has passed, like for all submissions.

use ciro_base::wire::proto::kafka::v1 as proto;
use ciro_domain::JobId;
use ciro_domain::journal::kafka::Header;
use prost::Message as _;

use super::rejected::code;
use super::{Rejected, Submission, SubmissionLimits, ValidSubmission, decode, parents, protobuf, serialized};

/// The supported version of the schema and its package.
const VERSION: &str = "1";

/// Maximum size of a record without its payload, in bytes.
const BESIDE_PAYLOAD: usize = 64 << 10;

/// Maximum length of an idempotency key in bytes, as in the REST API.
const KEY_MAX: usize = 255;

/// The parts of a record. A missing key or value is not the same as an empty one.
#[derive(Clone, Copy, Debug)]
pub struct Parts<'a> {
    pub topic: &'a str,
    pub partition: u32,
    pub offset: u64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [Header],
}

enum Form {
    Protobuf,
    Json,
}

/// Parses and validates the job in a record.
///
/// # Errors
///
/// Why the record can not become a job, for its dead letter.
pub fn from_record(parts: &Parts, limits: impl Into<SubmissionLimits>) -> Result<ValidSubmission, Rejected> {
    let limits = limits.into();
    let value = parts.value.unwrap_or_default();
    if value.is_empty() {
        let what = if parts.value.is_some() { "the record's value is empty" } else { "the record has no value" };
        return Err(Rejected::new(code::EMPTY, what));
    }
    check_version(parts)?;
    let (schema, value) = serialized::without_prefix(value);
    let form = form(parts, value)?;
    let most = match form {
        Form::Protobuf => limits.inline_bytes,
        Form::Json => limits.inline_bytes.div_ceil(3).saturating_mul(4),
    };
    let most = most.saturating_add(BESIDE_PAYLOAD);
    if value.len() > most {
        let message = format!("the record's value has {} bytes, the limit is {most}", value.len());
        return Err(Rejected::new(code::TOO_LARGE, message));
    }
    let explained = |rejected| serialized::explain(rejected, schema, value);
    match form {
        Form::Protobuf => {
            let message = if schema.is_some() { serialized::without_indexes(value) } else { value };
            Ok(protobuf::check(from_protobuf(message).map_err(explained)?, limits)?)
        }
        Form::Json => {
            let read = Submission::from_json(value).map_err(|error| explained(error.into()));
            Ok(read?.with_parent_ids(parents::id_of_record).check(limits)?.without_secrets()?)
        }
    }
}

/// The id of the record's job, which is the same for every repetition of the record.
///
/// # Errors
///
/// The idempotency key is invalid.
pub fn job_id(parts: &Parts) -> Result<JobId, Rejected> {
    let named = named_id(parts)?;
    Ok(named.unwrap_or_else(|| JobId::from_key("kafka", &position_key(parts.topic, parts.partition, parts.offset))))
}

/// Whether the record itself identifies its job, even if incorrectly. Other records are identified only by their
/// position in the topic.
pub fn is_named(parts: &Parts) -> bool {
    !matches!(named_id(parts), Ok(None))
}

fn named_id(parts: &Parts) -> Result<Option<JobId>, Rejected> {
    if let Some(key) = idempotency_key(parts)? {
        return Ok(Some(JobId::from_key("kafka", key)));
    }
    let event = [text(parts, "ce_source"), text(parts, "ce_id")];
    if let [Some(source), Some(id)] = event {
        return Ok(Some(JobId::from_key("kafka", &format!("{source}\n{id}"))));
    }
    let key = parts.key.filter(|key| !key.is_empty());
    Ok(key.map(|key| match std::str::from_utf8(key) {
        Ok(key) => JobId::from_key("kafka", key),
        Err(_) => JobId::from_key("kafka bytes", &hex::encode(key)),
    }))
}

/// The record's key, if nothing else in the record identifies its job.
pub fn naming_key<'a>(parts: &Parts<'a>) -> Option<&'a [u8]> {
    let without_key = Parts { key: None, ..*parts };
    parts.key.filter(|key| !key.is_empty() && !is_named(&without_key))
}

/// A record's position as an idempotency key, for records that do not identify their job and whose Kafka cluster is
/// unknown.
pub fn position_key(topic: &str, partition: u32, offset: u64) -> String {
    format!("{topic}/{partition}/{offset}")
}

fn idempotency_key<'a>(parts: &Parts<'a>) -> Result<Option<&'a str>, Rejected> {
    let refuse = |what: String| Err(Rejected::new(code::INVALID_HEADER, format!("header idempotency-key {what}")));
    let mut found = None;
    for header in parts.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("idempotency-key")) {
        let value = header.value.as_deref().unwrap_or_default();
        if found.is_some_and(|found: &[u8]| found != value) {
            return refuse("is given twice, with different values".to_owned());
        }
        found = Some(value);
    }
    let Some(value) = found else { return Ok(None) };
    if value.is_empty() || value.len() > KEY_MAX {
        return refuse(format!("must have from 1 to {KEY_MAX} characters, not {}", value.len()));
    }
    match std::str::from_utf8(value) {
        Ok(key) if key.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(Some(key)),
        _ => refuse("must be visible ASCII characters".to_owned()),
    }
}

/// The last header with this name, if it is a non-empty text.
fn text<'a>(parts: &Parts<'a>, name: &str) -> Option<&'a str> {
    let value = bytes(parts, name)?;
    std::str::from_utf8(value).ok().map(str::trim).filter(|text| !text.is_empty())
}

fn bytes<'a>(parts: &Parts<'a>, name: &str) -> Option<&'a [u8]> {
    let header = parts.headers.iter().rev().find(|header| header.name.eq_ignore_ascii_case(name))?;
    header.value.as_deref().filter(|value| !value.is_empty())
}

fn form(parts: &Parts, value: &[u8]) -> Result<Form, Rejected> {
    let Some(said) = bytes(parts, "content-type") else {
        let object = decode::unmarked(value).trim_ascii_start().starts_with(b"{");
        return Ok(if object { Form::Json } else { Form::Protobuf });
    };
    let said = String::from_utf8_lossy(said);
    match said.split(';').next().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "application/json" => Ok(Form::Json),
        "application/protobuf" | "application/x-protobuf" => Ok(Form::Protobuf),
        other => {
            let other: String = other.chars().take(80).collect();
            let message = format!("content-type must be application/protobuf or application/json, not {other:?}");
            Err(Rejected::new(code::UNKNOWN_CONTENT_TYPE, message))
        }
    }
}

/// Refuses records that name another version of the schema. Records without a version are taken to have the supported
/// one.
fn check_version(parts: &Parts) -> Result<(), Rejected> {
    let said = [
        text(parts, "ciro-version").map(major),
        text(parts, "ce_dataschema").and_then(version_in),
        text(parts, "content-type").and_then(version_of_type),
    ];
    match said.into_iter().flatten().find(|version| *version != VERSION) {
        None => Ok(()),
        Some(version) => {
            let version: String = version.chars().take(40).collect();
            let message = format!("version {version:?} of the schema is not supported, only {VERSION}");
            Err(Rejected::new(code::UNKNOWN_VERSION, message))
        }
    }
}

/// Converts `v2.1` to `2`.
fn major(version: &str) -> &str {
    let version = version.strip_prefix(['v', 'V']).unwrap_or(version);
    version.split('.').next().unwrap_or(version).trim()
}

/// The version in the name of a schema, such as `…/ciro.kafka.v2.Job`, if it contains one.
fn version_in(schema: &str) -> Option<&str> {
    let parts = schema.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut versions = parts.filter_map(|part| part.strip_prefix('v'));
    versions.rfind(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()))
}

fn version_of_type(content_type: &str) -> Option<&str> {
    let parameters = content_type.split(';').skip(1).filter_map(|parameter| parameter.split_once('='));
    let mut versions = parameters.filter_map(|(name, value)| {
        let value = value.trim().trim_matches('"');
        match name.trim().to_ascii_lowercase().as_str() {
            "version" => Some(major(value)),
            "proto" | "messagetype" | "schema" => version_in(value),
            _ => None,
        }
    });
    versions.next()
}

fn from_protobuf(value: &[u8]) -> Result<proto::Job, Rejected> {
    // The parser's own message describes the encoding, but users need the name of the expected message.
    proto::Job::decode(value).map_err(|_| Rejected::new(code::UNDECODABLE, "the record is not a ciro.kafka.v1.Job"))
}

#[cfg(test)]
mod tests;
