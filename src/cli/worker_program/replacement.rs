//! Keeps `join` and `setup --service` from replacing a worker unnoticed.
//!
//! They start a worker in place of the one that has the data directory, also if its configuration is another file.

use std::path::{Path, PathBuf};

use ciro_base::text_input;
use ciro_worker::config::args::{Args, Setup};
use ciro_worker::config::{File, Layered};
use ciro_worker::owner::control::{self, Order};
use toml::Value;

use super::questions::Draft;
use super::{package_service, places};
use crate::error::{Failure, printable};
use crate::terminal::output::{counted, say};

const HINT: &str = "set --overwrite to replace that worker, or name another --data-dir for a second one";

/// The keys that a new configuration gets without a question.
const PROPOSED: [&str; 4] = ["low_priority", "enforce_share", "max_unpaid_percent", "max_keep_warm_secs"];

/// Fails if the data directory has another worker, unless the owner has set `--overwrite` and that one is idle.
pub(super) fn check(args: &Args, flags: &Setup, config: &Path, data_dir: &Path) -> Result<(), Failure> {
    if flags.overwrite {
        return check_idle(data_dir);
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

/// The flags, with the owner's limits and prices from the configuration that is replaced in place of `--yes`'s defaults.
pub(super) fn with_earlier_terms(flags: &Setup, config: &Path) -> Setup {
    let mut flags = flags.clone();
    let earlier = Layered::read(Some(config), [], vec![]).ok().filter(|_| flags.yes);
    let Some(File { worker, capabilities, limits, price, .. }) = earlier.map(|it| it.file) else { return flags };
    let keep = |flag: &mut Option<String>, is_set: bool, value: String| {
        if is_set {
            flag.get_or_insert(value);
        }
    };
    // In the flag, a comma ends an entry.
    let hours = Vec::from_iter(worker.hours.iter().map(|entry| entry.replace(',', " ")));
    keep(&mut flags.hours, !hours.is_empty(), hours.join(", "));
    keep(&mut flags.name, !worker.name.is_empty(), worker.name);
    keep(&mut flags.payout_address, !worker.payout_address.is_empty(), worker.payout_address);
    keep(&mut flags.only_settled, price.only_settled, "yes".to_owned());
    keep(&mut flags.cpus, capabilities.cpu_cores > 0, capabilities.cpu_cores.to_string());
    keep(&mut flags.memory, capabilities.ram_mb > 0, format!("{} MiB", capabilities.ram_mb));
    keep(&mut flags.gpus, !capabilities.use_gpus, "0".to_owned());
    keep(&mut flags.gpus, capabilities.gpu_count > 0, capabilities.gpu_count.to_string());
    keep(&mut flags.disk, limits.disk_mb > 0, format!("{} MiB", limits.disk_mb));
    keep(&mut flags.longest_run, !package_service::is_untouched(config), format!("{}s", limits.max_run_secs));
    let prices = [
        (&mut flags.per_gpu_hour, price.per_gpu_hour.0),
        (&mut flags.per_cpu_hour, price.per_cpu_hour.0),
        (&mut flags.per_memory_gb_hour, price.per_memory_gb_hour.0),
        (&mut flags.price, price.default.0),
    ];
    let has_price = prices.iter().any(|(_, amount)| !amount.is_zero());
    prices.into_iter().for_each(|(flag, amount)| keep(flag, has_price, amount.to_string()));
    flags
}

/// With `--yes`, copies those terms of the replaced configuration for which there is no question. Job types and offered
/// directories are not kept, because the worker may be joining another cluster.
pub(super) fn keep_other_terms(draft: &mut Draft, flags: &Setup, config: &Path) {
    let bytes = std::fs::read(config).unwrap_or_default();
    let Ok((_, earlier)) = text_input::parse_toml(&bytes) else { return };
    for section in ["worker", "capabilities", "limits", "price"] {
        for (key, value) in earlier.get(section).and_then(Value::as_table).into_iter().flatten() {
            if key == "offer_dirs" {
                warn_of_directories(value, draft.get(section, key));
            } else if flags.yes && (draft.get(section, key).is_none() || PROPOSED.contains(&key.as_str())) {
                draft.set(section, key, value.clone());
            }
        }
    }
}

fn warn_of_directories(earlier: &Value, now: Option<&Value>) {
    let is_offered = |path: &Value| now.and_then(Value::as_array).is_some_and(|paths| paths.contains(path));
    for path in earlier.as_array().into_iter().flatten().filter(|path| !is_offered(path)) {
        say(&printable(&format!("warning: {path} is no longer offered. To keep it, repeat this with its --offer-dir")));
    }
}

fn check_idle(data_dir: &Path) -> Result<(), Failure> {
    let Ok(Some(status)) = control::send(data_dir, Order::Status) else { return Ok(()) };
    if !status.running.is_empty() {
        let jobs = counted(status.running.len() as u64, "job");
        return Err(Failure::usage(format!("this would end {jobs} of the running worker. Nothing was changed"))
            .hint("first run `ciro-worker stop --when-idle`, or `ciro-worker stop` to end them"));
    }
    say(&format!("warning: this replaces the running worker, which asks {}", printable(&status.prices)));
    Ok(())
}
