//! Tests what the API shows of offsets and dead letters, with and without a connection to Kafka.

use std::collections::BTreeMap;

use ciro_base::telemetry::alarms::example;
use ciro_domain::apply::Position;
use ciro_domain::journal::Sink;
use ciro_domain::journal::kafka::{DeadLetter, Header, Ingest, IntakeItem, Item, Partition};
use ciro_domain::journal::sink_backlog::{Backlog, Limit};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, LogEntry, State, Timestamp};
use ciro_kafka::{Start, Topics};
use serde_json::{Value, json};

use super::summary::{LocalView, Summary};
use super::{admin, dead_letters, stats_of, status_of};
use crate::problem::Code;
use crate::request::Request;

fn partition(number: u32) -> Partition {
    Partition { topic: "ciro.jobs".into(), number }
}

fn letter(offset: u64) -> DeadLetter {
    DeadLetter {
        partition: partition(0),
        offset,
        timestamp_ms: Some(1_764_000_000_123),
        key: Some(b"order-17".to_vec()),
        value: Some(vec![0xff, offset as u8]),
        headers: vec![
            Header { name: "content-type".into(), value: Some(b"application/json".to_vec()) },
            Header { name: "empty".into(), value: None },
        ],
        left_out: 0,
        code: "invalid_json".into(),
        message: "the body is not JSON".into(),
        attempts: 1,
        first_failed_at: None,
    }
}

