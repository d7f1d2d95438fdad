//! The results of submissions, and how they are shown.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_bodies::job::JobBody;
use ciro_domain::JobState;
use ciro_domain::basics::plural::{counted, counted_as};
use serde_json::{Value, json};

use super::submission_log::SubmissionLog;
use crate::Remote;
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::jobs::large_outputs::warn_of_unstored;
use crate::jobs::{download, job_list, wait};
use crate::money::bill;
use crate::terminal::output;

/// Maximum size of an output that is shown with its job, in bytes.
const SHOWN_MAX: usize = 4 << 10;

/// The result of one submission.
pub(crate) struct Outcome {
    name: String,
    key: String,
    /// The latest known state of the job, if it was accepted.
    pub job: Option<Job>,
    /// Why the job was not accepted, or why the wait for its end failed.
    failure: Option<Failure>,
}

impl Outcome {
    pub fn of(name: String, key: String, submitted: Result<Job, Failure>) -> Self {
        match submitted {
            Ok(job) => Self { name, key, job: Some(job), failure: None },
            Err(failure) if failure.doubtful => {
                let hint = format!(
                    "the job may have been accepted; repeat the command with --idempotency-key {key} to avoid a second \
                     job"
                );
                Self { name, key, job: None, failure: Some(failure.hint(hint)) }
            }
            Err(failure) if failure.has_code("idempotency_conflict") => {
                let hint = "use a new key, or run only what has changed in a batch: `job submit --update --tag TAG`";
                Self { name, key, job: None, failure: Some(failure.hint(hint)) }
            }
            Err(failure) => Self { name, key, job: None, failure: Some(failure) },
        }
    }

    /// The job, if it was accepted.
    pub fn into_job(self) -> Result<Job, Failure> {
        self.failure.map_or(self.job.ok_or_else(|| Failure::new(Kind::Failed, "no job was accepted")), Err)
    }

    /// Stores the result of waiting for an accepted job.
    pub fn waited(&mut self, ended: Result<Job, Failure>) {
        match ended {
            Ok(job) => self.job = Some(job),
            Err(failure) => self.failure = Some(failure),
        }
    }

    /// The state to show if the job itself does not tell it.
    fn state(&self, failure: &Failure) -> &'static str {
        match failure.kind {
            Kind::Timeout => "unfinished",
            _ if failure.doubtful || self.job.is_some() => "unknown",
            Kind::Refused | Kind::Usage => "refused",
            _ => "not accepted",
        }
    }

    fn row(&self, is_json: bool) -> Value {
        let shown = |job: &Job| if is_json { job.raw.clone() } else { job_list::row(job) };
        let mut job = self.job.as_ref().map_or_else(|| json!({}), shown);
        let Some(failure) = &self.failure else {
            let error = self.job.iter().flat_map(|job| &job.error).map(|error| &error.detail).next();
            return json!({ "input_name": self.name, "error": error, "job": job });
        };
        job["state"] = json!(self.state(failure));
        let key = (self.job.is_none() && failure.doubtful).then_some(&self.key);
        json!({ "input_name": self.name, "job": job, "error": failure.message, "idempotency_key": key })
    }
}

/// A repeated submission gets the jobs of the first one, however they have ended.
pub(crate) fn warn_of_ended(outcomes: &[Outcome]) {
    let jobs = outcomes.iter().filter_map(|outcome| outcome.job.as_ref());
    let ended = jobs.filter(|job| job.state.is_failed_or_cancelled()).count();
    if ended > 0 {
        output::say(&format!(
            "warning: {} already failed or cancelled, and will not run again. For a batch, `job submit --update --tag \
             TAG` runs such inputs",
            counted_as(ended, "job is", "jobs are")
        ));
    }
}

/// Shows a single job: its id, or after a wait what became of it and its output.
pub(crate) async fn show_one(
    outcomes: Vec<Outcome>,
    waited: bool,
    client: &Client,
    remote: &Remote,
) -> Result<(), Failure> {
    let Some(Outcome { job, failure, .. }) = outcomes.into_iter().next() else { return Ok(()) };
    if let Some(job) = &job {
        match remote.json {
            true => output::json(&job.raw)?,
            false if waited && failure.is_none() => {
                output::thing(&summary(job))?;
                show_output(client, job).await?;
            }
            false => output::line(&job.id())?,
        }
    }
    match (failure, job) {
        (Some(failure), _) => Err(failure),
        (None, Some(job)) if waited => {
            warn_of_unstored(client, std::slice::from_ref(&job)).await;
            wait::judge(&[job])
        }
        (None, _) => Ok(()),
    }
}

/// The fields of an ended job that are shown with its output, unless they are null. `job get` shows all.
fn summary(job: &JobBody) -> Value {
    let owed = job.owed.as_ref().filter(|_| job.owed != job.price && bill::billed(job).is_some());
    let mut shown = json!({
        "id": job.id, "type": job.r#type, "state": job.state, "worker_id": job.worker_id,
        "price": job.price.as_ref().filter(|_| !bill::is_free(job)), "free": job.free,
        "attempt": job.attempt, "error": job.error, "owed": owed,
    });
    shown.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, field| !field.is_null()));
    shown
}

/// Shows the output of a completed job if it is a short text, otherwise how to get it.
async fn show_output(client: &Client, job: &Job) -> Result<(), Failure> {
    let Some(id) = (job.state == JobState::Completed).then_some(&job.id) else { return Ok(()) };
    // The job is complete, so an error while showing its result does not count.
    let Ok(result) = download::read_result(client, id).await else { return Ok(()) };
    let bytes = result.output.as_ref().and_then(|text| BASE64.decode(text).ok());
    match bytes.as_deref().map(shown) {
        Some(Some(text)) => output::line(&format!("\noutput:\n{}", text.trim_end_matches('\n'))),
        _ => output::line(&format!("\noutput: `ciro-coordinator job result {id}` prints it")),
    }
}

