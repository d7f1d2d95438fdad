//! A valid receipt is accepted, and every forgery is detected.

mod hourly;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Check, check};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_api::receipt::issue;
use ciro_base::wire;
use ciro_bodies::receipt::statement;
use ciro_domain::apply::Position;
use ciro_domain::command::LogEntry;
use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
use ciro_domain::jobs::job::{Input, JobSpec, Source};
use ciro_domain::jobs::messages::{Complete, Submit};
use ciro_domain::market::auction::{self, Bid, Bidder, PackedEvidence, Win};
use ciro_domain::market::bid_proof::{Head, Leaf, Proof, Tree};
use ciro_domain::testing::fixtures;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Command, Digest, Job, JobId, Price, State, Timestamp};
use ciro_mesh::Identity;

const JOB: JobId = JobId([9; 16]);

fn worker(n: u8) -> Identity {
    Identity::from_secret([n; 32])
}

fn issuer() -> Identity {
    Identity::from_secret([77; 32])
}

/// A job that `redundancy` workers ran. With more than one worker, the first winner returns a wrong output.
fn done(redundancy: u8) -> State {
    let mut state = State::default();
    let mut commands: Vec<Command> = (1..=redundancy).map(register).collect();
    commands.push(submit(redundancy));
    apply(&mut state, commands);
    let wins: Vec<Win> = (1..=redundancy).map(|_| award(&mut state)).collect();
    for (turn, win) in wins.iter().enumerate() {
        let output: &[u8] = if turn == 0 && redundancy > 1 { b"lie" } else { b"truth" };
        let signer = (1..=redundancy).map(worker).find(|worker| worker.id() == win.worker).unwrap();
        apply(&mut state, vec![complete(win, &signer, output)]);
    }
    state
}

fn apply(state: &mut State, commands: Vec<Command>) {
    let index = state.applied() + 1;
    let replies = state.apply(Position { index, term: 1 }, &LogEntry { at: Timestamp(index * 1_000), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

fn register(n: u8) -> Command {
    let capabilities = Capabilities {
        cpu_cores: 4,
        job_types: vec!["sha256".to_owned()],
        max_parallel_jobs: 2,
        ..Capabilities::default()
    };
    let location = Location { region: format!("region-{}", n % 2), country: "SE".to_owned(), ..Location::default() };
    let worker = worker(n).id();
    Command::RegisterWorker { worker, capabilities: Box::new(capabilities), location, version: "1.0.0".to_owned() }
}

fn submit(redundancy: u8) -> Command {
    let spec = JobSpec {
        input: Input { sha256: Digest::of(b"input"), size: 5, uri: None },
        max_price: Some(Price(1_000)),
        redundancy,
        ..fixtures::spec()
    };
    let (payload, fingerprint) = (Some(b"input".to_vec()), Digest([1; 32]));
    Command::Submit(Box::new(Submit { id: JOB, spec, payload, fingerprint, source: Source::Api }))
}

/// One round: every worker bids, one wins, and its signed bid is stored.
fn award(state: &mut State) -> Win {
    award_hourly(state, 0)
}

/// As [`award`], and the winner's bid has this hourly part, unless that is 0.
fn award_hourly(state: &mut State, hourly_part: u128) -> Win {
    let job: &Job = state.job(JOB).unwrap();
    let bidders =
        state.workers().map(|worker| (worker.id, Bidder { worker, room: state.free_slots(worker) })).collect();
    let bids: Vec<Bid> = (1..)
        .zip(state.workers())
        .map(|(n, worker)| Bid {
            job: JOB,
            attempt: job.attempt + 1,
            worker: worker.id,
            price: Price(100 * n),
            hourly_part: Price(0),
            expected_ms: 500,
            load_permille: 100,
            rtt_us: Some(20_000),
            bills: Default::default(),
        })
        .collect();
    let mut win = auction::award(&[job], &bids, &bidders).pop().expect("somebody wins");
    let signer = (1..=9).map(worker).find(|worker| worker.id() == win.worker).unwrap();
    let leaf = Leaf { job: JOB, attempt: win.attempt, price: win.price, expected_ms: 500 };
    let other = Leaf { job: JobId([8; 16]), ..leaf };
    let tree = Tree::over(vec![leaf.hash(), other.hash()]);
    let head = Head { term: 1, seq: 2, room: 2, load_permille: 100, nonce: 7, count: 2 };
    let signature = signer.sign(&head.statement(&tree.root()));
    win.evidence.proof = Some(Box::new(Proof { head, place: 0, path: tree.path(0), signature }));
    let Win { job, attempt, worker, price, evidence, .. } = win.clone();
    let evidence = PackedEvidence::of(evidence);
    let lease_ms = 30_000;
    let assign = match Price(hourly_part) {
        Price(0) => Command::Assign { job, attempt, worker, price, lease_ms, evidence },
        hourly_part => Command::AssignHourly { job, attempt, worker, price, lease_ms, evidence, hourly_part },
    };
    apply(state, vec![assign]);
    win
}

fn complete(win: &Win, signer: &Identity, output: &[u8]) -> Command {
    let output_sha256 = Digest::of(output);
    Command::Complete(Box::new(Complete {
        kept_size: 0,
        job: JOB,
        attempt: win.attempt,
        worker: win.worker,
        output: output.to_vec(),
        output_sha256,
        exit_code: 0,
        duration_ms: 12,
        signature: signer.sign(&wire::signed_result(JOB, win.attempt, &output_sha256)),
    }))
}

/// The receipt as a client reads it.
fn receipt(state: &State) -> Value {
    let issued = issue(state, state.job(JOB).unwrap(), &issuer()).expect("the job is completed");
    serde_json::from_str(&serde_json::to_string_pretty(&issued).unwrap()).unwrap()
}

fn lie(checks: &[Check]) -> Option<&'static str> {
    checks.iter().find(|check| check.found.is_err()).map(|check| check.name)
}

/// The name of the first check that fails.
fn found_by(receipt: &Value) -> Option<&'static str> {
    lie(&check(receipt, None, &[]))
}

/// Replaces the issuer's signature, as a dishonest node could.
fn resigned(mut receipt: Value) -> Value {
    receipt["issuer"]["signature"] = json!(BASE64.encode(issuer().sign(&statement(&receipt["receipt"]))));
    receipt
}

/// JSON pointers to all leaves of `value`.
fn leaves(value: &Value, at: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            fields.iter().for_each(|(key, field)| leaves(field, &format!("{at}/{key}"), found));
        }
        Value::Array(items) if !items.is_empty() => {
            items.iter().enumerate().for_each(|(place, item)| leaves(item, &format!("{at}/{place}"), found));
        }
        _ => found.push(at.to_owned()),
    }
}

