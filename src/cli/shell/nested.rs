//! The line that GNU parallel makes for `--pipe` and `--env`: a Perl program that starts the shell again for the user's own line.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::invocation::Line;
use super::words;
use crate::error::Failure;

pub(super) fn is_wrapper_of_parallel(line: &Line) -> bool {
    let Ok(shell) = std::env::var("PARALLEL_SHELL") else { return false };
    let words = words::plain(line.text.as_bytes());
    shell.ends_with("ciro-sh")
        && line.text.contains(&shell)
        && words.windows(2).any(|pair| pair[0] == b"perl" && pair[1] == b"-e")
}

/// Replaces this process by a local shell, so that only the user's line goes to a worker.
pub(super) fn run_here(line: &Line) -> Failure {
    let error = Command::new(&line.shell[0]).args(&line.shell[1..]).arg(&line.text).args(&line.arguments).exec();
    Failure::because("start a local shell", &error)
}