/// The bytes as text, if a terminal can show them.
fn shown(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= SHOWN_MAX)?;
    text.chars().all(|c| !crate::terminal::terminal_text::is_unsafe(c) || matches!(c, '\n' | '\t')).then_some(text)
}

pub(crate) async fn show_many(
    outcomes: &[Outcome],
    waited: bool,
    log: &SubmissionLog,
    client: &Client,
    remote: &Remote,
) -> Result<(), Failure> {
    let rows: Vec<Value> = outcomes.iter().map(|outcome| outcome.row(remote.json)).collect();
    if remote.json {
        output::json(&json!({ "jobs": rows }))?;
    } else {
        output::list(&rows, &columns(waited, &rows))?;
    }
    if let Some(failure) = failure_of(outcomes, log) {
        return Err(failure);
    }
    let jobs: Vec<Job> = outcomes.iter().filter_map(|outcome| outcome.job.clone()).collect();
    if !waited {
        return Ok(());
    }
    crate::money::batch_warnings::warn(&jobs, client).await;
    warn_of_unstored(client, &jobs).await;
    wait::judge(&jobs)
}

/// One error for all outcomes. A wait that has ended early is no error of its job.
fn failure_of(outcomes: &[Outcome], log: &SubmissionLog) -> Option<Failure> {
    let failures: Vec<&Failure> = outcomes.iter().filter_map(|outcome| outcome.failure.as_ref()).collect();
    let first = *failures.first()?;
    let count = format!("{} of {}", failures.len(), counted(outcomes.len(), "job"));
    if outcomes.iter().all(|outcome| outcome.job.is_some()) && !first.has_code("unknown_job") {
        let message = format!("stopped waiting for {count}, but accepted jobs continue; the first: {}", first.message);
        return Some(Failure { message, ..first.clone() });
    }
    let message = format!("{count} had errors; the first: {}", first.message);
    let hint = if first.doubtful { Some(log.repeat()) } else { first.hint.clone() };
    Some(Failure { message, hint, ..first.clone() })
}

/// Without a wait, the table has only columns that can differ: errors, and the keys of jobs that may have been
/// accepted.
fn columns(waited: bool, rows: &[Value]) -> Vec<(&'static str, &'static str)> {
    let any = |field: &str| rows.iter().any(|row| !row[field].is_null());
    let mut columns = vec![("input", "input_name"), ("job", "job.id"), ("state", "job.state")];
    if waited {
        columns.extend([("worker", "job.worker_id"), ("price", "job.price"), ("attempt", "job.attempt")]);
    }
    if waited || any("error") {
        columns.push(("error", "error"));
    }
    if any("idempotency_key") {
        columns.push(("idempotency key", "idempotency_key"));
    }
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(submitted: Result<Value, Failure>) -> Outcome {
        Outcome::of("a".to_owned(), "k-1".to_owned(), submitted.and_then(Job::of))
    }

    #[test]
    fn the_state_refused_is_shown_only_for_refused_jobs() {
        let state = |outcome: &Outcome| outcome.row(true)["job"]["state"].clone();
        assert_eq!(state(&outcome(Err(Failure::new(Kind::Refused, "no")))), "refused");
        assert_eq!(state(&outcome(Err(Failure::new(Kind::Unreachable, "nobody")))), "not accepted");
        let doubtful = outcome(Err(Failure::new(Kind::Unreachable, "no answer").doubtful()));
        assert_eq!((state(&doubtful), &doubtful.row(true)["idempotency_key"]), (json!("unknown"), &json!("k-1")));
        assert!(doubtful.failure.unwrap().hint.unwrap().ends_with("--idempotency-key k-1 to avoid a second job"));
        for (kind, word) in [(Kind::Unreachable, "unknown"), (Kind::Refused, "unknown"), (Kind::Timeout, "unfinished")]
        {
            let mut accepted = outcome(Ok(json!({ "id": "j", "state": "pending" })));
            accepted.waited(Err(Failure::new(kind, "x")));
            assert_eq!(accepted.row(true)["job"], json!({ "id": "j", "state": word }), "the id is still shown");
        }
    }

    #[test]
    fn a_wait_that_gives_up_says_that_the_jobs_continue() {
        let mut accepted = outcome(Ok(json!({ "id": "j" })));
        accepted.waited(Err(Failure::new(Kind::Unreachable, "away").hint("wait again").doubtful()));
        let failure = failure_of(&[accepted], &SubmissionLog::of_update(1)).unwrap();
        assert_eq!(failure.message, "stopped waiting for 1 of 1 job, but accepted jobs continue; the first: away");
        assert_eq!((failure.code(), failure.hint.as_deref()), (3, Some("wait again")));
    }

    #[test]
    fn the_summary_of_a_job_has_its_state_and_error_only() {
        let job = json!({
            "id": "j", "type": "t", "attempt": 1, "state": "failed", "worker_id": null, "priority": 5, "requirements": {"min_ram_gb": 2},
            "error": {"code": "exit", "detail": "exit code 3"},
        });
        let error = json!({"code": "exit", "detail": "exit code 3"});
        assert_eq!(
            summary(&Job::of(job).unwrap()),
            json!({"id": "j", "type": "t", "state": "failed", "attempt": 1, "error": error})
        );
    }

    #[test]
    fn only_short_printable_outputs_are_shown() {
        assert_eq!(shown(b"a\tb\n"), Some("a\tb\n"));
        assert_eq!((shown(b"\x1b[2J"), shown(&[0xff]), shown(&[b'x'; SHOWN_MAX + 1])), (None, None, None));
    }
}
