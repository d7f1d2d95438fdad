//! The variables that a line gets. None travels unless `--var` names it, or [make](Make::spelled_out) was told its value.
//!
//! A line that would read another one that is exported here is refused, because it would find it empty.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::make::{self, Flags, Make};
use super::reading::Reading;
use super::words::{is_name, quoted};
use crate::error::Failure;

/// The worker or its shell sets these.
const OF_WORKER: [&str; 8] = ["PATH", "HOME", "PWD", "TMPDIR", "LANG", "OLDPWD", "SHLVL", "_"];

/// A larger file that a line runs is taken for a compiled program.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

pub(super) type Environment = BTreeMap<String, String>;

pub(super) fn of_process() -> Environment {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// Those of the variables that are set.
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
    here: &Path,
) -> Result<(), Failure> {
    let mut needed = BTreeSet::from_iter(reading.expanded.iter().filter(|name| exported.contains_key(*name)).cloned());
    needed.extend(of_scripts(reading, exported, here));
    // Any program may read what make has exported for it.
    needed.extend(make.filter(|_| reading.may_copy).map(|make| make.exported(exported)).unwrap_or_default());
    if let Some(flags) = exported.get("MAKEFLAGS").filter(|_| reading.runs_make).map(|flags| Flags::for_worker(flags)) {
        needed.extend(flags.variables.into_iter().filter(|name| exported.contains_key(name)));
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

/// The exported variables that the line's scripts read, and that it does not set itself.
fn of_scripts(reading: &Reading, exported: &Environment, here: &Path) -> Vec<String> {
    let files = reading.scripts.iter().filter(|script| script.is_relative()).map(|script| here.join(script));
    let small = files.filter(|file| file.metadata().is_ok_and(|it| it.is_file() && it.len() <= SCRIPT_BYTES_MAX));
    let texts = Vec::from_iter(small.filter_map(|file| std::fs::read_to_string(file).ok()));
    let is_set = |name: &String| reading.assigned.contains(name) || reading.given.contains(name);
    let names = exported.keys().filter(|name| is_name(name.as_bytes()) && !make::is_own(name) && !is_set(name));
    names.filter(|name| texts.iter().any(|text| reads(text, name))).cloned().collect()
}

/// Whether a script has `$NAME` or `getenv("NAME")` before any assignment to that name.
fn reads(script: &str, name: &str) -> bool {
    let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    for line in script.lines().map(str::trim_start).filter(|line| !line.starts_with('#')) {
        for (at, _) in line.match_indices(name).filter(|(at, _)| !line[at + name.len()..].starts_with(is_of_name)) {
            let before = &line[..at];
            let is_key = before.ends_with(['"', '\'', '{', '.']) && before.to_ascii_lowercase().contains("env");
            if before.ends_with('$') || before.ends_with("${") || is_key {
                return true;
            }
        }
        if line.trim_start_matches("export ").strip_prefix(name).is_some_and(|rest| rest.starts_with('=')) {
            return false;
        }
    }
    false
}
