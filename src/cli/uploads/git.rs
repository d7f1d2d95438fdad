//! Finds the paths that git ignores. The Python package does the same in `_git.py`.
//!
//! Invariants
//!
//! * In a repository, git itself answers. The files `.gitignore` are read here only without a repository, or without git.
//! * If git fails in a repository, nothing is sent.
//! * The directory that is asked about does not count as ignored, since the user has named it.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use super::ignore::{self, Pattern, unreadable};
use crate::connection::login_file::user_file;
use crate::error::{Failure, printable};

/// A hook has them, and they would make git answer for another repository than that of the directory.
const OF_HOOKS: [&str; 3] = ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"];
/// A repository's configuration could name a program for fsmonitor.
const OPTIONS: [&str; 3] = ["-c", "core.fsmonitor=", "--literal-pathspecs"];
const LIST_IGNORED: [&str; 6] = ["ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"];

/// For the entries of one directory, by their absolute paths.
#[derive(Clone)]
pub enum Ignored {
    /// Git's answer, without the entries of ignored directories.
    Listed(Rc<BTreeSet<PathBuf>>),
    Patterns(Rc<Vec<Pattern>>),
}

impl Ignored {
    /// Without a repository, the files from `root` down count.
    pub fn in_directory(directory: &Path, root: &Path) -> Result<Self, Failure> {
        Ok(match listed_below(directory)? {
            Some(listed) => Self::Listed(Rc::new(listed)),
            None => Self::Patterns(Rc::new(patterns_down_to(directory, root)?)),
        })
    }

    pub fn has(&self, path: &Path, is_directory: bool) -> bool {
        match self {
            Self::Listed(listed) => listed.contains(path),
            Self::Patterns(patterns) => ignore::ignores(patterns, path, is_directory) == Some(true),
        }
    }

    pub fn entering(&self, directory: &Path) -> Result<Self, Failure> {
        let has_repository = directory.join(".git").exists();
        match self {
            Self::Listed(listed) if has_repository || listed.contains(directory) => {
                Self::in_directory(directory, directory)
            }
            Self::Listed(_) => Ok(self.clone()),
            Self::Patterns(_) if has_repository && let Some(listed) = listed_below(directory)? => {
                Ok(Self::Listed(Rc::new(listed)))
            }
            Self::Patterns(above) => {
                let own = patterns_in(directory, ".gitignore")?;
                Ok(if own.is_empty() { self.clone() } else { Self::Patterns(Rc::new([&above[..], &own].concat())) })
            }
        }
    }
}

/// Those of these paths from `root` that git ignores, or that lie in a directory below `root` that it ignores.
pub fn ignored_among<'a>(root: &Path, names: &[&'a Path]) -> Result<BTreeSet<&'a Path>, Failure> {
    let mut found = BTreeSet::new();
    if names.is_empty() {
        return Ok(found);
    }
    let of_root = Ignored::in_directory(root, root)?;
    for name in names {
        let mut ignored = of_root.clone();
        let mut path = root.to_owned();
        for part in *name {
            if path != root {
                ignored = ignored.entering(&path)?;
            }
            path.push(part);
            if ignored.has(&path, path.is_dir()) {
                found.insert(*name);
                break;
            }
        }
    }
    Ok(found)
}

fn top_of(directory: &Path) -> Option<&Path> {
    directory.ancestors().find(|above| above.join(".git").exists())
}

/// `None` without a repository, or without git.
fn listed_below(directory: &Path) -> Result<Option<BTreeSet<PathBuf>>, Failure> {
    let real = directory.canonicalize().map_err(unreadable(directory))?;
    let Some(top) = top_of(&real) else { return Ok(None) };
    let below = real.strip_prefix(top).unwrap_or(&real);
    let mut git = Command::new("git");
    git.current_dir(top).env("LC_ALL", "C").args(OPTIONS).args(LIST_IGNORED);
    for variable in OF_HOOKS {
        git.env_remove(variable);
    }
    for above in below.ancestors().filter(|above| above.file_name().is_some()) {
        git.arg(OsString::from_vec([b"--exclude=!/", &ignore::escaped(above)[..]].concat()));
    }
    // With a single path, git fails where all of a directory above it is ignored.
    git.arg("--").arg(Path::new(".").join(below)).arg(".git");
    let Some(answer) = run(git, top)? else { return Ok(None) };
    let names = answer.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let names = BTreeSet::from_iter(names.map(|name| Path::new(OsStr::from_bytes(name))));
    // Git also lists a directory that no pattern matches, if all its entries are ignored.
    let parents = BTreeSet::from_iter(names.iter().filter_map(|name| name.parent()));
    Ok(Some(
        names.difference(&parents).filter_map(|name| Some(directory.join(name.strip_prefix(below).ok()?))).collect(),
    ))
}

fn run(mut git: Command, top: &Path) -> Result<Option<Vec<u8>>, Failure> {
    let ended = match git.output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        started => started.map_err(|error| Failure::because("start git", &error))?,
    };
    let said = String::from_utf8_lossy(&ended.stderr);
    if ended.status.success() {
        return Ok(Some(ended.stdout));
    } else if said.contains("not a git repository") || said.contains("invalid gitfile") {
        return Ok(None);
    }
    let hint = printable(&Vec::from_iter(said.split_whitespace()).join(" "));
    Err(Failure::usage(format!("git cannot tell what it ignores in {}", top.display())).hint(hint))
}

fn patterns_down_to(directory: &Path, root: &Path) -> Result<Vec<Pattern>, Failure> {
    let top = top_of(directory).unwrap_or(root);
    let global = user_file(("XDG_CONFIG_HOME", ".config"), "git/ignore", |name| std::env::var_os(name));
    let mut patterns = global.and_then(|file| patterns_in(top, file).ok()).unwrap_or_default();
    patterns.extend(patterns_in(top, ".git/info/exclude")?);
    let below_top = Vec::from_iter(directory.ancestors().take_while(|above| above.starts_with(top)));
    for above in below_top.into_iter().rev() {
        patterns.extend(patterns_in(above, ".gitignore")?);
    }
    Ok(patterns)
}

fn patterns_in(directory: &Path, name: impl AsRef<Path>) -> Result<Vec<Pattern>, Failure> {
    let path = directory.join(name);
    match std::fs::read(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(vec![]),
        // PowerShell writes UTF-16.
        read => Ok(ignore::parse(&ciro_base::text_input::as_utf8(read.map_err(unreadable(&path))?), directory)),
    }
}
