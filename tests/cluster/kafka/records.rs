//! Records on the job topic: jobs in every accepted form, and invalid records.
//!
//! The protobuf message is declared again here, so the tests also check that field numbers stay as clients have
//! compiled them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ciro_domain::journal::kafka::Header;
use ciro_kafka::Message;
use prost::Message as _;
use serde_json::json;

use crate::kafka::fixture::{Fixture, with_headers};

#[derive(Clone, PartialEq, prost::Message)]
struct Job {
    #[prost(string, tag = "1")]
    r#type: String,
    #[prost(bytes = "vec", optional, tag = "2")]
    payload: Option<Vec<u8>>,
    #[prost(string, repeated, tag = "14")]
    tags: Vec<String>,
}

/// The number of ways to name and encode a job.
const FORMS: usize = 4;

/// A job of type `noop`, tagged with its name. `number` selects the form.
pub fn job(fixture: &Fixture, name: &str, number: usize) -> Message {
    match number % FORMS {
        0 => with_headers(plain(fixture, name, protobuf(name)), &[("content-type", "application/protobuf")]),
        1 => plain(fixture, name, protobuf(name)),
        2 => with_headers(plain(fixture, "", json_of(name)), &[("idempotency-key", name)]),
        _ => {
            let headers = [("content-type", "application/json"), ("ce_source", "stories"), ("ce_id", name)];
            with_headers(plain(fixture, "", json_of(name)), &headers)
        }
    }
}

/// An invalid record. `number` selects what is wrong with it.
pub fn poison(fixture: &Fixture, name: &str, number: usize) -> Message {
    let json = [("content-type", "application/json")];
    match number % 5 {
        0 => {
            let whole = protobuf(name);
            let cut = whole[..whole.len() - 3].to_vec();
            with_headers(plain(fixture, name, cut), &[("content-type", "application/protobuf")])
        }
        1 => with_headers(plain(fixture, name, json!({"type": 7}).to_string().into_bytes()), &json),
        2 => {
            with_headers(plain(fixture, name, protobuf(name)), &[("content-type", "application/protobuf; version=99")])
        }
        3 => {
            let large = Job { r#type: "noop".to_owned(), payload: Some(vec![7; 300_000]), tags: vec![] };
            plain(fixture, name, large.encode_to_vec())
        }
        _ => plain(fixture, name, vec![]),
    }
}

/// A record without a value, as compacted topics have them. Intake passes over it.
pub fn tombstone(fixture: &Fixture, name: &str) -> Message {
    Message { value: None, ..plain(fixture, name, vec![]) }
}

/// A record with this key, or without one if it is empty.
pub fn plain(fixture: &Fixture, key: &str, value: Vec<u8>) -> Message {
    Message {
        topic: fixture.topics.jobs.clone(),
        partition: None,
        key: (!key.is_empty()).then(|| key.as_bytes().to_vec()),
        value: Some(value),
        headers: Vec::<Header>::new(),
    }
}

fn protobuf(name: &str) -> Vec<u8> {
    Job { r#type: "noop".to_owned(), payload: Some(name.as_bytes().to_vec()), tags: vec![name.to_owned()] }
        .encode_to_vec()
}

fn json_of(name: &str) -> Vec<u8> {
    json!({"type": "noop", "payload": STANDARD.encode(name), "tags": [name]}).to_string().into_bytes()
}
