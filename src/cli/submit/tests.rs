//! The submissions that options and files make.

use super::*;

#[derive(clap::Parser)]
struct Line {
    #[command(flatten)]
    args: JobArgs,
}

fn line(words: &[&str]) -> Result<JobArgs, clap::Error> {
    clap::Parser::try_parse_from([&["submit"], words].concat()).map(|line: Line| line.args)
}

#[test]
fn a_module_and_a_reference_exclude_each_other() {
    let reference = ["--input-uri", "https://example.org/x", "--sha256", "00", "--size", "1"];
    for module in [["--wasm", "m.wasm"], ["--wasm-sha256", "00"]] {
        let error = line(&[&module[..], &reference[..]].concat()).map(|_| ()).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::ArgumentConflict);
        assert!(line(&[&module[..], &["data.bin"]].concat()).is_ok());
    }
    assert!(line(&["--wasm", "m.wasm", "--wasm-sha256", "00"]).is_err());
}

#[test]
fn a_price_factor_is_a_number_or_none() {
    let parsed = |factor| line(&["--type", "sha256", "--max-price-factor", factor]);
    assert_eq!(parsed("1.5").unwrap().spec(None).unwrap()["max_price_factor"], 1.5);
    assert_eq!(parsed("none").unwrap().spec(None).unwrap()["max_price_factor"], 0.0);
    assert!(["twice", "inf", "NaN"].into_iter().all(|factor| parsed(factor).is_err()));
}

#[test]
fn an_input_on_the_command_line_wins_over_the_spec() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, r#"{"type":"sha256","payload":"aGk="}"#).unwrap();
    let reference = ["--input-uri", "https://example.org/x", "--sha256", "00", "--size", "1"];
    let spec = line(&[&["--spec", path][..], &reference[..]].concat()).unwrap().spec(None).unwrap();
    assert!(spec.contains_key("input") && !spec.contains_key("payload"));

    std::fs::write(path, r#"{"type":"sha256","input":{"uri":"https://example.org/x"}}"#).unwrap();
    let args = line(&["--spec", path, "--payload", "hi"]).unwrap();
    let spec = args.spec(None).unwrap();
    let sources = args.sources(&spec).unwrap();
    let body = sender::with_payload(&spec, &sources[0].read().unwrap());
    assert_eq!(body, json!({ "type": "sha256", "payload": "aGk=" }));
}

#[test]
fn a_payload_may_begin_with_a_dash() {
    for text in ["-5", "- item", "-----BEGIN CERTIFICATE-----\nx"] {
        assert_eq!(line(&["--type", "a", "--payload", text]).unwrap().payload.as_deref(), Some(text));
    }
    assert_eq!(line(&["--type", "a", "--tag", "-5"]).unwrap().tags, ["-5"]);
}

#[test]
fn the_callback_flag_sets_the_callback_url() {
    let args = line(&["--type", "a", "--callback", "https://example.org/x"]).unwrap();
    assert_eq!(args.spec(None).unwrap()["callback_url"], "https://example.org/x");
}

#[test]
fn settlement_flags_work_alone_and_together() {
    let of =
        |words: &[&str]| line(&[&["--type", "a"], words].concat()).unwrap().spec(None).unwrap()["settlement"].clone();
    assert_eq!(of(&["--settlement", "settle_later"]), "settle_later");
    let both = of(&["--settlement", "settle_later", "--confirmation", "accepted_l1"]);
    assert_eq!(both, json!({ "policy": "settle_later", "confirmation": "accepted_l1" }));
    assert_eq!(of(&["--confirmation", "preconfirmed"]), json!({ "confirmation": "preconfirmed" }));
}

#[test]
fn flags_win_over_the_spec_or_are_refused() {
    let mut spec = Map::from_iter([("retry".to_owned(), Value::Null), ("requirements".to_owned(), json!([]))]);
    merge(&mut spec, "retry", [("max_attempts", Some(json!(2)))]).unwrap();
    assert_eq!(spec["retry"], json!({ "max_attempts": 2 }));
    assert_eq!(merge(&mut spec, "requirements", [("min_ram_gb", Some(json!(2)))]).unwrap_err().code(), 2);
    merge(&mut spec, "requirements", [("min_ram_gb", None)]).unwrap();
}
