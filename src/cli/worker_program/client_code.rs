//! `--run-here`: job types that run clients' code without a sandbox, and the accounts that may run them.
//!
//! Every client can act as such a worker's account. So the account must have no power over a cluster or the machine.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ciro_worker::config::Layered;
use ciro_worker::settings::COMMAND_PATH;
use nix::unistd::{AccessFlags, eaccess, geteuid};
use toml::{Table, toml};

use super::{places, questions};
use crate::connection::login_file;
use crate::error::{Failure, Kind};
use crate::shell::JOB_TYPE;
use crate::terminal::output::say;

/// The versions that the Python package supports begin with this one.
const OLDEST_PYTHON: u32 = 10;

const DOCKER_SOCKET: &str = "/var/run/docker.sock";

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

/// Asks the owner, unless `is_confirmed`.
pub(super) fn confirm(is_service: bool, is_confirmed: bool) -> Result<(), Failure> {
    let account = if is_service { "the account ciro-worker" } else { "this account" };
    say(&format!(
        "With --run-here, jobs have no sandbox. Every client of the cluster can act as {account}: read and change its \
         files, use this machine's network, and take the worker's key and the secrets of its jobs."
    ));
    if is_confirmed || questions::prompt("Type yes to allow that", "no")?.is_some_and(|answer| answer.trim() == "yes") {
        return Ok(());
    }
    Err(Failure::usage("--run-here was not confirmed, and nothing was written").hint("type yes, or add --yes"))
}

/// Fails if this process's account has more power than clients may get.
pub(super) fn check_account() -> Result<(), Failure> {
    let may_open = |path: &Path| eaccess(path, AccessFlags::W_OK).is_ok();
    let logins = [login_file::own_file().ok(), std::env::var_os("CIRO_TOKEN_FILE").map(PathBuf::from)];
    let why = if geteuid().is_root() {
        "it is root".to_owned()
    } else if let Some(socket) = node_sockets().into_iter().chain([DOCKER_SOCKET.into()]).find(|path| may_open(path)) {
        format!("it can open {}", socket.display())
    } else if runs_node() {
        "it runs a node, and so can open that node's socket".to_owned()
    } else if let Some(login) = logins.iter().flatten().find(|path| fs::File::open(path).is_ok()) {
        format!("it can read the token in {}", login.display())
    } else {
        return Ok(());
    };
    Err(Failure::usage(format!("this account may not run clients' code without a sandbox: {why}")).hint(USUAL_WAY))
}

/// The sockets of nodes that run, and that of the package's node.
fn node_sockets() -> Vec<PathBuf> {
    let table = fs::read_to_string("/proc/net/unix").unwrap_or_default();
    let paths = table.lines().filter_map(|line| line.find('/').map(|start| PathBuf::from(&line[start..])));
    let packaged = Path::new("/var/lib/ciro-coordinator").join(ciro_api::admin_socket::FILE);
    paths.filter(|path| path.ends_with(ciro_api::admin_socket::FILE)).chain([packaged]).collect()
}

/// Finds the nodes whose socket has a relative path or another name.
fn runs_node() -> bool {
    let is_own = |process: &fs::DirEntry| process.metadata().is_ok_and(|about| about.uid() == geteuid().as_raw());
    let own = fs::read_dir("/proc").into_iter().flatten().flatten().filter(is_own);
    own.filter_map(|process| fs::read_to_string(process.path().join("cmdline")).ok()).any(|line| {
        line.split('\0').next().is_some_and(|it| it.ends_with("ciro-coordinator")) && line.contains("\0start\0")
    })
}

/// Fails if this account's worker runs clients' code, which could read a stored login.
pub(crate) fn refuse_login() -> Result<(), Failure> {
    let Ok(config) = places::own_config() else { return Ok(()) };
    if !Layered::read(Some(&config), [], vec![]).is_ok_and(|read| read.file.runs_client_code()) {
        return Ok(());
    }
    let message = format!("every client could read the token, because of runs_client_code in {}", config.display());
    Err(Failure::new(Kind::Refused, message).hint(format!("log in with another account, or {USUAL_WAY}")))
}
