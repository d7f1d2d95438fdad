//! The progress of a submission, and the idempotency key with which it can be repeated after an interruption.

use std::cell::{Cell, RefCell};

use ciro_base::clock;
use futures::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

use crate::connection::typed::Job;
use crate::error::{Failure, Kind};
use crate::terminal::output::say;

/// Maximum number of accepted jobs that are listed after an interruption. A repetition finds all of them.
const NAMED_MAX: usize = 1_000;

pub(crate) struct SubmissionLog {
    /// The key of the whole command.
    key: String,
    inputs: usize,
    waits: bool,
    /// The command finds its earlier jobs by their names, so it needs no key.
    is_update: bool,
    accepted: RefCell<Vec<String>>,
    count: Cell<usize>,
}

impl SubmissionLog {
    pub fn new(key: Option<String>, inputs: usize, waits: bool) -> Self {
        let made_up = key.is_none();
        let key = key.unwrap_or_else(|| clock::uuid().to_string());
        if inputs > 1 && made_up {
            say(&format!("to repeat this command without creating jobs twice, add --idempotency-key {key}"));
        }
        Self { key, inputs, waits, is_update: false, accepted: RefCell::default(), count: Cell::default() }
    }

    pub fn of_update(inputs: usize) -> Self {
        Self { is_update: true, ..Self::new(Some(clock::uuid().to_string()), inputs, false) }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn is_single(&self) -> bool {
        self.inputs == 1
    }

    /// Records an accepted job. If the command waits for a single job, its id is printed at once.
    pub fn accepted(&self, name: &str, job: &Job) {
        let id = job.id();
        if self.is_single() && self.waits {
            say(&format!("job {id} was accepted"));
        }
        self.count.set(self.count.get() + 1);
        let mut accepted = self.accepted.borrow_mut();
        if accepted.len() < NAMED_MAX {
            accepted.push(format!("{id}  {name}"));
        }
    }

    /// How to repeat the command so that it continues where it stopped.
    pub fn repeat(&self) -> String {
        if self.is_update {
            return "repeat the command to finish the update".to_owned();
        }
        let key = &self.key;
        format!("to submit the remaining jobs without duplicates, repeat the command with --idempotency-key {key}")
    }

    /// The error after an interruption, with the jobs that continue to run.
    pub fn interruption(&self) -> Failure {
        let (count, accepted) = (self.count.get(), self.accepted.borrow());
        let listed = accepted.iter().map(|line| format!("\n  {line}")).collect::<String>();
        let more =
            if count > accepted.len() { format!("\n  and {} more", count - accepted.len()) } else { String::new() };
        let message = match (count, self.inputs) {
            (0, _) => "interrupted; a job may have been accepted".to_owned(),
            (count, inputs) => {
                format!("interrupted; {count} of {inputs} jobs were accepted and continue:{listed}{more}")
            }
        };
        Failure::new(Kind::Interrupted, message).hint(self.repeat())
    }
}

/// Drops `work` at SIGINT or SIGTERM, so that it removes its temporary files.
pub(crate) async fn until_interrupted(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    tokio::select! {
        biased;
        () = interrupted() => Err(Failure::new(Kind::Interrupted, "interrupted")),
        done = work => done,
    }
}

/// Completes when the process gets SIGINT or SIGTERM. While nobody awaits this, a signal ends the process at once.
pub(crate) async fn interrupted() {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
    let mut signals: Vec<_> = kinds.into_iter().filter_map(|kind| signal(kind).ok()).collect();
    if signals.is_empty() {
        return std::future::pending().await;
    }
    select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_interruption_lists_accepted_jobs_and_how_to_continue() {
        let log = SubmissionLog::new(Some("k".to_owned()), 2, true);
        assert!(log.interruption().message.contains("may have been accepted"));
        log.accepted("a.txt", &Job::of(json!({ "id": "j-1" })).unwrap());
        let failure = log.interruption();
        assert_eq!(failure.code(), 130);
        assert!(failure.message.contains("1 of 2") && failure.message.contains("j-1  a.txt"), "{failure}");
        assert!(failure.hint.unwrap().contains("--idempotency-key k"));
    }
}
