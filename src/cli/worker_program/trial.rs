//! Waits until a worker that was just started has tried its job types, and reports the result.

use std::path::Path;
use std::time::Duration;

use ciro_base::clock;
use ciro_worker::executor::FIRST_PROBE;
use ciro_worker::owner::control::{self, Order};
use ciro_worker::owner::status::{Outcome, Status};

use crate::error::{Failure, Kind, printable};
use crate::terminal::output::{self, say};

/// The time for the worker's start and its first container, on a slow machine.
const LIMIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A worker that the cluster refuses in this many answers has an invitation that does not work.
const REFUSALS_MAX: u32 = 30;

const NOT_ACCEPTED: &str = "the worker runs, but the cluster does not accept its invitation";

pub(super) fn is_not_accepted(failure: &Failure) -> bool {
    failure.message == NOT_ACCEPTED
}

/// `is_invited`: the worker must also be registered. `log` says where its log is.
pub(super) fn pass(
    data_dir: &Path,
    is_invited: bool,
    mut is_running: impl FnMut() -> bool,
    log: &str,
) -> Result<(), Failure> {
    let failed = |what: &str| Failure::new(Kind::Failed, what).hint(format!("see: {log}"));
    let began = clock::instant();
    let mut refusals = 0;
    say("The worker tries its job types…");
    while began.elapsed() < LIMIT && is_running() {
        if let Ok(Some(status)) = control::send(data_dir, Order::Trial) {
            if has_tried(&status) && (status.reputation.is_some() || !is_invited) {
                return report(&status);
            }
            refusals += u32::from(is_invited && status.causes.iter().any(|cause| cause.code == "not_admitted"));
        }
        if refusals == REFUSALS_MAX {
            return Err(failed(NOT_ACCEPTED));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(failed("the worker has not tried its job types"))
}

/// Whether the worker has reached its cluster, and its engine has run a first container.
fn has_tried(status: &Status) -> bool {
    matches!(&status.outcome, Some(Outcome::Tried(types)) if types.values().flatten().all(|why| why != FIRST_PROBE))
}

fn report(status: &Status) -> Result<(), Failure> {
    let Some(Outcome::Tried(types)) = &status.outcome else { return Ok(()) };
    for (kind, problem) in types {
        output::line(&format!("  {kind}: {}", problem.as_deref().map_or("works".to_owned(), printable)))?;
    }
    status.warnings.iter().for_each(|warning| say(&format!("warning: {}", printable(warning))));
    for cause in status.causes.iter().filter(|cause| ["directory_unavailable", "paused"].contains(&&*cause.code)) {
        say(&format!("warning: {}", printable(&cause.detail)));
    }
    if types.values().any(Option::is_some) {
        let failure = Failure::new(Kind::Failed, "the worker runs, but takes no jobs of the types that do not work");
        return Err(failure.hint("fix the cause, and see `ciro-worker status`"));
    }
    Ok(())
}
