//! A process that removes the containers of this worker process when that ends, even by SIGKILL.
//!
//! Containers are no children of the worker, so nothing else would end them before its next start. The guard reads a
//! pipe to which nobody writes. Each `create` holds the pipe too, so the guard also finds containers that were still
//! being created.

use std::io::{self, PipeWriter};
use std::process::Stdio;

use tokio::process::Command;

/// `$0` is the filter, and the arguments are the engine.
const SCRIPT: &str = r#"trap '' HUP INT TERM; read -r _
for id in $("$@" ps --all --quiet --filter "$0"); do "$@" rm --force --volumes "$id" & done; wait"#;

#[derive(Debug)]
pub struct Guard(PipeWriter);

impl Guard {
    pub fn start(engine: &Command, label: &str) -> io::Result<Self> {
        let ((reader, writer), engine) = (io::pipe()?, engine.as_std());
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT, &format!("label={label}")]).arg(engine.get_program()).args(engine.get_args());
        shell.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()?;
        Ok(Self(writer))
    }

    /// A standard input that delays the guard until its process has ended.
    pub fn hold(&self) -> Stdio {
        self.0.try_clone().map_or_else(|_| Stdio::null(), Stdio::from)
    }
}
