//! Visits the values of a JSON text without building a tree, which could take many times the memory of the text.

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Value<'a> {
    Text(&'a str),
    /// Negative numbers count as 0, and fractions are dropped.
    Number(u32),
    Flag(bool),
    Null,
    /// The items or members follow.
    List,
    Object,
}

type Visit<'a> = &'a mut dyn FnMut(&[String], Value<'_>);

/// Passes each value to `visit`, with the keys that lead to it. False if the text is no JSON.
pub(super) fn walk(json: &[u8], visit: Visit<'_>) -> bool {
    let mut parser = serde_json::Deserializer::from_slice(json);
    let mut walker = Walker { keys: Vec::new(), visit };
    (&mut walker).deserialize(&mut parser).is_ok() && parser.end().is_ok()
}

/// The first key and the last one, or empty texts.
pub(super) fn ends(keys: &[String]) -> (&str, &str) {
    (keys.first().map_or("", String::as_str), keys.last().map_or("", String::as_str))
}

struct Walker<'a> {
    keys: Vec<String>,
    visit: Visit<'a>,
}

impl Walker<'_> {
    fn found<E>(&mut self, value: Value<'_>) -> Result<(), E> {
        (self.visit)(&self.keys, value);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Walker<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Walker<'_> {
    type Value = ();

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("any JSON")
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.found(Value::Text(text))
    }

    fn visit_u64<E>(self, number: u64) -> Result<(), E> {
        self.found(Value::Number(number.try_into().unwrap_or(u32::MAX)))
    }

    fn visit_i64<E>(self, _negative: i64) -> Result<(), E> {
        self.found(Value::Number(0))
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    fn visit_f64<E>(self, number: f64) -> Result<(), E> {
        self.found(Value::Number(number as u32))
    }

    fn visit_bool<E>(self, flag: bool) -> Result<(), E> {
        self.found(Value::Flag(flag))
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.found(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.found(Value::List)?;
        while items.next_element_seed(&mut *self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.found(Value::Object)?;
        while let Some(key) = members.next_key()? {
            self.keys.push(key);
            members.next_value_seed(&mut *self)?;
            self.keys.pop();
        }
        Ok(())
    }
}
