//! `--run-here`: the job types that run clients' code in a sandbox, and what the machine needs for them.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use ciro_worker::executor::Sandboxes;
use ciro_worker::settings::COMMAND_PATH;
use nix::unistd::geteuid;
use tokio::runtime::Runtime;
use toml::{Table, toml};

use crate::error::{Failure, Kind};
use crate::shell::JOB_TYPE;
use crate::terminal::output::say;

/// The versions that the Python package supports begin with this one.
const OLDEST_PYTHON: u32 = 10;

const USUAL_WAY: &str =
    "use the service, which has an account of its own: install the package, and run `sudo ciro-worker join`";

/// A shell for scripts and one for `ciro-sh`, and each Python of this machine under the name that functions look for.
pub(super) fn job_types() -> Table {
    let shell = toml! {
        command = ["sh", "-c", "cd \"$0\" && exec sh \"$1\"", "{files}", "{input}"]
        runs_client_code = true
    };
    let for_lines = toml! {
        command = ["sh", "{input}", "{files}", "{outputs}"]
        runs_client_code = true
    };
    let mut types = Table::from_iter([("sh".to_owned(), shell.into()), (JOB_TYPE.to_owned(), for_lines.into())]);
    for (minor, program) in pythons() {
        let python = toml! {
            command = [program, "-S", "{files}/.ciro-packages/ciro_runner.py", "{files}", "{outputs}"]
            env = { PYTHONHASHSEED = "0" }
            client_secrets = ["FUNCTION_SECRETS"]
            checkpoints = true
            keep_warm = true
            runs_client_code = true
        };
        types.insert(format!("python3_{minor}"), python.into());
    }
    if pythons().is_empty() {
        say("warning: this machine has no Python 3.10 or newer, so it will run no functions");
    } else if !can_compile() {
        say("warning: torch.compile and Triton need a compiler: install the packages gcc and python3-dev");
    }
    types
}

/// The minor version and the name of each program `python3.N`.
fn pythons() -> Vec<(u32, String)> {
    let entries = COMMAND_PATH.split(':').flat_map(fs::read_dir).flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let versions = names.filter_map(|name| Some((name.strip_prefix("python3.")?.parse().ok()?, name)));
    versions.filter(|(minor, _)| *minor >= OLDEST_PYTHON).collect()
}

/// Whether there is a C compiler, and `Python.h` for each Python.
fn can_compile() -> bool {
    let found = |name: &str| COMMAND_PATH.split(':').find_map(|it| Path::new(it).join(name).canonicalize().ok());
    let has_header = |(minor, name): &(u32, String)| {
        let prefix = found(name).and_then(|program| Some(program.parent()?.parent()?.to_owned()));
        prefix.is_some_and(|prefix| prefix.join(format!("include/python3.{minor}/Python.h")).is_file())
    };
    found("gcc").or_else(|| found("clang")).is_some() && pythons().iter().all(has_header)
}

/// Fails unless this account can make a sandbox. A service tries again with its own account, when it has started.
pub(super) fn try_sandbox(runtime: &Runtime) -> Result<(), Failure> {
    let tried = runtime.block_on(Arc::new(Sandboxes::new(vec![])).try_in(Path::new("/var/tmp")));
    tried.map_err(|why| Failure::new(Kind::Failed, format!("--run-here does not work, because {why}")))
}

/// A job has the account's right to read the files of the system, and root may read all of them.
pub(super) fn check_account() -> Result<(), Failure> {
    if geteuid().is_root() {
        return Err(Failure::usage("this account may not run clients' code: it is root").hint(USUAL_WAY));
    }
    Ok(())
}
