//! Turns the texts that a line mentions into paths of the working directory.
//!
//! A text may be a path as a whole, after `=`, or attached to `-I` or `-L`. All paths here are relative, and lead only
//! down. The working directory itself is the empty path.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use super::commands::Access;
use super::reading::{Mention, Origin, Role, Verb};
use super::words::is_name;
use crate::error::{Failure, printable};

/// Python makes this directory again when it needs it, so no line is refused for it, and none changes it.
pub(super) const CACHE: &str = "__pycache__";

/// The last line of a refusal, unless a run would fail for the same reason.
pub(super) const OR_RUN: &str = "\n       `ciro run` can instead run the whole program unchanged on one machine";

#[derive(Debug)]
pub(super) struct Name {
    pub path: PathBuf,
    pub role: Role,
    /// Whether the file travels for this name. Otherwise it must travel for another, if it exists.
    pub is_sent: bool,
    /// False if the path is only one that a variable may lead to.
    pub gives_rights: bool,
    pub verb: Verb,
}

#[derive(Debug, Default)]
pub(super) struct Names {
    pub of_line: Vec<Name>,
    /// Of `--in`.
    pub inputs: BTreeSet<PathBuf>,
    /// Of `--out`.
    pub results: BTreeSet<PathBuf>,
    /// The directories in which commands run, or through which `..` leads.
    pub passed: BTreeSet<PathBuf>,
    on_worker: Vec<OnWorker>,
}

/// One mention of a path that is absolute or in `~`.
#[derive(Debug)]
struct OnWorker {
    path: PathBuf,
    role: Role,
    access: Access,
}

impl OnWorker {
    fn is_written(&self) -> bool {
        matches!(self.role, Role::Overwritten | Role::Appended)
            || (self.role == Role::Argument && self.access == Access::Writes)
    }

    /// No worker has your files in these directories, so a program that gets such a path cannot mean to read one.
    fn may_be_written(&self) -> bool {
        let is_below = |top: &&str| self.path.starts_with(top) && self.path != Path::new(top);
        let is_personal = ["/tmp", "/var/tmp", "~"].iter().any(is_below) && !self.path.starts_with("~/.cache");
        self.is_written() || (self.role == Role::Argument && self.access == Access::Unknown && is_personal)
    }

    /// Whether the line may read what this mention writes, or this mention may read what the line has written.
    fn is_used_with(&self, other: &Self) -> bool {
        let is_own_directory = other.role == Role::Argument && other.path.iter().count() > 2;
        let is_related = other.path.starts_with(&self.path) || (is_own_directory && self.path.starts_with(&other.path));
        is_related && !(self.is_written() && other.is_written())
    }
}

impl Names {
    pub fn of_options(inputs: &[PathBuf], results: &[PathBuf], here: &Path) -> Result<Self, Failure> {
        let of_option = |path: &PathBuf| below(path).ok_or_else(|| outside(path));
        if let Some(missing) = inputs.iter().find(|path| here.join(path).symlink_metadata().is_err()) {
            return Err(Failure::usage(format!("--in {}: there is no such file", shown(missing)))
                .hint("name its directory, or leave it out"));
        }
        Ok(Self {
            inputs: inputs.iter().map(of_option).collect::<Result<_, _>>()?,
            results: results.iter().map(of_option).collect::<Result<_, _>>()?,
            ..Self::default()
        })
    }

    pub fn add(&mut self, mention: &Mention, is_trusted: bool, here: &Path) -> Result<(), Failure> {
        let text = mention.text.as_os_str().as_bytes();
        let is_sent = mention.origin == Origin::SpelledOut;
        // A stranger must not create a file that the next `*` turns into an option.
        let is_option = mention.role == Role::Argument && text.starts_with(b"-");
        self.add_text(text, if is_option { Role::Other } else { mention.role }, is_sent, mention, here)?;
        if let Some(at) = text.iter().position(|byte| *byte == b'=') {
            let is_key = text.starts_with(b"--") || is_name(&text[..at]);
            let is_argument = mention.role == Role::Argument && is_key && !text[at + 1..].starts_with(b"-");
            let role = if is_argument { Role::Argument } else { Role::Other };
            self.add_text(&text[at + 1..], role, is_sent, mention, here)?;
        }
        match text {
            [b'-', b'I' | b'L', path @ ..] => self.add_text(path, Role::Other, is_sent && is_trusted, mention, here),
            _ => Ok(()),
        }
    }

