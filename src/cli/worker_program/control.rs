//! The owner's commands, such as `status` and `pause`, which reach a worker through the socket in its data directory.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_worker::config::args::Args;
use ciro_worker::owner::control::{self, Order};
use ciro_worker::owner::status::{Outcome, Status};

use super::places;
use crate::error::{Failure, Kind, printable};
use crate::terminal::output::{self, counted};

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn status(args: &Args, as_json: bool) -> Result<(), Failure> {
    let data_dir = places::data_dir(args)?;
    let mut status = send(&data_dir, Order::Status)?.ok_or_else(|| not_running(&data_dir))?;
    if as_json {
        return output::json(&serde_json::json!(status));
    }
    status.market.currency.take_if(|_| !io::stdout().is_terminal());
    output::table(&[], super::status::rows(&status))
}

/// The data directory, if a worker has ever run in it.
pub(super) fn worker_directory(args: &Args) -> Result<PathBuf, Failure> {
    let data_dir = places::data_dir(args)?;
    if !data_dir.join("worker.key").try_exists().map_err(|error| failure(&data_dir, &error))? {
        return Err(not_running(&data_dir));
    }
    Ok(data_dir)
}

/// Returns the data directory.
pub(super) fn store_pause(args: &Args, is_paused: bool) -> Result<PathBuf, Failure> {
    let data_dir = worker_directory(args)?;
    control::set_paused(&data_dir, is_paused).map_err(|error| failure(&data_dir, &error))?;
    Ok(data_dir)
}

pub(super) fn unsaved_between(before: &Status, after: &Status) -> Option<String> {
    let count = after.unsaved.attempts.checked_sub(before.unsaved.attempts).filter(|count| *count > 0)?;
    Some(format!(
        "the last checkpoint of {} was not stored, so the work since the one before is lost and unpaid: {}",
        counted(count, "job"),
        printable(&after.unsaved.last_cause)
    ))
}

pub(super) fn set_paused(args: &Args, is_paused: bool) -> Result<(), Failure> {
    let data_dir = store_pause(args, is_paused)?;
    let (order, done) = if is_paused { (Order::Status, "paused") } else { (Order::Resume, "resumed") };
    let outcome = match send(&data_dir, order)? {
        None => "the worker is not running, and this holds for its next start".to_owned(),
        Some(status) if is_paused => format!("{} still running", counted(status.running.len() as u64, "job")),
        Some(status) => match status.causes.first().filter(|_| !status.takes_jobs) {
            Some(cause) => format!("but {}", printable(&cause.detail)),
            None => "the worker takes jobs again".to_owned(),
        },
    };
    output::line(&format!("{done}; {outcome}"))
}

pub(super) fn reload(args: &Args) -> Result<(), Failure> {
    let data_dir = places::data_dir(args)?;
    let status = send(&data_dir, Order::Reload)?.ok_or_else(|| not_running(&data_dir))?;
    let Some(Outcome::Reloaded(reloaded)) = status.outcome else { return Err(not_running(&data_dir)) };
    let refused = |why: String| Failure::usage(printable(&why)).hint("the worker keeps its prices and hours");
    let need_restart = reloaded.map_err(refused)?;
    status.warnings.iter().for_each(|warning| output::say(&format!("warning: {}", printable(warning))));
    if !need_restart.is_empty() {
        output::say(&format!("warning: these keys change only at a restart: {}", printable(&need_restart.join(", "))));
        if !status.running.is_empty() {
            output::say("A restart ends the running jobs. `ciro-worker stop --when-idle` lets them finish first.");
        }
    }
    output::line(&printable(&format!("reloaded. Prices: {}. Hours: {}", status.prices, status.hours)))
}

pub(super) fn clear_cache(args: &Args) -> Result<(), Failure> {
    let data_dir = worker_directory(args)?;
    if let Some(status) = send(&data_dir, Order::ClearCache)? {
        let usage = status.disk.ok_or_else(|| Failure::new(Kind::Failed, "the worker has not reached its cluster yet"));
        return output::line(&format!(
            "cleared; {}",
            super::status::disk(&usage.map_err(|it| it.hint("stop it, and try again"))?)
        ));
    }
    let cleared = tokio::runtime::Runtime::new()?.block_on(ciro_worker::clear_caches(&data_dir));
    cleared.map_err(|error| Failure::because("clear the caches", &error))?;
    output::line("cleared the cached files; outputs and images go only while the worker runs")
}

pub(super) fn stop(args: &Args, when_idle: bool) -> Result<(), Failure> {
    let data_dir = places::data_dir(args)?;
    let was_running = control::is_running(&data_dir);
    // An idle worker may end before it can answer a later question.
    let before = if when_idle { send(&data_dir, Order::Status)? } else { None };
    let mut kept_saves = before.as_ref().map_or(0, |status| status.kept_saves.len());
    let mut unstored = before.and_then(|status| status.unstored_outputs).unwrap_or(0);
    let mut answer = send(&data_dir, if when_idle { Order::StopWhenIdle } else { Order::Stop })?;
    if !was_running {
        return Err(not_running(&data_dir));
    }
    let (first, mut said, mut loss) = (answer.clone().unwrap_or_default(), None, None);
    while let Some(status) = answer {
        loss = unsaved_between(&first, &status);
        kept_saves = status.kept_saves.iter().filter(|save| !save.cause.is_empty()).count();
        unstored = status.unstored_outputs.unwrap_or(unstored);
        if !status.causes.iter().any(|cause| cause.code == "stopping") {
            return Err(Failure::new(Kind::Failed, "the worker was resumed, or started again"));
        }
        let awaited = match status.running.len() {
            0 if !status.connected => Some("a coordinator, if a result is undelivered".to_owned()),
            0 => status.unstored_outputs.filter(|count| *count > 0).map(|_| "any download of an output".to_owned()),
            running => Some(counted(running as u64, "job")),
        };
        if std::mem::replace(&mut said, awaited.clone()) != awaited
            && let Some(awaited) = awaited
        {
            output::say(&format!("waiting for {awaited}; the worker also stops if you end this command"));
        }
        std::thread::sleep(POLL_INTERVAL);
        answer = send(&data_dir, Order::Status)?;
    }
    loss.inspect(|loss| output::say(&format!("warning: {loss}")));
    if unstored > 0 {
        output::say(&format!(
            "warning: the cluster has no copy of {}, so clients can fetch that only while this worker runs",
            counted(unstored as u64, "output")
        ));
    }
    if kept_saves > 0 {
        output::say(&format!(
            "warning: only this worker has the last save of {}. It keeps that, and sends it after its next start",
            counted(kept_saves as u64, "run")
        ));
    }
    output::line("stopped")
}

pub(super) fn send(data_dir: &Path, order: Order) -> Result<Option<Status>, Failure> {
    control::send(data_dir, order).map_err(|error| failure(data_dir, &error))
}

fn failure(data_dir: &Path, error: &io::Error) -> Failure {
    let failure = Failure::new(Kind::Failed, format!("cannot reach the worker in {}: {error}", data_dir.display()));
    if error.kind() == io::ErrorKind::PermissionDenied {
        failure.hint("run this as the worker's user, or with sudo")
    } else {
        failure
    }
}

fn not_running(data_dir: &Path) -> Failure {
    Failure::new(Kind::Failed, format!("no worker is running in {}", data_dir.display()))
        .hint("start it, as with `systemctl enable --now ciro-worker`, or name another one with --config or --data-dir")
}
