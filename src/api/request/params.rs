//! Query parameters as data: one declaration serves for validation and documentation.

use std::collections::BTreeMap;

use ciro_submission::{NAME, NAME_RULE, is_name};
use serde_json::{Value, json};

use crate::json_format;
use crate::problem::{Code, Problem};

/// One query parameter of a route.
#[derive(Clone, Debug)]
pub struct Param {
    pub name: &'static str,
    pub about: &'static str,
    pub kind: Kind,
}

/// The values that a parameter accepts.
#[derive(Clone, Debug)]
pub enum Kind {
    Integer {
        min: u64,
        max: u64,
    },
    Choice(Vec<&'static str>),
    /// One or more of these, with commas between them.
    Choices(Vec<&'static str>),
    /// The start or the end of a job's id.
    IdPart,
    /// At most this many characters.
    Text(usize),
    /// A lower-case identifier.
    Name,
    Time,
    /// Such as `2027-01`.
    Month,
    JobId,
    PeerId,
    /// The cursor of a list: one of these numbers of bytes, in hex.
    Cursor(&'static [usize]),
}

impl Param {
    pub fn new(name: &'static str, kind: Kind, about: &'static str) -> Self {
        Self { name, about, kind }
    }

    /// JSON Schema of the values.
    pub fn schema(&self) -> Value {
        match &self.kind {
            Kind::Integer { min, max } => json!({"type": "integer", "minimum": min, "maximum": max}),
            Kind::Choice(values) => json!({"type": "string", "enum": values}),
            Kind::Choices(values) => {
                json!({"type": "string", "pattern": format!("^({0})(,({0}))*$", values.join("|"))})
            }
            Kind::IdPart => json!({"type": "string", "pattern": "^-?([0-9a-fA-F]-?){6,32}$"}),
            Kind::Text(max) => json!({"type": "string", "minLength": 1, "maxLength": max}),
            Kind::Name => json!({"type": "string", "pattern": NAME}),
            Kind::Time => json!({"type": "string", "format": "date-time"}),
            Kind::Month => json!({"type": "string", "pattern": "^[0-9]{4}-(0[1-9]|1[0-2])$"}),
            Kind::JobId => json!({"type": "string", "format": "uuid"}),
            Kind::PeerId => json!({"type": "string", "pattern": PEER_ID}),
            Kind::Cursor(lengths) => {
                let forms: Vec<String> = lengths.iter().map(|bytes| format!("^[0-9a-f]{{{}}}$", bytes * 2)).collect();
                json!({"type": "string", "pattern": forms.join("|")})
            }
        }
    }

    /// Checks `value`. The error says which values are accepted.
    pub fn check(&self, value: &str) -> Result<(), String> {
        let (valid, wanted) = match &self.kind {
            Kind::Integer { min, max } => {
                let digits = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit());
                let inside = value.parse::<u64>().is_ok_and(|value| (*min..=*max).contains(&value));
                (digits && inside, format!("an integer from {min} to {max}"))
            }
            Kind::Choice(values) => (values.contains(&value), format!("one of {}", values.join(", "))),
            Kind::Choices(values) => {
                (value.split(',').all(|part| values.contains(&part)), format!("one or more of {}", values.join(", ")))
            }
            Kind::IdPart => (IdPart::parse(value).is_some(), "6 to 32 hex digits".to_owned()),
            Kind::Text(max) => ((1..=*max).contains(&value.chars().count()), format!("text of 1 to {max} characters")),
            Kind::Name => (is_name(value), NAME_RULE.to_owned()),
            Kind::Time => (json_format::parse_time(value).is_some(), json_format::TIME_RULE.to_owned()),
            Kind::Month => {
                (value.parse::<ciro_domain::money::books::Month>().is_ok(), "a month such as 2027-01".to_owned())
            }
            Kind::JobId => (value.parse::<ciro_domain::JobId>().is_ok(), "a UUID".to_owned()),
            Kind::PeerId => (looks_like_peer_id(value), "a peer id (12D3KooW…)".to_owned()),
            Kind::Cursor(lengths) => {
                let hex = value.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte));
                (
                    hex && lengths.iter().any(|bytes| value.len() == bytes * 2),
                    "the next_cursor of an earlier answer".to_owned(),
                )
            }
        };
        if valid { Ok(()) } else { Err(wanted) }
    }
}

/// Hex digits with which an id begins or ends.
#[derive(Clone, Copy)]
pub struct IdPart {
    value: u128,
    /// The bits of an id that the digits leave out.
    other_bits: u32,
}