    /// The paths that travel because the line spells them out.
    pub fn sent(&self) -> impl Iterator<Item = &PathBuf> {
        self.of_line.iter().filter(|name| name.is_sent).map(|name| &name.path)
    }

    /// A path outside the working directory that the line seems to write, and does not use again.
    pub fn left_on_worker(&self) -> Option<&Path> {
        let is_used_again =
            |it: &OnWorker| self.on_worker.iter().any(|other| !std::ptr::eq(it, other) && it.is_used_with(other));
        let left = self.on_worker.iter().find(|it| it.may_be_written() && !is_used_again(it))?;
        Some(&left.path)
    }

    /// Whether the line may write to the worker's home directory.
    pub fn has_home(&self) -> bool {
        self.on_worker.iter().any(|it| it.path.starts_with("~") && !matches!(it.role, Role::Program | Role::Other))
    }

    fn add_text(&mut self, text: &[u8], role: Role, is_sent: bool, of: &Mention, here: &Path) -> Result<(), Failure> {
        // `$PWD` alone is the worker's.
        if text == b"." && of.origin == Origin::Variable {
            return Ok(());
        }
        let text = Path::new(OsStr::from_bytes(text));
        let directory = of.directory.as_deref().unwrap_or(Path::new(""));
        let whole = if text.starts_with("~") { text.to_owned() } else { directory.join(text) };
        if (whole.starts_with(here) && here.parent().is_some()) || is_local_pipe(&whole) {
            return Err(outside(&whole));
        } else if whole.starts_with("/dev") || whole.starts_with("/proc") || text.as_os_str().is_empty() {
            return Ok(());
        } else if whole.is_absolute() || whole.starts_with("~") {
            self.on_worker.push(OnWorker { path: whole, role, access: of.access });
        } else if of.directory.is_none() && text.starts_with("..") {
            // After `cd $name`, this may lead back. If it leads out, a file is missing or is written outside.
            return Ok(());
        } else if let Some(path) = self.locate(&whole, directory, here)? {
            let role = if of.directory.is_some() || role == Role::Program { role } else { Role::Other };
            self.push(Name { path, role, is_sent, gives_rights: of.origin != Origin::Variable, verb: of.verb }, here);
        }
        // A `cd` may have failed, or may have been skipped.
        if let Some(path) = below(text).filter(|path| is_sent && is_elsewhere(directory) && here.join(path).is_file()) {
            self.push(Name { path, role: Role::Other, is_sent, gives_rights: true, verb: Verb::Unknown }, here);
        }
        self.passed.extend(below(directory));
        Ok(())
    }

    /// The program `test` is not the directory `test`, and `.` is a command too.
    fn push(&mut self, name: Name, here: &Path) {
        if name.role != Role::Program || !here.join(&name.path).is_dir() {
            self.of_line.push(name);
        }
    }

    /// The path without `..`. `None` for a text such as `s/../x/`, which has dots but leads nowhere.
    fn locate(&mut self, whole: &Path, directory: &Path, here: &Path) -> Result<Option<PathBuf>, Failure> {
        let mut path = PathBuf::new();
        for part in whole.components().filter(|part| *part != Component::CurDir) {
            if part != Component::ParentDir {
                path.push(part);
                continue;
            }
            let is_entered = below(directory).is_some_and(|entered| entered.starts_with(&path));
            if !is_entered && !here.join(&path).is_dir() {
                return Ok(None);
            }
            self.passed.insert(path.clone());
            if path.file_name().is_none() || here.join(&path).is_symlink() {
                return Err(outside(whole));
            }
            path.pop();
        }
        Ok(Some(path))
    }
}

/// The caller's shell has made this name for `<(…)`. Lower numbers are the line's own.
fn is_local_pipe(path: &Path) -> bool {
    path.strip_prefix("/dev/fd").is_ok_and(|number| number.as_os_str().len() > 1) && path.exists()
}

fn is_elsewhere(directory: &Path) -> bool {
    directory.components().any(|part| part != Component::CurDir)
}

pub(super) fn is_cache(path: &Path) -> bool {
    path.iter().any(|part| part == CACHE)
}

pub(super) fn shown(path: &Path) -> String {
    if path.as_os_str().is_empty() { ".".to_owned() } else { printable(&path.to_string_lossy()) }
}

/// `None` unless the path leads only down.
pub(super) fn below(path: &Path) -> Option<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
}

fn outside(path: &Path) -> Failure {
    Failure::usage(format!("a worker cannot find {}", shown(path)))
        .hint(format!("use relative paths that stay in this directory, and start above all the files{OR_RUN}"))
}
