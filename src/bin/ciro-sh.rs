//! The program `ciro-sh`. It starts the `ciro-coordinator` beside it under this name, so that it needs no copy of its code.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let program = std::env::current_exe().unwrap_or_default().with_file_name("ciro-coordinator");
    let error = Command::new(&program).arg0("ciro-sh").args(std::env::args_os().skip(1)).exec();
    let _ = writeln!(std::io::stderr(), "ciro-sh: error: start {}: {error}", program.display());
    ExitCode::from(125)
}
