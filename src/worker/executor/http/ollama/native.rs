//! Translates a request for OpenAI's API into one for Ollama's own, so that both have the same prompt.
//!
//! What is malformed is left out. The real request then gets Ollama's own error.

use bytes::Bytes;
use ciro_base::model::request::Demand;
use ciro_domain::jobs::models::ModelPath;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::executor::http::fields::Fields;

/// The tokens that mark the beginning and the end of a text.
const MARKERS: u32 = 8;

pub(super) struct Trial<'a> {
    path: ModelPath,
    model: &'a str,
    fields: &'a Fields,
}

#[derive(Default, Serialize)]
struct Message {
    role: String,
    content: String,
    thinking: String,
    images: Vec<String>,
    tool_calls: Vec<Call>,
    tool_name: String,
    tool_call_id: String,
}

#[derive(Serialize)]
struct Call {
    id: String,
    function: Function,
}

#[derive(Serialize)]
struct Function {
    name: String,
    arguments: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default)]
    prompt_eval_count: u32,
    /// Missing in an answer with embeddings.
    done: Option<bool>,
}

/// `None` if the answer is not whole.
pub(super) fn prompt_tokens(answer: &[u8]) -> Option<u32> {
    let answer: Answer = serde_json::from_slice(answer).ok()?;
    answer.done.unwrap_or(true).then_some(answer.prompt_eval_count)
}

impl<'a> Trial<'a> {
    pub fn of(path: ModelPath, model: &'a str, fields: &'a Fields) -> Self {
        Self { path, model, fields }
    }

    pub fn path(&self) -> &'static str {
        match self.path {
            ModelPath::Chat | ModelPath::Responses => "/api/chat",
            ModelPath::Completions => "/api/generate",
            ModelPath::Embeddings => "/api/embed",
        }
    }

    /// No token is shorter than a byte. Each text for an embedding has the context to itself.
    pub fn most_tokens(&self, demand: &Demand) -> u32 {
        if self.path != ModelPath::Embeddings {
            return demand.limits(self.path).input;
        }
        let input = self.field("input");
        let longest = items(&input).iter().chain([&input]).filter_map(Value::as_str).map(str::len).max();
        u32::try_from(longest.unwrap_or(0)).unwrap_or(u32::MAX).saturating_add(MARKERS)
    }

    pub fn body(&self, may_cut: bool, sets_shift: bool) -> Bytes {
        let copied: &[&str] = match self.path {
            ModelPath::Chat => &["tools"],
            ModelPath::Completions => &["prompt", "suffix"],
            ModelPath::Embeddings => &["input"],
            ModelPath::Responses => &[],
        };
        let mut body: Fields =
            self.fields.iter().filter(|(key, _)| copied.contains(&key.as_str())).map(owned).collect();
        match self.path {
            ModelPath::Chat => set(&mut body, "messages", &chat_messages(items(&self.field("messages")))),
            ModelPath::Responses => {
                set(&mut body, "messages", &response_messages(&self.field("instructions"), &self.field("input")));
                set(&mut body, "tools", &Vec::from_iter(items(&self.field("tools")).iter().map(response_tool)));
            }
            ModelPath::Completions | ModelPath::Embeddings => {}
        }
        set(&mut body, "model", &self.model);
        set(&mut body, "think", &self.think());
        set(&mut body, "truncate", &may_cut);
        if sets_shift {
            set(&mut body, "shift", &false);
        }
        set(&mut body, "stream", &false);
        set(&mut body, "options", &json!({"num_predict": 1}));
        serde_json::to_vec(&body).unwrap_or_default().into()
    }

    /// The effort of reasoning can change the template.
    fn think(&self) -> Value {
        let effort = match (self.path, self.field("reasoning")) {
            (ModelPath::Completions | ModelPath::Embeddings, _) => Value::Null,
            (ModelPath::Chat, Value::Null) => self.field("reasoning_effort"),
            (_, reasoning) => reasoning["effort"].clone(),
        };
        match effort.as_str() {
            Some("none") => false.into(),
            Some("low" | "medium" | "high" | "max") => effort,
            _ => Value::Null,
        }
    }

    fn field(&self, key: &str) -> Value {
        self.fields.get(key).and_then(|value| serde_json::from_str(value.get()).ok()).unwrap_or_default()
    }
}

fn owned<V: Clone>((key, value): (&String, &V)) -> (String, V) {
    (key.clone(), value.clone())
}

