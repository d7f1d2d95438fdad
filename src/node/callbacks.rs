//! Creation of the callback client, with the secret for signing.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ciro_api as api;
use ciro_base::operator_files;
use ciro_config::Config;
use ciro_leader as leader;

/// Shortest secret, in bytes.
const SECRET_MIN: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read callbacks.secret_file {file}")]
    Read {
        file: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(
        "the first line of callbacks.secret_file {0} is not a valid secret: it needs at least {SECRET_MIN} characters"
    )]
    Short(PathBuf),
    #[error("callbacks.ca_file {file}")]
    Authorities {
        file: PathBuf,
        #[source]
        source: leader::CallbackAuthorityError,
    },
    #[error("make an HTTP client")]
    Client(#[from] reqwest::Error),
}

/// `None`: callbacks are disabled.
pub(super) fn open(config: &Config) -> Result<Option<leader::Callbacks>, Error> {
    let told = &config.callbacks;
    let file = &told.secret_file;
    let secret = match told.secret.as_ref().map(|secret| secret.expose().to_owned()) {
        None if told.enabled && !file.as_os_str().is_empty() => Some(read(file)?),
        given => given,
    };
    let authorities = if told.enabled { authorities(&told.ca_file)? } else { vec![] };
    let settings = config.callback_settings(secret.as_deref(), authorities);
    let callbacks = settings.map(leader::Callbacks::new).transpose()?;
    Ok(callbacks.map(|callbacks| callbacks.with_timeout(Duration::from_secs(told.timeout_secs))))
}

/// Lets the API look up the tries of waiting callbacks.
pub(super) fn tries(callbacks: Option<leader::Callbacks>) -> api::CallbackTriesLookup {
    Arc::new(move |event| callbacks.as_ref()?.tries(event))
}

fn authorities(file: &Path) -> Result<Vec<leader::CallbackAuthority>, Error> {
    leader::callback_authorities(file, |name| std::env::var_os(name))
        .map_err(|source| Error::Authorities { file: file.to_owned(), source })
}

fn read(path: &Path) -> Result<String, Error> {
    let fail = |source| Error::Read { file: path.to_owned(), source };
    let line = operator_files::read_secret(path, "secret of the callbacks").map_err(fail)?;
    if line.len() < SECRET_MIN { Err(Error::Short(path.to_owned())) } else { Ok(line) }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_secret_is_the_first_line_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let write = |text: &str, mode| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            read(&path).map_err(|error| error.to_string())
        };
        assert_eq!(write("0123456789abcdef\nnot this\n", 0o640).unwrap(), "0123456789abcdef");
        for mode in [0o444, 0o644] {
            assert_eq!(
                write("0123456789abcdef\n", mode).unwrap(),
                "0123456789abcdef",
                "a readable file only causes a warning"
            );
        }
        let short = write("hunter2\n", 0o600).unwrap_err();
        assert!(short.contains("at least 16 characters") && !short.contains("hunter"), "{short}");
        assert!(matches!(read(&dir.path().join("none")), Err(Error::Read { .. })));
    }
}
