//! Reads the answer of a model in parts of any size, and decides whether it is whole.
//!
//! A stream is whole if it has a `finish_reason` for each choice or its API's last event, and no error event. Any other
//! answer is whole if it is a JSON object with `choices`, `data` or `output` that the server has not broken off. Workers,
//! and the nodes that check them, use the same rules.
//!
//! Invariants
//!
//! * The events, followed by [`Reader::rest`], are exactly the bytes that were read.
//! * The output tokens of a usage never exceed one for each byte of generated text, plus [`MARKER_TOKENS`].

use ciro_domain::Command;
use ciro_domain::jobs::messages::{Complete, Fail};
use ciro_domain::jobs::models::{BAD_ANSWER, HTTP_STATUS};
use ciro_domain::money::model_tokens::{BYTES_PER_TOKEN, Delivered, Usage};

use super::json::{self, Value};
use super::refusal::ModelRequestRefusal;

/// Largest event, and largest answer.
const EVENT_MAX: usize = 4 << 20;
pub const ANSWER_MAX: usize = 128 << 20;

/// The allowance for tokens without text, such as the end of a turn.
pub const MARKER_TOKENS: u32 = 32;

/// The keys of generated text.
const TEXT_KEYS: [&str; 8] =
    ["content", "text", "reasoning", "reasoning_content", "refusal", "arguments", "input", "name"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// No data, such as a comment that keeps the connection alive.
    Comment,
    /// Data without generated text, such as the role.
    Other,
    Token,
    /// The chunk that `stream_options.include_usage` adds.
    Usage,
    Last,
    Error,
}

/// Why an answer is not whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The server has reported an error.
    Error(ModelRequestRefusal),
    Malformed(&'static str),
}

impl Flaw {
    /// The code and the detail of the attempt's failure, and whether the same worker may try again.
    pub fn failure(&self) -> (&'static str, String, bool) {
        match self {
            Self::Error(refusal) => (HTTP_STATUS, refusal.detail(), false),
            Self::Malformed(why) => (BAD_ANSWER, (*why).to_owned(), true),
        }
    }

    /// The failure that takes the place of the result.
    pub fn command(&self, result: &Complete) -> Command {
        let (Complete { job, attempt, worker, .. }, (code, detail, retryable)) = (result, self.failure());
        Command::Fail(
            Fail { job: *job, attempt: *attempt, worker: *worker, code: code.to_owned(), detail, retryable }.into(),
        )
    }
}

#[derive(Default)]
pub struct Reader {
    /// `None` before the first byte that is no white space.
    is_json: Option<bool>,
    /// The bytes after the last whole event. Its last line begins at `line`.
    pending: Vec<u8>,
    line: usize,
    previous: u8,
    /// Where the reading began.
    start: Delivered,
    event_bytes: u64,
    token_events: u32,
    total: Findings,
    flaw: Option<Flaw>,
}

/// What one JSON object says, or all events together.
#[derive(Clone, Copy, Default)]
struct Findings {
    text_bytes: u32,
    input_tokens: Option<u32>,
    output_tokens: Option<u32>,
    has_results: bool,
    /// A choice has any text, such as a role. LiteLLM sends its usage with an empty one.
    has_choice: bool,
    has_error: bool,
    /// The highest index of a choice, and the number of `finish_reason`s.
    last_choice: u32,
    finished: u32,
    is_last: bool,
}

/// Judges an answer that is in memory.
///
/// # Errors
///
/// It is not whole.
pub fn judge(answer: &[u8]) -> Result<Usage, Flaw> {
    let mut reader = Reader::default();
    reader.push(answer, |_, _| {});
    reader.finish()
}

impl Reader {
    /// Continues the count of an answer whose beginning another reader has read.
    pub fn after(start: Delivered) -> Self {
        Self { start, is_json: (start.bytes > 0).then_some(false), ..Self::default() }
    }

