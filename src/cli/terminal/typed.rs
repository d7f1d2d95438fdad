//! Values that people type: secrets, price factors, durations and times.

use std::io::{self, BufRead, Read, Stdin, Write};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use crate::error::{Failure, Kind};

/// Longest line that is read, in bytes.
const LINE_MAX: u64 = 1_024;

/// A price factor. `none` is 0, as in a submission. The node checks the range.
pub fn price_factor(text: &str) -> Result<f64, String> {
    if text == "none" {
        return Ok(0.0);
    }
    let factor = text.parse().ok().filter(|factor: &f64| factor.is_finite());
    factor.ok_or_else(|| "expected a number such as 1.5, or none".to_owned())
}

/// Reads a line without showing it on a terminal. `hint` says how else the secret can be given.
pub fn secret(prompt: &str, hint: &str) -> Result<String, Failure> {
    let (stdin, mut line) = (io::stdin(), String::new());
    let read = match tcgetattr(&stdin) {
        Ok(usual) => read_hidden(&stdin, &usual, prompt).map(|typed| line = typed),
        Err(_) => stdin.lock().take(LINE_MAX).read_line(&mut line).map(drop),
    };
    read.map_err(|error| match error.kind() {
        io::ErrorKind::Interrupted => Failure::new(Kind::Interrupted, "interrupted"),
        _ => Failure::because("read standard input", &error),
    })?;
    let line = line.trim_end_matches(['\n', '\r']);
    if line.is_empty() {
        return Err(Failure::usage("the input was empty").hint(hint));
    }
    Ok(line.to_owned())
}

/// Ctrl-C ends the line instead of the process, so that the terminal gets its `usual` settings back.
fn read_hidden(terminal: &Stdin, usual: &Termios, prompt: &str) -> io::Result<String> {
    let (mut hidden, interrupt) = (usual.clone(), usual.special_codes[SpecialCodeIndex::VINTR]);
    hidden.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    tcsetattr(terminal, OptionalActions::Now, &hidden)?;
    // Without standard error there is nobody who could read the prompt.
    let _ = io::stderr().write_all(prompt.as_bytes());
    // A terminal gives one line for each read.
    let mut line = [0; LINE_MAX as usize];
    let read = terminal.lock().read(&mut line);
    let _ = io::stderr().write_all(b"\n");
    tcsetattr(terminal, OptionalActions::Now, usual)?;
    match &line[..read?] {
        [.., last] if *last == interrupt => Err(io::ErrorKind::Interrupted.into()),
        line => String::from_utf8(line.to_vec()).map_err(io::Error::other),
    }
}

/// A number of seconds, or a duration with a unit.
pub fn seconds(text: &str) -> Result<u64, &'static str> {
    text.parse()
        .ok()
        .or_else(|| ciro_base::text_input::parse_duration(text, 1_000))
        .ok_or("expected seconds, or a duration such as 90s, 10m or 1h30m")
}

/// A time, or a duration from now on. The node judges a time.
pub fn time_ahead(text: &str) -> String {
    let ahead = ciro_base::text_input::parse_duration(text, 1).map(|ms| ciro_base::clock::now().after_ms(ms));
    ahead.map_or_else(|| text.to_owned(), ciro_submission::json_format::time)
}
