//! `pause --now` and `pause --all`: the owner takes the machine back from running jobs.
//!
//! The worker does the work, so it continues if the command is ended. A job without checkpoints is given up only after
//! the command has named it.

use std::path::Path;

use ciro_worker::config::args::Args;
use ciro_worker::owner::control::Order;
use ciro_worker::owner::status::{RunningJob, Status};

use super::control::{POLL_INTERVAL, send, store_pause, unsaved_between};
use crate::error::{Failure, Kind, printable};
use crate::terminal::output::{self, counted, duration, say};

/// The longest list of jobs.
const LISTED_MAX: usize = 10;

/// With `takes_all`, the jobs without checkpoints are handed back too.
pub(super) fn run(args: &Args, takes_all: bool) -> Result<(), Failure> {
    let data_dir = store_pause(args, true)?;
    let first = send(&data_dir, Order::HandBack)?.unwrap_or_default();
    let (saving, others): (Vec<&RunningJob>, Vec<&RunningJob>) = first.running.iter().partition(|job| job.saves);
    announce_saves(&saving);
    if takes_all {
        announce_losses(&others);
        send(&data_dir, Order::HandBackAll)?;
    }
    let Some(last) = until_handed_back(&data_dir, takes_all)? else {
        return output::line("paused; the worker is not running, and this holds for its next start");
    };
    if !last.running.is_empty() {
        say(
            "`ciro-worker pause --all` also hands back the jobs without checkpoints, whose work is then lost and unpaid",
        );
    }
    if let Some(loss) = unsaved_between(&first, &last) {
        return Err(Failure::new(Kind::Failed, format!("paused, but {loss}")));
    }
    let handed_back = counted((if takes_all { first.running.len() } else { saving.len() }) as u64, "job");
    output::line(&format!(
        "paused; {handed_back} handed back, {} still running",
        counted(last.running.len() as u64, "job")
    ))
}

fn announce_saves(jobs: &[&RunningJob]) {
    if !jobs.is_empty() {
        say(&format!(
            "saving {}; the worker also does that if you end this command",
            counted(jobs.len() as u64, "job")
        ));
    }
    for job in jobs.iter().filter(|job| job.run).take(LISTED_MAX) {
        say(&format!("  {} is a run: it ends with this save, unless its client has made it resumable", job.id));
    }
}

fn announce_losses(jobs: &[&RunningJob]) {
    if jobs.is_empty() {
        return;
    }
    let time = duration(jobs.iter().map(|job| job.running_secs).sum());
    say(&format!(
        "handing back {} without checkpoints: the work of {time} is lost and unpaid",
        counted(jobs.len() as u64, "job")
    ));
    for job in jobs.iter().take(LISTED_MAX) {
        let fate = if job.streamed { "its client has a part of the answer, so it fails" } else { "it starts again" };
        say(&format!("  {} {}, {}: {fate}", job.id, printable(&job.r#type), duration(job.running_secs)));
    }
}

/// Returns the first status without such jobs, or `None` if the worker has ended.
fn until_handed_back(data_dir: &Path, takes_all: bool) -> Result<Option<Status>, Failure> {
    let mut has_told_of_outage = false;
    while let Some(status) = send(data_dir, Order::HandBack)? {
        if !status.causes.iter().any(|cause| cause.code == "paused") {
            return Err(Failure::new(Kind::Failed, "the worker was resumed"));
        }
        let is_done = match takes_all {
            true => status.running.is_empty() && status.kept.is_empty(),
            false => !status.running.iter().any(|job| job.saves),
        };
        if is_done {
            return Ok(Some(status));
        }
        if !status.connected && !std::mem::replace(&mut has_told_of_outage, true) {
            say(
                "No coordinator answers. The programs end now, and the worker keeps the last saves of runs until one does.",
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
}
