//! A command that the owner offers as a job type, and the placeholders in its arguments.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::extras::ClientVariables;
use super::sandbox::Sandboxes;
use crate::machine::share::Share;
use crate::programs::{rlimits, wasm};

pub(super) const INPUT: &str = "{input}";
pub(super) const NAMED_INPUT: &str = "{named_input}";

const OUTPUT: &str = "{output}";
const FILES: &str = "{files}";
pub(super) const OUTPUTS: &str = "{outputs}";

/// A command that the operator allows.
#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    pub arguments: Vec<String>,
    /// The complete environment, except for the job's variables.
    pub environment: BTreeMap<String, String>,
    /// Exit codes that mean that another attempt would fail too.
    pub permanent_exit_codes: Vec<i32>,
    /// Time between SIGTERM and SIGKILL.
    pub stop_grace: Duration,
    pub client: ClientVariables,
    /// Whether the command continues from what it finds in `{outputs}`.
    pub has_checkpoints: bool,
    /// Whether the command follows the protocol of [kept processes](super::warm).
    pub keeps_warm: bool,
    /// Set for a command that runs clients' code.
    pub sandbox: Option<Sandboxed>,
}

#[derive(Clone, Debug)]
pub struct Sandboxed {
    pub sandboxes: Arc<Sandboxes>,
    /// Why a sandbox would lack the command's program.
    pub problem: Option<String>,
}

impl Sandboxed {
    pub(super) fn why_not_ready(&self) -> Option<String> {
        self.problem.clone().or_else(|| self.sandboxes.why_not_ready())
    }
}

impl Program {
    pub const STOP_GRACE: Duration = Duration::from_secs(2);

    /// Lets this program's hidden subcommand start the command, in a session that has no terminal.
    pub fn detach_from_terminal(&mut self) {
        if !rlimits::is_wrapped(&self.arguments) {
            let unlimited = rlimits::Args { token: rand::random(), ..rlimits::Args::default() };
            (self.arguments, self.path) = (unlimited.wrap(&self.path, &self.arguments), wasm::runner().to_owned());
        }
    }

    /// The same command, started so that it stays within the owner's share.
    pub(super) fn within(&self, share: &Share) -> Cow<'_, Self> {
        let options = share.options();
        if options.is_empty() {
            return Cow::Borrowed(self);
        }
        let mut program = self.clone();
        program.detach_from_terminal();
        rlimits::add_options(&mut program.arguments, options);
        Cow::Owned(program)
    }

    /// The name of the file or directory with the result. `None`: the result is standard output.
    pub(crate) fn result_name(&self) -> Option<&'static str> {
        [(OUTPUTS, "outputs"), (OUTPUT, "output")]
            .into_iter()
            .find(|(mark, _)| self.mentions(mark))
            .map(|(_, name)| name)
    }

    pub fn takes_attachments(&self) -> bool {
        self.mentions(FILES)
    }

    pub(super) fn mentions(&self, placeholder: &str) -> bool {
        self.arguments.iter().any(|argument| argument.contains(placeholder))
    }
}