fn set(body: &mut Fields, key: &str, value: &impl Serialize) {
    body.extend(to_raw_value(value).ok().map(|value| (key.to_owned(), value)));
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// The base64 of an image or a sound in a part of a message.
fn medium(part: &Value) -> Option<String> {
    let url = part["image_url"]["url"].as_str().or(part["image_url"].as_str());
    let image = url.and_then(|url| Some(url.split_once(";base64,")?.1));
    image.or(part["input_audio"]["data"].as_str()).map(str::to_owned)
}

/// The arguments keep the order of their keys.
fn call(id: &Value, function: &Value) -> Call {
    let arguments = RawValue::from_string(text(&function["arguments"])).ok();
    Call { id: text(id), function: Function { name: text(&function["name"]), arguments } }
}

/// Each part of a message becomes a message of its own, and the last one has the calls of tools.
fn chat_messages(given: &[Value]) -> Vec<Message> {
    let mut messages = Vec::new();
    for message in given {
        let (role, content) = (text(&message["role"]), &message["content"]);
        let calls: Vec<Call> =
            items(&message["tool_calls"]).iter().map(|it| call(&it["id"], &it["function"])).collect();
        let part = |text, images| Message { role: role.clone(), content: text, images, ..Message::default() };
        match content.as_array() {
            Some(parts) => messages.extend(parts.iter().map(|it| part(text(&it["text"]), Vec::from_iter(medium(it))))),
            None => messages.push(part(text(content), vec![])),
        }
        if let Some(last) = messages.last_mut().filter(|_| !content.is_array() || !calls.is_empty()) {
            last.thinking = text(&message["reasoning"]);
            last.tool_calls = calls;
            last.tool_name = if role.eq_ignore_ascii_case("tool") { tool_name(message, given) } else { String::new() };
            last.tool_call_id = text(&message["tool_call_id"]);
        }
    }
    messages
}

/// The name in a tool's answer, or else that in the last call with its id.
fn tool_name(answer: &Value, all: &[Value]) -> String {
    let mut calls = all.iter().rev().flat_map(|message| items(&message["tool_calls"]));
    let called = || calls.find(|call| call["id"] == answer["tool_call_id"]).map(|call| text(&call["function"]["name"]));
    Some(text(&answer["name"])).filter(|name| !name.is_empty()).or_else(called).unwrap_or_default()
}

/// Reasoning belongs to the assistant's next message, and a call of a tool to its previous one.
fn response_messages(instructions: &Value, input: &Value) -> Vec<Message> {
    let texts = [("system", instructions), ("user", input)].map(|(role, content)| joined(role, &json!(text(content))));
    let mut messages: Vec<Message> = texts.into_iter().filter(|message| !message.content.is_empty()).collect();
    let mut thinking = String::new();
    for item in items(input) {
        match item["type"].as_str() {
            Some("reasoning") => {
                thinking = text(&item["encrypted_content"]);
                continue;
            }
            Some("function_call") => {
                let has_message = messages.last().is_some_and(|last| last.role == "assistant");
                let mut last = messages.pop_if(|_| has_message).unwrap_or_else(|| joined("assistant", &Value::Null));
                last.tool_calls.push(call(&item["call_id"], item));
                messages.push(last);
            }
            Some("function_call_output") => {
                messages.push(Message { tool_call_id: text(&item["call_id"]), ..joined("tool", &item["output"]) });
            }
            _ => messages.push(joined(&text(&item["role"]), &item["content"])),
        }
        if let Some(last) = messages.last_mut().filter(|last| last.role == "assistant" && !thinking.is_empty()) {
            last.thinking = std::mem::take(&mut thinking);
        }
    }
    messages.extend((!thinking.is_empty()).then(|| Message { thinking, ..joined("assistant", &Value::Null) }));
    messages
}

/// One message with a text, or with all parts of a list.
fn joined(role: &str, content: &Value) -> Message {
    let texts = items(content).iter().map(|part| text(&part["text"])).chain([text(content)]);
    let images = items(content).iter().filter_map(medium).collect();
    Message { role: role.to_owned(), content: texts.collect(), images, ..Message::default() }
}

fn response_tool(tool: &Value) -> Value {
    let function = json!({"name": tool["name"], "description": tool["description"], "parameters": tool["parameters"]});
    json!({"type": tool["type"], "function": function})
}
