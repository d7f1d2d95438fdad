//! Helpers for the tests that generate pages of the manual.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed expectation is the message of a test")]

use std::path::Path;

/// Compares a file of the repository with the generated text, or updates the file.
pub fn hold(file: &str, made: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, made).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(stored == made, "{file} is out of date: UPDATE_GOLDENFILES=1 cargo t --lib manual::");
}

/// Breaks lines of more than 100 characters, except indented ones, because the rest of the manual has none.
pub fn wrap(text: &str) -> String {
    let broken = |line: &str| if line.starts_with(' ') { line.to_owned() } else { wrap_line(line) };
    text.split('\n').map(broken).collect::<Vec<_>>().join("\n")
}

fn wrap_line(line: &str) -> String {
    let (mut wrapped, mut width) = (String::new(), 0);
    for word in line.split(' ') {
        let length = word.chars().count();
        if width > 0 {
            let fits = width + 1 + length <= 100;
            wrapped.push(if fits { ' ' } else { '\n' });
            width = if fits { width + 1 } else { 0 };
        }
        wrapped += word;
        width += length;
    }
    wrapped
}

/// Escapes a text for a cell of a table.
pub fn cell(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// The comment at the top of a generated page.
pub fn made_by(page: &str) -> String {
    format!("<!-- {page}.md is written by UPDATE_GOLDENFILES=1 cargo t --lib manual:: -->\n")
}
