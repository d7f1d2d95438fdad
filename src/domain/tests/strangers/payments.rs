//! The payment of each kind of job for each end of an attempt. The bid is 1 000 for a timeout of 100 s.

use super::*;
use crate::Digest;
use crate::basics::feature_level::{BILLS, NEWEST};
use crate::files::{Copies, FileCommand, FileRef, Object};
use crate::jobs::checkpoints::Save;
use crate::jobs::messages::Fail;
use crate::jobs::models::{ModelCommand, ModelDetails, ModelPath, ModelRequest, ModelTerms, Models};
use crate::money::metering;
use crate::money::model_tokens::{Delivered, TokenPrices, Usage};
use crate::trust::check::{Check, Judge};

const STRANGER: u8 = 3;
const BID: u128 = 1_000;
const SAVED_MS: u64 = 5_000;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Ordinary,
    Metered,
    Saving,
    Checked,
    Stream,
}

const COLUMNS: [(Kind, &str); 5] = [
    (Kind::Ordinary, "ordinary job"),
    (Kind::Metered, "metered job"),
    (Kind::Saving, "saving job"),
    (Kind::Checked, "stranger's run of a checked job"),
    (Kind::Stream, "model stream after its first token"),
];

#[derive(Clone, Copy)]
enum End {
    Result,
    Fails(&'static str),
    FailsAlone,
    Lost,
    Returned,
    Cancelled,
}

/// With the seconds after which the attempt ends.
const ROWS: [(End, u64, &str); 10] = [
    (End::Result, 40, "it has a result"),
    (End::Fails("exit_code"), 10, "the program fails in its first 30 s, and another worker can repeat it"),
    (End::FailsAlone, 10, "the program fails in its first 30 s, and no other worker can run it"),
    (End::Fails("exit_code"), 40, "the program fails later"),
    (End::Fails("timeout"), 100, "it times out after more than 30 s"),
    (End::Fails("disk_limit"), 40, "it exceeds a limit of the worker after more than 30 s"),
    (End::Fails("input_unreachable"), 40, "the worker cannot run it, for example without its input"),
    (End::Lost, 40, "the worker is lost"),
    (End::Returned, 40, "the worker stops, or declines the job"),
    (End::Cancelled, 10, "the client cancels it"),
];

fn spec_of(kind: Kind) -> JobSpec {
    let judge = Some(Judge::Type("wordcount".to_owned()));
    let check = Check { budget_permille: 1_000, max_wrong_permille: 0, judge, ..Check::default() };
    let extensions = match kind {
        Kind::Ordinary => vec![],
        Kind::Metered => vec![JobExtension::Metered],
        Kind::Saving => vec![JobExtension::Metered, JobExtension::SaveEverySecs(5)],
        Kind::Checked => vec![JobExtension::Check(check.into())],
        Kind::Stream => vec![JobExtension::Model(ModelRequest { name: "tiny".into(), path: ModelPath::Chat }.into())],
    };
    JobSpec { timeout_secs: 100, extensions: extensions.into(), ..fixtures::spec() }
}

/// The stranger also serves a model, by the token.
fn serving(features: &[&str]) -> Command {
    let mut command = registration(STRANGER);
    let Command::RegisterWorker { capabilities, .. } = &mut command else { unreachable!() };
    let prices = Some(TokenPrices { input: Price(100_000), output: Price(100_000) });
    let mut all = capabilities.extensions.to_vec();
    for extension in &mut all {
        if let WorkerExtension::Features(own) = extension {
            own.extend(features.iter().map(|feature| (*feature).to_owned()));
        }
    }
    all.push(WorkerExtension::Models(Models { names: vec!["tiny".to_owned()], types: vec![] }));
    let terms = vec![ModelTerms { context_length: 0, prices }];
    all.push(WorkerExtension::ModelDetails(ModelDetails { has_responses: false, terms }));
    capabilities.extensions = all.into();
    command
}

fn failure(code: &str) -> Command {
    let (job, worker, code) = (job(1), worker(STRANGER), code.to_owned());
    let fail = Fail { job, attempt: 1, worker, code, detail: String::new(), retryable: true };
    Command::FailAfter { fail: fail.into(), duration_ms: u64::MAX }
}

impl Market {
    fn with_job(level: u32, spec: &JobSpec, features: &[&str]) -> Self {
        let mut market = Self::new();
        (BILLS..=level).for_each(|to| market.must(Command::RaiseLevel { to }));
        market.must(serving(features));
        market.submit(1, spec).unwrap();
        market
    }

    fn start_hourly(&mut self, on: u8, hourly_part: u128) {
        let (job, attempt, worker) = (job(1), self.job(1).attempt + 1, worker(on));
        let (price, hourly_part, evidence) = (Price(BID), Price(hourly_part), None);
        let assign = Command::AssignHourly { job, attempt, worker, price, lease_ms: 30_000, evidence, hourly_part };
        self.after(self.job(1).next_attempt_at.since(self.0.now()), assign).unwrap();
        self.after(0, Command::Started { job, attempt, worker }).unwrap();
    }

    fn save_after(&mut self, ms: u64) {
        let file = FileRef { sha256: Digest::of(b"saved"), size: 1 };
        let save = Save { job: job(1), attempt: 1, worker: worker(STRANGER), number: 1, file, used_ms: u64::MAX };
        let copies = Copies::Bucket(Object { cluster_id: 1, uuid: [1; 16] });
        self.after(ms, FileCommand::Save { save: save.into(), copies }.into()).unwrap();
    }

