//! What records become, and that a dead letter holds the whole record.

use ciro_domain::Command;
use ciro_domain::jobs::job::Input;
use ciro_domain::journal::kafka::{Ingest, Item};
use ciro_submission::{Callbacks, ErrorKind};

use super::*;

pub(in crate::kafka_intake) fn record(offset: u64, value: &[u8]) -> Record {
    Record {
        partition: Partition { topic: "jobs".into(), number: 0 },
        offset,
        timestamp_ms: Some(5),
        key: Some(format!("k{offset}").into_bytes()),
        value: Some(value.to_vec()),
        headers: vec![],
        unreadable_headers: 0,
    }
}

fn header(name: &str, value: &str) -> Header {
    Header { name: name.into(), value: Some(value.as_bytes().to_vec()) }
}

fn rules(now: u64, known: &dyn Fn(JobId) -> bool) -> Rules<'_> {
    Rules {
        submission_limits: 1_000.into(),
        now: Timestamp(now),
        clock_skew_ms: 0,
        min_payment: None,
        level: ciro_domain::basics::feature_level::NEWEST,
        may_pay: &|_| Ok(()),
        known,
    }
}

fn as_letter(taken: IntakeItem) -> DeadLetter {
    match taken {
        IntakeItem::Letter(letter) => *letter,
        IntakeItem::Job(job) => panic!("{job:?} is no letter"),
    }
}

fn dead_letter_of(record: &Record) -> DeadLetter {
    as_letter(parse(record, 1_000.into(), Timestamp(9)).0)
}

const GOOD: &[u8] = br#"{"type":"a","payload":"aGk="}"#;

#[test]
fn a_valid_record_becomes_a_job_with_its_key() {
    let (taken, letter) = parse(&record(3, GOOD), 1_000.into(), Timestamp(9));
    let IntakeItem::Job(submit) = taken else { panic!("{taken:?}") };
    assert_eq!((submit.id, submit.source), (JobId::from_key("kafka", "k3"), Source::Kafka));
    assert_eq!((submit.payload.as_deref(), letter), (Some(&b"hi"[..]), None));
}

#[test]
fn a_dead_letter_holds_the_record_byte_for_byte() {
    let mut poison = record(7, b"{\xff\x00");
    poison.headers = vec![header("h", "1"), Header { name: "h".into(), value: None }];
    let letter = dead_letter_of(&poison);
    assert_eq!((letter.key, letter.value), (poison.key, poison.value));
    assert_eq!((letter.headers, letter.left_out, letter.offset), (poison.headers, 0, 7));
    assert_eq!((&*letter.code, letter.attempts, letter.first_failed_at), ("undecodable", 1, None));
    assert_eq!(dead_letter_of(&Record { value: None, ..record(1, b"") }).value, None);
}

#[test]
fn a_record_without_a_key_is_identified_by_its_place_and_so_is_its_replay() {
    // The longest name that Kafka allows.
    let partition = Partition { topic: "t".repeat(249).into(), number: 0 };
    let nameless = |offset| Record { key: None, partition: partition.clone(), ..record(offset, b"?") };
    let id = |record: &Record| job_id(&parts(record)).unwrap();
    let here = with_idempotency_key(nameless(7), "a");
    assert_eq!(id(&here), id(&with_idempotency_key(nameless(7), "a")), "every reader derives the same id");
    assert_ne!(id(&here), id(&with_idempotency_key(nameless(8), "a")));
    assert_ne!(id(&here), id(&with_idempotency_key(nameless(7), "b")), "another Kafka cluster has the same offsets");
    let replay = Record { headers: dead_letter_of(&here).headers, ..nameless(900) };
    assert_eq!(id(&with_idempotency_key(replay, "b")), id(&here));
    assert_eq!(with_idempotency_key(record(7, b"?"), "a"), record(7, b"?"), "a record with a key is unchanged");
}

#[test]
fn a_replayed_record_keeps_its_count_of_attempts() {
    let with = |headers: &[(&str, &str)]| {
        let headers = headers.iter().map(|(name, value)| header(name, value)).collect();
        let letter = dead_letter_of(&Record { headers, ..record(1, b"") });
        (letter.attempts, letter.first_failed_at.map(|at| at.0))
    };
    let first = ("dlq.first_failed_at", "1970-01-01T00:00:00.004Z");
    assert_eq!(with(&[("dlq.attempts", "2"), first]), (3, Some(4)));
    assert_eq!(with(&[first]), (1, None), "without earlier attempts there is no first failure");
    assert_eq!(with(&[("dlq.attempts", "1"), ("dlq.first_failed_at", "2999-01-01T00:00:00Z")]), (2, None));
    assert_eq!(with(&[("dlq.attempts", "4294967295")]), (ATTEMPTS_MAX + 1, None));
    assert_eq!(with(&[("dlq.attempts", "-1")]), (1, None));
}

