//! The paths that a line names, and the files that are sent for them.
//!
//! Any word may be a path: as a whole, after `=`, or as a pattern. All paths here are relative, and lead only down. The
//! working directory itself is the empty path.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use ciro_blobs::archive::{Content, Entries};

use super::words::{self, Word};
use crate::error::{Failure, printable};
use crate::ignore;
use crate::tree::Tree;

#[derive(Debug, Default)]
pub(super) struct Names {
    pub words: BTreeSet<PathBuf>,
    /// The words after `>` and `-o`.
    pub targets: BTreeSet<PathBuf>,
    /// Of `--out`.
    pub results: BTreeSet<PathBuf>,
    /// Of `--in`.
    inputs: BTreeSet<PathBuf>,
}

impl Names {
    pub fn of(line: &str, inputs: &[PathBuf], results: &[PathBuf]) -> Result<Self, Failure> {
        let here = std::env::current_dir().map_err(|error| Failure::because("find the working directory", &error))?;
        let of_option = |path: &PathBuf| below(path).ok_or_else(|| outside(path));
        let mut names = Self {
            inputs: inputs.iter().map(of_option).collect::<Result<_, _>>()?,
            results: results.iter().map(of_option).collect::<Result<_, _>>()?,
            ..Self::default()
        };
        let mut is_after_option = false;
        for word in words::split(line) {
            let is_target = word.is_redirected_to || std::mem::replace(&mut is_after_option, word.text == "-o");
            for path in paths_in(&word) {
                refuse_if_local(&path, &here)?;
                names.targets.extend(below(&path).filter(|_| is_target));
                names.words.extend(below(&path));
            }
        }
        Ok(names)
    }

    /// The named files and directories that exist, and the empty parents of the others.
    pub fn select(&self, excluded: &[String]) -> Result<Entries, Failure> {
        if let Some(missing) = self.inputs.iter().find(|path| !here(path).exists()) {
            return Err(Failure::usage(format!("--in {}: there is no such file", shown(missing))));
        }
        let words = Vec::from_iter(self.words.iter().filter(|path| here(path).is_file() || here(path).is_dir()));
        let mut entries = Tree::of_names(&words, &Vec::from_iter(&self.inputs), excluded)?.entries;
        let parents = self.words.iter().flat_map(|path| path.ancestors().skip(1));
        let directories = parents.chain(self.results.iter().flat_map(|path| path.ancestors()));
        for directory in directories.filter(|path| path.is_dir()) {
            entries.entry(directory.to_owned()).or_insert(Content::Directory);
        }
        match entries.keys().find(|path| path.as_os_str().as_bytes().contains(&b'\n')) {
            Some(path) => Err(Failure::usage(format!("the name {} has a line break", shown(path)))),
            None => Ok(entries),
        }
    }
}

/// The path as the system takes it, which the empty one is not.
pub(super) fn here(path: &Path) -> PathBuf {
    Path::new(".").join(path)
}

pub(super) fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

fn paths_in(word: &Word) -> Vec<PathBuf> {
    let value = word.text.split_once('=').map(|(_, value)| value);
    let texts = [word.text.as_str()].into_iter().chain(value).filter(|text| !text.is_empty()).map(PathBuf::from);
    let matches = word.pattern.as_deref().filter(|pattern| !pattern.starts_with('/')).map(expand);
    texts.chain(matches.unwrap_or_default()).collect()
}

fn expand(pattern: &str) -> Vec<PathBuf> {
    let step = |found: Vec<PathBuf>, part: &str| found.iter().flat_map(|parent| matching(parent, part)).collect();
    pattern.split('/').filter(|part| !part.is_empty()).fold(vec![PathBuf::new()], step)
}

/// As in a shell, a wildcard does not match the dot at the start of a name.
fn matching(parent: &Path, part: &str) -> Vec<PathBuf> {
    if part == "." || part == ".." {
        return vec![parent.join(part)];
    }
    let patterns = ignore::parse(format!("/{part}").as_bytes(), Path::new(""));
    let names = here(parent).read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    let visible = names.filter(|name| part.starts_with('.') || !name.as_bytes().starts_with(b"."));
    let found = visible.filter(|name| ignore::ignores(&patterns, Path::new(name), false).is_some());
    found.map(|name| parent.join(name)).collect()
}

fn below(path: &Path) -> Option<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
}

/// Other absolute paths are the worker's. A word such as `s/../x/` has dots, but leads nowhere.
fn refuse_if_local(path: &Path, here: &Path) -> Result<(), Failure> {
    let leads_up = path.ancestors().any(|above| above.ends_with("..") && above.exists());
    let is_local = if path.is_absolute() { path.starts_with(here) && here.parent().is_some() } else { leads_up };
    if is_local { Err(outside(path)) } else { Ok(()) }
}

fn outside(path: &Path) -> Failure {
    Failure::usage(format!("a worker cannot find {}", shown(path)))
        .hint("use relative paths without .., and start in a directory above all the files")
}
