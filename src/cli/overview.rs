//! The first page of `--help`: the commands by who uses them, and examples.

use clap::Command;

const GROUPS: [(&str, &str); 4] = [
    ("To run jobs", "login logout job file balance verify"),
    ("To manage people and money", "setup invite uninvite worker share token access payout audit"),
    ("To operate nodes", "status health metrics cluster network start generate-config identity move"),
    ("Other systems and tools", "kafka blockchain history bench dev-broker completions man"),
];

const EXAMPLES: &str = "\
Examples:
  ciro-coordinator invite alice
  ciro-coordinator job run --image python:3 --attach fit.py -- python fit.py
  ciro-coordinator job list --state all";

/// For the attributes of clap's derive, which can only call methods.
pub trait Overview {
    fn with_overview(self) -> Self;
}

impl Overview for Command {
    fn with_overview(self) -> Self {
        let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
        for (heading, names) in GROUPS {
            let about = |name| self.find_subcommand(name)?.get_about().cloned();
            let lines = names.split(' ').filter_map(|name| Some(Command::new(name).about(about(name)?)));
            let mut group =
                Command::new("").subcommands(lines).disable_help_subcommand(true).help_template("{subcommands}");
            template += &format!("\n{heading}:\n{}", group.render_help());
        }
        self.help_template(format!("{template}\n{EXAMPLES}\n\nOptions:\n{{options}}{{after-help}}"))
    }
}