/// Wrong values for a leaf, both similar and very different ones.
fn forgeries(value: &Value) -> Vec<Value> {
    let mut forged = match value {
        Value::String(text) => {
            let flip = |place: usize| {
                let mut chars: Vec<char> = text.chars().collect();
                if let Some(c) = chars.get_mut(place) {
                    *c = if *c == '1' { '2' } else { '1' };
                }
                json!(chars.into_iter().collect::<String>())
            };
            let length = text.chars().count();
            vec![flip(0), flip(length / 2), flip(length.saturating_sub(1)), json!(format!("{text}0")), json!("")]
        }
        Value::Number(number) => {
            vec![json!(number.as_f64().unwrap_or_default() + 1.0), json!(number.as_u64().unwrap_or_default() + 1)]
        }
        Value::Bool(truth) => vec![json!(!truth)],
        _ => vec![json!(1), json!("x"), json!({})],
    };
    forged.push(Value::Null);
    forged.retain(|other| other != value);
    forged
}

fn with(receipt: &Value, pointer: &str, value: Value) -> Value {
    let mut changed = receipt.clone();
    *changed.pointer_mut(pointer).unwrap() = value;
    changed
}

#[test]
fn a_valid_receipt_passes_all_checks() {
    let receipt = receipt(&done(3));
    let checks =
        check(&receipt, Some(issuer().id()), &[("input", Digest::of(b"input")), ("output", Digest::of(b"truth"))]);
    assert_eq!(lie(&checks), None, "{checks:?}\n{receipt:#}");
    let names: Vec<&str> = checks.iter().map(|check| check.name).collect();
    assert_eq!(names, ["format", "issuer", "results", "majority", "awards", "payment", "input", "output"]);
    let counts: Vec<bool> =
        receipt["receipt"]["runs"].as_array().unwrap().iter().map(|run| run["counts"] == true).collect();
    assert_eq!(counts, [false, true, true]);
    assert_eq!(found_by(&self::receipt(&done(1))), None, "a job that one worker ran");
}