    /// Passes each event that ends in `bytes` to `on_event`.
    pub fn push(&mut self, bytes: &[u8], mut on_event: impl FnMut(Event, &[u8])) {
        self.is_json = self.is_json.or_else(|| bytes.trim_ascii_start().first().map(|first| *first == b'{'));
        if self.is_too_large() {
            return;
        } else if self.is_json == Some(true) {
            return self.pending.extend_from_slice(bytes);
        }
        for (at, &byte) in bytes.iter().enumerate() {
            if self.take(byte, bytes.get(at + 1)) {
                let raw = std::mem::take(&mut self.pending);
                on_event(self.note_event(&raw), &raw);
            }
        }
    }

    /// Whether the byte ends an event. An event that ends in CR LF ends with the LF, unless that is still to come.
    fn take(&mut self, byte: u8, next: Option<&u8>) -> bool {
        let is_second_half = (std::mem::replace(&mut self.previous, byte), byte) == (b'\r', b'\n');
        let at = self.pending.len();
        self.pending.push(byte);
        let ends_event = match byte {
            b'\n' if is_second_half && at == self.line => at == 0,
            b'\n' if is_second_half => true,
            b'\r' if at == self.line && next == Some(&b'\n') => return false,
            b'\r' | b'\n' => at == self.line,
            _ => return false,
        };
        self.line = if ends_event { 0 } else { at + 1 };
        ends_event
    }

    fn note_event(&mut self, raw: &[u8]) -> Event {
        self.event_bytes += raw.len() as u64;
        let (data, errors) = (field(raw, b"data:"), field(raw, b"error:"));
        let found = match data.trim_ascii() {
            _ if !errors.is_empty() || field(raw, b"event:").trim_ascii() == b"error" => {
                Findings { has_error: true, ..Findings::default() }
            }
            [] => return Event::Comment,
            data if data.starts_with(b"[DONE]") => Findings { is_last: true, ..Findings::default() },
            data => Findings::of(data, true).unwrap_or_default(),
        };
        self.total.add(found);
        self.token_events += u32::from(found.text_bytes > 0);
        if found.has_error {
            self.flaw.get_or_insert_with(|| Flaw::Error(ModelRequestRefusal::within_answer(&[data, errors].concat())));
        }
        found.event()
    }

    pub fn is_too_large(&self) -> bool {
        self.pending.len() > if self.is_json == Some(true) { ANSWER_MAX } else { EVENT_MAX }
    }

    /// The bytes that belong to no whole event.
    pub fn rest(&self) -> &[u8] {
        &self.pending
    }

    /// An estimate of the tokens so far. The text of a JSON object is not known before its end, so all its bytes count.
    pub fn delivered(&self) -> Delivered {
        let of_json =
            if self.is_json == Some(true) { u32::try_from(self.pending.len()).unwrap_or(u32::MAX) } else { 0 };
        let of_events = self.start.tokens.saturating_add(self.estimate());
        let tokens = if of_json > 0 { of_json.div_ceil(BYTES_PER_TOKEN) } else { of_events };
        Delivered { bytes: self.start.bytes + self.event_bytes, tokens }
    }

    /// Most servers send an event for each token.
    fn estimate(&self) -> u32 {
        self.token_events.max(self.total.text_bytes / BYTES_PER_TOKEN)
    }

    /// # Errors
    ///
    /// The answer is not whole.
    pub fn finish(mut self) -> Result<Usage, Flaw> {
        let why = match self.is_json {
            _ if self.is_too_large() => return Err(Flaw::Malformed("the answer or one of its events is too large")),
            None => return Err(Flaw::Malformed("the server's answer is empty")),
            Some(true) => {
                self.note_object();
                "the server's answer is no JSON object with choices, data or output, or was broken off"
            }
            Some(false) => {
                // Some servers omit the empty line after the last event.
                let raw = std::mem::take(&mut self.pending);
                self.note_event(&raw);
                "the server's answer is no stream of events, or has ended without a finish_reason"
            }
        };
        let total = self.total;
        let is_whole = if self.is_json == Some(true) { total.is_whole_object() } else { total.is_whole_stream() };
        // Some servers send zeros if they have not counted.
        let [input, output] = [total.input_tokens, total.output_tokens].map(|count| count.filter(|count| *count > 0));
        let output = output.unwrap_or(self.estimate()).min(total.text_bytes.saturating_add(MARKER_TOKENS));
        match self.flaw {
            Some(flaw) => Err(flaw),
            None if is_whole => Ok(Usage { input, output }),
            None => Err(Flaw::Malformed(why)),
        }
    }

