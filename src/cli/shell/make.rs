//! What `ciro-sh` must do as the shell of GNU make, because make does not know it as one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::getppid;

use super::report;
use super::words::{self, Token, is_name, is_unquoted};
use crate::terminal::output::say;

/// Make sets these itself.
const OWN_VARIABLES: [&str; 15] = [
    "CURDIR",
    "GNUMAKEFLAGS",
    "MAKE",
    "MAKECMDGOALS",
    "MAKEFILES",
    "MAKEFILE_LIST",
    "MAKEFLAGS",
    "MAKELEVEL",
    "MAKEOVERRIDES",
    "MAKE_RESTARTS",
    "MAKE_TERMERR",
    "MAKE_TERMOUT",
    "MFLAGS",
    "SHELL",
    "SUFFIXES",
];

/// A variable with one of these in its name travels only if `--var` names it.
const SECRET_WORDS: [&str; 6] = ["AUTH", "CREDENTIAL", "KEY", "PASS", "SECRET", "TOKEN"];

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
        let is_prefix = |first| b"@-+".iter().any(|it| is_unquoted(first, *it));
        let mut starts = tokens.windows(2).filter(|pair| matches!(pair[0], Token::Operator("\n")));
        let has_prefix = starts.any(|pair| matches!(&pair[1], Token::Word(it) if it.first().is_some_and(is_prefix)));
        let has_target = || self.makefiles().lines().any(|line| line.starts_with(".ONESHELL"));
        text.contains('\n') && (has_prefix || has_target())
    }

    /// The flags after `bash` in the Makefile's `SHELL`, which the command line has replaced.
    pub fn bash_flags(&self) -> Option<String> {
        let is_shell = |name: &str| name.trim_start_matches("export ").trim_end_matches([' ', '\t', ':']) == "SHELL";
        let flags =
            |rest: &str| rest.chars().take_while(|it| it.is_ascii_alphabetic() || " -+".contains(*it)).collect();
        let text = self.makefiles();
        let mut shells = text.lines().filter_map(|line| line.split_once('=')).filter(|(name, _)| is_shell(name));
        shells.find_map(|(_, shell)| shell.rsplit_once("bash")).map(|(_, rest)| flags(rest))
    }

    fn makefiles(&self) -> String {
        let usual = ["GNUmakefile", "makefile", "Makefile"].map(PathBuf::from);
        let is_small = |file: &&PathBuf| file.metadata().is_ok_and(|it| it.is_file() && it.len() < 16 << 20);
        let texts = usual.iter().chain(&self.arguments).filter(is_small).map(|file| report::read(file));
        String::from_utf8_lossy(&Vec::from_iter(texts).join(&b'\n')).into_owned()
    }

    /// The variables that its Makefile exports, or that its command line sets.
    pub fn exported(&self, environment: &BTreeMap<String, String>) -> Vec<String> {
        let is_added =
            |(name, value): &(&String, &String)| !self.environment.contains(format!("{name}={value}").as_bytes());
        let names = environment.iter().filter(is_added).map(|(name, _)| name);
        names.filter(|name| is_name(name.as_bytes()) && !is_own(name)).cloned().collect()
    }

    /// Those of [`Self::exported`] whose value stands in the Makefile or on the command line, and that are no secrets.
    ///
    /// A value from elsewhere may be one, as after `include .env`.
    pub fn spelled_out(&self, environment: &BTreeMap<String, String>) -> Vec<String> {
        let mut names = self.exported(environment);
        if names.is_empty() {
            return names;
        }
        let makefiles = self.makefiles();
        let arguments = self.arguments.iter().filter_map(|argument| argument.to_str());
        let assignments = Vec::from_iter(makefiles.lines().chain(arguments).filter_map(|line| line.split_once('=')));
        names.retain(|name| {
            let value = &environment[name];
            let is_written = assignments.iter().any(|(left, right)| left.contains(name) && right.contains(value));
            let is_secret = SECRET_WORDS.iter().any(|word| name.to_ascii_uppercase().contains(word));
            // A URL with a password has `@`.
            is_written && !is_secret && !value.contains('@')
        });
        names
    }
}

/// Whether the variable belongs to make or to this program.
pub(super) fn is_own(name: &str) -> bool {
    OWN_VARIABLES.contains(&name) || name.starts_with("CIRO_")
}

/// Make ignores the exit code of `$(shell …)`, and would build with an empty text in place of the line's output.
pub(super) fn stop_if_it_ignores_failure() {
    let parent = getppid();
    let Ok(output) = fs::read_link("/proc/self/fd/1") else { return };
    let of_parent = |descriptor: &PathBuf| fs::read_link(descriptor).is_ok_and(|it| it == output);
    let descriptors = fs::read_dir(format!("/proc/{parent}/fd")).into_iter().flatten().flatten();
    let shared = Vec::from_iter(descriptors.map(|entry| entry.path()).filter(of_parent));
    // A recipe has make's own output, and `$(shell …)` a pipe that make reads.
    let is_read = !shared.is_empty() && !shared.iter().any(|it| it.ends_with("1") || it.ends_with("2"));
    if is_read && output.to_string_lossy().starts_with("pipe:") && Make::parent().is_some() {
        say("ciro-sh: stopping make. To run this $(shell …) here, set SHELL = ciro-sh in the Makefile below it");
        let _ = kill(parent, Signal::SIGTERM);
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