#[test]
fn an_award_may_not_exceed_the_escalated_price() {
    let rises = |step: &str, queued_at: &str| {
        let mut receipt = receipt(&done(1));
        // The price is checked against the ceiling by itself, and again as part of the evidence. This tests the first
        // check.
        receipt["receipt"]["runs"][0]["award"]["evidence"] = Value::Null;
        receipt["receipt"]["price_escalation"] = json!({"start": "40", "step": step, "every_secs": 1});
        receipt["receipt"]["queued_at"] = json!(queued_at);
        found_by(&resigned(receipt))
    };
    // The award was two seconds after the epoch, at a price of 100.
    assert_eq!(rises("30", "1970-01-01T00:00:00.000Z"), None, "40 + 2 * 30");
    assert_eq!(rises("29", "1970-01-01T00:00:00.000Z"), Some("awards"));
    assert_eq!(rises("30", "1970-01-01T00:00:01.000Z"), Some("awards"), "queued one second later");
    assert_eq!(rises("30", "later"), Some("awards"), "not a time");
    let mut old = receipt(&done(1));
    old["receipt"]["format"] = json!(1);
    for field in ["price_escalation", "queued_at"] {
        old["receipt"].as_object_mut().unwrap().remove(field);
    }
    assert_eq!(found_by(&resigned(old)), None, "a receipt of the first format");
}

#[test]
fn a_wrong_issuer_input_or_output_is_detected() {
    let receipt = receipt(&done(3));
    assert_eq!(lie(&check(&receipt, Some(worker(1).id()), &[])), Some("issuer"));
    assert_eq!(lie(&check(&receipt, None, &[("input", Digest::of(b"other"))])), Some("input"));
    assert_eq!(lie(&check(&receipt, None, &[("output", Digest::of(b"lie"))])), Some("output"));
    for noise in [json!(null), json!([]), json!({}), json!({"receipt": 1}), json!({"receipt": {"format": 1}})] {
        assert_eq!(found_by(&noise), Some("format"), "{noise}");
    }
}

#[test]
fn missing_evidence_is_reported() {
    let mut bare = receipt(&done(3));
    for run in bare["receipt"]["runs"].as_array_mut().unwrap() {
        run["award"]["evidence"] = Value::Null;
    }
    let checks = check(&resigned(bare), None, &[]);
    assert_eq!(lie(&checks), None, "{checks:?}");
    assert!(
        checks.iter().any(|check| check.found.as_ref().is_ok_and(|found| found.contains("; 3 cannot be verified")))
    );
}

#[test]
fn every_changed_removed_or_added_field_is_detected() {
    for redundancy in [1, 3] {
        let receipt = receipt(&done(redundancy));
        let mut pointers = vec![];
        leaves(&receipt, "", &mut pointers);
        assert!(pointers.len() > 50, "{pointers:?}");
        for pointer in &pointers {
            for forged in forgeries(receipt.pointer(pointer).unwrap()) {
                assert!(found_by(&with(&receipt, pointer, forged.clone())).is_some(), "{pointer} = {forged}");
            }
            let (parent, key) = pointer.rsplit_once('/').unwrap();
            let mut without = receipt.clone();
            match without.pointer_mut(parent).unwrap() {
                Value::Object(fields) => drop(fields.remove(key)),
                Value::Array(items) => drop(items.remove(key.parse().unwrap())),
                _ => unreachable!("a parent holds values"),
            }
            assert!(found_by(&without).is_some(), "{pointer} was removed");
        }
        let mut twice = receipt.clone();
        let runs = twice["receipt"]["runs"].as_array_mut().unwrap();
        runs.push(runs[0].clone());
        assert!(found_by(&twice).is_some(), "a run was added");
        let mut more = receipt.clone();
        more["receipt"]["bonus"] = json!("1");
        assert!(found_by(&more).is_some(), "a field was added");
    }
}

/// Fields that a dishonest issuer could change undetected: no worker signs them, and nothing else follows from them.
/// The help text lists them.
const ISSUERS_WORD: &[&str] = &[
    "attempts",
    "finished_at",
    "format",
    "input_sha256",
    "input_size",
    "max_price",
    "queued_at",
    "runs/*/award/assigned_at",
    "runs/*/award/evidence/bids",
    "runs/*/award/evidence/offers/*/price",
    "runs/*/award/evidence/offers/*/rtt_us",
    "runs/*/award/evidence/offers/*/worker_id",
    "runs/*/award/evidence/scale/price",
    "runs/*/award/lease_until",
    "runs/*/award/started_at",
    "runs/*/duration_ms",
    "runs/*/exit_code",
    "runs/*/output_size",
    "runs/*/trusted",
    "settlement",
    "submitted_at",
    "type",
];

