//! The job types into whose jobs the owner allows SSH.
//!
//! A shell must give a client nothing that its job could not do. So a type must run clients' code anyway.

use std::path::Path;

use ciro_domain::jobs::ssh::feature_of;

use super::Settings;
use crate::config::{self, Layered};

pub(super) fn check(layered: &Layered, kind: &str, job: &config::Job) -> Result<(), config::Error> {
    if !job.ssh || may_allow(job) {
        return Ok(());
    }
    let detail =
        "a shell would let clients do more than this type does: it needs images, or a command with runs_client_code";
    Err(layered.refuse(format!("jobs.{kind}.ssh"), detail))
}

fn may_allow(job: &config::Job) -> bool {
    !job.images.is_empty() || (job.runs_client_code && !job.command.is_empty()) || interprets_client_file(&job.command)
}

/// Whether the command is a shell or Python, and its script is a file of the client.
fn interprets_client_file(command: &[String]) -> bool {
    let Some((program, arguments)) = command.split_first() else { return false };
    let name = Path::new(program).file_name().unwrap_or_default().to_string_lossy();
    let name = name.trim_end_matches(|char: char| char.is_ascii_digit() || char == '.');
    let script = arguments.iter().find(|argument| !argument.starts_with('-'));
    ["sh", "bash", "python"].contains(&name) && script.is_some_and(|it| it == "{input}" || it.starts_with("{files}/"))
}

impl Settings {
    /// Makes the worker's features say which of its types have `ssh = true` in `file`.
    pub(super) fn declare_ssh(&mut self, file: &config::File) {
        let of_all_types: Vec<String> = self.file.jobs.keys().map(|kind| feature_of(kind)).collect();
        // After a reload the type still runs as it did at the start, so the rule must hold for that.
        let is_allowed =
            |(kind, job): &(&String, &config::Job)| may_allow(job) && file.jobs.get(*kind).is_some_and(|new| new.ssh);
        let allowed: Vec<String> = self.file.jobs.iter().filter(is_allowed).map(|(kind, _)| feature_of(kind)).collect();
        self.capabilities.replace_features(|old| of_all_types.contains(old), allowed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_runs_a_script_of_the_client_needs_no_key_that_says_so() {
        let interprets = |line: &str| interprets_client_file(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        for line in ["sh {input} {files}", "/usr/bin/python3.11 -S {files}/main.py"] {
            assert!(interprets(line), "{line}");
        }
        for line in ["gzip {input}", "sha256sum {input}", "python3 /srv/own.py {input}", "sh -c cat {input}", "sh"] {
            assert!(!interprets(line), "{line}");
        }
    }
}
