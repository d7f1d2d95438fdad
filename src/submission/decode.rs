//! Parses JSON bodies into typed values, with errors that users can act on.
//!
//! An error says either that the bytes are not JSON, or that the structure is wrong, with the path of the field. Ranges
//! of values are checked later by each type's validation. The parser's own messages are never shown, nor the
//! values that it has found.

use std::marker::PhantomData;

use ciro_base::text_input::misplaced_character;
use serde::de::{self, DeserializeOwned, Deserializer, IgnoredAny, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::error::Category;
use serde_json::value::RawValue;

/// The end of the message about a repeated field.
pub const TWICE: &str = "is given twice";

/// Why a text is not the expected document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub fault: ErrorKind,
    /// Path of the field, if the error is about one.
    pub field: Option<String>,
    /// A message for people.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The bytes are not JSON.
    Syntax,
    Unknown,
    Missing,
    Invalid,
}

impl Error {
    fn of(fault: ErrorKind, field: impl Into<String>, detail: String) -> Self {
        Self { fault, field: Some(field.into()), detail }
    }
}

/// An integer in JSON. Like in JSON Schema, `3.0` is one too. Ranges are checked later, with the field's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Int(pub i128);

impl<'de> Deserialize<'de> for Int {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(IntVisitor)
    }
}

struct IntVisitor;

impl Visitor<'_> for IntVisitor {
    type Value = Int;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("an integer")
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Int, E> {
        Ok(Int(i128::from(value)))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Int, E> {
        Ok(Int(i128::from(value)))
    }

    #[expect(clippy::cast_possible_truncation, reason = "a whole number; a float cast saturates")]
    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Int, E> {
        if value.fract() == 0.0 {
            Ok(Int(value as i128))
        } else {
            Err(E::invalid_type(de::Unexpected::Float(value), &self))
        }
    }
}

/// A struct that is parsed only from an object: serde's derive would also accept an array of its fields.
struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ObjectVisitor(PhantomData)).map(Self)
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
        T::deserialize(de::value::MapAccessDeserializer::new(map))
    }
}

/// Deserialises a field that contains an object or null.
pub fn object<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    Ok(Option::<Object<T>>::deserialize(deserializer)?.map(|object| object.0))
}

/// Removes a byte-order mark, which some systems write at the beginning of a file, and which JSON does not allow.
pub fn unmarked(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// Parses one JSON document, which must be an object.
pub fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    let mut reader = serde_json::Deserializer::from_slice(unmarked(body));
    let value: Object<T> = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let path = error.path().to_string();
        fault(&path, error.inner(), body)
    })?;
    reader.end().map_err(|error| syntax(&error, body))?;
    Ok(value.0)
}

/// Like [`json`], for a document that is already parsed.
pub fn value<T: DeserializeOwned>(value: serde_json::Value) -> Result<T, Error> {
    let read: Result<Object<T>, _> = serde_path_to_error::deserialize(value);
    read.map(|object| object.0).map_err(|error| fault(&error.path().to_string(), error.inner(), b""))
}

/// Parses a JSON array, and returns its items as text for [`json`]. Keeps at most one item more than `most`, so that
/// memory does not grow with the number of items.
pub fn array(body: &[u8], most: usize) -> Result<Vec<&RawValue>, Error> {
    let mut reader = serde_json::Deserializer::from_slice(unmarked(body));
    let items = reader.deserialize_any(ItemsVisitor { most }).map_err(|error| fault(".", &error, body))?;
    reader.end().map_err(|error| syntax(&error, body))?;
    Ok(items)
}

struct ItemsVisitor {
    most: usize,
}

impl<'de> Visitor<'de> for ItemsVisitor {
    type Value = Vec<&'de RawValue>;

    fn expecting(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let mut items = vec![];
        while items.len() <= self.most {
            match seq.next_element()? {
                Some(item) => items.push(item),
                None => return Ok(items),
            }
        }
        while seq.next_element::<IgnoredAny>()?.is_some() {}
        Ok(items)
    }
}

fn fault(path: &str, error: &serde_json::Error, body: &[u8]) -> Error {
    match error.classify() {
        Category::Data => shape(path, &error.to_string()),
        _ => syntax(error, body),
    }
}

fn syntax(error: &serde_json::Error, body: &[u8]) -> Error {
    // The parser reports these errors only in its text.
    let text = error.to_string();
    let what = if error.is_eof() {
        "it is incomplete"
    } else if text.starts_with("control character") {
        "a string has a line break or another control character, as from base64 without -w0,"
    } else if text.starts_with("trailing comma") {
        "a comma stands before a closing bracket"
    } else {
        "it is malformed"
    };
    let cause = cause(error, unmarked(body)).map(|cause| format!("; {cause}")).unwrap_or_default();
    let detail = format!("the body is not JSON: {what} at line {} column {}{cause}", error.line(), error.column());
    Error { fault: ErrorKind::Syntax, field: None, detail }
}