#[test]
fn a_value_that_is_too_large_for_a_dead_letter_is_left_out_and_counted() {
    let fits = record(1, &vec![0; LETTER_BYTES - 2]);
    assert_eq!(dead_letter_of(&fits).left_out, 0);
    let value = record(1, &vec![0; LETTER_BYTES]);
    let letter = dead_letter_of(&value);
    assert_eq!((letter.value, letter.left_out, letter.key), (None, LETTER_BYTES as u64, value.key));
    let mut all = record(1, b"abc");
    all.key = Some(vec![0; 2 << 20]);
    let letter = dead_letter_of(&all);
    assert_eq!((letter.key, letter.value, letter.left_out), (None, None, (2 << 20) + 3));
    all.key = None;
    all.headers = vec![header("", ""); 200_000];
    let letter = dead_letter_of(&Record { value: Some(vec![]), ..all });
    assert!(letter.headers.is_empty(), "empty headers count too");
}

#[test]
fn a_record_with_too_many_headers_is_a_dead_letter_that_can_not_be_replayed() {
    let letter = dead_letter_of(&Record { unreadable_headers: HEADERS_MAX + 1, ..record(1, GOOD) });
    assert_eq!((&*letter.code, &*letter.message), ("too_large", "the record has 257 headers, the limit is 256"));
    assert_eq!((letter.value, letter.left_out), (None, GOOD.len() as u64));
}

#[test]
fn a_long_error_message_is_cut_between_characters() {
    let mut entry = ParsedRecord::of(record(1, GOOD), 1_000.into(), Timestamp(9));
    entry.become_dead_letter("invalid_command", &"ä".repeat(10_000), Timestamp(9));
    let letter = as_letter(entry.take_item(&rules(9, &|_| false)));
    assert_eq!((&*letter.code, letter.message.chars().count()), ("invalid_command", MESSAGE_MAX));
}

