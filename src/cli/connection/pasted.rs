//! Keeps an invitation out of the errors about a command line.

use ciro_domain::access::Invitation;
use clap::error::{Error, ErrorKind};

const UNQUOTED: &str = "the command line is wrong, and is not shown because it has an invitation. Put a text with \
                        spaces between single quotes, or give its file with --invitation-file. --help lists the options\n";

/// The parser's errors repeat arguments, and a shell splits a pasted invitation into several.
pub fn without_invitation(error: Error) -> Error {
    let arguments: Vec<_> = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    if error.use_stderr() && Invitation::is_in(&arguments.join(" ")) {
        return Error::raw(ErrorKind::InvalidValue, UNQUOTED);
    }
    error
}
