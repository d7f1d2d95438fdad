//! Handles the prefixes that serializers add to a record's value, and describes values that are not jobs.
//!
//! Serializers that use a Schema Registry write a 0 byte and the schema's id (4 bytes) before each value. Before a
//! protobuf message, they also write its position in the schema. No job begins with a 0 byte, neither in JSON nor in
//! protobuf.

use super::Rejected;
use super::decode::is_utf16;
use super::rejected::code;

/// Length of the prefix in bytes: a 0 and the schema's id.
const PREFIX: usize = 5;

/// How many bytes are examined to recognise a text.
const TEXT_BYTES: usize = 256;

/// Removes the prefix of a Schema Registry, and returns the schema's id.
pub(super) fn without_prefix(value: &[u8]) -> (Option<u32>, &[u8]) {
    match value.split_first_chunk::<PREFIX>() {
        Some(([0, a, b, c, d], rest)) if !is_utf16(value) => (Some(u32::from_be_bytes([*a, *b, *c, *d])), rest),
        _ => (None, value),
    }
}

/// Removes the position of a protobuf message in its schema: the number of indexes, followed by these, in zigzag
/// varints.
pub(super) fn without_indexes(value: &[u8]) -> &[u8] {
    let Some((count, mut rest)) = varint(value) else { return value };
    for _ in 0..count / 2 {
        let Some((_, behind)) = varint(rest) else { return value };
        rest = behind;
    }
    rest
}

fn varint(value: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0;
    for (index, byte) in value.iter().enumerate().take(9) {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Some((number, value.get(index + 1..)?));
        }
    }
    None
}

/// Adds to an error what the value seems to be. `schema` is the id from the prefix, which was already removed from
/// `value`.
pub(super) fn explain(rejected: Rejected, schema: Option<u32>, value: &[u8]) -> Rejected {
    let mut message = rejected.message.clone();
    if let Some(what) = describe(&rejected, value).filter(|what| !message.ends_with(what)) {
        message = format!("{message}; {what}");
    }
    if let Some(schema) = schema {
        message = format!("{message}; the record begins with the prefix of a Schema Registry, for schema {schema}");
    }
    Rejected { message, ..rejected }
}

fn describe(rejected: &Rejected, value: &[u8]) -> Option<&'static str> {
    if rejected.code == code::UNKNOWN_FIELD && rejected.field.as_deref() == Some("schema") {
        return Some("Kafka Connect added a schema to it: set value.converter.schemas.enable=false there");
    }
    match value {
        [0x1f, 0x8b, ..] => {
            Some("it is compressed with gzip: send it uncompressed, and set compression.type of the producer instead")
        }
        _ if is_utf16(value) => Some("it is UTF-16: send UTF-8"),
        _ => match value.trim_ascii_start().first()? {
            b'"' => Some("it is a JSON string: send the object itself, encoded only once"),
            b'[' => Some("it is a JSON array: send a record for each job"),
            b'{' => None,
            _ => is_text(value).then_some("it is plain text: send a JSON object, or protobuf"),
        },
    }
}

fn is_text(value: &[u8]) -> bool {
    let value = &value[..value.len().min(TEXT_BYTES)];
    value.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace())
}

#[cfg(test)]
mod tests {
    use ciro_base::wire::proto::kafka::v1 as proto;
    use ciro_domain::journal::kafka::Header;
    use prost::Message as _;

    use super::super::record::{Parts, from_record};
    use super::*;

    const JSON: &[u8] = br#"{"type":"sha256","payload":"aGk="}"#;

    fn read(value: &[u8], content_type: Option<&str>) -> Result<Vec<u8>, Rejected> {
        let header = |said: &str| Header { name: "content-type".into(), value: Some(said.as_bytes().to_vec()) };
        let headers: Vec<Header> = content_type.map(header).into_iter().collect();
        let parts = Parts { topic: "jobs", partition: 0, offset: 0, key: None, value: Some(value), headers: &headers };
        from_record(&parts, 100).map(|job| job.payload.unwrap_or_default())
    }

    fn with_prefix(rest: &[&[u8]]) -> Vec<u8> {
        [&[0, 0, 0, 0, 9][..], &rest.concat()].concat()
    }

    #[test]
    fn the_prefix_of_a_schema_registry_is_removed() {
        let job = proto::Job {
            r#type: "sha256".to_owned(),
            payload: Some(bytes::Bytes::from_static(b"hi")),
            ..Default::default()
        };
        let job = job.encode_to_vec();
        for (value, content_type) in [
            (with_prefix(&[JSON]), None),
            (with_prefix(&[JSON]), Some("application/json")),
            // The first message of a schema, in the short and the long form, and the second message within the fourth.
            (with_prefix(&[&[0], &job]), None),
            (with_prefix(&[&[2, 0], &job]), Some("application/protobuf")),
            (with_prefix(&[&[4, 6, 2], &job]), None),
        ] {
            assert_eq!(read(&value, content_type), Ok(b"hi".to_vec()), "{value:?}");
        }
        let avro = read(&with_prefix(&[b"\x0csha256\x04hi"]), None).unwrap_err();
        assert!(avro.message.ends_with("the prefix of a Schema Registry, for schema 9"), "{}", avro.message);
    }

    #[test]
    fn common_mistakes_are_named_in_the_error() {
        let utf16: Vec<u8> = JSON.iter().flat_map(|byte| [*byte, 0]).collect();
        let utf16_be: Vec<u8> = JSON.iter().flat_map(|byte| [0, *byte]).collect();
        let connect = br#"{"schema":{"type":"string"},"payload":{"type":"sha256","payload":"aGk="}}"#;
        for (value, words) in [
            (&b"\x1f\x8b\x08\x00\x00"[..], "gzip"),
            (&utf16, "UTF-16"),
            (&utf16_be, "UTF-16"),
            (br#""{\"type\":\"sha256\"}""#, "a JSON string"),
            (br#"[{"type":"sha256","payload":"aGk="}]"#, "a JSON array"),
            (b"sha256 of this, please", "plain text"),
            (connect, "schemas.enable=false"),
        ] {
            for content_type in [None, Some("application/json")] {
                let message = read(value, content_type).unwrap_err().message;
                assert!(message.contains(words), "{content_type:?}: {message}");
            }
        }
    }
}
