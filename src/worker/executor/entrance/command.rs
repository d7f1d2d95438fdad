//! The SSH server of a command. It is started like the command: with its limits, its share, its sandbox, its directory and its
//! variables, among which is the mark of the attempt's processes.

use std::ffi::{OsStr, OsString};

use ciro_ssh::{GUEST, LOADER_VARIABLES, Options, hidden_name};
use tokio::process::Command;

use crate::executor::environment::{self, Variables};
use crate::executor::workspace::AttemptDir;
use crate::executor::{Attempt, progress};
use crate::programs::{enter, rlimits};

/// Opens the attempt's entrance, if it has one. `job` has just been started in `place`, with these `variables`.
pub fn open(work: &Attempt, job: &std::process::Command, variables: Variables, place: &AttemptDir) {
    let Some(entrance) = &work.extras.entrance else { return };
    let is_in_sandbox = place.sandbox.get().is_some();
    let options = Options {
        name: work.label(),
        run: work.extras.is_run.then(|| place.seen("")),
        mark: (!is_in_sandbox).then(|| progress::VARIABLE.to_owned()),
        program: Vec::from_iter(is_in_sandbox.then(|| enter::WORKER.to_owned())),
    };
    let wrapper = wrapper(job);
    let is_wrapped = !wrapper.is_empty();
    let words = [wrapper, options.command_line()].concat();
    let variables = variables.into_iter().map(|(name, value)| (renamed(&name), value));
    let variables = variables.chain([(GUEST.0.into(), GUEST.1.into())]).collect();
    let (variables, directory) = (environment::as_started(variables, place.of_sandbox()), place.directory.clone());
    entrance.open(Box::new(move || {
        let mut server = Command::new(&words[0]);
        server.args(&words[1..]).current_dir(&directory);
        server.env_clear().envs(&variables).env(GUEST.0, GUEST.1);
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
