//! The variables that a line gets. None travels unless the user has named it with `--var`.
//!
//! A line that would read another one that is exported here is refused, because it would find it empty.

use std::collections::{BTreeMap, BTreeSet};

use super::make::{Flags, Make};
use super::reading::Reading;
use super::words::quoted;
use crate::error::Failure;

/// The worker or its shell sets these.
const OF_WORKER: [&str; 8] = ["PATH", "HOME", "PWD", "TMPDIR", "LANG", "OLDPWD", "SHLVL", "_"];

pub(super) type Environment = BTreeMap<String, String>;

pub(super) fn of_process() -> Environment {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// The variables of `--var` that are set.
pub(super) fn passed(names: &[String], exported: &Environment) -> Result<Environment, Failure> {
    let mut passed = Environment::new();
    for (name, value) in exported.iter().filter(|(name, _)| names.contains(name)) {
        if value.contains(char::REPLACEMENT_CHARACTER) {
            let message = format!("the variable {name} is not valid UTF-8");
            return Err(Failure::usage(message).hint("put its value into a file"));
        }
        passed.insert(name.clone(), value.clone());
    }
    Ok(passed)
}

/// Adds what a recursive make needs, and fails if the line lacks a variable. The job has those in `of_job` anyway.
pub(super) fn complete(
    passed: &mut Environment,
    reading: &Reading,
    exported: &Environment,
    of_job: &[String],
    make: Option<&Make>,
) -> Result<(), Failure> {
    let mut needed = BTreeSet::from_iter(reading.expanded.iter().filter(|name| exported.contains_key(*name)).cloned());
    if let Some(flags) = exported.get("MAKEFLAGS").filter(|_| reading.runs_make).map(|flags| Flags::for_worker(flags)) {
        needed.extend(flags.variables.into_iter().filter(|name| exported.contains_key(name)));
        needed.extend(make.map(|make| make.exported(exported)).unwrap_or_default());
        passed.insert("MAKEFLAGS".to_owned(), flags.text);
        passed.extend(exported.get_key_value("MAKELEVEL").map(|(name, level)| (name.clone(), level.clone())));
    }
    needed.retain(|name| !passed.contains_key(name) && !of_job.contains(name) && !OF_WORKER.contains(&name.as_str()));
    if needed.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(needed.iter().map(|name| quoted(name)));
    let message = format!("the line uses variables that are exported here, but not on a worker: {}", names.join(", "));
    Err(Failure::usage(message)
        .hint(format!("add --var {}; the worker can then read the values", names.join(" --var "))))
}
