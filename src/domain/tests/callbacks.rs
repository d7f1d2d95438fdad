//! Tests of callbacks: one per end of a job, kept until its outcome is known, limited in number.

use super::fixture::{SMALL, check, complete, fail, job, keep, register, reread, spec, submit, worker};
use crate::apply::Position;
use crate::basics::ids::{Digest, Price};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Command, LogEntry, Reply};
use crate::jobs::callback::{CallbackOutcome, DETAIL_MAX, OUTPUT_MAX, OVERFLOW, PendingCallback};
use crate::jobs::job::{JobSpec, JobState};
use crate::state::{Limits, State};

/// Larger limits than [`SMALL`], except for callbacks.
const ROOMY: Limits = Limits { backlog: 50, backlog_bytes: 1 << 20, finished: 50, finished_bytes: 1 << 20, ..SMALL };

fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    let at = Timestamp(1_000 * position.index);
    let reply = state.apply(position, &LogEntry { at, commands: vec![command] }).remove(0);
    check(state);
    reply
}

fn world(limits: Limits) -> State {
    let mut state = State::within(limits);
    apply(&mut state, register(worker(1), 4)).unwrap();
    state
}

/// Submits a job with this callback URL.
fn called_at(state: &mut State, n: u8, url: &str) {
    let spec = JobSpec { callback_url: Some(url.into()), tags: vec!["t".to_owned()], ..spec(b"in") };
    apply(state, submit(job(n), spec, b"in")).unwrap();
}

fn assign(state: &mut State, n: u8, attempt: u32) {
    let (job, worker, price) = (job(n), worker(1), Price(5));
    apply(state, Command::Assign { job, attempt, worker, price, lease_ms: 30_000, evidence: None }).unwrap();
}

fn cancelled_at(state: &mut State, n: u8, url: &str) {
    called_at(state, n, url);
    apply(state, Command::Cancel { job: job(n), reason: "x".repeat(5_000) }).unwrap();
}

fn waiting(state: &State) -> Vec<PendingCallback> {
    state.callbacks().after(0).map(|notice| PendingCallback::clone(notice)).collect()
}

fn delivered(event: u64) -> Command {
    Command::CalledBack { event, called: CallbackOutcome::Delivered { tries: 2 } }
}

fn called(state: &State, n: u8) -> Option<CallbackOutcome> {
    state.job(job(n)).unwrap().callback.as_ref().unwrap().called.clone()
}

#[test]
fn a_completed_job_leaves_a_notice_for_its_client() {
    let mut state = world(ROOMY);
    called_at(&mut state, 1, "https://a/x");
    assert_eq!(state.job(job(1)).unwrap().callback, None);
    assign(&mut state, 1, 1);
    apply(&mut state, complete(job(1), 1, worker(1), b"out")).unwrap();
    let [notice] = waiting(&state).try_into().unwrap();
    assert_eq!(notice.event, state.journal().last_seq());
    assert_eq!(
        (notice.job, notice.state, notice.attempt, notice.worker),
        (job(1), JobState::Completed, 1, Some(worker(1)))
    );
    assert_eq!((notice.receiver(), &notice.error), ("a", &None));
    let result_summary = notice.result.unwrap();
    assert_eq!((result_summary.output_sha256, result_summary.output_size), (Digest::of(b"out"), 3));
    assert_eq!(result_summary.output.as_deref(), Some(&b"out"[..]), "a short output is in the notice");

    let read = reread(&state);
    assert_eq!(read.callbacks(), state.callbacks());
    assert_eq!(apply(&mut state, delivered(notice.event)), Ok(Applied::CalledBack { event: notice.event }));
    assert_eq!(called(&state, 1), Some(CallbackOutcome::Delivered { tries: 2 }));
    assert_eq!(apply(&mut state, delivered(notice.event)), Ok(Applied::Unchanged));
    assert_eq!((state.callbacks().len(), state.callbacks().bytes(), state.callbacks().receivers()), (0, 0, 0));
}

