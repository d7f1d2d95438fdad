//! An error of a server, as it travels in the detail of a failed attempt:
//!
//! ```text
//! the server answered 429, retry after 20 s
//! {"error": {"message": "too many requests"}}
//! ```

use ciro_domain::jobs::models::ANSWERED;
use serde_json::Value;

/// Most bytes of a body that are reported, and that are read to find its error.
pub const BODY_MAX: usize = 2 * 1024;
pub const READ_MAX: usize = 1 << 20;

/// Most characters of the message of a longer error, and most bytes of each other field.
const MESSAGE_MAX: usize = 256;
const FIELD_MAX: usize = 128;

const RETRY_AFTER: &str = ", retry after ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelRequestRefusal {
    pub status: u16,
    pub retry_after_secs: Option<u32>,
    pub body: String,
}

impl ModelRequestRefusal {
    pub fn new(status: u16, body: &[u8]) -> Self {
        let short = (BODY_MAX + 1..=READ_MAX).contains(&body.len()).then(|| shortened(body)).flatten();
        let body = short.as_ref().map_or(body, String::as_bytes);
        let mut body = String::from_utf8_lossy(&body[..body.len().min(BODY_MAX)]).into_owned();
        body.truncate(body.floor_char_boundary(BODY_MAX));
        Self { status, retry_after_secs: None, body }
    }

    /// An error that came in an answer with status 200. Some servers name a status in its `code`.
    pub(super) fn within_answer(data: &[u8]) -> Self {
        let error = (data.len() <= READ_MAX).then(|| error_in(data)).flatten();
        let Some(error) = error else { return Self::new(500, data) };
        let status = error["code"].as_u64().and_then(|code| u16::try_from(code).ok());
        let body = serde_json::json!({"error": error}).to_string();
        Self::new(status.filter(|status| (400..600).contains(status)).unwrap_or(500), body.as_bytes())
    }

    pub fn parse(detail: &str) -> Option<Self> {
        let (head, body) = detail.split_once('\n').unwrap_or((detail, ""));
        let (status, rest) = head.strip_prefix(ANSWERED)?.split_at_checked(3)?;
        let retry_after_secs = rest.strip_prefix(RETRY_AFTER).and_then(|rest| rest.strip_suffix(" s")?.parse().ok());
        Some(Self { status: status.parse().ok()?, retry_after_secs, body: body.to_owned() })
    }

    pub fn detail(&self) -> String {
        let wait = self.retry_after_secs.map(|secs| format!("{RETRY_AFTER}{secs} s")).unwrap_or_default();
        format!("{ANSWERED}{}{wait}\n{}", self.status, self.body).trim_end().to_owned()
    }

    /// The server's own error fields, if it has sent any.
    pub fn error(&self) -> Option<Value> {
        error_in(self.body.as_bytes())
    }
}

/// A long error with the beginning of its message, and the fields that programs read.
fn shortened(json: &[u8]) -> Option<String> {
    let error = error_in(json)?;
    let mut short = serde_json::json!({"message": format!("{:.MESSAGE_MAX$}…", error["message"].as_str()?)});
    for key in ["type", "param", "code"] {
        if let Some(value) = error.get(key).filter(|value| value.to_string().len() <= FIELD_MAX) {
            short[key] = value.clone();
        }
    }
    Some(serde_json::json!({"error": short}).to_string())
}

/// An object with a `message`.
fn error_in(json: &[u8]) -> Option<Value> {
    let body: Value = serde_json::from_slice(json).ok()?;
    let object = [&body["error"], &body["response"]["error"], &body].into_iter().find(|it| it["message"].is_string());
    object.cloned().or_else(|| Some(serde_json::json!({"message": body["error"].as_str()?})))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_refusal_survives_its_detail(status in 100..600_u16, retry_after_secs: Option<u32>, body in "(?s).{0,9}x") {
            let refusal = ModelRequestRefusal { status, retry_after_secs, body };
            prop_assert_eq!(ModelRequestRefusal::parse(&refusal.detail()), Some(refusal));
        }

        #[test]
        fn a_long_error_keeps_its_fields(letter: char, length in 2_048..9_000_usize) {
            let error = serde_json::json!({"message": letter.to_string().repeat(length), "type": "t", "param": "p"});
            let kept = ModelRequestRefusal::new(400, serde_json::json!({"error": error}).to_string().as_bytes()).error().unwrap();
            prop_assert_eq!((&kept["type"], &kept["param"]), (&error["type"], &error["param"]));
        }

        #[test]
        fn a_detail_is_short_whatever_the_body(byte: u8) {
            prop_assert!(ModelRequestRefusal::new(500, &[byte; 3 * BODY_MAX]).detail().len() < BODY_MAX + 30);
        }
    }
}