#[test]
fn a_dishonest_issuer_can_change_only_the_known_unsigned_fields() {
    let receipt = receipt(&done(3));
    let mut pointers = vec![];
    leaves(&receipt["receipt"], "/receipt", &mut pointers);
    let unseen = |pointer: &&String| {
        let value = receipt.pointer(pointer).unwrap();
        // Null is read as 0 or false, so it changes nothing there.
        let is_change = |forged: &Value| !forged.is_null() || (*value != 0 && *value != false);
        forgeries(value)
            .into_iter()
            .filter(is_change)
            .any(|forged| found_by(&resigned(with(&receipt, pointer, forged))).is_none())
    };
    let general = |pointer: &String| {
        let steps = pointer.trim_start_matches("/receipt/").split('/');
        steps.map(|step| if step.parse::<usize>().is_ok() { "*" } else { step }).collect::<Vec<_>>().join("/")
    };
    let unseen: BTreeSet<String> = pointers.iter().filter(unseen).map(general).collect();
    assert_eq!(unseen.iter().map(String::as_str).collect::<Vec<_>>(), ISSUERS_WORD);
}

#[test]
fn a_dishonest_issuer_can_not_forge_a_majority_or_a_price() {
    let receipt = receipt(&done(3));
    let changed = |change: &dyn Fn(&mut Value)| {
        let mut receipt = receipt.clone();
        change(&mut receipt["receipt"]);
        found_by(&resigned(receipt))
    };
    assert_eq!(
        changed(&|receipt| receipt["output_sha256"] = receipt["runs"][0]["output_sha256"].clone()),
        Some("majority")
    );
    assert_eq!(
        changed(&|receipt| receipt["runs"][2] = receipt["runs"][1].clone()),
        Some("majority"),
        "the same vote twice"
    );
    assert_eq!(
        changed(&|receipt| receipt["runs"][0]["output_sha256"] = receipt["output_sha256"].clone()),
        Some("results")
    );
    assert_eq!(changed(&|receipt| drop(receipt["runs"].as_array_mut().map(|runs| runs.remove(1)))), Some("majority"));
    assert_eq!(changed(&|receipt| receipt["runs"][1]["owed"] = json!("1")), Some("payment"));
    assert_eq!(changed(&|receipt| receipt["runs"][1]["award"]["price"] = json!("1")), Some("awards"));
    assert_eq!(changed(&|receipt| receipt["max_price"] = json!("1")), Some("awards"));
    let names: BTreeMap<&str, Option<&str>> =
        [("lowest_cost", Some("awards")), ("balanced", None)].into_iter().collect();
    for (policy, found) in names {
        assert_eq!(changed(&|receipt| receipt["policy"] = json!(policy)), found, "{policy}");
    }
}

#[test]
fn a_metered_job_that_was_cancelled_has_a_receipt_whose_bill_is_verified() {
    let mut state = State::default();
    let (mut registration, mut submission) = (register(1), submit(1));
    if let (Command::RegisterWorker { capabilities, .. }, Command::Submit(job)) = (&mut registration, &mut submission) {
        capabilities.extensions = [WorkerExtension::Features(vec!["metered".to_owned()])].into();
        job.spec.set_extension(JobExtension::Metered);
        job.spec.timeout_secs = 10;
    }
    apply(&mut state, (2..=4).map(|to| Command::RaiseLevel { to }).chain([registration, submission]).collect());
    let win = award(&mut state);
    apply(&mut state, vec![Command::Started { job: JOB, attempt: 1, worker: win.worker }]);
    apply(&mut state, vec![Command::Cancel { job: JOB, reason: String::new() }]);
    let honest = json!(issue(&state, state.job(JOB).unwrap(), &issuer()).unwrap());
    assert_eq!(honest["receipt"]["price"], win.price.0.div_ceil(10).to_string());

    let first_failure = |shown: &Value| check(shown, None, &[]).iter().find(|it| it.found.is_err()).map(|it| it.name);
    assert_eq!(first_failure(&honest), None);
    let forgeries = [
        ("/price", json!(win.price), "payment"),
        ("/metered/award/price", json!("999"), "awards"),
        ("/output_sha256", json!(Digest::of(b"no worker signed this")), "format"),
    ];
    for (field, value, found_by) in forgeries {
        let mut forged = honest.clone();
        *forged["receipt"].pointer_mut(field).unwrap() = value;
        forged["issuer"]["signature"] = BASE64.encode(issuer().sign(&statement(&forged["receipt"]))).into();
        assert_eq!(first_failure(&forged), Some(found_by));
    }
}