#[test]
fn notices_contain_no_long_outputs_and_shortened_errors() {
    let mut state = world(Limits { callbacks: 9, callbacks_of_one: 9, callback_bytes: 1 << 20, ..ROOMY });
    for n in 1..=2 {
        called_at(&mut state, n, "https://a/x");
        assign(&mut state, n, 1);
    }
    apply(&mut state, complete(job(1), 1, worker(1), &vec![7; OUTPUT_MAX + 1])).unwrap();
    apply(&mut state, keep(job(2), 1, worker(1), 1 << 30)).unwrap();
    let result_summary: Vec<_> = waiting(&state).into_iter().map(|notice| notice.result.unwrap()).collect();
    assert!(result_summary.iter().all(|result_summary| result_summary.output.is_none()));
    assert_eq!(
        result_summary.iter().map(|result_summary| result_summary.output_size).collect::<Vec<_>>(),
        [OUTPUT_MAX as u64 + 1, 1 << 30]
    );
    cancelled_at(&mut state, 3, "https://a/x");
    let error = waiting(&state).pop().unwrap().error.unwrap();
    assert_eq!((error.code.as_str(), error.detail.len()), ("cancelled", DETAIL_MAX));
}

#[test]
fn a_job_without_a_callback_url_leaves_no_notice() {
    let mut state = world(ROOMY);
    apply(&mut state, submit(job(1), spec(b"in"), b"in")).unwrap();
    apply(&mut state, Command::Cancel { job: job(1), reason: String::new() }).unwrap();
    assert!(state.callbacks().is_empty());
    assert_eq!(state.job(job(1)).unwrap().callback, None);
}

#[test]
fn a_retried_job_leaves_another_notice_with_a_new_event_id() {
    let mut state = world(ROOMY);
    called_at(&mut state, 1, "https://a/x");
    assign(&mut state, 1, 1);
    apply(&mut state, fail(job(1), 1, worker(1), false)).unwrap();
    apply(&mut state, Command::Retry { job: job(1) }).unwrap();
    assign(&mut state, 1, 2);
    apply(&mut state, complete(job(1), 2, worker(1), b"out")).unwrap();
    let notices = waiting(&state);
    let told: Vec<_> = notices.iter().map(|notice| (notice.state, notice.attempt)).collect();
    assert_eq!(told, [(JobState::Failed, 1), (JobState::Completed, 2)]);
    assert!(notices[0].event < notices[1].event);
    apply(&mut state, delivered(notices[0].event)).unwrap();
    assert_eq!(called(&state, 1), None, "the job has the outcome of its latest notice only");
}

#[test]
fn a_notice_remains_after_its_job_was_archived() {
    let mut state = world(SMALL);
    cancelled_at(&mut state, 1, "https://a/x");
    for n in 2..=6 {
        apply(&mut state, submit(job(n), spec(b"in"), b"in")).unwrap();
        apply(&mut state, Command::Cancel { job: job(n), reason: String::new() }).unwrap();
    }
    assert!(state.job(job(1)).is_none(), "an unreachable receiver does not keep the job in memory");
    let [notice] = waiting(&state).try_into().unwrap();
    assert_eq!(apply(&mut state, delivered(notice.event)), Ok(Applied::CalledBack { event: notice.event }));
}

#[test]
fn too_many_notices_for_one_receiver_displace_only_its_own() {
    let mut state = world(Limits { callback_bytes: 1 << 20, ..ROOMY });
    cancelled_at(&mut state, 1, "https://fine/");
    for n in 2..=9 {
        cancelled_at(&mut state, n, &format!("https://dead/{n}"));
    }
    let jobs: Vec<_> = waiting(&state).iter().map(|notice| notice.job).collect();
    assert_eq!(jobs, [job(1), job(8), job(9)]);
    assert_eq!(called(&state, 7), Some(CallbackOutcome::GivenUp { tries: 0, code: OVERFLOW.into() }));
    assert_eq!((called(&state, 8), state.callbacks().receivers()), (None, 2));
}

#[test]
fn at_the_total_limit_the_oldest_notices_are_displaced_and_submissions_continue() {
    let mut state = world(Limits { callback_bytes: 1 << 20, ..ROOMY });
    for n in 1..=9 {
        cancelled_at(&mut state, n, &format!("https://host-{n}/"));
    }
    assert_eq!(waiting(&state).iter().map(|notice| notice.job).collect::<Vec<_>>(), [job(6), job(7), job(8), job(9)]);

    let mut state = world(ROOMY);
    for n in 1..=9 {
        cancelled_at(&mut state, n, &format!("https://host-{n}/{}", "x".repeat(200)));
    }
    assert_eq!(waiting(&state).iter().map(|notice| notice.job).collect::<Vec<_>>(), [job(8), job(9)]);
    assert!(state.callbacks().bytes() <= ROOMY.callback_bytes);
}
