//! Notices that a line has missed a file that exists here, by the error messages of its programs.
//!
//! These messages are a stranger's text. They can make a line fail, but they make no file travel.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use super::changes::{also_needs, refusal};
use super::names::{Names, shown};
use super::selection::Selection;
use crate::error::Failure;

/// In lower case. A longer phrase stands before its beginning.
pub(super) const PHRASES: [&str; 22] = [
    "no such file or directory",
    "no such file",
    "not found",
    "not exist",
    "n't exist",
    "nonexistent",
    "enoent",
    "is missing",
    "cannot open",
    "cannot find",
    "cannot read",
    "can't open",
    "can't find",
    "can't cd to",
    "can't locate",
    "could not open",
    "could not find",
    "unable to open",
    "failed to open",
    "no rule to make target",
    "no module named",
    "not a git repository",
];

/// The end of the worker's path for the working directory, by `runner.sh`.
const ON_WORKER: &str = "/ciro-line/tree/";

/// These may stand around a path. They may also be part of one, so several pieces are tried together.
const SEPARATORS: &str = " \t'\"`‘’“”:,;()[]<>=";
const PIECES_MAX: usize = 6;

/// Limits of the work for one line.
const MESSAGES_MAX: usize = 2_000;
const MESSAGE_PIECES_MAX: usize = 64;
const DIRECTORIES_MAX: usize = 32;

pub(super) fn check(errors: &[u8], names: &Names, selection: &Selection) -> Result<(), Failure> {
    let errors = String::from_utf8_lossy(errors);
    let messages = BTreeSet::from_iter(errors.lines().filter_map(without_phrases).take(MESSAGES_MAX));
    let texts = BTreeSet::from_iter(messages.iter().flat_map(|message| paths_in(message)));
    let view = &selection.view;
    let is_lacking = |path: &PathBuf| {
        path.file_name().is_some() && (path.starts_with("..") || !view.has(path)) && view.here().join(path).exists()
    };
    let directories = if texts.is_empty() { BTreeSet::new() } else { directories(names, view.here()) };
    let paths = directories.iter().flat_map(|directory| texts.iter().map(|text| normal(&directory.join(text))));
    let lacking = Vec::from_iter(paths.filter(is_lacking));
    let Some(path) = lacking.first() else { return Ok(()) };
    let fix = if path.starts_with("..") { "start in a directory above it".to_owned() } else { selection.fix_for(path) };
    let failure = refusal(&shown(path), "exists here, but was not sent and is missing on the worker", &fix);
    let inside = lacking.iter().map(PathBuf::as_path).filter(|path| !path.starts_with(".."));
    Err(also_needs(failure, &selection.options_for(inside)))
}

/// The rest of a message that has a phrase. A file named `directory` is not the one that is missing.
fn without_phrases(message: &str) -> Option<String> {
    let mut rest = message.to_owned();
    for phrase in PHRASES {
        if let Some(at) = rest.to_ascii_lowercase().find(phrase) {
            rest.replace_range(at..at + phrase.len(), ":");
        }
    }
    (rest != message).then_some(rest)
}

fn paths_in(message: &str) -> Vec<String> {
    // In `cat: a: No such file`, the program is not the file.
    let message = match Vec::from_iter(message.splitn(3, ": "))[..] {
        [program, _, _] if !program.contains(' ') => &message[program.len()..],
        _ => message,
    };
    let pieces = pieces(message);
    // A long name is a whole field, or all that is in quotes.
    let fields = message.split(':').chain(message.split(['\'', '"', '‘', '’']));
    let mut paths = Vec::from_iter(fields.map(|field| field.trim().to_owned()));
    for (first, (start, _)) in pieces.iter().enumerate() {
        for (_, end) in pieces[first..].iter().take(PIECES_MAX) {
            let text = &message[*start..*end];
            let text = text.split_once(ON_WORKER).map_or(text, |(_, below)| below);
            paths.extend([text.to_owned(), text.trim_end_matches('.').to_owned()]);
            // Python names a module, and not its file.
            paths.extend(message.contains("ModuleNotFound").then(|| format!("{}.py", text.replace('.', "/"))));
        }
    }
    paths.retain(|path| !path.starts_with('/'));
    paths
}

/// The start and the end of each text between separators.
fn pieces(message: &str) -> Vec<(usize, usize)> {
    let mut pieces = Vec::new();
    let mut start = 0;
    for (at, separator) in message.match_indices(|it| SEPARATORS.contains(it)).chain([(message.len(), "")]) {
        pieces.extend((at > start).then_some((start, at)));
        start = at + separator.len();
    }
    pieces.truncate(MESSAGE_PIECES_MAX);
    pieces
}

/// Where a program may look for a relative path: `make -C sub` in `sub`, and `cc src/a.c` in `src`.
fn directories(names: &Names, here: &Path) -> BTreeSet<PathBuf> {
    let nearest = |path: &PathBuf| path.ancestors().find(|above| here.join(above).is_dir()).map(Path::to_owned);
    let of_words = BTreeSet::from_iter(names.sent().filter_map(nearest));
    let others = names.passed.iter().cloned().chain(of_words).take(DIRECTORIES_MAX);
    others.chain([PathBuf::new()]).collect()
}

/// The path with `..` only at its start.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components().filter(|part| *part != Component::CurDir) {
        if part == Component::ParentDir && normal.file_name().is_some() {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal
}
