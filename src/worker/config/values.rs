//! Values of the worker's configuration, read from the spellings that people use.
//!
//! A model of the configuration has a value of the right type for every key. Values of another type are read as that
//! type, if they can mean only one thing.

use std::collections::BTreeMap;

use ciro_base::text_input;
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer as _, value};
use serde::{Deserialize as _, Deserializer};
use toml::{Table, Value};

use super::{Amount, Builtin, File, Http, Job, Location};

/// Stands for every name in a table whose keys the operator chooses.
const ANY: &str = "*";

/// A configuration that has a value of the right type for every key.
pub(super) fn model() -> Value {
    let (text, number) = (String::new(), Some(0));
    let texts = BTreeMap::from([(ANY.to_owned(), text.clone())]);
    let job = Job {
        runs_client_code: true,
        ssh: true,
        command: vec![text.clone()],
        builtin: Some(Builtin::Noop),
        http: Some(Http {
            ready_url: Some(String::new()),
            url: text.clone(),
            content_type: text.clone(),
            headers: texts.clone(),
        }),
        images: vec![text.clone()],
        network: true,
        server: Some(super::servers::ModelServer {
            url: text.clone(),
            parallel: 0,
            models: vec![text.clone()],
            names: texts.clone(),
            prices: [(ANY.to_owned(), super::servers::ModelPrices::default())].into(),
            allow_private_urls: true,
            allow_fields: vec![text.clone()],
            skip_health: true,
            headers: texts.clone(),
        }),
        env: texts.clone(),
        pass_env: vec![text.clone()],
        client_env: texts,
        client_secrets: vec![text],
        checkpoints: true,
        keep_warm: true,
        permanent_exit_codes: vec![0],
        max_input_bytes: number,
        max_output_bytes: number,
        max_run_secs: Some(0),
        stop_grace_secs: number,
        max_memory_mb: number,
        max_cpu_secs: number,
        max_file_mb: number,
        price_per_second: Some(Amount::default()),
        price_per_gb: Some(Amount::default()),
    };
    let mut file = File { jobs: BTreeMap::from([(ANY.to_owned(), job)]), ..File::default() };
    file.location = Location { latitude: Some(0.0), longitude: Some(0.0), ..file.location };
    (file.limits.max_output_bytes, file.inputs.max_bytes) = (number, number);
    file.capabilities.yield_gpus = Some(true);
    file.price.by_type.insert(ANY.to_owned(), Amount::default());
    Value::try_from(file).unwrap_or_else(|_| Value::Table(Table::new()))
}

fn model_of<'m>(model: &'m Value, key: &str) -> Option<&'m Value> {
    model.get(key).or_else(|| model.get(ANY))
}

/// A variable's value. Where a text is expected it is one, also if it reads like a number: `0x1f` is an address.
pub(super) fn from_variable(model: &Value, path: &[String], text: &str) -> Value {
    match path.iter().try_fold(model, |model, key| model_of(model, key)) {
        Some(Value::String(_)) => guess(text).as_str().unwrap_or(text).into(),
        Some(Value::Array(_)) => text_input::parse_list(text).map_or_else(|| text.into(), Value::Array),
        _ => guess(text),
    }
}

/// The value with other spellings replaced by the type that the model has: `"90s"` by 90, `"a, b"` by a list.
pub(super) fn typed(model: &Value, key: &str, value: Value) -> Value {
    if let Value::Table(table) = value {
        let one = |(key, value): (String, Value)| match model_of(model, &key) {
            Some(model) => (key.clone(), typed(model, &key, value)),
            None => (key, value),
        };
        return Value::Table(table.into_iter().map(one).collect());
    }
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let read = match model {
        Value::Boolean(_) => text_input::parse_bool(&text).map(Value::Boolean),
        Value::Integer(_) => text_input::parse_integer(key, &text).map(Value::Integer),
        Value::Float(_) if value.is_str() => text_input::bare(&text).parse().ok().map(Value::Float),
        // Arguments of a command may have commas.
        Value::Array(_) if value.is_str() && key != "command" => text_input::parse_list(&text).map(Value::Array),
        _ => None,
    };
    read.unwrap_or(value)
}

/// The parser's message without names of Rust's types.
pub(super) fn in_words(message: &str) -> String {
    let Some((found, expected)) = message.trim().split_once(", expected ") else { return message.trim().to_owned() };
    let expected = match expected {
        "u64" | "u32" => "a whole number, 0 or more",
        "i32" => "a whole number",
        "f64" => "a number",
        "a sequence" => "a list",
        "a boolean" => "true or false",
        other => other,
    };
    format!("{found}, expected {expected}")
}

/// TOML if it is, text otherwise.
fn guess(text: &str) -> Value {
    text_input::literal(text).unwrap_or_else(|| Value::String(text.to_owned()))
}

/// One of several words, in any letter case.
pub(super) fn word<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    let text = String::deserialize(deserializer)?;
    let read = |text: &str| -> Result<T, value::Error> { T::deserialize(text.into_deserializer()) };
    let spelled = text_input::spellings(&text).iter().find_map(|spelling| read(spelling).ok());
    spelled.map_or_else(|| read(&text).map_err(D::Error::custom), Ok)
}

pub(super) fn optional_word<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    word(deserializer).map(Some)
}
