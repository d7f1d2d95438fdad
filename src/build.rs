//! The build script of `ciro-cli` and `ciro-worker`: sets `CIRO_LONG_VERSION`, the version with its commit, for
//! `--version`.
//!
//! Only release builds ask git, because every new commit makes cargo compile these crates again. `CIRO_COMMIT`
//! names the commit where the sources come without their history.
#![allow(clippy::print_stdout, reason = "cargo reads the standard output")]

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CIRO_COMMIT");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let given = env::var("CIRO_COMMIT").ok().filter(|commit| !commit.is_empty());
    let build = match given.or_else(|| is_release.then(head)?) {
        Some(commit) => format!("commit {commit}"),
        None if is_release => "unknown commit".to_owned(),
        None => "development build".to_owned(),
    };
    println!("cargo::rustc-env=CIRO_LONG_VERSION={} ({build})", env!("CARGO_PKG_VERSION"));
}

/// `None` if the sources are no checkout of their own.
fn head() -> Option<String> {
    if !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(file) = git(&["rev-parse", "--git-path", name]).filter(|file| Path::new(file).exists()) {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
