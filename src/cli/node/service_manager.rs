//! The package's services in systemd.

use std::path::Path;
use std::process::Command;

use crate::error::{Failure, Kind};

pub fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

pub fn has_unit(name: &str) -> bool {
    has_systemd() && run("systemctl", &["cat", name]).is_ok()
}

pub fn run(program: &str, arguments: &[&str]) -> Result<(), Failure> {
    let failed = |why: String| Failure::new(Kind::Failed, format!("{program} {}: {why}", arguments.join(" ")));
    let ended = Command::new(program).args(arguments).output().map_err(|error| failed(error.to_string()))?;
    if ended.status.success() { Ok(()) } else { Err(failed(String::from_utf8_lossy(&ended.stderr).trim().to_owned())) }
}
