//! Receipts of jobs whose bids have an hourly part. The timeout is one second, and a result reports 12 ms.

use super::*;

/// A cluster with workers that bid 100, 200 and so on, and one job.
fn market(redundancy: u8, extension: Option<JobExtension>) -> State {
    let mut commands: Vec<Command> = (2..=5).map(|to| Command::RaiseLevel { to }).collect();
    commands.extend((1..=redundancy).map(register));
    commands.push(submit(redundancy));
    for command in &mut commands {
        if let Command::RegisterWorker { capabilities, .. } = command {
            capabilities.extensions = [WorkerExtension::Features(vec!["metered".to_owned()])].into();
        } else if let Command::Submit(job) = command {
            job.spec.timeout_secs = 1;
            job.spec.extensions = extension.iter().cloned().collect();
        }
    }
    let mut state = State::default();
    apply(&mut state, commands);
    state
}

/// The receipt of a job with these runs: the hourly part of each bid, and the output.
fn completed(runs: &[(u128, &str)], extension: Option<JobExtension>) -> Value {
    let mut state = market(runs.len().try_into().unwrap(), extension);
    let wins: Vec<Win> = runs.iter().map(|(hourly_part, _)| award_hourly(&mut state, *hourly_part)).collect();
    for (win, (_, output)) in wins.iter().zip(runs) {
        let signer = (1..=9).map(worker).find(|worker| worker.id() == win.worker).unwrap();
        apply(&mut state, vec![complete(win, &signer, output.as_bytes())]);
    }
    receipt(&state)
}

/// Checks that the receipt is valid, and has this format and this total.
#[track_caller]
fn assert_valid(shown: &Value, format: u32, price: &str) {
    assert_eq!(found_by(shown), None, "{shown:#}");
    assert_eq!(shown["receipt"]["format"], format);
    assert_eq!(shown["receipt"]["price"], price);
}

/// Why `verify` refuses the payment after the issuer has changed one field and signed again.
fn refusal(shown: &Value, field: &str, value: Value) -> String {
    let forged = resigned(with(shown, &format!("/receipt/{field}"), value));
    let last = check(&forged, None, &[]).pop().unwrap();
    assert_eq!(last.name, "payment");
    last.found.unwrap_err()
}

#[test]
fn a_completed_job_owes_the_fixed_part_and_its_time_and_no_figure_can_be_changed() {
    let shown = completed(&[(90, "truth")], None);
    assert_valid(&shown, 6, "12");
    assert!(shown["receipt"]["metered"].is_null());

    let forgeries = [
        ("price", json!("100"), "the workers are owed 12 in all, not 100"),
        ("runs/0/owed", json!("100"), "attempt 1 is owed 12, not 100"),
        ("runs/0/award/hourly_part", json!("50"), "attempt 1 is owed 51, not 12"),
        ("runs/0/award/hourly_part", json!(null), "attempt 1 is owed 100, not 12"),
        ("runs/0/award/hourly_part", json!("101"), "the hourly part is above the bid"),
        ("runs/0/used_ms", json!(1), "attempt 1 is owed 11, not 12"),
        ("runs/0/used_ms", json!(13), "attempt 1 is paid for more time than it took"),
        ("runs/0/used_ms", json!(null), "it has no used_ms"),
        ("timeout_secs", json!(2), "attempt 1 is owed 11, not 12"),
        ("timeout_secs", json!(0), "the time used is longer than the timeout"),
        ("format", json!(5), "an hourly part needs format 6"),
    ];
    for (field, value, why) in forgeries {
        assert_eq!(refusal(&shown, field, value), why, "{field}");
    }
}

#[test]
fn each_run_of_a_redundant_job_is_paid_on_its_own_terms() {
    let shown = completed(&[(90, "truth"), (0, "truth")], None);
    assert_valid(&shown, 6, "212");
    assert_eq!(refusal(&shown, "runs/1/owed", json!("3")), "attempt 2 is owed 200, not 3");
}

#[test]
fn a_metered_job_owes_the_fixed_part_of_its_bid_in_full() {
    let shown = completed(&[(90, "truth")], Some(JobExtension::Metered));
    assert_valid(&shown, 6, "12");
    assert_eq!(refusal(&shown, "runs/0/award/hourly_part", json!("100")), "the worker is owed 2, not 12");
    assert!(refusal(&shown, "metered/used_ms", json!(13)).contains("contradicts the duration"));
}

#[test]
fn a_closed_stream_owes_the_fixed_part_and_its_time() {
    let mut state = market(1, None);
    let win = award_hourly(&mut state, 90);
    let start = Command::Started { job: JOB, attempt: 1, worker: win.worker };
    let stream = Command::Streamed { job: JOB, attempt: 1 };
    apply(&mut state, vec![start, stream, Command::Cancel { job: JOB, reason: String::new() }]);
    let shown = receipt(&state);
    assert_valid(&shown, 6, "10");
    assert_eq!(refusal(&shown, "metered/used_ms", json!(500)), "the worker is owed 55, not 10");
    assert_eq!(refusal(&shown, "metered/award/hourly_part", json!("101")), "the hourly part is above the bid");
}

#[test]
fn a_receipt_keeps_its_format_and_fields_if_its_bill_does_not_depend_on_an_hourly_part() {
    let outvoted = completed(&[(90, "lie"), (0, "truth"), (0, "truth")], None);
    assert_valid(&outvoted, 3, "500");
    assert!(!outvoted.to_string().contains("used_ms"));

    let without_fixed_part = completed(&[(100, "truth")], Some(JobExtension::Metered));
    assert_valid(&without_fixed_part, 5, "2");

    let mut state = market(1, Some(JobExtension::Metered));
    let win = award_hourly(&mut state, 90);
    apply(&mut state, vec![Command::Started { job: JOB, attempt: 1, worker: win.worker }]);
    apply(&mut state, vec![Command::Cancel { job: JOB, reason: String::new() }]);
    let cancelled = receipt(&state);
    assert_valid(&cancelled, 5, "100");

    for shown in [outvoted, without_fixed_part, cancelled] {
        assert!(!shown.to_string().contains("hourly_part"));
        assert!(shown["receipt"].get("timeout_secs").is_none());
    }
}
