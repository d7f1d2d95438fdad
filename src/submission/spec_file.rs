//! A submission in a file that a person wrote, for `job submit --spec`.
//!
//! The file is JSON in UTF-8 or UTF-16, and may have comments and a comma after the last item. The node validates the
//! values, because it may know more fields than this program.

use ciro_base::text_input;
use serde_json::{Map, Value};

use super::{Submission, decode};

/// # Errors
///
/// What is wrong with the file, and where.
pub fn parse(bytes: &[u8]) -> Result<Map<String, Value>, String> {
    let text = text_input::decode(bytes).map_err(|error| error.to_string())?;
    let json = without_comments(&text);
    if json.trim_start().starts_with('[') {
        return Err("it has an array, and a spec is one job: POST /jobs/batch takes many".to_owned());
    }
    match decode::json::<Submission>(json.as_bytes()) {
        // A map keeps the last of two fields with the same name, and nobody would notice the first.
        Err(error) if error.fault == decode::ErrorKind::Syntax || error.detail.ends_with(decode::TWICE) => {
            Err(error.detail.replacen("the body", "it", 1))
        }
        _ => serde_json::from_str(&json).map_err(|error| format!("it is not one JSON object: {error}")),
    }
}

/// The same JSON without comments, and without a comma before a closing bracket. The rest keeps its place, so that
/// errors name the right line and column.
fn without_comments(text: &str) -> String {
    let mut json = String::with_capacity(text.len());
    let mut last_comma = None;
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let (token, behind) = rest.split_at(token_length(rest, first));
        if first == '#' || (first == '/' && token.len() > 1) {
            json.extend(token.bytes().map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
        } else {
            match first {
                ',' => last_comma = Some(json.len()),
                '}' | ']' => {
                    if let Some(comma) = last_comma.take() {
                        json.replace_range(comma..=comma, " ");
                    }
                }
                _ if first.is_whitespace() => {}
                _ => last_comma = None,
            }
            json.push_str(token);
        }
        rest = behind;
    }
    json
}

/// Bytes of the text in quotes, the comment or the character that `text` begins with.
fn token_length(text: &str, first: char) -> usize {
    let until = |end: &str| text.find(end).unwrap_or(text.len());
    match first {
        '"' => {
            let mut escaped = false;
            let end = text.char_indices().skip(1).find(|(_, letter)| {
                let ends = *letter == '"' && !escaped;
                escaped = *letter == '\\' && !escaped;
                ends
            });
            end.map_or(text.len(), |(at, _)| at + 1)
        }
        '#' => until("\n"),
        '/' if text.starts_with("//") => until("\n"),
        '/' if text.starts_with("/*") => (until("*/") + 2).min(text.len()),
        _ => first.len_utf8(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn comments_and_last_commas_are_passed_over() {
        let text = "\u{feff}// a job\r\n{ # its type\r\n#\n\"type\": \"a\", /* two\nlines */ \"payload\": \"aGk=\",\r\n\
            \"callback_url\": \"http://x/#,]\\\"//\", \"tags\": [\"a\", \"b\" , ],}\r\n";
        let expected = json!({"type": "a", "payload": "aGk=", "callback_url": "http://x/#,]\"//", "tags": ["a", "b"]});
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(parse(bytes).map(Value::Object), Ok(expected.clone()));
        }
    }

    #[test]
    fn what_can_not_be_read_is_named_with_its_place() {
        for (text, expected) in [
            ("{/* é */\n\"type\": “a”}", "it is not JSON: it is malformed at line 2 column 9; the line has"),
            ("{\"priority\": 1,\n\"priority\": 9}", "priority is given twice"),
            ("{\"retry\": {\"multiplier\": 1, \"multiplier\": 2}}", "retry.multiplier is given twice"),
            ("[{\"type\": \"a\"}]", "POST /jobs/batch"),
            ("{\"type\": \"a\"}\n{\"type\": \"b\"}", "at line 2 column 1; another object follows the first"),
            ("", "it is not JSON: it is incomplete"),
            ("5", "it is not one JSON object"),
        ] {
            let error = parse(text.as_bytes()).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
        assert!(parse(b"{\"type\":\"K\xf6ln\"}").unwrap_err().contains("is not UTF-8"));
    }

    #[test]
    fn fields_that_this_program_does_not_know_are_left_to_the_node() {
        assert_eq!(parse(b"{\"new\": [1, 2]}").map(Value::Object), Ok(json!({"new": [1, 2]})));
    }
}
