//! The questions before a command takes away access or running work.

use std::io::IsTerminal as _;

use ciro_bodies::job::JobList;

use crate::connection::client::{Client, fresh};
use crate::error::{Failure, printable};
use crate::terminal::output::{is_answered_yes, say};

/// Fails if one of these workers runs a job now, unless that is confirmed, by the option or on a terminal.
pub(super) async fn confirm_dismissal(client: &Client, workers: &[&str], is_confirmed: bool) -> Result<(), Failure> {
    let mut busy = vec![];
    for worker in workers {
        let call = fresh("/jobs").query("worker", worker).query("state", "running").query("limit", 1);
        // A caller that may not list jobs may still dismiss a worker.
        if client.read::<JobList>(&call).await.is_ok_and(|list| !list.jobs.is_empty()) {
            busy.push(printable(worker));
        }
    }
    if busy.is_empty() {
        return Ok(());
    }
    let loss = format!("jobs lose their work since their last save, because they run on {}", busy.join(", "));
    if is_confirmed {
        say(&format!("warning: {loss}"));
        return Ok(());
    }
    if std::io::stdin().is_terminal() && is_answered_yes(&format!("{loss}\nType yes to end them now: "))? {
        return Ok(());
    }
    Err(Failure::usage(format!("{loss}. Nothing was changed"))
        .hint("add --yes, or run `worker drain ID`, and repeat this command when the worker's jobs have ended"))
}
