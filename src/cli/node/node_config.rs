//! Shared by all commands that read a node's configuration: its variables, `--set`, and its errors.

use ciro_base::operator_files;

use crate::error::{Failure, Kind};

pub(crate) fn assignment(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected SECTION.KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

pub(crate) fn variables() -> Vec<(String, String)> {
    operator_files::variables().collect()
}

pub(crate) fn refused(error: &ciro_config::Error) -> Failure {
    let count = error.0.len();
    let heading = if count == 1 {
        "the configuration is not valid"
    } else {
        "the configuration is not valid, for several reasons"
    };
    Failure::new(Kind::Usage, format!("{heading}:\n  {}", error.0.join("\n  ")))
}
