//! Errors of commands, and their exit codes.

use std::error::Error as StdError;
use std::fmt;
use std::path::Path;

use serde_json::Value;

use crate::terminal::terminal_text::{indented, is_unsafe};

/// Exit codes. They are documented in `--help`; their meaning never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Failed = 1,
    Usage = 2,
    Unreachable = 3,
    Refused = 4,
    JobFailed = 5,
    Timeout = 6,
    Mismatch = 7,
    /// 128 + SIGINT, like in shells.
    Interrupted = 130,
}

/// An error message, and a hint what to do about it.
#[derive(Clone, Debug)]
pub struct Failure {
    pub kind: Kind,
    pub message: String,
    pub hint: Option<String>,
    /// The code of a node's problem.
    pub problem_code: Option<String>,
    /// The reader of the output has closed it, so nothing is printed.
    pub silent: bool,
    /// The request may have had its effect in spite of the error.
    pub doubtful: bool,
}

impl Failure {
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hint: None, problem_code: None, silent: false, doubtful: false }
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message)
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    #[must_use]
    pub fn doubtful(mut self) -> Self {
        self.doubtful = true;
        self
    }

    /// Adds the code of a problem, which the message then ends with.
    #[must_use]
    pub fn with_code(self, code: &str) -> Self {
        Self { message: format!("{} ({code})", self.message), problem_code: Some(code.to_owned()), ..self }
    }

    /// Whether a node refused a request because of its size.
    pub fn is_too_large(&self) -> bool {
        self.kind == Kind::Refused && (self.has_code("payload_too_large") || self.has_code("body_too_large"))
    }

    /// Whether this is a node's problem with that code.
    pub fn has_code(&self, code: &str) -> bool {
        self.problem_code.as_deref() == Some(code)
    }

    /// `context`, followed by the error and all its sources.
    pub fn because(context: &str, error: &dyn StdError) -> Self {
        Self::new(Kind::Failed, format!("{context}: {}", chain(error)))
    }

    /// A problem document from a node. Its text is shown without control characters.
    pub fn problem(status: u16, body: &Value) -> Self {
        if status == 413 && body["code"].is_null() {
            return Self::new(Kind::Refused, "a proxy refuses a request of this size")
                .with_code("body_too_large")
                .hint("raise its limit: in nginx, client_max_body_size");
        }

        let text = |key: &str| body[key].as_str().filter(|text| !text.is_empty()).map(indented);
        let mut message = text("detail").or_else(|| text("title")).unwrap_or_else(|| format!("HTTP status {status}"));
        let mut hint = text("hint");
        let arguments = std::env::args_os().filter_map(|argument| argument.into_string().ok());
        if let Some(field) = text("field")
            && let Some(flag) = crate::terminal::flags::of_field(&field, arguments)
        {
            message = message
                .strip_prefix(&field)
                .map_or_else(|| format!("{flag}: {message}"), |rest| format!("{flag}{rest}"));
            hint = hint.filter(|hint| !hint.contains("/docs"));
        }
        let kind = match status {
            400..=499 => Kind::Refused,
            502..=504 => Kind::Unreachable,
            _ => Kind::Failed,
        };
        // A node that failed, or a proxy, may have forwarded the request before.
        let doubtful = text("code").as_deref() == Some("outcome_unknown") || matches!(status, 500 | 502 | 504);
        let failure = Self { hint, doubtful, ..Self::new(kind, message) };
        text("code").iter().fold(failure, |failure, code| failure.with_code(code))
    }

    pub fn code(&self) -> u8 {
        self.kind as u8
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "\n hint: {hint}"),
            None => Ok(()),
        }
    }
}

/// If the reader has closed the output, the command ends quietly, like other tools do.
impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        let silent = error.kind() == std::io::ErrorKind::BrokenPipe;
        Self { silent, ..Self::new(Kind::Failed, format!("write output: {error}")) }
    }
}

/// An error and its sources, without repetitions.
pub fn chain(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        let inner_text = inner.to_string();
        if !text.ends_with(&inner_text) {
            text += &format!(": {inner_text}");
        }
        source = inner.source();
    }
    text
}

/// Text from other programs, made safe for a terminal.
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if is_unsafe(c) { ' ' } else { c }).collect()
}

pub(super) fn cannot(action: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Kind::Failed, format!("{action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_problem_is_shown_with_its_detail_code_and_hint() {
        let body =
            json!({"detail": "priority must be from 1 to 10, not 999", "code": "invalid_field", "hint": "see /docs"});
        let failure = Failure::problem(422, &body);
        assert_eq!(failure.code(), 4);
        assert_eq!(
            failure.to_string(),
            "error: priority must be from 1 to 10, not 999 (invalid_field)\n hint: see /docs"
        );
        assert_eq!(Failure::problem(503, &json!(null)).code(), 3);
        assert_eq!(Failure::problem(500, &json!(null)).to_string(), "error: HTTP status 500");
    }

    #[test]
    fn text_from_nodes_can_not_control_the_terminal() {
        assert_eq!(Failure::problem(404, &json!({"detail": "a\u{1b}[2Jb"})).message, "ab");
    }

    #[test]
    fn only_the_code_of_a_problem_counts_and_not_its_text() {
        assert!(Failure::problem(404, &json!({"detail": "x", "code": "unknown_job"})).has_code("unknown_job"));
        assert!(
            !Failure::problem(404, &json!({"detail": "no job has the name (unknown_job)"})).has_code("unknown_job")
        );
    }

    #[test]
    fn a_closed_pipe_is_silent() {
        let error = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        assert!(Failure::from(error).silent);
    }
}
