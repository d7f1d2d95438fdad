//! What a request to a model asks for: how many tokens at most, and which URLs its server would download.

use std::collections::BTreeSet;

use ciro_domain::jobs::models::ModelPath;
use ciro_domain::money::model_tokens::{IMAGE_TOKENS, OUTPUT_TOKENS, TEMPLATE_TOKENS, Tokens};

use super::json::{self, Value};

/// The keys with which servers limit an answer.
pub const LIMIT_KEYS: [&str; 4] = ["max_tokens", "max_completion_tokens", "max_output_tokens", "n_predict"];

/// Most URLs that are collected.
pub const URLS_MAX: usize = 256;

/// Below these keys are a client's own data, which no server downloads.
const OWN_KEYS: [&str; 5] = ["parameters", "arguments", "schema", "json_schema", "metadata"];

/// Besides those that end with `url`, the keys whose text a server opens or downloads.
const MEDIUM_KEYS: [&str; 4] = ["image", "video", "audio", "file_id"];

/// The longest path of a file.
const PATH_MAX: usize = 4_096;

/// The beginnings of PNG, JPEG, GIF, WebP and WAV, MP3, Ogg and FLAC in base64.
const SIGNATURES: [&str; 7] = ["iVBORw", "/9j/", "R0lGOD", "UklGR", "SUQz", "T2dnU", "ZkxhQ"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The highest of the limits for one answer.
    pub max_tokens: Option<u32>,
    pub is_stream: bool,
    pub wants_usage: bool,
    /// Also paths, and any other medium that is not inline. At most one more than [`URLS_MAX`].
    pub urls: Vec<String>,
    /// A key that refers to something which the server has stored.
    pub stored_state: Option<&'static str>,
    /// The fields below the top level that a worker may refuse. Any URL of a video, a sound or a file is
    /// `video_url`, `audio_url` or `file_url`.
    pub nested_fields: BTreeSet<&'static str>,
    /// Without the bytes of images.
    bytes: usize,
    images: u32,
    choices: u32,
    /// The texts in `prompt`, and its lists, of which all but the outer one are prompts of token ids.
    prompt_texts: u32,
    prompt_lists: u32,
}

impl Demand {
    /// `None` if the body is no JSON.
    pub fn of(body: &[u8]) -> Option<Self> {
        let mut demand = Self { bytes: body.len(), ..Self::default() };
        json::walk(body, &mut |keys, value| demand.note(keys, value)).then_some(demand)
    }

    /// The number of answers.
    pub fn answers(&self) -> u32 {
        self.choices.max(1).saturating_mul(self.prompt_texts.max(self.prompt_lists.saturating_sub(1)).max(1))
    }

    /// The most tokens that the request can use.
    pub fn limits(&self, path: ModelPath) -> Tokens {
        let allowance = self.images.saturating_mul(IMAGE_TOKENS).saturating_add(TEMPLATE_TOKENS);
        let each = if path == ModelPath::Embeddings { 0 } else { self.max_tokens.unwrap_or(OUTPUT_TOKENS) };
        let input = u32::try_from(self.bytes).unwrap_or(u32::MAX).saturating_add(allowance);
        Tokens { input, output: each.saturating_mul(self.answers()) }
    }

    fn note(&mut self, keys: &[String], value: Value<'_>) {
        self.nested_fields.extend(nested_field(keys).filter(|_| !matches!(value, Value::Null | Value::Text(""))));
        match (keys, value) {
            (_, Value::Null | Value::Flag(false)) => {}
            ([key], value) => self.note_field(key, value),
            ([outer, key], Value::Flag(true)) if outer == "stream_options" => {
                self.wants_usage |= key == "include_usage"
            }
            ([outer, key], Value::Text("item_reference")) if outer == "input" && key == "type" => {
                self.stored_state = Some("item_reference");
            }
            (_, Value::Text(text)) if !keys.iter().any(|key| OWN_KEYS.contains(&key.as_str())) => {
                self.note_text(keys, text)
            }
            _ => {}
        }
    }