fn apply(state: &mut State, commands: Vec<Command>) {
    let position = Position { index: state.applied() + 1, term: 1 };
    let replies = state.apply(position, &LogEntry { at: Timestamp(1_764_000_001_000), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

/// Three letters at the offsets 10, 11 and 12 of partition 0; nothing was published.
fn state() -> State {
    let mut state = fixtures::empty();
    let items = (10..13).map(|offset| Item { offset, content: IntakeItem::Letter(Box::new(letter(offset))) }).collect();
    let ingest = Ingest { cluster: "lkc-1".to_owned(), partition: partition(0), from: 10, items, next: 20 };
    apply(&mut state, vec![Command::Ingest(Box::new(ingest))]);
    state
}

fn own() -> LocalView {
    LocalView {
        state: "connected",
        bootstrap_servers: vec!["127.0.0.1:9092".to_owned()],
        mode: "external",
        delivery: "at_least_once",
        topics: Topics {
            jobs: "ciro.jobs".to_owned(),
            workers: "ciro.workers".to_owned(),
            results: "ciro.results".to_owned(),
        },
        cluster_id: Some("lkc-1".to_owned()),
        brokers: vec!["127.0.0.1:9092".to_owned()],
        from: Start::Earliest,
        watermarks: BTreeMap::from([
            (partition(0), (0, 50)),
            (partition(1), (5, 8)),
            (Partition { topic: "ciro.results".into(), number: 0 }, (0, 7)),
        ]),
        missing: vec![],
        last_error: None,
        duty_alarms: vec![],
        as_of: Some(Timestamp(0)),
    }
}

fn codes(summary: &Summary) -> Vec<&'static str> {
    summary.alarms().iter().map(|alarm| alarm.code).collect()
}

fn page(query: Vec<(&'static str, String)>, state: &State) -> Value {
    json!(dead_letters::list_of(state, &Request::with_query(query)))
}

#[test]
fn a_status_joins_the_replicated_offsets_with_the_watermarks_this_node_sees() {
    let status = json!(status_of(Summary::from_parts(Some(own()), &state())));
    assert_eq!((&status["state"], &status["cluster_id"]), (&json!("connected"), &json!("lkc-1")));
    let read = &status["intake"][0];
    assert_eq!((&read["next_offset"], &read["high_watermark"], &read["lag"]), (&json!(20), &json!(50), &json!(30)));
    assert_eq!(read["dead_letters"], 3);
    assert_eq!(status["intake"].as_array().map(Vec::len), Some(2), "what is only written to is not intake");
    let unread = &status["intake"][1];
    assert_eq!((&unread["next_offset"], &unread["lag"]), (&Value::Null, &json!(3)));
    let latest = Summary::from_parts(Some(LocalView { from: Start::Latest, ..own() }), &state());
    assert_eq!(latest.readings[1].lag(), None, "where it begins is for the leader to see");
    assert_eq!((&status["dead_letters"], &status["undelivered"]), (&json!(3), &json!(3)));
    assert_eq!((&status["journal_cursor"], &status["alarms"]), (&Value::Null, &json!([])));
}

#[test]
fn a_node_without_kafka_still_tells_what_is_replicated_and_does_not_guess_the_lag() {
    let summary = Summary::from_parts(None, &state());
    assert!(summary.lag().is_none());
    let status = json!(status_of(summary));
    assert_eq!((&status["state"], &status["brokers"]), (&json!("disabled"), &json!([])));
    assert_eq!(status["intake"][0]["next_offset"], 20);
    assert!(status["intake"][0]["lag"].is_null() && status["intake"][0]["high_watermark"].is_null());
    assert_eq!((&status["dead_letters"], &status["recorded_cluster_id"]), (&json!(3), &json!("lkc-1")));
    assert_eq!(status["undelivered"], 0, "nothing is kept for who never was there");
}

#[test]
fn figures_are_by_topic_in_both_directions() {
    let mut state = state();
    apply(&mut state, vec![Command::Delivered { sink: Sink::Kafka, through: 2 }]);
    let stats = json!(stats_of(&Summary::from_parts(Some(own()), &state)));
    let topics = stats["topics"].as_array().unwrap();
    let of = |name: &str| topics.iter().find(|topic| topic["topic"] == name).unwrap();
    assert_eq!((&of("ciro.jobs")["messages_in"], &of("ciro.jobs")["lag"]), (&json!(3), &json!(33)));
    assert_eq!((&of("ciro.jobs.dlq")["messages_out"], &of("ciro.jobs.dlq")["lag"]), (&json!(2), &Value::Null));
    assert_eq!(of("ciro.results")["messages_out"], 0);
    assert_eq!(stats["published"]["dead_letters"], 2);
}

#[test]
fn letters_are_listed_in_pages_and_shown_byte_for_byte() {
    let mut state = state();
    apply(&mut state, vec![Command::Delivered { sink: Sink::Kafka, through: 1 }, Command::ReplayLetter { letter: 1 }]);
    let first = page(vec![("limit", "2".to_owned())], &state);
    assert_eq!((&first["size"], first["entries"].as_array().map(Vec::len)), (&json!(3), Some(2)));
    let entry = &first["entries"][0];
    for (field, value) in [
        ("id", json!("1")),
        ("topic", json!("ciro.jobs")),
        ("offset", json!(10)),
        ("code", json!("invalid_json")),
        ("attempts", json!(1)),
        ("replaying", json!(true)),
        ("published", json!(true)),
        ("failed_at", json!("2025-11-24T16:00:01.000Z")),
        ("timestamp", json!("2025-11-24T16:00:00.123Z")),
        ("value_size", json!(2)),
        ("header_count", json!(2)),
    ] {
        assert_eq!(entry[field], value, "{field}");
    }
    let cursor = first["next_cursor"].as_str().unwrap().to_owned();
    let second = page(vec![("limit", "2".to_owned()), ("cursor", cursor)], &state);
    assert_eq!((&second["entries"][0]["id"], &second["next_cursor"]), (&json!("3"), &Value::Null));
    assert_eq!(second["entries"][0]["published"], false);

    let whole = json!(dead_letters::whole_of(&state, 1).unwrap());
    assert_eq!(whole["key"], json!({"base64": "b3JkZXItMTc=", "text": "order-17"}));
    assert_eq!(whole["value"], json!({"base64": "/wo=", "text": null}), "not UTF-8");
    assert_eq!(whole["headers"][1], json!({"name": "empty", "value": null}));
    assert!(dead_letters::whole_of(&state, 9).is_none());
}

#[test]
fn letters_are_found_by_code_and_topic() {
    let mut state = state();
    let other = DeadLetter { code: "empty".into(), ..letter(20) };
    let items = vec![Item { offset: 20, content: IntakeItem::Letter(Box::new(other)) }];
    let ingest = Ingest { cluster: "lkc-1".to_owned(), partition: partition(0), from: 20, items, next: 21 };
    apply(&mut state, vec![Command::Ingest(Box::new(ingest)), Command::ReplayLetter { letter: 2 }]);
    let found = |name: &'static str, value: &str| {
        let query = || vec![(name, value.to_owned())];
        let listed = page([query(), vec![("limit", "3".to_owned())]].concat(), &state);
        let ids: Vec<u64> = listed["entries"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| one["id"].as_str().unwrap().parse().unwrap())
            .collect();
        assert_eq!((&listed["size"], &listed["next_cursor"]), (&json!(4), &Value::Null), "{name} {value}");
        (ids, dead_letters::droppable(&state, &Request::with_query(query())))
    };
    assert_eq!(found("code", "empty"), (vec![4], vec![4]));
    assert_eq!(found("code", "invalid_json"), (vec![1, 2, 3], vec![1, 3]), "what is replayed is not dropped");
    assert_eq!(found("topic", "ciro.other"), (vec![], vec![]));
}

#[test]
fn a_value_that_was_left_out_shows_its_size_and_that_it_is_gone() {
    let mut state = fixtures::empty();
    let large = DeadLetter { value: None, left_out: 9_000_000, code: "too_large".into(), ..letter(0) };
    let items = vec![Item { offset: 0, content: IntakeItem::Letter(Box::new(large)) }];
    let ingest = Ingest { cluster: "lkc-1".to_owned(), partition: partition(0), from: 0, items, next: 1 };
    apply(&mut state, vec![Command::Ingest(Box::new(ingest))]);
    let whole = json!(dead_letters::whole_of(&state, 1).unwrap());
    assert_eq!((&whole["value"], &whole["value_size"]), (&Value::Null, &json!(9_000_000)));
    assert_eq!(whole["complete"], false);
}

#[test]
fn the_alarms_of_duties_keep_their_codes() {
    let duty_alarms = vec![example()];
    let shown = json!(Summary::from_parts(Some(LocalView { duty_alarms, ..own() }), &state()).alarms());
    assert_eq!((&shown[0]["code"], &shown[0]["detail"]), (&json!("duty"), &json!("publish: why")));
    assert_eq!(shown[0]["duties"][0], json!({"duty": "publish", "code": "foreign_records", "detail": "why"}));
}

#[test]
fn each_alarm_is_raised_by_its_cause_alone() {
    let state = state();
    let of = |change: fn(&mut LocalView)| {
        let mut own = own();
        change(&mut own);
        codes(&Summary::from_parts(Some(own), &state))
    };
    assert!(of(|_| {}).is_empty());
    assert_eq!(of(|own| own.state = "down"), ["down"]);
    assert_eq!(of(|own| own.last_error = Some("not authorised".to_owned())), ["refused"]);
    assert_eq!(of(|own| own.missing = vec!["ciro.results".to_owned()]), ["topic_missing"]);
    assert_eq!(of(|own| own.cluster_id = Some("lkc-2".to_owned())), ["other_cluster"]);
    assert_eq!(of(|own| own.duty_alarms = vec![example()]), ["duty"]);
    assert_eq!(of(|own| own.watermarks = BTreeMap::from([(partition(0), (21, 50))])), ["records_gone"]);
    let with = |change: &dyn Fn(&mut Summary)| {
        let mut summary = Summary::from_parts(None, &state);
        change(&mut summary);
        codes(&summary)
    };
    let bytes = |amount| Some(Backlog { what: Limit::Bytes, amount, limit: 1_000 });
    assert_eq!(with(&|summary| summary.kept = bytes(800)), ["journal_near_bound"], "also while disabled");
    assert!(with(&|summary| summary.kept = bytes(799)).is_empty());
    assert_eq!(with(&|summary| summary.lost = 1), ["events_lost"]);
    assert_eq!(with(&|summary| summary.letters = 8_000), ["dead_letters_near_bound"]);
}

#[test]
fn events_that_wait_for_long_are_an_alarm_on_followers_too() {
    let mut state = state();
    apply(&mut state, vec![Command::Delivered { sink: Sink::Kafka, through: 0 }]);
    let after = |own: Option<LocalView>, state: &State, ms| {
        codes(&Summary { now: state.now().after_ms(ms), ..Summary::from_parts(own, state) })
    };
    // Connected itself, and without a duty that could complain.
    assert!(after(Some(own()), &state, 59_999).is_empty());
    assert_eq!(after(Some(own()), &state, 60_000), ["undelivered"]);
    assert!(after(None, &state, 60_000).is_empty(), "Kafka is switched off");
    apply(&mut state, vec![Command::Delivered { sink: Sink::Kafka, through: 3 }]);
    assert!(after(Some(own()), &state, 3_600_000).is_empty(), "nothing happens, and nothing waits");
}

#[test]
fn an_offset_that_was_not_there_is_an_alarm_on_every_node_until_somebody_seeks() {
    let mut state = state();
    apply(&mut state, vec![Command::MarkPartitionStuck { partition: partition(0), next: 20 }]);
    let with = |state: &State, low| {
        let watermarks = BTreeMap::from([(partition(0), (low, 50))]);
        codes(&Summary::from_parts(Some(LocalView { watermarks, ..own() }), state))
    };
    assert_eq!(with(&state, 0), ["out_of_range"], "also when there is such an offset by now");
    assert_eq!(with(&state, 21), ["records_gone"]);
    apply(&mut state, vec![Command::SeekIntake { partition: partition(0), next: 20 }]);
    assert!(with(&state, 0).is_empty());
}

#[test]
fn intake_moves_only_where_there_are_records_as_far_as_this_node_sees() {
    let summary = Summary::from_parts(Some(own()), &state());
    assert!(admin::may_seek(&summary, &partition(0), 0).is_ok());
    assert!(admin::may_seek(&summary, &partition(1), 8).is_ok(), "never read, but seen");
    for (to, next) in [(partition(0), 51), (partition(1), 4), (partition(7), 0)] {
        assert_eq!(admin::may_seek(&summary, &to, next).unwrap_err().code, Code::Conflict, "{to:?} {next}");
    }
    let blind = Summary::from_parts(None, &state());
    assert!(admin::may_seek(&blind, &partition(0), 1_000).is_ok(), "who does not see leaves it to the operator");
    assert!(admin::may_seek(&blind, &partition(1), 0).is_err(), "nobody reads it");
}

#[test]
fn only_the_cluster_that_is_seen_may_be_accepted() {
    let of = |own: Option<LocalView>| admin::may_reset(&Summary::from_parts(own, &state()), "lkc-2").is_ok();
    assert!(of(Some(LocalView { cluster_id: Some("lkc-2".to_owned()), ..own() })));
    assert!(!of(Some(own())), "another one");
    assert!(!of(Some(LocalView { cluster_id: None, ..own() })), "not connected yet");
    assert!(!of(None), "disabled");
}
