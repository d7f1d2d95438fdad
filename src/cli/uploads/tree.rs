//! Selects the files of a client's directory. The Python package does the same in `_tree.py`.
//!
//! Invariants
//!
//! * Links to files are followed. A link to a directory elsewhere is refused, and all else is left out with a warning.
//! * `--exclude` wins over `.ciroignore`, that over the defaults, and those over git.
//! * A credential is refused, unless a `!` pattern names its file.

use std::fs;
use std::path::{Path, PathBuf};

use ciro_blobs::archive::{Content, ENTRIES_MAX, Entries};

use super::ciroignore::{self, Rule};
use super::credentials;
use super::git::Ignored;
use super::ignore::{self, Pattern, unreadable};
use crate::error::{Failure, printable};
use crate::terminal::output::{counted, say};
use crate::terminal::terminal_text::is_unsafe;

/// A project needs these on no other machine.
const LOCAL: &str = ".venv\n__pycache__\n.DS_Store\n._*";

/// These are nobody's inputs.
const METADATA: &str = ".git\n.ciroignore\n.DS_Store\n._*";

/// Paths that a message names.
const NAMED_MAX: usize = 12;
/// In a shared directory, up to so many files of at least this size are sent on their own.
const LARGE_MAX: usize = 250;
const LARGE_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `--attach .`
    Project,
    /// `--attach NAME=DIRECTORY`
    Attachment,
    /// One job for each file.
    Inputs,
}

#[derive(Default)]
pub struct Tree {
    pub entries: Entries,
    pub bytes: u64,
    pub ignored: Vec<PathBuf>,
    /// Those of `ignored` that only git's files leave out.
    pub ignored_by_git: Vec<PathBuf>,
    /// The entries that are neither files nor directories, nor links to files.
    pub unusable: Vec<PathBuf>,
    /// The entries that seem to have credentials, and that no pattern names.
    pub private: Vec<PathBuf>,
}

struct Walk {
    root: PathBuf,
    purpose: Purpose,
    excluded: Vec<Rule>,
    /// The defaults, and the patterns of `.ciroignore` down to the current directory.
    own: Vec<Rule>,
    private: Vec<Pattern>,
    tree: Tree,
}

impl Tree {
    /// Lists a directory, and tells the user what may be unexpected.
    pub fn select(directory: &Path, purpose: Purpose, excluded: &[String]) -> Result<Self, Failure> {
        let mut walk = Walk::new(directory, purpose, excluded)?;
        let of_git =
            (purpose == Purpose::Project).then(|| Ignored::in_directory(&walk.root, &walk.root)).transpose()?;
        walk.list(Path::new(""), of_git.as_ref())?;
        walk.tree.refuse_private(directory)?;
        walk.refuse_linked_directories(directory)?;
        walk.tree.report(directory, purpose);
        Ok(walk.tree)
    }

    /// The files at and below these paths of `root`, by the rules for a project. Git's rules do not hold for a path
    /// itself. Below `others`, only what git's files leave out may be unexpected.
    pub fn of_names(
        root: &Path,
        words: &[&PathBuf],
        others: &[&PathBuf],
        excluded: &[String],
    ) -> Result<Self, Failure> {
        let mut walk = Walk::new(root, Purpose::Project, excluded)?;
        others.iter().try_for_each(|name| walk.add_named(name))?;
        walk.tree.ignored.retain(|name| others.contains(&name));
        words.iter().try_for_each(|name| walk.add_named(name))?;
        let mut tree = walk.tree;
        tree.ignored.extend_from_slice(&tree.ignored_by_git);
        tree.ignored.retain(|name| !tree.entries.contains_key(name));
        for names in [&mut tree.ignored, &mut tree.unusable, &mut tree.private] {
            names.sort();
            names.dedup();
        }
        Ok(tree)
    }

