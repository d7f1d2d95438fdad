//! The SSH server of a command. It is started like the command: with its limits, its share, its directory and its
//! variables, among which is the mark of the attempt's processes.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use ciro_ssh::{GUEST, LOADER_VARIABLES, Options, hidden_name};
use tokio::process::Command;

use crate::executor::{Attempt, progress};
use crate::programs::rlimits;

/// Opens the attempt's entrance, if it has one. `job` has just been started in `directory`.
pub fn open(work: &Attempt, job: &std::process::Command, directory: &Path) {
    let Some(entrance) = &work.extras.entrance else { return };
    let options = Options {
        name: work.label(),
        run: work.extras.is_run.then(|| directory.to_owned()),
        mark: Some(progress::VARIABLE.to_owned()),
        program: vec![],
    };
    let wrapper = wrapper(job);
    let is_wrapped = !wrapper.is_empty();
    let words = [wrapper, options.command_line()].concat();
    let variables: Vec<_> =
        job.get_envs().filter_map(|(name, value)| Some((renamed(name), value?.to_owned()))).collect();
    let directory = directory.to_owned();
    entrance.open(Box::new(move || {
        let mut server = Command::new(&words[0]);
        server.args(&words[1..]).current_dir(&directory);
        server.env_clear().envs(variables.iter().cloned()).env(GUEST.0, GUEST.1);
        if !is_wrapped {
            server.process_group(0);
        }
        Ok(server)
    }));
}

/// The words before the command that set its limits.
fn wrapper(job: &std::process::Command) -> Vec<String> {
    let all = std::iter::once(job.get_program()).chain(job.get_args());
    let mut words: Vec<String> = all.map(|word| word.to_string_lossy().into_owned()).collect();
    let end = words.iter().position(|word| word == "--").filter(|_| rlimits::is_wrapped(&words[1..]));
    words.truncate(end.map_or(0, |end| end + 1));
    words
}

fn renamed(name: &OsStr) -> OsString {
    LOADER_VARIABLES.into_iter().find(|it| name == *it).map_or_else(|| name.to_owned(), |it| hidden_name(it).into())
}
