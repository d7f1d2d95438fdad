//! Answers as real and broken servers send them.

use proptest::prelude::*;

use super::*;

const ROLE: &str = r#"{"choices": [{"delta": {"role": "assistant", "content": ""}, "finish_reason": null}]}"#;
const TOKEN: &str = r#"{"choices": [{"delta": {"content": "sky"}}], "usage": null}"#;
const FINISH: &str = r#"{"choices": [{"delta": {}, "finish_reason": "stop"}]}"#;
const USAGE: &str = r#"{"choices": [], "usage": {"prompt_tokens": 9, "completion_tokens": 3}}"#;
const ERROR: &str = r#"{"error": {"code": 400, "message": "too long"}}"#;
const DONE: &str = "[DONE]";

fn stream(events: &[&str]) -> String {
    events.iter().map(|data| format!("data: {data}\n\n")).collect()
}

fn code_of(answer: &str) -> &'static str {
    judge(answer.as_bytes()).map_or_else(|flaw| flaw.failure().0, |_| "whole")
}

#[test]
fn only_an_answer_with_an_end_and_without_an_error_is_whole() {
    let delta = r#"{"type": "response.output_text.delta", "delta": "sky"}"#;
    let second = r#"{"choices": [{"index": 1, "delta": {"content": "sky"}}]}"#;
    let cases = [
        (stream(&[ROLE, TOKEN, FINISH]), "whole"),
        (format!(": ping\n\n{}data: [DONE]", stream(&[TOKEN])), "whole"),
        (stream(&[delta, r#"{"type": "response.completed", "response": {"error": null}}"#]), "whole"),
        (r#" {"data": [{"embedding": [0.5]}]}"#.to_owned(), "whole"),
        (r#"{"output": [], "error": null}"#.to_owned(), "whole"),
        (stream(&[TOKEN, ERROR]), HTTP_STATUS),
        (stream(&[ERROR, DONE]), HTTP_STATUS),
        (stream(&[TOKEN, FINISH, ERROR, DONE]), HTTP_STATUS),
        (format!("error: {{\"message\": \"no\"}}\n\n{}", stream(&[DONE])), HTTP_STATUS),
        (stream(&[delta, r#"{"type": "response.failed"}"#]), HTTP_STATUS),
        (stream(&[r#"{"choices": [{"finish_reason": "abort"}]}"#, DONE]), HTTP_STATUS),
        (r#"{"choices": [], "error": "no"}"#.to_owned(), HTTP_STATUS),
        (stream(&[TOKEN, ROLE]), BAD_ANSWER),
        (stream(&[second, FINISH]), BAD_ANSWER),
        (stream(&[second, FINISH, &FINISH.replace("\"delta", "\"index\": 1, \"delta")]), "whole"),
        (stream(&[r#"{"choices": [{"delta": {"tool_calls": [{"index": 1}]}}]}"#, FINISH]), "whole"),
        (
            r#"{"choices": [{"text": "a", "finish_reason": null}], "usage": {"prompt_tokens": 0}}"#.to_owned(),
            BAD_ANSWER,
        ),
        (String::new(), BAD_ANSWER),
        (": ping\n\n".to_owned(), BAD_ANSWER),
        ("<html>\n\nPlease log in</html>".to_owned(), BAD_ANSWER),
        (r#"{"status": {"data": 1}, "choices": null}"#.to_owned(), BAD_ANSWER),
        (r#"{"choices": [{"text": "half"#.to_owned(), BAD_ANSWER),
        (format!("data: {}", "x".repeat(EVENT_MAX)), BAD_ANSWER),
    ];
    for (answer, code) in cases {
        assert_eq!(code_of(&answer), code, "{answer:.200}");
    }
}

#[test]
fn an_error_event_keeps_its_fields_and_its_status() {
    let Err(Flaw::Error(refusal)) = judge(stream(&[TOKEN, ERROR]).as_bytes()) else { panic!("no error") };
    assert_eq!((refusal.status, refusal.error().unwrap()["message"].as_str()), (400, Some("too long")));
}

#[test]
fn the_usage_is_the_servers_but_not_beyond_the_text() {
    let usage = |answer: &str| judge(answer.as_bytes()).map(|it| (it.input, it.output)).unwrap();
    assert_eq!(usage(&stream(&[TOKEN, TOKEN, USAGE, DONE])), (Some(9), 3));
    assert_eq!(usage(&stream(&[ROLE, TOKEN, TOKEN, DONE])), (None, 2));
    assert_eq!(usage(&stream(&[TOKEN, &USAGE.replace('3', "9999"), DONE])), (Some(9), 3 + MARKER_TOKENS));
    let response = r#"{"output": [{"content": [{"text": "sky"}]}], "usage": {"input_tokens": 5, "output_tokens": 99}}"#;
    assert_eq!(usage(response), (Some(5), 3 + MARKER_TOKENS));
    assert_eq!(usage(r#"{"data": [], "usage": {"prompt_tokens": 7}}"#), (Some(7), 0));
    assert_eq!(usage(&stream(&[TOKEN, TOKEN, &USAGE.replace(['9', '3'], "0"), DONE])), (None, 2));
    let call = format!(r#"{{"output": [{{"input": "{:400}"}}], "usage": {{"output_tokens": 99}}}}"#, "");
    assert_eq!(usage(&call), (None, 99));
}

#[test]
fn a_second_reader_continues_the_count() {
    let (answer, mut first) = (stream(&[TOKEN; 5]), Reader::default());
    first.push(&answer.as_bytes()[..answer.len() / 2], |_, _| {});
    let mut second = Reader::after(first.delivered());
    second.push(&answer.as_bytes()[usize::try_from(first.delivered().bytes).unwrap()..], |_, _| {});
    assert_eq!(
        (first.delivered().tokens, second.delivered()),
        (2, Delivered { bytes: answer.len() as u64, tokens: 5 })
    );
}

proptest! {
    #[test]
    fn the_events_are_the_same_however_they_arrive(
        picks in prop::collection::vec(0..5_usize, 1..8), end in "\n|\r\n|\r", step in 1..90_usize,
    ) {
        let kinds = [(ROLE, Event::Other), (TOKEN, Event::Token), (USAGE, Event::Usage), (ERROR, Event::Error), (DONE, Event::Last)];
        let answer: String = picks.iter().map(|pick| format!(":{end}{end}event: a{end}data: {}{end}{end}", kinds[*pick].0)).collect();
        let (mut reader, mut events, mut bytes) = (Reader::default(), Vec::new(), Vec::new());
        for part in answer.as_bytes().chunks(step) {
            reader.push(part, |event, raw| {
                events.extend((event != Event::Comment).then_some(event));
                bytes.extend_from_slice(raw);
            });
        }
        prop_assert_eq!(events, picks.iter().map(|pick| kinds[*pick].1).collect::<Vec<_>>());
        prop_assert_eq!(bytes, answer.as_bytes());
        prop_assert_eq!(reader.finish(), judge(answer.as_bytes()));
    }

    #[test]
    fn no_byte_is_lost_whatever_arrives(answer in "([{}\r\n\":a]|data:){0,30}", step in 1..9_usize) {
        let (mut reader, mut bytes) = (Reader::default(), Vec::new());
        answer.as_bytes().chunks(step).for_each(|part| reader.push(part, |_, raw| bytes.extend_from_slice(raw)));
        prop_assert_eq!([&bytes, reader.rest()].concat(), answer.as_bytes());
        prop_assert!(reader.finish().is_err());
    }
}
