//! `ciro-worker remove-save`: the only way in which a worker loses the last save of a run that nobody else has.

use std::io::IsTerminal as _;

use ciro_worker::config::args::Args;
use ciro_worker::owner::kept_saves;
use ciro_worker::owner::status::KeptSave;

use super::control::worker_directory;
use super::status::describe_save;
use crate::error::{Failure, printable};
use crate::terminal::output::{self, say};

pub(super) fn remove(args: &Args, job: &str, is_confirmed: bool) -> Result<(), Failure> {
    let data_dir = worker_directory(args)?;
    let (named, others): (Vec<KeptSave>, Vec<KeptSave>) =
        kept_saves::list(&data_dir).into_iter().partition(|save| save.job.to_string() == job);
    if named.is_empty() {
        let others = Vec::from_iter(others.iter().map(describe_save));
        let hint =
            if others.is_empty() { "it keeps none".to_owned() } else { format!("it keeps {}", others.join("; ")) };
        return Err(
            Failure::usage(printable(&format!("this worker keeps no save of a job {job}"))).hint(printable(&hint))
        );
    }
    for save in &named {
        say(&printable(&format!(
            "{}, in {}. This is the only copy of what that run has written since its last stored save.",
            describe_save(save),
            save.directory.display()
        )));
    }
    let is_asked = !is_confirmed && std::io::stdin().is_terminal();
    if !(is_confirmed || (is_asked && output::is_answered_yes("Type yes to delete it: ")?)) {
        return Err(
            Failure::usage("the removal was not confirmed, and nothing was deleted").hint("type yes, or add --yes")
        );
    }
    for save in &named {
        kept_saves::remove(&data_dir, save).map_err(|error| Failure::because("delete the save", &error))?;
    }
    output::line("deleted; the run's client is told that its files are gone")
}
