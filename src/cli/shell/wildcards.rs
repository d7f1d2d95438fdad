//! The files that `*`, `?` and `[…]` match, by the matcher of `.gitignore`.
//!
//! Invariant: they include every file that bash or dash would match. Where those differ, there may be more.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use super::expansion::text;
use super::words::Letter;
use crate::uploads::ignore;

const CLASSES: [(&str, &str); 8] = [
    ("[:digit:]", "0-9"),
    ("[:lower:]", "a-z"),
    ("[:upper:]", "A-Z"),
    ("[:alpha:]", "a-zA-Z"),
    ("[:alnum:]", "a-zA-Z0-9"),
    ("[:xdigit:]", "a-fA-F0-9"),
    ("[:space:]", " \t"),
    ("[:blank:]", " \t"),
];

/// The paths below `directory` that the field matches. As in a shell, a field without a match stays as it is.
pub(super) fn matches(field: &[Letter], directory: &Path) -> Vec<Vec<u8>> {
    let whole = text(field);
    if whole.starts_with(b"/") || !has_wildcard(field) {
        return vec![whole];
    }
    let mut found = vec![PathBuf::new()];
    for part in field.split(|letter| letter.byte == b'/').filter(|part| !part.is_empty()) {
        found = found.iter().flat_map(|parent| matching(directory, parent, part)).collect();
    }
    found.retain(|path| !whole.ends_with(b"/") || directory.join(path).is_dir());
    if found.is_empty() { vec![whole] } else { found.into_iter().map(|it| it.into_os_string().into_vec()).collect() }
}

pub(super) fn has_wildcard(field: &[Letter]) -> bool {
    field.iter().any(|letter| !letter.is_quoted && b"*?[".contains(&letter.byte))
}

/// A wildcard does not match the dot at the start of a name.
fn matching(directory: &Path, parent: &Path, part: &[Letter]) -> Vec<PathBuf> {
    if !has_wildcard(part) {
        let path = parent.join(OsStr::from_bytes(&text(part)));
        return Vec::from_iter(directory.join(&path).symlink_metadata().is_ok().then_some(path));
    }
    let pattern = pattern(part);
    let names = directory.join(parent).read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    let visible = names.filter(|name| part[0].byte == b'.' || !name.as_bytes().starts_with(b"."));
    // For bash, `[^a]` is any character but `a`. For dash it is `^` or `a`, so a character in no name goes first.
    let for_dash = pattern.replace("[^", "[\u{1}^");
    visible
        .filter(|name| is_match(&pattern, name.as_bytes()) || is_match(&for_dash, name.as_bytes()))
        .map(|name| parent.join(name))
        .collect()
}

/// The part as a line of `.gitignore`.
fn pattern(part: &[Letter]) -> String {
    let mut bytes = vec![b'/'];
    for letter in part {
        let needs_escape = letter.is_quoted && b"*?[\\ ".contains(&letter.byte);
        bytes.extend(needs_escape.then_some(b'\\'));
        bytes.push(letter.byte);
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let text = CLASSES.iter().fold(text, |text, (class, range)| text.replace(class, range));
    // The matcher knows no other class, and no quoted `-` or `]` in a set. Such a set is widened to `*`.
    let is_unknown =
        text.contains("[:") || part.iter().any(|letter| letter.is_quoted && b"-]!^".contains(&letter.byte));
    let has_set = part.iter().any(|letter| !letter.is_quoted && letter.byte == b'[');
    match text.find('[').zip(text.rfind(']')).filter(|(start, end)| is_unknown && has_set && start < end) {
        Some((start, end)) => format!("{}*{}", text[..start].trim_end_matches('\\'), &text[end + 1..]),
        None => text,
    }
}

/// `?` is one byte for dash, and one character for bash. The matcher knows only bytes, so for bash each character
/// is turned into one.
fn is_match(pattern: &str, name: &[u8]) -> bool {
    let by_bytes = |pattern: &[u8], name: &[u8]| {
        let patterns = ignore::parse(pattern, Path::new(""));
        ignore::ignores(&patterns, Path::new(OsStr::from_bytes(name)), false).is_some()
    };
    let narrow = |text: &str| Vec::from_iter(text.chars().map(|letter| as_one_byte(letter, pattern)));
    let wide_name = std::str::from_utf8(name).ok().filter(|name| !name.is_ascii());
    by_bytes(pattern.as_bytes(), name) || wide_name.is_some_and(|name| by_bytes(&narrow(pattern), &narrow(name)))
}

/// The characters of the pattern get different bytes, and all others the last one.
fn as_one_byte(letter: char, pattern: &str) -> u8 {
    let place = pattern.chars().filter(|it| !it.is_ascii()).position(|it| it == letter);
    let number = if letter.is_ascii() { Some(letter as usize) } else { place.map(|place| 128 + place) };
    number.and_then(|number| u8::try_from(number).ok()).unwrap_or(u8::MAX)
}
