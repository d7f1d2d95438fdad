//! The arguments and variables with which the worker starts the server, and the server its children.

use std::ffi::OsString;
use std::path::PathBuf;

/// Name of the hidden subcommand.
pub const SUBCOMMAND: &str = "serve-ssh";

/// A variable and its value, which a server and all its descendants have.
pub const GUEST: (&str, &str) = ("CIRO_SSH", "1");

/// With a job's values of these, this program may not start. So they travel under their [`hidden_name`], and only a
/// shell gets them back.
pub const LOADER_VARIABLES: [&str; 3] = ["LD_AUDIT", "LD_LIBRARY_PATH", "LD_PRELOAD"];

pub fn hidden_name(variable: &str) -> String {
    format!("CIRO_SSH_{variable}")
}

#[derive(Debug, clap::Parser)]
pub(crate) struct Args {
    #[command(flatten)]
    pub options: Options,
    #[command(subcommand)]
    pub child: Option<Child>,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// The job's name, for the prompt.
    #[arg(long, default_value = "job")]
    pub name: String,
    /// For a project's run: the directory with the files that its runner and the server share.
    #[arg(long)]
    pub run: Option<PathBuf>,
    /// The variable that marks the job's processes. Without it, all visible processes are the job's.
    #[arg(long)]
    pub mark: Option<String>,
    /// The words that start this program, if that needs a loader.
    #[arg(long)]
    pub program: Vec<String>,
}

/// What a session runs.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Child {
    Shell {
        #[arg(long)]
        terminal: bool,
        #[arg(last = true)]
        command: Option<OsString>,
    },
    Sftp,
}

impl Options {
    /// The command line of a server, beginning with its program.
    pub fn command_line(&self) -> Vec<String> {
        let mut words = if self.program.is_empty() { vec!["/proc/self/exe".to_owned()] } else { self.program.clone() };
        words.extend([SUBCOMMAND.to_owned(), format!("--name={}", self.name)]);
        words.extend(self.run.iter().map(|directory| format!("--run={}", directory.display())));
        words.extend(self.mark.iter().map(|variable| format!("--mark={variable}")));
        words.extend(self.program.iter().map(|word| format!("--program={word}")));
        words
    }
}

impl Child {
    /// What follows the command line of the server.
    pub fn arguments(self) -> Vec<OsString> {
        let Self::Shell { terminal, command } = self else { return vec!["sftp".into()] };
        let mut words = vec!["shell".into()];
        words.extend(terminal.then(|| "--terminal".into()));
        words.extend(command.into_iter().flat_map(|command| ["--".into(), command]));
        words
    }
}