    /// Tells the user what may be unexpected in a tree of [`Self::of_names`]. Only `meant` may have credentials.
    pub fn report_names(&mut self, meant: impl Fn(&PathBuf) -> bool) -> Result<(), Failure> {
        self.private.retain(|name| !meant(name));
        self.refuse_private(Path::new("."))?;
        self.report(Path::new("."), Purpose::Attachment);
        Ok(())
    }

    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.entries.iter().filter(|(_, content)| matches!(content, Content::File(_))).map(|(name, _)| name)
    }

    /// Removes the largest files, and returns them with their names below `top`.
    pub fn take_large(&mut self, top: &str) -> Vec<(String, PathBuf)> {
        let large = self.entries.iter().filter_map(|(name, content)| {
            let Content::File(path) = content else { return None };
            let size = path.metadata().ok()?.len();
            let shown = format!("{top}/{}", name.to_str()?);
            let is_name = shown.len() <= ciro_domain::files::shared::PATH_MAX && !shown.contains(char::is_control);
            (size >= LARGE_BYTES && is_name).then(|| (size, shown, name.clone(), path.clone()))
        });
        let mut large: Vec<_> = large.collect();
        large.sort();
        let take = |(size, shown, name, path)| {
            self.entries.remove::<PathBuf>(&name);
            self.bytes = self.bytes.saturating_sub(size);
            (shown, path)
        };
        large.into_iter().rev().take(LARGE_MAX).map(take).collect()
    }

    fn refuse_private(&mut self, directory: &Path) -> Result<(), Failure> {
        if self.private.is_empty() {
            return Ok(());
        }
        self.private.sort();
        let (shown, names) = (directory.display(), named(&self.private));
        let message = format!("these in {shown} seem to have credentials, which workers could read: {names}");
        let (keeping, sending) = (lines(&self.private, ""), lines(&self.private, "!"));
        let file = directory.join(".ciroignore");
        Err(Failure::usage(message)
            .hint(format!("to leave them out, add {keeping} to {}. To send them, add {sending}", file.display())))
    }

    fn report(&self, directory: &Path, purpose: Purpose) {
        let shown = directory.display();
        if purpose == Purpose::Project {
            let (files, bytes) = (counted(self.files().count() as u64, "file"), indicatif::HumanBytes(self.bytes));
            let top: Vec<PathBuf> = self.entries.keys().filter(|name| name.iter().count() == 1).cloned().collect();
            say(&format!("sending {files} ({bytes}): {}", named(&top)));
        }
        if !self.ignored.is_empty() {
            say(&format!("left out of {shown}: {}", named(&self.ignored)));
        }
        if !self.unusable.is_empty() {
            say(&format!(
                "warning: left out of {shown}, because only files and links to files are sent: {}",
                named(&self.unusable)
            ));
        }
    }
}

/// Whether `--exclude`, `.ciroignore` or the defaults leave this path out of the project at `root`.
pub fn is_excluded(root: &Path, name: &Path, excluded: &[String]) -> bool {
    let is_left_out = Walk::new(root, Purpose::Project, excluded).and_then(|mut walk| walk.descend_to(name));
    is_left_out.unwrap_or(true) || is_environment(&root.join(name))
}

/// A virtual environment of Python may have any name.
fn is_environment(path: &Path) -> bool {
    path.join("pyvenv.cfg").exists()
}

impl Walk {
    fn new(directory: &Path, purpose: Purpose, excluded: &[String]) -> Result<Self, Failure> {
        let root = directory.canonicalize().map_err(unreadable(directory))?;
        let private = credentials::names_below(&root);
        let defaults = match purpose {
            Purpose::Project => [private.clone(), ignore::parse(LOCAL.as_bytes(), &root)].concat(),
            Purpose::Attachment => vec![],
            Purpose::Inputs => ignore::parse(METADATA.as_bytes(), &root),
        };
        let own = defaults.into_iter().map(Rule::from).collect();
        let excluded = ciroignore::parse_excluded(excluded, &root);
        Ok(Self { root, purpose, excluded, own, private, tree: Tree::default() })
    }

    fn deciding(&self, path: &Path, is_directory: bool) -> Result<Option<&Pattern>, Failure> {
        ciroignore::deciding(self.own.iter().chain(&self.excluded), path, is_directory)
    }