#[test]
fn a_job_past_its_deadline_is_a_dead_letter_unless_it_is_a_repeat() {
    let late = record(1, br#"{"type":"a","payload":"","deadline":"1970-01-01T00:00:01Z"}"#);
    let entry = || ParsedRecord::of(late.clone(), 1_000.into(), Timestamp(5));
    let mut early = entry();
    assert!(matches!(early.take_item(&rules(999, &|_| false)), IntakeItem::Job(_)));
    // The command was not accepted. When the item is taken again, the deadline has passed.
    let letter = as_letter(early.take_item(&rules(1_000, &|_| false)));
    assert_eq!((&*letter.code, early.dead_letter_code()), ("expired", Some("expired")));
    assert_eq!(&*letter.message, "deadline must be in the future: 1970-01-01T00:00:01.000Z is past");
    let ahead = Rules { clock_skew_ms: 3_600_000, ..rules(3_600_999, &|_| false) };
    let IntakeItem::Job(job) = entry().take_item(&ahead) else { panic!("the deadline is ahead in real time") };
    assert_eq!(job.spec.deadline, Some(Timestamp(3_601_000)), "an hour later, like the log");
    let known = |job| job == JobId::from_key("kafka", "k1");
    assert!(matches!(entry().take_item(&rules(1_000, &known)), IntakeItem::Job(_)), "a retry gets the first outcome");
}

#[test]
fn a_job_that_the_contract_would_refuse_is_a_dead_letter_unless_it_is_a_repeat() {
    use ciro_domain::money::chain::{Confirmation, Policy};
    use ciro_submission::settlement::Defaults;
    let defaults = Defaults {
        policy: Some(Policy::SettleLater),
        confirmation: Confirmation::AcceptedL2,
        max_price: Some(ciro_domain::Price(70)),
        max_escrow: None,
        payer: None,
    };
    let submission_limits = SubmissionLimits { settlement: Some(defaults), ..1_000.into() };
    let given = |min_payment, known: &dyn Fn(JobId) -> bool| {
        ParsedRecord::of(record(1, GOOD), submission_limits, Timestamp(5)).take_item(&Rules {
            submission_limits,
            now: Timestamp(9),
            clock_skew_ms: 0,
            min_payment,
            level: ciro_domain::basics::feature_level::NEWEST,
            may_pay: &|_| Ok(()),
            known,
        })
    };
    assert!(matches!(given(None, &|_| false), IntakeItem::Job(_)), "the contract's minimum is unknown");
    assert!(matches!(given(Some(70), &|_| false), IntakeItem::Job(_)));
    let letter = as_letter(given(Some(71), &|_| false));
    assert_eq!(&*letter.code, "invalid_field");
    assert!(letter.message.contains("max_price × redundancy must be at least 71"), "{}", letter.message);
    assert!(matches!(given(Some(71), &|_| true), IntakeItem::Job(_)), "a retry gets the first outcome");
}

#[test]
fn a_job_that_may_not_spend_its_money_is_a_dead_letter_unless_it_is_a_repeat() {
    let refused = |_: &JobSpec| -> Result<(), FieldError> {
        let detail = "settlement needs the right spend".to_owned();
        Err(FieldError { fault: ErrorKind::MayNotSpend, field: "settlement", detail, hint: None })
    };
    let given = |known: &dyn Fn(JobId) -> bool| {
        let rules = Rules { may_pay: &refused, ..rules(9, known) };
        ParsedRecord::of(record(1, GOOD), 1_000.into(), Timestamp(5)).take_item(&rules)
    };
    let letter = as_letter(given(&|_| false));
    assert_eq!((&*letter.code, &*letter.message), ("may_not_spend", "settlement needs the right spend"));
    assert!(matches!(given(&|_| true), IntakeItem::Job(_)), "a retry gets the first outcome");
}

/// The estimate keeps a batch below the size of the largest command.
#[test]
fn no_item_is_larger_than_its_estimate() {
    let names = |count: usize| vec!["x".repeat(64); count];
    let everything = format!(
        r#"{{"type":"{}","input":{{"uri":"http://{}","sha256":"{}","size":1099511627776}},"priority":10,
        "max_price":"{nines}","price_escalation":{{"start":"{nines}","step":"{nines}","every_secs":86400}},
        "deadline":"9999-12-31T23:59:59Z","timeout_secs":86400,"requirements":{{"min_cpu_cores":65536,
        "min_ram_gb":1048576,"min_gpu_memory_gb":1048576,"required_frameworks":{many:?},"preferred_regions":{many:?},
        "max_network_latency_ms":3600000,"max_worker_load":1,"min_reputation":1000}},"weights":{{"price":100,
        "time":100,"reputation":100,"load":100,"distance":100}},"retry":{{"max_attempts":100,
        "initial_delay_ms":86400000,"multiplier":100,"max_delay_ms":86400000}},"redundancy":5,"tags":{tags:?},
        "client_address":"0x7{}","callback_url":"https://example.org/{}"}}"#,
        "a".repeat(64),
        "x".repeat(1_990),
        "ab".repeat(32),
        "f".repeat(62),
        "y".repeat(1_900),
        nines = "9".repeat(38),
        many = names(32),
        tags = names(16),
    );
    let mut headers = record(u64::MAX >> 1, b"?");
    headers.headers = (0..300).map(|n| header(&format!("h{n}"), &"v".repeat(n))).collect();
    let submission_limits =
        SubmissionLimits { callbacks: Some(Callbacks { allow_private: false }), ..1_000_000.into() };
    let parsed = |record: &Record| ParsedRecord::of(record.clone(), submission_limits, Timestamp(u64::MAX >> 1));
    let everything = record(u64::MAX >> 1, everything.as_bytes());
    assert_eq!(parsed(&everything).dead_letter_code(), None, "the record is a job");
    for record in [everything, record(1, GOOD), record(1, &vec![b'?'; LETTER_BYTES / 2]), headers] {
        let entry = parsed(&record);
        let of = |items: Vec<Item>| {
            let (cluster, partition) = ("c".to_owned(), record.partition.clone());
            let ingest = Ingest { cluster, partition, from: 0, items, next: 0 };
            let command = Command::Ingest(Box::new(ingest));
            bincode::serde::encode_to_vec(&command, bincode::config::standard()).unwrap().len()
        };
        let taken = entry.item.clone().unwrap();
        let real = of(vec![Item { offset: record.offset, content: taken }]) - of(vec![]);
        assert!(real <= entry.encoded, "{real} bytes, {} estimated: {:?}", entry.encoded, entry.dead_letter_code);
    }
}

#[test]
fn a_job_with_an_input_by_reference_has_no_payload() {
    let reference = format!(r#"{{"type":"a","input":{{"uri":"http://x/","sha256":"{}","size":5}}}}"#, "0".repeat(64));
    let (taken, _) = parse(&record(1, reference.as_bytes()), 1_000.into(), Timestamp(9));
    let IntakeItem::Job(submit) = taken else { panic!("{taken:?}") };
    assert_eq!(submit.payload, None);
    assert!(matches!(submit.spec.input, Input { size: 5, uri: Some(_), .. }));
}
