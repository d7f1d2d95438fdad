//! The lines of GNU parallel. They may call exported functions, and some options wrap them in a Perl program.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::expansion::Values;
use super::invocation::Line;
use super::names::OR_RUN;
use super::reading::{self, Role};
use super::variables::{self, Environment};
use super::words;
use crate::error::Failure;

/// How the variables of `export -f` begin. Other shells than bash may drop them.
const FUNCTION: &str = "BASH_FUNC_";

/// Returns only if the line can go to a worker, or with an error. For `--pipe`, a local shell replaces this process.
pub(super) fn unwrap(line: &Line) -> Result<(), Failure> {
    let shell = std::env::var("PARALLEL_SHELL").unwrap_or_default();
    let words = words::plain(line.text.as_bytes());
    let has = |first: &str, second: &str| words.windows(2).any(|pair| *pair == [first.as_bytes(), second.as_bytes()]);
    let starts_shell = line.text.contains(&shell) || line.text.contains("@GNU_Parallel=");
    if !shell.ends_with("ciro-sh") || !starts_shell || !has("perl", "-e") {
        return Ok(());
    } else if !has(&shell, "-c") {
        return Err(Failure::usage("with this option, parallel starts ciro-sh again on the worker")
            .hint(format!("leave it out. Instead of --env VARIABLE, put --var VARIABLE into CIRO_SH{OR_RUN}")));
    }
    let local = if variables::of_process().keys().any(|it| it.starts_with(FUNCTION)) { "bash" } else { &line.shell[0] };
    let options = ("CIRO_SH", format!("--stdin {}", std::env::var("CIRO_SH").unwrap_or_default()));
    let error = Command::new(local).args(&line.shell[1..]).arg(&line.text).args(&line.arguments).envs([options]).exec();
    Err(Failure::because("start a local shell", &error))
}

/// Parallel would run the line in the caller's bash. So it gets the functions of `export -f` that it calls, as its text.
pub(super) fn with_functions(line: &Line, exported: &Environment, here: &Path) -> Line {
    let mut line = line.clone();
    let mut functions = exported.clone();
    functions.retain(|name, _| name.starts_with(FUNCTION) && exported.contains_key("PARALLEL_SEQ"));
    while !functions.is_empty() {
        let mentions = reading::read(&line.text, &line.arguments, Values::new(), here).mentions;
        let mut programs = mentions.iter().filter(|it| it.role == Role::Program).map(|it| it.text.display());
        let take = |name| functions.remove(&format!("{FUNCTION}{name}%%")).map(|body| format!("{name} {body}"));
        let Some(definition) = programs.find_map(take) else { break };
        line.text = format!("{definition}\n{}", line.text);
    }
    line
}