/// Names a common mistake at the place where the parser stopped.
fn cause(error: &serde_json::Error, body: &[u8]) -> Option<String> {
    if is_utf16(body) {
        return Some("it is UTF-16: send UTF-8".to_owned());
    }
    let line = body.split(|byte| *byte == b'\n').nth(error.line().checked_sub(1)?)?;
    let Ok(text) = std::str::from_utf8(line) else { return Some("the line is not UTF-8".to_owned()) };
    let rest = line.get(error.column().checked_sub(1)?..)?;
    let other_words = ["True", "False", "None", "TRUE", "FALSE", "NULL"];
    let known = match rest {
        [b'/' | b'#', ..] => Some("JSON has no comments"),
        [b'{', ..] if error.to_string().starts_with("trailing characters") => Some("another object follows the first"),
        [b'0'..=b'9', ..] if error.to_string().starts_with("key must be a string") => {
            Some("JSON numbers have a point, not a comma")
        }
        [b'\'', ..] => Some("JSON has strings in double quotes"),
        _ if other_words.iter().any(|word| rest.starts_with(word.as_bytes())) => {
            Some("JSON has true, false and null, in lower case")
        }
        _ => None,
    };
    known.map(str::to_owned).or_else(|| misplaced_character(text))
}

/// Describes an error of the structure. Only known parts of serde's message `text` are used.
fn shape(path: &str, text: &str) -> Error {
    let text = text.rsplit_once(" at line ").map_or(text, |(text, _)| text);
    if let Some(name) = quoted(text, "unknown field `") {
        // For an unknown field, the path already ends in its name.
        let field = if last(path) == name { path.to_owned() } else { join(path, name) };
        let detail = format!("{field} is not a field of this body");
        return Error::of(ErrorKind::Unknown, field, detail);
    }
    if let Some(name) = quoted(text, "missing field `") {
        let field = join(path, name);
        let detail = format!("{field} is required");
        return Error::of(ErrorKind::Missing, field, detail);
    }
    if let Some(name) = quoted(text, "duplicate field `") {
        let field = if last(path) == name { path.to_owned() } else { join(path, name) };
        let detail = format!("{field} {TWICE}");
        return Error::of(ErrorKind::Invalid, field, detail);
    }
    let field = if path == "." { "the body".to_owned() } else { path.to_owned() };
    let detail = match text.split_once(", expected ") {
        Some((found, expected)) => format!("{field} must be {}, not {}", wanted(expected), offered(found)),
        None => format!("{field} does not have the format that this route requires"),
    };
    Error { fault: ErrorKind::Invalid, field: (path != ".").then(|| path.to_owned()), detail }
}

fn quoted<'a>(text: &'a str, before: &str) -> Option<&'a str> {
    text.strip_prefix(before)?.split('`').next()
}

