//! The lines that GNU parallel makes for some options: a Perl program that starts the shell again for the user's own line.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::invocation::Line;
use super::words;
use crate::error::Failure;

/// Returns only if the line can go to a worker, or with an error. For `--pipe`, a local shell replaces this process.
pub(super) fn unwrap(line: &Line) -> Result<(), Failure> {
    let shell = std::env::var("PARALLEL_SHELL").unwrap_or_default();
    let words = words::plain(line.text.as_bytes());
    let has = |first: &str, second: &str| words.windows(2).any(|pair| *pair == [first.as_bytes(), second.as_bytes()]);
    if !shell.ends_with("ciro-sh") || !line.text.contains(&shell) || !has("perl", "-e") {
        return Ok(());
    } else if !has(&shell, "-c") {
        return Err(Failure::usage("with this option, parallel starts ciro-sh again on the worker")
            .hint("leave it out. Instead of --env NAME, put --var NAME into CIRO_SH"));
    }
    let error = Command::new(&line.shell[0]).args(&line.shell[1..]).arg(&line.text).args(&line.arguments).exec();
    Err(Failure::because("start a local shell", &error))
}