    fn note_object(&mut self) {
        self.total = Findings::of(&self.pending, false).unwrap_or_default();
        self.flaw = self.total.has_error.then(|| Flaw::Error(ModelRequestRefusal::within_answer(&self.pending)));
    }
}

/// The values of all lines of an event that begin with `name`.
fn field(event: &[u8], name: &[u8]) -> Vec<u8> {
    let lines = event.split(|byte| matches!(byte, b'\r' | b'\n'));
    lines.filter_map(|line| line.strip_prefix(name)).collect::<Vec<_>>().join(&b'\n')
}

impl Findings {
    /// `None` if the text is no JSON.
    fn of(text: &[u8], is_event: bool) -> Option<Self> {
        let mut found = Self::default();
        json::walk(text, &mut |keys, value| found.note(keys, value, is_event)).then_some(found)
    }

    fn note(&mut self, keys: &[String], value: Value<'_>, is_event: bool) {
        let is_top = keys.len() == 1;
        let is_usage = keys.len() >= 2 && keys[keys.len() - 2] == "usage";
        self.has_choice |= matches!((json::ends(keys).0, value), ("choices", Value::Text(text)) if !text.is_empty());
        match (json::ends(keys), value) {
            (_, Value::Null | Value::Text("") | Value::Flag(false)) => {}
            (("error", _), _) | (("type" | "object", _), Value::Text("error" | "response.failed")) => {
                self.has_error = true
            }
            (("choices", "finish_reason"), Value::Text("error" | "abort")) => self.has_error = true,
            (("choices", "finish_reason"), _) => self.finished = self.finished.saturating_add(1),
            (("choices", "index"), Value::Number(index)) if keys.len() == 2 => {
                self.last_choice = self.last_choice.max(index)
            }
            (("type", _), Value::Text("response.completed" | "response.incomplete")) => self.is_last = true,
            ((_, "prompt_tokens" | "input_tokens"), Value::Number(count)) if is_usage => {
                self.input_tokens = Some(count)
            }
            ((_, "completion_tokens" | "output_tokens"), Value::Number(count)) if is_usage => {
                self.output_tokens = Some(count)
            }
            (("delta", _), Value::Text(text)) if is_event => self.add_text(text),
            (("choices" | "output", key), Value::Text(text)) if TEXT_KEYS.contains(&key) => self.add_text(text),
            (("choices" | "data" | "output", _), _) if is_top => self.has_results = true,
            _ => {}
        }
    }

    fn add_text(&mut self, text: &str) {
        self.text_bytes = self.text_bytes.saturating_add(text.len().try_into().unwrap_or(u32::MAX));
    }

    fn add(&mut self, event: Self) {
        self.text_bytes = self.text_bytes.saturating_add(event.text_bytes);
        self.input_tokens = event.input_tokens.or(self.input_tokens);
        self.output_tokens = event.output_tokens.or(self.output_tokens);
        self.last_choice = self.last_choice.max(event.last_choice);
        self.finished = self.finished.saturating_add(event.finished);
        self.is_last |= event.is_last;
    }

    fn is_whole_stream(self) -> bool {
        self.is_last || self.finished > self.last_choice
    }

    /// If Ollama breaks off an answer, that has no `finish_reason`, and a usage of zeros.
    fn is_whole_object(self) -> bool {
        let is_broken_off = self.has_choice && self.finished == 0 && self.input_tokens == Some(0);
        self.has_results && !is_broken_off
    }

    fn event(self) -> Event {
        match self {
            Self { has_error: true, .. } => Event::Error,
            Self { is_last: true, .. } => Event::Last,
            Self { text_bytes: 1.., .. } => Event::Token,
            Self { has_results: true, has_choice: false, input_tokens: Some(_), .. } => Event::Usage,
            _ => Event::Other,
        }
    }
}

#[cfg(test)]
mod tests;