    fn note_field(&mut self, key: &str, value: Value<'_>) {
        // Some servers take a number in quotes.
        let number = match value {
            Value::Number(number) => number,
            Value::Text(text) => text.trim().parse().unwrap_or(0),
            _ => 0,
        };
        match (key, value) {
            _ if LIMIT_KEYS.contains(&key) => self.max_tokens = self.max_tokens.max((number > 0).then_some(number)),
            ("n" | "n_cmpl" | "best_of", _) => self.choices = self.choices.max(number),
            ("prompt", Value::Text(_)) => self.prompt_texts += 1,
            ("prompt", Value::List) => self.prompt_lists += 1,
            ("prompt", Value::Object) => self.stored_state = Some("prompt"),
            ("stream", Value::Flag(true)) => self.is_stream = true,
            _ => {
                let stored = ["previous_response_id", "conversation", "background"].into_iter().find(|it| *it == key);
                self.stored_state = self.stored_state.or(stored);
            }
        }
    }

    /// Some servers read keys without regard to case.
    fn note_text(&mut self, keys: &[String], text: &str) {
        let (first, key) = json::ends(keys);
        let (key, is_inline) = (key.to_ascii_lowercase(), text.starts_with("data:"));
        let is_image = key == "image" || (key.ends_with("url") && keys.iter().any(|key| key == "image_url"));
        if matches!(first, "messages" | "input") && is_image {
            self.images += 1;
            self.bytes -= if is_inline { text.len().min(self.bytes) } else { 0 };
        }
        let is_url = (key.ends_with("url") || key.ends_with("data")) && text.contains(':');
        let is_path = is_medium(keys) && !text.is_empty() && !is_bare_base64(text);
        if (is_url || is_path) && !is_inline {
            self.nested_fields.extend(unbounded_medium(keys));
            self.urls.extend((self.urls.len() <= URLS_MAX).then(|| text.to_owned()));
        }
    }
}

fn is_in_part(keys: &[String]) -> bool {
    let is_prompt = |first: &String| ["messages", "input", "prompt"].iter().any(|it| first.eq_ignore_ascii_case(it));
    keys.len() > 1 && is_prompt(&keys[0]) && !keys.iter().any(|key| OWN_KEYS.contains(&key.as_str()))
}

fn nested_field(keys: &[String]) -> Option<&'static str> {
    let (first, key) = json::ends(keys);
    if keys.len() == 2 && first.eq_ignore_ascii_case("chat_template_kwargs") {
        return Some("chat_template").filter(|name| key.eq_ignore_ascii_case(name));
    }
    Some("max_dynamic_patch").filter(|name| key.eq_ignore_ascii_case(name) && is_in_part(keys))
}

/// The tokens of a video, a sound or a document depend on its length, which its URL does not tell.
fn unbounded_medium(keys: &[String]) -> Option<&'static str> {
    let is_below = |word: &str| is_in_part(keys) && keys.iter().any(|key| key.to_ascii_lowercase().contains(word));
    let names = [("video", "video_url"), ("audio", "audio_url"), ("file", "file_url")];
    names.into_iter().find(|(word, _)| is_below(word)).map(|(_, name)| name)
}

fn is_medium(keys: &[String]) -> bool {
    let [first, .., key] = keys else { return false };
    let (first, key) = (first.to_ascii_lowercase(), key.to_ascii_lowercase());
    let is_data = key == "data" && keys.iter().any(|outer| matches!(outer.as_str(), "input_audio" | "input_video"));
    matches!(first.as_str(), "messages" | "input" | "prompt" | "tools")
        && (key.ends_with("url") || MEDIUM_KEYS.contains(&key.as_str()) || is_data)
}