impl IdPart {
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.replace('-', "");
        let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit()) && !text.contains("--");
        let other_digits =
            32_u32.checked_sub(digits.len().try_into().ok()?).filter(|others| is_hex && *others <= 26)?;
        Some(Self { value: u128::from_str_radix(&digits, 16).ok()?, other_bits: other_digits * 4 })
    }

    pub fn is_in(self, id: ciro_domain::JobId) -> bool {
        let id = u128::from_be_bytes(id.0);
        id >> self.other_bits == self.value || id << self.other_bits == self.value << self.other_bits
    }
}

pub const PEER_ID: &str = "^12D3KooW[1-9A-HJ-NP-Za-km-z]{44}$";

/// Whether a text has the form of a peer id. Only about a third of such texts are valid ones.
pub fn looks_like_peer_id(text: &str) -> bool {
    text.len() == 52
        && text.starts_with("12D3KooW")
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() && !matches!(byte, b'0' | b'O' | b'I' | b'l'))
}

/// Checks a query against the route's declaration. Each parameter may occur at most once.
pub fn check(declared: &[Param], query: Vec<(String, String)>) -> Result<BTreeMap<&'static str, String>, Problem> {
    let mut values = BTreeMap::new();
    for (name, value) in query {
        let Some(param) = declared.iter().find(|param| param.name == name) else {
            return Err(unknown(declared, &name));
        };
        param.check(&value).map_err(|wanted| {
            let shown: String = value.chars().take(80).collect();
            Problem::new(Code::InvalidParameter, format!("{name} must be {wanted}, not {shown:?}")).field(param.name)
        })?;
        if values.insert(param.name, value).is_some() {
            return Err(Problem::new(Code::InvalidParameter, format!("{name} is given twice")).field(param.name));
        }
    }
    Ok(values)
}

fn unknown(declared: &[Param], name: &str) -> Problem {
    let shown: String = name.chars().take(80).collect();
    let names: Vec<_> = declared.iter().map(|param| param.name).collect();
    let hint = if names.is_empty() {
        "This route takes no parameters.".to_owned()
    } else {
        format!("This route takes {}.", names.join(", "))
    };
    Problem::new(Code::UnknownParameter, format!("{shown:?} is not a parameter of this route")).field(shown).hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(name: &str, value: &str) -> Vec<(String, String)> {
        vec![(name.to_owned(), value.to_owned())]
    }

    #[test]
    fn invalid_values_are_refused_with_the_parameters_name() {
        let peer = ciro_domain::PeerId([7; 32]).to_string();
        let cases: [(Kind, &[&str], &[&str]); 8] = [
            (Kind::Integer { min: 1, max: 9 }, &["1", "9", "09"], &["0", "10", "-1", "+1", "1.0", "", "x", "1e0"]),
            (Kind::Choice(vec!["a", "b"]), &["a"], &["", "c", "A"]),
            (Kind::Text(3), &["a", "äöü"], &["", "abcd"]),
            (Kind::Name, &["a", "ai_inference"], &["", "A", "1a", "a-b"]),
            (Kind::Time, &["2030-01-01T00:00:00Z"], &["2030", "x"]),
            (Kind::JobId, &["018f0000-0000-7000-8000-000000000000"], &["x", "018f0000000070008000000000000000"]),
            (Kind::PeerId, &[&peer], &["x", "12D3KooW"]),
            (Kind::Cursor(&[2]), &["00ff"], &["00f", "00FF", "zzzz"]),
        ];
        for (kind, good, bad) in cases {
            let declared = [Param::new("p", kind, "")];
            for value in good {
                assert!(check(&declared, query("p", value)).is_ok(), "{value}");
            }
            for value in bad {
                let problem = check(&declared, query("p", value)).expect_err(value);
                assert_eq!((problem.code, problem.field.as_deref()), (Code::InvalidParameter, Some("p")), "{value}");
            }
        }
    }

    #[test]
    fn unknown_and_repeated_parameters_are_refused() {
        let declared = [Param::new("limit", Kind::Integer { min: 1, max: 9 }, "")];
        let problem = check(&declared, query("limt", "1")).unwrap_err();
        assert_eq!((problem.code, problem.hint.as_deref()), (Code::UnknownParameter, Some("This route takes limit.")));
        let twice = [query("limit", "1"), query("limit", "1")].concat();
        assert_eq!(check(&declared, twice).unwrap_err().code, Code::InvalidParameter);
    }
}
