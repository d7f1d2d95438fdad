//! The help of `job submit` and `job run`: `-h` prints the usual options on one screen, and `--help` all by topic.

use clap::Command;

/// The long names of all options of a job, in the order in which `--help` shows them.
const TOPICS: [(&str, &str); 13] = [
    ("What to run", "type image wasm wasm-sha256 spec"),
    ("Input", "file payload input-uri sha256 size"),
    ("Files and variables", "attach share exclude env secret"),
    ("Containers", "entrypoint workdir image-defaults outputs keep-warm"),
    ("Resources to reserve", "cpus memory gpus gpu-model min-cuda min-compute-capability"),
    (
        "Choice of workers",
        "trusted worker not-worker policy region framework min-cpu-cores min-ram-gb min-gpu-memory-gb",
    ),
    ("Price and payment", "max-price max-price-factor metered settlement confirmation client-address"),
    ("Time and retries", "timeout deadline priority max-attempts exit-is-final disconnect-grace"),
    ("Checkpoints", "save-every save-grace not-resumable preemptible resume-from"),
    ("SSH", "ssh allow-ssh"),
    ("Checks of results", "check max-wrong check-budget check-with deliver-unchecked redundancy"),
    ("Pipelines", "after input-of output-of outputs-of allow-failed-parents"),
    ("Names and notification", "tag name idempotency-key callback"),
];

const USUAL: &str = "\
Usual options:
  -t, --type TYPE           What to run; `job types` lists the types
      --image IMAGE         Run a container image; its command follows after --
      --payload TEXT        The input as text, in place of PATH
      --attach [NAME=]PATH  A further file or directory; . sends your project
      --env NAME=VALUE      A variable for the command
      --gpus COUNT          Reserve GPUs
      --timeout DURATION    The longest run, such as 90s or 2h; by default 1h
      --max-price AMOUNT    The most that a run may cost, such as 0.5STRK
      --trusted             Use only workers that the operator trusts
      --check               Let trusted workers check the results of strangers
      --tag TAG             A label for a batch of jobs
      --node URL            The node to ask; by default $CIRO_NODE";

const ALL: &str = "`--help` has all options, by topic.";

pub fn of_submit() -> String {
    format!(
        "Submit a job, or one job for each of several files\n\n\
         Usage: ciro-coordinator job submit [OPTIONS] [PATH]... [-- COMMAND...]\n\n{USUAL}\n  \
         -w, --wait                Wait until every job has ended\n\n\
         Example: ciro-coordinator job submit --type sha256 src/ --wait\n{ALL}"
    )
}

pub fn of_run() -> String {
    format!(
        "Run a job: show its log on standard error, and write its output\n\n\
         Usage: ciro-coordinator job run [OPTIONS] [PATH] [-- COMMAND...]\n\n{USUAL}\n  \
         -o, --output PATH         Write the output to a file\n      \
         --output-dir PATH     Unpack an output that is a directory\n\n\
         Example: ciro-coordinator job run --type sha256 README.md\n{ALL}"
    )
}

/// For the attributes of clap's derive, which can only call methods.
pub trait HelpByTopic {
    /// Puts the options of a job under their topics. The command's own options stay first.
    fn with_help_by_topic(self) -> Self;
}

impl HelpByTopic for Command {
    fn with_help_by_topic(mut self) -> Self {
        for (topic, names) in TOPICS {
            for (place, name) in names.split(' ').enumerate() {
                let option = self.get_arguments().find(|arg| arg.get_long() == Some(name));
                let Some(id) = option.map(|arg| arg.get_id().clone()) else { continue };
                // This also moves the option to the end, which orders the topics.
                self = self.mut_arg(id, |arg| arg.help_heading(topic).display_order(place));
            }
        }
        self.disable_help_flag(true)
    }
}

#[cfg(test)]
pub fn is_topic(heading: &str) -> bool {
    TOPICS.iter().any(|(topic, _)| *topic == heading)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Args as _, CommandFactory as _};

    use super::*;

    #[test]
    fn every_option_of_a_job_has_a_topic() {
        let job = super::super::JobArgs::augment_args(Command::new("job"));
        let options: BTreeSet<_> = job.get_arguments().filter_map(clap::Arg::get_long).collect();
        let listed = TOPICS.iter().flat_map(|(_, names)| names.split(' '));
        assert_eq!(options, listed.chain(["help"]).collect());
    }

    #[test]
    fn the_short_help_fits_on_a_screen_and_names_only_real_options() {
        let mut program = crate::Cli::command();
        program.build();
        for (name, help) in [("submit", of_submit()), ("run", of_run())] {
            assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80), "{help}");
            let command = program.find_subcommand("job").unwrap().find_subcommand(name).unwrap();
            for option in help.split_whitespace().filter_map(|word| word.strip_prefix("--")) {
                assert!(
                    option.is_empty() || command.get_arguments().any(|it| it.get_long() == Some(option)),
                    "{option}"
                );
            }
        }
    }
}