    /// Returns what the job owes.
    fn complete_after(&mut self, ms: u64, on: u8) -> u128 {
        let mut result = fixture::complete(job(1), self.job(1).attempt, worker(on), b"output");
        let Command::Complete(complete) = &mut result else { unreachable!() };
        complete.duration_ms = ms;
        self.after(ms, result).unwrap();
        self.job(1).total_owed().unwrap_or_default().0
    }

    fn end_after(&mut self, ms: u64, end: End) {
        let (job, attempt, holder) = (job(1), 1, worker(STRANGER));
        let command = match end {
            End::Result => {
                self.complete_after(ms, STRANGER);
                return;
            }
            End::Fails(code) => failure(code),
            End::FailsAlone => {
                [1, 2, 4, 5, 6].into_iter().for_each(|n| self.after(0, Command::Drain { worker: worker(n) }).unwrap());
                failure("exit_code")
            }
            End::Lost => Command::Expire { job, attempt },
            End::Returned => Command::Decline { job, attempt, worker: holder },
            End::Cancelled => Command::Cancel { job, reason: String::new() },
        };
        self.after(ms, command).unwrap();
    }
}

fn cell(kind: Kind, end: End, secs: u64) -> String {
    let mut market = Market::with_job(NEWEST, &spec_of(kind), &[]);
    market.start_hourly(STRANGER, 0);
    let delivered = Delivered { bytes: 40, tokens: 9 };
    match kind {
        Kind::Saving => market.save_after(SAVED_MS),
        Kind::Stream => {
            market.after(0, Command::Model(ModelCommand::Delivered { job: job(1), attempt: 1, delivered })).unwrap()
        }
        Kind::Ordinary | Kind::Metered | Kind::Checked => {}
    }
    market.end_after(secs * 1_000 - if kind == Kind::Saving { SAVED_MS } else { 0 }, end);
    let job = market.job(1);
    let payment = match job.paid_line(1).map(|line| line.used_ms) {
        None if job.held_result().is_some() => return "pays if its lot passes, and is retried otherwise".to_owned(),
        None => "free",
        Some(_) if job.token_prices(1).is_some() => "pays its tokens",
        Some(None) => "pays the bid",
        Some(Some(SAVED_MS)) => "pays its saved time",
        Some(Some(_)) => "pays its time",
    };
    let next = match job.state {
        JobState::Completed => "completes",
        JobState::Failed => "fails",
        JobState::Cancelled => "ends",
        _ if job.failures > 0 => "retried",
        _ => "retried without using an attempt",
    };
    format!("{payment}, {next}")
}

#[test]
fn the_manual_has_the_table_of_retries_and_payment_that_the_code_follows() {
    let mut lines = vec![format!("| the attempt ends because | {} |", COLUMNS.map(|(_, title)| title).join(" | "))];
    lines.push("|---".repeat(COLUMNS.len() + 1) + "|");
    for (end, secs, title) in ROWS {
        lines.push(format!("| {title} | {} |", COLUMNS.map(|(kind, _)| cell(kind, end, secs)).join(" | ")));
    }
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/jobs.md")).unwrap();
    let table = lines.join("\n");
    assert!(manual.contains(&table), "docs/reference/jobs.md must have this table:\n{table}");
}

#[test]
fn a_saving_job_pays_the_fixed_part_for_its_result_from_level_6_on() {
    let owed = |level| {
        let mut market = Market::with_job(level, &spec_of(Kind::Saving), &[]);
        market.start_hourly(STRANGER, 100);
        market.complete_after(3_000, STRANGER)
    };
    assert_eq!([BILLS, NEWEST].map(owed), [30, 900 + 3]);
}

#[test]
fn a_later_attempt_runs_as_long_as_the_rest_of_max_price_pays_beside_its_fixed_part() {
    let second_attempt = |max_price| {
        let spec = JobSpec { max_price: Some(Price(max_price)), ..spec_of(Kind::Saving) };
        let mut market = Market::with_job(NEWEST, &spec, &[]);
        market.start_hourly(STRANGER, 100);
        market.save_after(20_000);
        market.end_after(0, End::Returned);
        market.start_hourly(4, 100);
        (market.job(1).time_limit_ms(&market.job(1).attempts[0]), market.complete_after(500, 4))
    };
    assert_eq!([1_150, 1_000].map(second_attempt), [(50_000, 200 + 900 + 1), (0, 1_000)]);
}

#[test]
fn a_metered_job_pays_for_too_large_an_output_only_late_and_from_level_6_on() {
    let owed = |(level, ms)| {
        let mut market = Market::with_job(level, &spec_of(Kind::Metered), &[]);
        market.start_hourly(STRANGER, 0);
        market.end_after(ms, End::Fails("output_too_large"));
        market.job(1).total_owed().map(|owed| owed.0)
    };
    assert_eq!([(BILLS, 33_000), (NEWEST, 29_000), (NEWEST, 33_000)].map(owed), [None, None, Some(330)]);
}

#[test]
fn a_metered_request_pays_its_tokens_from_level_6_on_if_the_worker_says_so() {
    let mut spec = spec_of(Kind::Stream);
    spec.set_extension(JobExtension::Metered);
    let owed = |level, features: &[&str]| {
        let mut market = Market::with_job(level, &spec, features);
        market.start_hourly(STRANGER, 0);
        let usage = Usage { input: Some(u32::MAX), output: u32::MAX };
        market.after(0, Command::Model(ModelCommand::Answered { job: job(1), attempt: 1, usage })).unwrap();
        market.complete_after(1_000, STRANGER)
    };
    let first = [metering::TOKENS_FIRST];
    assert_eq!([owed(BILLS, &first), owed(NEWEST, &[]), owed(NEWEST, &first)], [10, 10, BID]);
}