/// A path such as `/home/ann/scan` is valid base64 too, so a short text must begin as a medium does.
fn is_bare_base64(text: &str) -> bool {
    let is_no_path = text.len() > PATH_MAX || SIGNATURES.iter().any(|signature| text.starts_with(signature));
    is_no_path && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=\r\n".contains(&byte))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn demand(body: &serde_json::Value) -> Demand {
        Demand::of(body.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn the_output_limit_is_the_highest_one_times_the_answers() {
        let cases = [
            (json!({}), OUTPUT_TOKENS),
            (json!({"max_tokens": 10, "n": 3}), 30),
            (json!({"max_tokens": 1, "n_predict": 500, "max_completion_tokens": null}), 500),
            (json!({"max_tokens": -1, "n": "2"}), 2 * OUTPUT_TOKENS),
            (json!({"max_output_tokens": 7.0, "prompt": ["a", "b"]}), 14),
            (json!({"max_tokens": 7, "prompt": [[1, 2], [3], [4]]}), 21),
            (json!({"max_tokens": 7, "prompt": [1, 2, 3]}), 7),
            (json!({"max_tokens": u64::MAX, "n": 9}), u32::MAX),
        ];
        for (body, output) in cases {
            assert_eq!(demand(&body).limits(ModelPath::Completions).output, output, "{body}");
            assert_eq!(demand(&body).limits(ModelPath::Embeddings).output, 0);
        }
    }

    #[test]
    fn an_image_counts_by_its_allowance_and_not_by_its_bytes() {
        let with = |url: &str| json!({"messages": [{"content": [{"type": "image_url", "image_url": {"url": url}}]}]});
        let rest = u32::try_from(with("").to_string().len()).unwrap();
        let limits = demand(&with(&format!("data:image/png;base64,{}", "A".repeat(99_999)))).limits(ModelPath::Chat);
        assert_eq!(limits.input, rest + IMAGE_TOKENS + TEMPLATE_TOKENS);
        let bare = demand(&json!({"messages": [{"content": [{"type": "image", "image": "http://a"}]}]}));
        assert!(bare.limits(ModelPath::Chat).input > IMAGE_TOKENS);
    }

    #[test]
    fn the_url_of_a_file_is_noted_and_that_of_a_citation_is_not() {
        let noted = |part| Vec::from_iter(demand(&json!({"input": [{"content": [part]}]})).nested_fields);
        assert_eq!(noted(json!({"type": "input_file", "file_url": "http://a"})), ["file_url"]);
        assert!(noted(json!({"file_data": "data:application/pdf;base64,AA"})).is_empty());
        assert!(noted(json!({"annotations": [{"url": "http://a"}]})).is_empty());
    }

    #[test]
    fn only_urls_that_a_server_may_download_are_collected() {
        let content = json!([
            {"text": "http://a"}, {"image_url": {"URL": "http://b"}}, {"input_audio": {"data": "file:c"}},
            {"image_url": "data:image/png;base64,AA"}, {"input_audio": {"data": "UklGRgAA"}},
        ]);
        let tools = json!([{"server_url": "http://d"}, {"function": {"parameters": {"default": {"url": "http://e"}}}}]);
        assert_eq!(
            demand(&json!({"messages": [{"content": content}], "tools": tools})).urls,
            ["http://b", "file:c", "http://d"]
        );
    }

    #[test]
    fn a_path_counts_as_a_url_and_bare_base64_does_not() {
        let urls = |part: serde_json::Value| demand(&json!({"messages": [{"content": [part]}]})).urls;
        for path in ["/home/owner/scan.png", "/home/owner/scan", "scan.png", "/9j/../home/owner/scan.png"] {
            assert_eq!(urls(json!({"image_url": {"url": path}})), [path]);
            assert_eq!(urls(json!({"input_audio": {"data": path}})), [path]);
            assert_eq!(demand(&json!({"input": [{"image": path}]})).urls, [path]);
        }
        for inline in ["/9j/4AAQSkZJRg==", &"//uQ".repeat(2_000), ""] {
            assert!(urls(json!({"image_url": {"url": inline}})).is_empty());
        }
    }

    #[test]
    fn stored_state_is_named() {
        let of = |body| demand(&body).stored_state;
        assert_eq!(of(json!({"previous_response_id": null, "background": false, "store": true})), None);
        assert_eq!(of(json!({"previous_response_id": "resp_1"})), Some("previous_response_id"));
        assert_eq!(of(json!({"input": [{"type": "item_reference", "id": "1"}]})), Some("item_reference"));
    }
}
