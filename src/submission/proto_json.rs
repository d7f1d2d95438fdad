//! Reads jobs in JSON, in the form of the REST body or in protobuf's JSON mapping.
//!
//! The mapping uses names in lowerCamelCase, and may write numbers as strings, as people and programs do elsewhere.
//! Both are converted here. Everything else is the same in both forms: the fields, bytes in base64, and times in RFC
//! 3339.

use serde_json::{Map, Number, Value};

use super::{Submission, decode};

/// Fields with numbers, by the object that contains them. The empty name stands for the job itself.
const NUMBERS: [(&str, &[&str]); 12] = [
    (
        "",
        &[
            "priority",
            "timeout_secs",
            "redundancy",
            "disconnect_grace_secs",
            "max_price_factor",
            "save_every_secs",
            "save_grace_secs",
            "keep_warm_secs",
        ],
    ),
    ("input", &["size"]),
    ("check", &["max_wrong", "budget", "hold_secs"]),
    ("files", &["size"]),
    ("shared", &["size"]),
    ("resume_from", &["size"]),
    ("model_limits", &["input_tokens", "output_tokens", "queue_secs"]),
    ("price_escalation", &["every_secs"]),
    (
        "requirements",
        &[
            "min_cpu_cores",
            "min_ram_gb",
            "min_gpu_memory_gb",
            "max_network_latency_ms",
            "max_worker_load",
            "min_reputation",
        ],
    ),
    ("resources", &["cpus", "ram_mb", "gpus"]),
    ("weights", &["price", "time", "reputation", "load", "distance"]),
    ("retry", &["max_attempts", "initial_delay_ms", "multiplier", "max_delay_ms"]),
];

impl Submission {
    /// Reads a job, however it arrives: a request, an item of a batch, or a record.
    ///
    /// # Errors
    ///
    /// The text is not JSON, or a field is unknown, missing or of the wrong type.
    pub fn from_json(text: &[u8]) -> Result<Self, decode::Error> {
        let error = match decode::json::<Self>(text) {
            Ok(submission) => return Ok(submission),
            Err(error) => error,
        };
        if error.fault == decode::ErrorKind::Syntax || error.detail.ends_with(decode::TWICE) {
            return Err(error);
        }
        match serde_json::from_slice(decode::unmarked(text)).map(map) {
            Ok(Mapped::To(mapped)) => decode::value(mapped),
            Ok(Mapped::Twice(field)) => {
                let detail = format!("{field} {}", decode::TWICE);
                Err(decode::Error { fault: decode::ErrorKind::Invalid, field: Some(field), detail })
            }
            Ok(Mapped::Same) | Err(_) => Err(error),
        }
    }
}

/// The result of the conversion.
enum Mapped {
    /// The document was already in the form of the REST body.
    Same,
    To(Value),
    /// A field occurs under both of its names.
    Twice(String),
}

/// Converts a job in the mapping's form to that of the REST body.
fn map(value: Value) -> Mapped {
    let Value::Object(fields) = value else { return Mapped::Same };
    let mut changed = false;
    match object("", fields, &mut changed) {
        Err(field) => Mapped::Twice(field),
        Ok(mut fields) => {
            changed |= settlement(&mut fields);
            if changed { Mapped::To(Value::Object(fields)) } else { Mapped::Same }
        }
    }
}

