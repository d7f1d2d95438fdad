//! What `ciro-sh` must do as the shell of GNU make, because make does not know it as one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use super::report;
use super::words::{self, Token, is_unquoted};

/// Make sets these for every recipe.
const OWN_VARIABLES: [&str; 7] =
    ["MAKEFLAGS", "MAKELEVEL", "MAKEOVERRIDES", "MAKE_TERMERR", "MAKE_TERMOUT", "MFLAGS", "SHELL"];

/// The make that has started this process.
pub(super) struct Make {
    /// The entries `NAME=VALUE` with which it has started.
    environment: BTreeSet<Vec<u8>>,
    /// Its arguments, among which may be a makefile.
    arguments: Vec<PathBuf>,
}

impl Make {
    pub fn parent() -> Option<Self> {
        let process = format!("/proc/{}", std::os::unix::process::parent_id());
        let name = fs::read_to_string(format!("{process}/comm")).ok()?;
        let environment =
            fs::read(format!("{process}/environ")).ok().filter(|_| ["make", "gmake"].contains(&name.trim_end()))?;
        let arguments = fs::read_to_string(format!("{process}/cmdline")).unwrap_or_default();
        Some(Self {
            environment: environment.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect(),
            arguments: arguments.split('\0').skip(1).map(PathBuf::from).collect(),
        })
    }

    /// Whether the text is a recipe of several lines. It may also be the argument of a `ciro-sh` that a recipe runs.
    pub fn uses_one_shell(&self, text: &str) -> bool {
        let tokens = words::tokens(text.as_bytes());
        let has_prefix = |pair: &[Token]| match pair {
            [Token::Operator("\n"), Token::Word(word)] => {
                b"@-+".iter().any(|it| word.first().is_some_and(|first| is_unquoted(first, *it)))
            }
            _ => false,
        };
        text.contains('\n') && (tokens.windows(2).any(has_prefix) || self.has_line(|it| it.starts_with(".ONESHELL")))
    }

    pub fn uses_bash(&self) -> bool {
        self.has_line(|line| line.trim_start_matches("export ").starts_with("SHELL") && line.contains("bash"))
    }

    fn has_line(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        let usual = ["GNUmakefile", "makefile", "Makefile"].map(PathBuf::from);
        let is_small = |file: &&PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.len() < 16 << 20);
        let mut makefiles = usual.iter().chain(&self.arguments).filter(is_small);
        makefiles.any(|file| String::from_utf8_lossy(&report::read(file)).lines().any(&is_wanted))
    }

    /// The variables that its Makefile exports, or that its command line sets.
    pub fn exported(&self, environment: &BTreeMap<String, String>) -> Vec<String> {
        let is_added =
            |(name, value): &(&String, &String)| !self.environment.contains(format!("{name}={value}").as_bytes());
        let names = environment.iter().filter(is_added).map(|(name, _)| name);
        names.filter(|name| !OWN_VARIABLES.contains(&name.as_str()) && !name.starts_with("CIRO_")).cloned().collect()
    }
}

/// With `.ONESHELL`, make takes `@`, `-` and `+` from the start of each line, but only for the shells that it knows.
pub(super) fn without_prefixes(recipe: &str) -> String {
    let mut text = String::new();
    let mut is_continued = false;
    for line in recipe.split_inclusive('\n') {
        text += if is_continued { line } else { line.trim_start_matches([' ', '\t', '@', '-', '+']) };
        is_continued = line.trim_end_matches('\n').chars().rev().take_while(|last| *last == '\\').count() % 2 == 1;
    }
    text
}

/// `MAKEFLAGS` for a make on the worker.
pub(super) struct Flags {
    pub text: String,
    /// The variables that the text sets.
    pub variables: Vec<String>,
}

impl Flags {
    /// The worker has no `ciro-sh`, and cannot ask this machine's make for job slots.
    pub fn for_worker(flags: &str) -> Self {
        let (mut words, mut variables) = (Vec::new(), Vec::new());
        for word in words_of(flags) {
            let assignment = word.split_once('=').filter(|_| !word.starts_with('-'));
            let name = assignment.map(|(name, _)| name.trim_end_matches([':', '+', '?', '!']));
            let is_local =
                name.is_some_and(|name| ["SHELL", ".SHELLFLAGS"].contains(&name) || name.starts_with("CIRO_"));
            if !is_local && !word.starts_with("-j") && !word.starts_with("--jobserver") {
                variables.extend(name.map(str::to_owned));
                words.push(word);
            }
        }
        Self { text: words.join(" "), variables }
    }
}

/// A backslash keeps a space in its word.
fn words_of(flags: &str) -> impl Iterator<Item = &str> {
    let mut is_escaped = false;
    flags.split(move |letter| {
        let separates = letter == ' ' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        separates
    })
}