    /// Adds the patterns of the directories above `name`. Returns whether they leave out that path or one above it.
    fn descend_to(&mut self, name: &Path) -> Result<bool, Failure> {
        let mut path = self.root.clone();
        for part in name {
            self.own.extend(ciroignore::rules_in(&path)?);
            path.push(part);
            if self.deciding(&path, path.is_dir())?.is_some_and(|pattern| !pattern.is_negated) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds a file or a directory, with the patterns of the directories above it.
    fn add_named(&mut self, name: &Path) -> Result<(), Failure> {
        let own = self.own.len();
        let path = self.root.join(name);
        if self.descend_to(name)? {
            self.tree.ignored.push(name.to_owned());
        } else if !path.is_file() && !path.is_dir() {
            self.tree.unusable.push(name.to_owned());
        } else {
            let above = name.ancestors().skip(1).filter(|above| above.file_name().is_some());
            self.tree.entries.extend(above.map(|above| (above.to_owned(), Content::Directory)));
            let of_git = path.is_dir().then(|| Ignored::in_directory(&path, &self.root)).transpose()?;
            let is_named = self.deciding(&path, path.is_dir())?.is_some_and(Pattern::sends_by_name);
            self.take(name.to_owned(), is_named, of_git.as_ref())?;
        }
        self.own.truncate(own);
        Ok(())
    }

    /// Only a project has `of_git`.
    fn list(&mut self, directory: &Path, of_git: Option<&Ignored>) -> Result<(), Failure> {
        let own = self.own.len();
        let path = self.root.join(directory);
        self.own.extend(ciroignore::rules_in(&path)?);
        for entry in fs::read_dir(&path).map_err(unreadable(&path))? {
            self.add(directory.join(entry.map_err(unreadable(&path))?.file_name()), of_git)?;
        }
        self.own.truncate(own);
        Ok(())
    }

    fn add(&mut self, name: PathBuf, of_git: Option<&Ignored>) -> Result<(), Failure> {
        let path = self.root.join(&name);
        let is_directory = path.symlink_metadata().map_err(unreadable(&path))?.is_dir();
        let pattern = self.deciding(&path, is_directory)?;
        let is_named = pattern.is_some_and(Pattern::sends_by_name);
        let is_unwanted = self.purpose == Purpose::Project && is_directory && is_environment(&path);
        if pattern.map_or(is_unwanted, |pattern| !pattern.is_negated) {
            self.tree.ignored.push(name);
        } else if pattern.is_none() && of_git.is_some_and(|ignored| ignored.has(&path, is_directory)) {
            self.tree.ignored_by_git.push(name.clone());
            self.tree.ignored.push(name);
        } else if !is_directory && !path.is_file() {
            self.tree.unusable.push(name);
        } else if self.tree.entries.len() >= 2 * ENTRIES_MAX {
            let many = format!("{} has too many files, the limit is {ENTRIES_MAX}", self.root.display());
            return Err(Failure::usage(many).hint("use --exclude, or send the subdirectories one by one"));
        } else {
            let below = of_git.filter(|_| is_directory).map(|ignored| ignored.entering(&path)).transpose()?;
            self.take(name, is_named, below.as_ref())?;
        }
        Ok(())
    }

    /// Adds a file, or a directory with its entries. `is_named`: it may have credentials.
    fn take(&mut self, name: PathBuf, is_named: bool, of_git: Option<&Ignored>) -> Result<(), Failure> {
        let path = self.root.join(&name);
        let about = path.metadata().map_err(unreadable(&path))?;
        if !is_named && self.is_private(&name, &about)? {
            self.tree.private.push(name.clone());
        }
        if about.is_dir() {
            self.tree.entries.extend(name.file_name().map(|_| (name.clone(), Content::Directory)));
            return self.list(&name, of_git);
        }
        self.tree.bytes += about.len();
        self.tree.entries.insert(name, Content::File(path.canonicalize().map_err(unreadable(&path))?));
        Ok(())
    }

    fn is_private(&self, name: &Path, about: &fs::Metadata) -> Result<bool, Failure> {
        let path = self.root.join(name);
        if name.file_name().is_none() || self.tree.private.last().is_some_and(|above| name.starts_with(above)) {
            return Ok(false);
        }
        let has_name = ignore::ignores(&self.private, &path, false).is_some();
        if has_name || path.is_symlink() && credentials::are_behind(&path) {
            return Ok(true);
        }
        let directories = Path::new(self.root.file_name().unwrap_or_default()).join(name.parent().unwrap_or(name));
        let is_searched = about.is_file() && credentials::is_searched(&directories);
        Ok(is_searched && credentials::are_in_file(&path, about.len()).map_err(unreadable(&path))?)
    }

    fn refuse_linked_directories(&self, directory: &Path) -> Result<(), Failure> {
        let is_elsewhere = |end: PathBuf| end.is_dir() && !end.starts_with(&self.root);
        let mut links = self.tree.unusable.clone();
        links.retain(|name| self.root.join(name).canonicalize().is_ok_and(is_elsewhere));
        if links.is_empty() {
            return Ok(());
        }
        let (shown, file) = (directory.display(), directory.join(".ciroignore"));
        let message = format!("these in {shown} lead to directories elsewhere, which are not sent: {}", named(&links));
        let hint = format!("add {} to {}, and send what the job needs by itself", lines(&links, ""), file.display());
        Err(Failure::usage(message).hint(hint))
    }
}

/// The lines of `.ciroignore` that name these paths.
fn lines(names: &[PathBuf], sign: &str) -> String {
    let lines = names.iter().map(|name| format!("{sign}/{}", String::from_utf8_lossy(&ignore::escaped(name))));
    let noun = if names.len() == 1 { "line" } else { "lines" };
    printable(&format!("the {noun} {}", Vec::from_iter(lines).join(" and ")))
}

fn named(paths: &[PathBuf]) -> String {
    let mut sorted: Vec<&PathBuf> = paths.iter().collect();
    sorted.sort_by_key(|path| (path.iter().count(), *path));
    let first: Vec<String> =
        sorted.iter().take(NAMED_MAX).map(|path| path.to_string_lossy().replace(is_unsafe, "?")).collect();
    match paths.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
