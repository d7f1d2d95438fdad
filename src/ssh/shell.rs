//! The child of the server that becomes a shell. It does what needs `unsafe` between `fork` and `exec`.
//!
//! On a terminal the shell reads the files of a login shell, but keeps the job's `PATH`, which /etc/profile replaces.

use std::env;
use std::ffi::OsStr;
use std::io::{self, PipeReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use nix::unistd::{AccessFlags, access};
use rustix::io::FdFlags;
use rustix::thread::CapabilitySet;

use crate::invocation::{LOADER_VARIABLES, hidden_name};

const PROMPT_NAME_MAX: usize = 40;

/// tmux and editors start login shells of their own. If those are bash, `PROMPT_COMMAND` corrects them once.
const START_SCRIPT: &str = r#"
unset ENV
export CIRO_SSH_PATH="$PATH"
[ -r /etc/profile ] && . /etc/profile
PATH="$CIRO_SSH_PATH"
for ciro_file in ${BASH:+.bash_profile .bash_login} .profile ${BASH:+.bashrc}; do
    [ -r "$HOME/$ciro_file" ] && { . "$HOME/$ciro_file"; break; }
done
unset ciro_file
alias logout=exit
PS1="$CIRO_SSH_PROMPT"
[ -z "$BASH" ] || [ -n "$PROMPT_COMMAND" ] || export PROMPT_COMMAND='
    [ -z "${ciro_started-}" ] && shopt -q login_shell && PATH=$CIRO_SSH_PATH PS1=$CIRO_SSH_PROMPT; ciro_started=1'
"#;

/// Starts a session, and gives up what the job's own command lacks.
pub(crate) fn leave_server(has_terminal: bool) -> io::Result<()> {
    rustix::process::setsid()?;
    if has_terminal {
        rustix::process::ioctl_tiocsctty(io::stdin())?;
    }
    obey_file_modes()
}

/// Root could write to the shared files, which other jobs read.
fn obey_file_modes() -> io::Result<()> {
    let mut sets = rustix::thread::capabilities(None)?;
    if !sets.permitted.contains(CapabilitySet::DAC_OVERRIDE) {
        return Ok(());
    }
    rustix::thread::remove_capability_from_bounding_set(CapabilitySet::DAC_OVERRIDE)?;
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        set.remove(CapabilitySet::DAC_OVERRIDE);
    }
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

/// Replaces this process by a shell, which runs `command` if there is one.
pub(crate) fn become_shell(job: &str, has_terminal: bool, command: Option<&OsStr>) -> io::Result<!> {
    leave_server(has_terminal)?;
    let program = find("bash").or_else(|| find("sh"));
    let program = program.ok_or_else(|| io::Error::other("the job has no shell: its image needs bash or sh"))?;
    let is_bash = program.ends_with("bash");
    let mut shell = Command::new(&program);
    shell.env("SHELL", &program);
    restore_loader_variables(&mut shell);
    let script = (has_terminal && command.is_none()).then(start_script).transpose()?;
    if let Some(script) = &script {
        let path = format!("/proc/self/fd/{}", script.as_raw_fd());
        match is_bash {
            true => shell.args(["--rcfile", &path]),
            false => shell.env("ENV", path),
        };
        shell.arg("-i").env("CIRO_SSH_PROMPT", prompt(job, is_bash));
    }
    shell.args(command.into_iter().flat_map(|command| [OsStr::new("-c"), command]));
    let error = shell.exec();
    Err(io::Error::other(format!("start {}: {error}", program.display())))
}

fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).filter(|it| it.is_absolute()).chain(["/bin".into(), "/usr/bin".into()]);
    directories.map(|directory| directory.join(name)).find(|it| it.is_file() && access(it, AccessFlags::X_OK).is_ok())
}

fn restore_loader_variables(shell: &mut Command) {
    for name in LOADER_VARIABLES {
        shell.env_remove(name).env_remove(hidden_name(name));
        shell.envs(env::var_os(hidden_name(name)).map(|value| (name, value)));
    }
}

/// A pipe with the script, which the shell inherits. The job may have no directory for a file.
fn start_script() -> io::Result<PipeReader> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(START_SCRIPT.as_bytes())?;
    rustix::io::fcntl_setfd(&reader, FdFlags::empty())?;
    Ok(reader)
}

/// A shell expands its prompt, so the name keeps only plain characters.
fn prompt(job: &str, is_bash: bool) -> String {
    let plain = |char: char| if char.is_alphanumeric() || "._-".contains(char) { char } else { '_' };
    let name: String = job.chars().take(PROMPT_NAME_MAX).map(plain).collect();
    let directory = if is_bash { r"\W" } else { "${PWD##*/}" };
    format!("{name}:{directory}$ ")
}
