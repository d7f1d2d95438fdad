//! The questions before a command takes away access or running work.

use std::io::IsTerminal as _;

use ciro_bodies::job::JobList;
use ciro_bodies::run_files::RunFilesList;

use crate::connection::client::{Client, fresh};
use crate::error::{Failure, printable};
use crate::terminal::output::{is_answered_yes, say};

/// Fails if one of these workers runs a job now, or has the only copy of a run's files, unless that is confirmed, by the
/// option or on a terminal.
pub(super) async fn confirm_dismissal(client: &Client, workers: &[&str], is_confirmed: bool) -> Result<(), Failure> {
    let losses = [lost_work(client, workers).await, lost_files(client, workers).await];
    let loss = Vec::from_iter(losses.into_iter().flatten()).join("; ");
    if loss.is_empty() {
        return Ok(());
    }
    if is_confirmed {
        say(&format!("warning: {loss}"));
        return Ok(());
    }
    if std::io::stdin().is_terminal() && is_answered_yes(&format!("{loss}\nType yes to continue: "))? {
        return Ok(());
    }
    Err(Failure::usage(format!("{loss}. Nothing was changed"))
        .hint("add --yes, or run `worker drain ID`, and repeat this command when the worker's jobs have ended and are fetched"))
}

/// A caller that may not list jobs may still dismiss a worker, so this and the next function ignore refusals.
async fn lost_work(client: &Client, workers: &[&str]) -> Option<String> {
    let mut busy = vec![];
    for worker in workers {
        let call = fresh("/jobs").query("worker", worker).query("state", "running").query("limit", 1);
        if client.read::<JobList>(&call).await.is_ok_and(|list| !list.jobs.is_empty()) {
            busy.push(printable(worker));
        }
    }
    (!busy.is_empty())
        .then(|| format!("jobs lose their work since their last save, because they run on {}", busy.join(", ")))
}

async fn lost_files(client: &Client, workers: &[&str]) -> Option<String> {
    let runs = client.read::<RunFilesList>(&fresh("/files/runs")).await.ok()?.body.runs;
    let mut names = vec![];
    for worker in workers {
        let Ok(answer) = client.call(&fresh(&format!("/workers/{worker}"))).await else { continue };
        let label = answer.body["name"].as_str().unwrap_or(worker);
        let kept = runs.iter().filter(|run| run.kept_on.iter().any(|holder| holder == label));
        names.extend(kept.map(|run| printable(&run.name)));
    }
    (!names.is_empty())
        .then(|| format!("the worker has the only copy of the last files of these runs: {}", names.join(", ")))
}