fn last(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

fn join(path: &str, name: &str) -> String {
    if path == "." || path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

fn wanted(expected: &str) -> &str {
    match expected {
        "a sequence" => "an array",
        "a boolean" => "true or false",
        "f64" | "f32" => "a number",
        "a string" | "an integer" | "an object" | "a string or an object" => expected,
        _ => "of another type",
    }
}

/// The type of the value that was found. The value itself may be a secret, and others read the errors of Kafka records.
fn offered(found: &str) -> &'static str {
    let found = found.split_once(": ").map_or(found, |(_, value)| value);
    match found.split(' ').next().unwrap_or_default() {
        "map" => "an object",
        "sequence" => "an array",
        "string" => "a string",
        "integer" => "an integer",
        "floating" => "a fraction",
        "boolean" => "true or false",
        "null" | "unit" => "null",
        _ => "this value",
    }
}

/// Whether the value has a UTF-16 byte-order mark, or is a JSON object in UTF-16 without one.
pub(super) fn is_utf16(value: &[u8]) -> bool {
    matches!(value, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', 0, ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[allow(dead_code)]
    struct Outer {
        name: String,
        count: Option<Int>,
        share: Option<f64>,
        #[serde(default, deserialize_with = "object")]
        inner: Option<Inner>,
    }

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[allow(dead_code)]
    struct Inner {
        tags: Option<Vec<String>>,
    }

    #[test]
    fn errors_name_the_field_and_hide_the_parsers_text() {
        let cases = [
            (r#"{"name":"#, ErrorKind::Syntax, "", "the body is not JSON: it is incomplete at line 1 column 8"),
            (r#"{"name":"a"} x"#, ErrorKind::Syntax, "", "the body is not JSON: it is malformed at line 1 column 14"),
            (
                "{\"name\":\"a\nb\"}",
                ErrorKind::Syntax,
                "",
                "the body is not JSON: a string has a line break or another control character, as from base64 without \
                 -w0, at line 2 column 0",
            ),
            (
                r#"{"name":"a",}"#,
                ErrorKind::Syntax,
                "",
                "the body is not JSON: a comma stands before a closing bracket at line 1 column 13",
            ),
            ("[]", ErrorKind::Invalid, "", "the body must be an object, not an array"),
            (r#"["a", 1]"#, ErrorKind::Invalid, "", "the body must be an object, not an array"),
            ("7", ErrorKind::Invalid, "", "the body must be an object, not an integer"),
            (r#"{"count":1}"#, ErrorKind::Missing, "name", "name is required"),
            (r#"{"name":1}"#, ErrorKind::Invalid, "name", "name must be a string, not an integer"),
            (r#"{"name":"a","nme":1}"#, ErrorKind::Unknown, "nme", "nme is not a field of this body"),
            (r#"{"name":"a","name":"b"}"#, ErrorKind::Invalid, "name", "name is given twice"),
            (r#"{"name":"a","count":1.5}"#, ErrorKind::Invalid, "count", "count must be an integer, not a fraction"),
            (r#"{"name":"a","share":"x"}"#, ErrorKind::Invalid, "share", "share must be a number, not a string"),
            (r#"{"name":"a","inner":[]}"#, ErrorKind::Invalid, "inner", "inner must be an object, not an array"),
            (
                r#"{"name":"a","inner":{"tags":{}}}"#,
                ErrorKind::Invalid,
                "inner.tags",
                "inner.tags must be an array, not an object",
            ),
            (
                r#"{"name":"a","inner":{"tags":["a",2]}}"#,
                ErrorKind::Invalid,
                "inner.tags[1]",
                "inner.tags[1] must be a string, not an integer",
            ),
            (
                r#"{"name":"a","inner":{"tag":[]}}"#,
                ErrorKind::Unknown,
                "inner.tag",
                "inner.tag is not a field of this body",
            ),
        ];
        for (body, fault, field, detail) in cases {
            let error = json::<Outer>(body.as_bytes()).expect_err(body);
            assert_eq!(error.fault, fault, "{body}: {}", error.detail);
            assert_eq!(error.field.unwrap_or_default(), field, "{body}");
            assert_eq!(error.detail, detail, "{body}");
        }
    }

    #[test]
    fn common_mistakes_are_named() {
        let utf16: Vec<u8> = "\u{feff}{\"name\":\"a\"}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (body, cause) in [
            (&b"{\"name\":\"a\" // mine\n}"[..], "JSON has no comments"),
            (b"{'name':'a'}", "JSON has strings in double quotes"),
            (b"{\"share\":1,5}", "JSON numbers have a point, not a comma"),
            (b"{\"name\":\"a\",\n\"count\":None}", "JSON has true, false and null, in lower case"),
            ("{\n“name”:\"a\"}".as_bytes(), "the line has the character U+201C in place of a straight quotation mark"),
            (b"{\"name\":\"K\xf6ln\"}", "the line is not UTF-8"),
            (&utf16, "it is UTF-16: send UTF-8"),
        ] {
            let error = json::<Outer>(body).expect_err(cause);
            assert_eq!(error.fault, ErrorKind::Syntax);
            assert!(error.detail.ends_with(&format!("; {cause}")), "{}", error.detail);
        }
    }

    #[test]
    fn at_most_one_item_above_the_limit_of_an_array_is_kept() {
        let texts = |body: &'static str, most| -> Vec<&str> {
            array(body.as_bytes(), most).unwrap().into_iter().map(RawValue::get).collect()
        };
        assert_eq!(texts(r#" [ {"a": 1}, 7 ,[] ] "#, 3), [r#"{"a": 1}"#, "7", "[]"]);
        assert_eq!(texts("[1,2,3,4,5,6]", 2), ["1", "2", "3"]);
        assert_eq!(
            array(b"[1,2,3,4,", 2).unwrap_err().fault,
            ErrorKind::Syntax,
            "items above the limit are still parsed"
        );
        assert_eq!(array(b"[1] x", 2).unwrap_err().fault, ErrorKind::Syntax);
        assert_eq!(array(b"{}", 2).unwrap_err().detail, "the body must be an array, not an object");
        let deep = [vec![b'['; 100_000], vec![b']'; 100_000]].concat();
        assert_eq!(array(&deep, 2).unwrap().len(), 1, "deep nesting is skipped without recursion");
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        assert_eq!(json::<Outer>("\u{feff}{\"name\":\"a\"}".as_bytes()).unwrap().name, "a");
        assert_eq!(array("\u{feff}[1]".as_bytes(), 2).unwrap().len(), 1);
        assert!(
            json::<Outer>("\u{feff}\u{feff}{\"name\":\"a\"}".as_bytes()).is_err(),
            "only one byte-order mark is allowed"
        );
    }

    #[test]
    fn whole_floats_are_integers() {
        let outer: Outer = json(br#"{"name":"a","count":3.0}"#).unwrap();
        assert_eq!(outer.count, Some(Int(3)));
        assert!(json::<Outer>(&[b'['; 100_000]).is_err(), "deep nesting is refused without recursion");
    }
}
