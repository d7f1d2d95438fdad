//! Reads an answer of any version.
//!
//! A missing field is `None`, false, 0 or empty, and an unknown one is skipped. A field of another type is an error.
//! `#[serde(default)]` would do the same, but it also makes every field optional in `/openapi.json`.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value, json};

/// # Errors
///
/// The answer is no object, or one of its known fields has another type.
pub fn read<'de, T: Deserialize<'de>>(answer: &'de Value) -> Result<T, Error> {
    if answer.is_object() { T::deserialize(Lenient(answer)) } else { Err(Error::custom("it is no JSON object")) }
}

struct Lenient<'de>(&'de Value);

macro_rules! if_missing {
    ($default:tt => $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if self.0.is_null() { json!($default).deserialize_any(visitor) } else { self.deserialize_any(visitor) }
        }
    )*};
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(Lenient))),
            Value::Object(fields) => {
                visitor.visit_map(MapDeserializer::new(fields.iter().map(|(key, field)| (&**key, Lenient(field)))))
            }
            leaf => leaf.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, names: &[&str], visitor: V) -> Result<V::Value, Error> {
        if !self.0.is_object() && !self.0.is_null() {
            return Err(Error::custom(format!("{:.40} is no object", self.0.to_string())));
        }
        visitor.visit_map(MapDeserializer::new(names.iter().map(|name| (*name, Lenient(&self.0[name])))))
    }

    if_missing!(false => deserialize_bool);
    if_missing!(0 => deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_i32 deserialize_f64);
    if_missing!("" => deserialize_string);
    if_missing!([] => deserialize_seq);
    if_missing!({} => deserialize_map);

    forward_to_deserialize_any! {
        i8 i16 i64 f32 char str bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct enum identifier
        ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobState;

    use super::*;
    use crate::explanation::Explanation;
    use crate::job::JobBody;

    #[test]
    fn what_an_older_node_lacks_is_empty_and_no_amount() {
        let job: JobBody = read(&json!({"id": "j", "state": "completed", "input": {"size": 3}, "tags": null})).unwrap();
        assert_eq!((job.input.size, job.tags.len(), job.metered), (3, 0, false));
        assert_eq!((job.owed, job.price), (None, None));
        assert!(job.state == JobState::Completed && job.state.is_final());
    }

    #[test]
    fn what_a_newer_node_adds_is_skipped_and_an_unknown_state_is_no_end() {
        let answer = json!({"state": "frozen", "new": [1], "run": {"project": "p", "command": "c", "new": 1}});
        let job: JobBody = read(&answer).unwrap();
        assert!(!job.state.is_final() && JobState::ALL.iter().all(|known| job.state != *known));
        assert_eq!(job.state.as_str(), "frozen");
        let why: Explanation = read(&json!({"history": [{"cause": "frozen", "new": 1}]})).unwrap();
        assert_eq!(why.history[0].cause.0, "frozen");
    }

    #[test]
    fn a_field_of_another_type_is_refused() {
        for answer in [json!(null), json!("<html>"), json!({"owed": 5}), json!({"attempt": -1}), json!({"input": 1})] {
            assert!(read::<JobBody>(&answer).is_err(), "{answer}");
        }
    }
}
