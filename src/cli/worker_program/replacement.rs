//! Keeps `join` and `setup --service` from replacing a worker unnoticed.
//!
//! They start a worker in place of the one that has the data directory, also if its configuration is another file.

use std::path::{Path, PathBuf};

use ciro_worker::config::args::{Args, Setup};
use ciro_worker::owner::control::{self, Order};

use super::places;
use crate::error::{Failure, printable};
use crate::terminal::output::{counted, say};

const HINT: &str = "set --overwrite to replace that worker, or name another --data-dir for a second one";

/// Fails if the data directory has another worker, unless the owner has set `--overwrite`. Then it says what is lost.
pub(super) fn check(args: &Args, flags: &Setup, config: &Path, data_dir: &Path) -> Result<(), Failure> {
    if flags.overwrite {
        warn(data_dir);
        return Ok(());
    }
    let other = if control::is_running(data_dir) {
        Some("a running worker".to_owned())
    } else {
        own_config_in(args, data_dir).filter(|own| own != config).map(|own| format!("the worker of {}", own.display()))
    };
    let Some(other) = other else { return Ok(()) };
    Err(Failure::usage(format!("{} belongs to {other}", data_dir.display())).hint(HINT))
}

/// This account's usual configuration, if it has this data directory.
fn own_config_in(args: &Args, data_dir: &Path) -> Option<PathBuf> {
    let own = places::own_config().ok().filter(|own| own.exists())?;
    let named = places::data_dir_in(Some(&own), &Args { data_dir: None, ..args.clone() }).ok()?;
    (named == data_dir).then_some(own)
}

/// The owner's hours in the configuration that is replaced, as an answer. A new one must not open the machine at other times.
pub(super) fn hours_in(config: &Path) -> String {
    let old = ciro_worker::config::Layered::read(Some(config), [], vec![]).map(|old| old.file.worker.hours);
    old.ok().filter(|hours| !hours.is_empty()).map_or_else(|| "always".to_owned(), |hours| hours.join(", "))
}

fn warn(data_dir: &Path) {
    let Ok(Some(status)) = control::send(data_dir, Order::Status) else { return };
    say(&format!("warning: this replaces the running worker and its prices: {}", printable(&status.prices)));
    if !status.running.is_empty() {
        say(&format!(
            "warning: this ends its {}, which `ciro-worker stop --when-idle` would finish first",
            counted(status.running.len() as u64, "job")
        ));
    }
}