/// # Errors
///
/// The path of a field that occurs twice.
fn object(path: &str, fields: Map<String, Value>, changed: &mut bool) -> Result<Map<String, Value>, String> {
    let numbers = NUMBERS.iter().find(|(object, _)| *object == path).map_or(&[][..], |(_, numbers)| *numbers);
    let mut mapped = Map::new();
    for (name, value) in fields {
        let renamed = snake_case(&name);
        *changed |= renamed != name;
        let value = match value {
            // The names of variables are the client's.
            variables if path.is_empty() && matches!(name.as_str(), "env" | "secrets") => variables,
            Value::Array(files) if path.is_empty() && matches!(name.as_str(), "files" | "shared") => {
                let file = |file| match file {
                    Value::Object(inner) => object(&name, inner, changed).map(Value::Object),
                    other => Ok(other),
                };
                files.into_iter().map(file).collect::<Result<_, _>>()?
            }
            Value::Object(inner) if path.is_empty() => Value::Object(object(&renamed, inner, changed)?),
            Value::String(text) if numbers.contains(&renamed.as_str()) => number(text, changed),
            other => other,
        };
        if mapped.contains_key(&renamed) {
            return Err(if path.is_empty() { renamed } else { format!("{path}.{renamed}") });
        }
        mapped.insert(renamed, value);
    }
    Ok(mapped)
}

/// Combines protobuf's two settlement fields into the one of the REST body. Returns false if there is nothing to do.
fn settlement(fields: &mut Map<String, Value>) -> bool {
    let Some(confirmation) = fields.remove("settlement_confirmation") else { return false };
    let mut terms = match fields.remove("settlement") {
        Some(Value::Object(terms)) => terms,
        policy => policy.map(|policy| ("policy".to_owned(), policy)).into_iter().collect(),
    };
    terms.entry("confirmation").or_insert(confirmation);
    fields.insert("settlement".to_owned(), Value::Object(terms));
    true
}

fn number(text: String, changed: &mut bool) -> Value {
    match text.parse::<Number>() {
        Ok(number) => {
            *changed = true;
            Value::Number(number)
        }
        Err(_) => Value::String(text),
    }
}

/// Converts `maxPrice` to `max_price`. Other names stay unchanged.
fn snake_case(name: &str) -> String {
    if name.contains('_') || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        return name.to_owned();
    }
    let mut renamed = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            renamed.push('_');
        }
        renamed.push(letter.to_ascii_lowercase());
    }
    renamed
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SCHEMA: &str = include_str!("../../proto/kafka.proto");

    /// For each number at or below a message of the schema, a document with only that field, which has `number`.
    fn documents(message: &str, number: &Value, spelling: fn(&str) -> String) -> Vec<Value> {
        let Some((_, rest)) = SCHEMA.split_once(&format!("\nmessage {message} {{")) else { return vec![] };
        let lines = rest.lines().take_while(|line| *line != "}");
        let mut found = Vec::new();
        for (field, _) in lines.filter_map(|line| line.split("//").next()?.split_once(" = ")) {
            let words = Vec::from_iter(field.split_whitespace());
            let [.., kind, name] = words[..] else { panic!("{field}") };
            let is_number = ["32", "64", "double", "float"].iter().any(|end| kind.ends_with(end));
            for value in if is_number { vec![number.clone()] } else { documents(kind, number, spelling) } {
                let value = if words[0] == "repeated" { json!([value]) } else { value };
                found.push(json!({ spelling(name): value }));
            }
        }
        found
    }

    fn camel_case(name: &str) -> String {
        let mut words = name.split('_');
        let first = words.next().unwrap().to_owned();
        words.fold(first, |name, word| name + &word[..1].to_uppercase() + &word[1..])
    }

    #[test]
    fn every_number_of_the_schema_may_be_a_string() {
        let expected = documents("Job", &json!(7), str::to_owned);
        assert!(expected.contains(&json!({"shared": [{"size": 7}]})), "the schema is read");
        for (given, expected) in documents("Job", &json!("7"), camel_case).into_iter().zip(expected) {
            assert!(matches!(map(given.clone()), Mapped::To(mapped) if mapped == expected), "{given}");
        }
    }

    #[test]
    fn the_fields_of_a_shared_file_may_have_the_names_of_the_mapping() {
        let mapped = map(json!({"shared": [{"outputOf": "a"}]}));
        assert!(matches!(mapped, Mapped::To(mapped) if mapped == json!({"shared": [{"output_of": "a"}]})));
    }
}
