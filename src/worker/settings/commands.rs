//! Finds the programs that run jobs when the worker starts, and explains why one cannot be run.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::{Settings, limits, proxy, range, sandbox};
use crate::config::{self, Layered};
use crate::executor::{Action, ClientVariables, Program, Sandboxed, Sandboxes};
use crate::programs::exec_error;

pub const PATH: &str = crate::executor::PATH;

const STOP_GRACE_MAX_SECS: u64 = 300;

impl Settings {
    /// Keeps commands away from this process's terminal, if it has one. A command that asks there would wait until its
    /// timeout. Only for the worker's own program, whose hidden subcommand does it.
    pub fn detach_commands_from_terminal(&mut self) {
        if std::fs::File::open("/dev/tty").is_err() {
            return;
        }
        for job_type in self.job_type_configs.values_mut() {
            if let Action::Command(program) = &mut job_type.action {
                program.detach_from_terminal();
            }
        }
    }

    /// The longest time that a job may have between SIGTERM and SIGKILL.
    pub(crate) fn longest_stop_grace(&self) -> Duration {
        let graces = self.job_type_configs.values().filter_map(|job_type| match &job_type.action {
            Action::Command(program) => Some(program.stop_grace),
            Action::Container(container) => Some(container.stop_grace),
            _ => None,
        });
        graces.fold(Program::STOP_GRACE, Duration::max)
    }
}

pub(super) fn program(
    layered: &Layered,
    kind: &str,
    job: &config::Job,
    name: &str,
    arguments: &[String],
    sandboxes: &Arc<Sandboxes>,
) -> Result<Program, config::Error> {
    let environment = environment(job);
    let path = find(name, environment.get("PATH").map_or(PATH, String::as_str))
        .map_err(|problem| layered.refuse(format!("jobs.{kind}.command"), problem))?;
    let sandbox = job.runs_client_code.then(|| Sandboxed {
        sandboxes: Arc::clone(sandboxes),
        problem: sandbox::check_program(layered, kind, &path).err(),
    });
    let permanent_exit_codes = job.permanent_exit_codes.clone();
    let (path, arguments) = limits::wrapped(layered, kind, job, path, arguments)?;
    let stop_grace = stop_grace(layered, kind, job)?;
    let client = ClientVariables {
        env: job.client_env.clone(),
        secrets: job.client_secrets.clone(),
        takes_any: job.runs_client_code,
    };
    let mut program = Program {
        path,
        arguments,
        environment,
        permanent_exit_codes,
        stop_grace,
        client,
        has_checkpoints: job.checkpoints,
        keeps_warm: job.keep_warm,
        sandbox,
    };
    if job.runs_client_code {
        program.detach_from_terminal();
    }
    Ok(program)
}

pub(super) fn stop_grace(layered: &Layered, kind: &str, job: &config::Job) -> Result<Duration, config::Error> {
    let grace = job.stop_grace_secs.map_or(Program::STOP_GRACE, Duration::from_secs);
    range(layered, &format!("jobs.{kind}.stop_grace_secs"), grace.as_secs(), 0..=STOP_GRACE_MAX_SECS).map(|()| grace)
}

fn environment(job: &config::Job) -> BTreeMap<String, String> {
    let mut environment =
        BTreeMap::from([("PATH".to_owned(), PATH.to_owned()), ("LANG".to_owned(), "C.UTF-8".to_owned())]);
    if job.runs_client_code {
        environment.extend(proxy::variables(|name| std::env::var(name).ok()));
    }
    for name in &job.pass_env {
        if let Ok(value) = std::env::var(name) {
            environment.insert(name.clone(), value);
        }
    }
    environment.extend(job.env.clone());
    environment
}

/// The full path of a program.
///
/// # Errors
///
/// Why the program cannot be run, and what to do.
pub(super) fn find(name: &str, path: &str) -> Result<PathBuf, String> {
    let candidates: Vec<PathBuf> = if name.contains('/') {
        // Relative paths are resolved now, because commands run in another working directory.
        std::path::absolute(name).into_iter().collect()
    } else {
        path.split(':').map(|directory| Path::new(directory).join(name)).collect()
    };
    let is_file = |path: &&PathBuf| path.metadata().is_ok_and(|about| about.is_file());
    let runs = |path: &&PathBuf| path.metadata().is_ok_and(|about| about.permissions().mode() & 0o111 != 0);
    if let Some(found) = candidates.iter().filter(is_file).find(runs) {
        return Ok(found.clone());
    }
    let there = candidates.iter().find(is_file);
    Err(match (there, candidates.as_slice()) {
        (Some(file), _) => format!("{0} is not executable: run `chmod +x {0}`", file.display()),
        (None, [only]) if only.is_dir() => format!("{} is a directory: expected a program", only.display()),
        (None, [only]) if name.contains('/') => format!("program {} was not found", only.display()),
        _ => format!("program {name:?} was not found in {path}: expected one that is installed, or its full path"),
    })
}

/// Finds commands that will probably fail although their programs exist.
pub(super) fn warnings(file: &config::File) -> Vec<String> {
    let mut warnings = vec![];
    for (kind, job) in &file.jobs {
        let Some((name, arguments)) = job.command.split_first() else { continue };
        let path = environment(job).remove("PATH").unwrap_or_default();
        let broken = find(name, &path).ok().and_then(|path| exec_error::broken_script(&path));
        warnings.extend(broken.map(|problem| format!("jobs.{kind}.command: {problem}")));
        let relative = |argument: &&String| !argument.starts_with(['/', '-']) && Path::new(argument).is_file();
        warnings.extend(arguments.iter().find(relative).map(|argument| {
            format!(
                "jobs.{kind}.command: {argument:?} will not be found, because each job runs in its own directory: use \
                 the full path"
            )
        }));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn errors_name_the_cause_why_a_program_cannot_be_run() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tool");
        let name = path.to_str().unwrap();
        assert!(find(name, PATH).unwrap_err().ends_with("tool was not found"));
        fs::write(&path, "#!/bin/sh\n").unwrap();
        assert!(find(name, PATH).unwrap_err().contains("is not executable: run `chmod +x "));
        let elsewhere = find("tool", directory.path().to_str().unwrap()).unwrap_err();
        assert!(elsewhere.contains("is not executable"), "{elsewhere}");
        assert!(find(directory.path().to_str().unwrap(), PATH).unwrap_err().contains("is a directory"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(find(name, PATH).unwrap(), path);
    }

    #[test]
    fn a_script_with_windows_line_ends_is_reported_at_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("job.sh");
        fs::write(&path, "#!/bin/sh\r\necho hi\r\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let job = |command: &[&str]| config::Job {
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            ..config::Job::default()
        };
        let jobs = BTreeMap::from([
            ("bad".to_owned(), job(&[path.to_str().unwrap()])),
            ("good".to_owned(), job(&["cat", "-"])),
            // The working directory of tests contains `Cargo.toml`.
            ("relative".to_owned(), job(&["sh", "Cargo.toml"])),
        ]);
        let warnings = warnings(&config::File { jobs, ..config::File::default() });
        let [windows, relative] = warnings.as_slice() else { panic!("{warnings:?}") };
        assert!(windows.starts_with("jobs.bad.command: ") && windows.contains("Windows"), "{windows}");
        assert!(relative.starts_with("jobs.relative.command: \"Cargo.toml\" will not be found"), "{relative}");
    }
}
