//! The directory and the variables of sessions, and the two files that the server shares with the runner of a project.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::invocation::{Child, GUEST, LOADER_VARIABLES, Options, hidden_name};

/// Has `DIRECTORY NUL NAME=VALUE NUL ...`, once the runner has laid out the project.
const SESSION_FILE: &str = ".ciro-session";

/// Each connection holds a shared lock on it.
const CONNECTED_FILE: &str = ".ciro-connected";

const POLL: Duration = Duration::from_millis(50);

/// By default, those of the server, which has the job's.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Place(Option<(PathBuf, BTreeMap<OsString, OsString>)>);

/// Shows a runner that somebody is connected, until the file is dropped.
pub(crate) fn show_connection(directory: &Path) -> io::Result<File> {
    let file = File::options().append(true).create(true).open(directory.join(CONNECTED_FILE))?;
    file.lock_shared()?;
    Ok(file)
}

impl Place {
    /// Waits until the runner has said where its command runs.
    pub async fn of_run(directory: &Path) -> Self {
        loop {
            let said = tokio::fs::read(directory.join(SESSION_FILE)).await.unwrap_or_default();
            if let Some(place) = Self::parse(&said) {
                return place;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn parse(said: &[u8]) -> Option<Self> {
        let mut fields = said.split(|byte| *byte == 0);
        let directory = fields.next().filter(|path| !path.is_empty())?;
        let variables = fields.filter_map(variable).collect();
        Some(Self(Some((OsStr::from_bytes(directory).into(), variables))))
    }

    /// The command that starts `child` here.
    pub fn command(&self, options: &Options, child: Child) -> Command {
        let words = options.command_line();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args(child.arguments());
        if let Self(Some((directory, variables))) = self {
            command.current_dir(directory).env_clear().envs(variables);
            // The worker finds the job's processes by it.
            command.envs(options.mark.iter().filter_map(|mark| Some((mark, std::env::var_os(mark)?))));
        }
        command.env(GUEST.0, GUEST.1);
        command
    }
}

fn variable(field: &[u8]) -> Option<(OsString, OsString)> {
    let equals = field.iter().position(|byte| *byte == b'=')?;
    let (name, value) = (OsStr::from_bytes(&field[..equals]), OsStr::from_bytes(&field[equals + 1..]));
    let hidden = LOADER_VARIABLES.into_iter().find(|it| name == *it).map(hidden_name);
    Some((hidden.map_or_else(|| name.to_owned(), OsString::from), value.to_owned()))
}
