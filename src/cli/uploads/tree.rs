//! Selects the files of a client's directory. The Python package does the same in `_tree.py`.
//!
//! Invariants
//!
//! * Links to files are followed. Other links, sockets and pipes are left out with a warning.
//! * `--exclude` wins over `.ciroignore`, that over the defaults, and those over `.gitignore`.

use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use ciro_blobs::archive::{Content, ENTRIES_MAX, Entries};

use super::ignore::{self, Pattern};
use crate::error::{Failure, Kind, cannot};
use crate::terminal::output::{counted, say};
use crate::terminal::terminal_text::is_unsafe;

/// Names that usually have secrets.
const PRIVATE: &str = ".git\n.env\n.env.*\n.envrc\n.netrc\n.ssh\n.aws\nid_rsa\nid_ecdsa\nid_ed25519";

/// A project needs these on no other machine.
const LOCAL: &str = ".venv\n__pycache__\n.DS_Store\n._*";

/// These are nobody's inputs.
const METADATA: &str = ".git\n.ciroignore\n.DS_Store\n._*";

/// Larger files are not searched for a private key.
const KEY_BYTES_MAX: u64 = 16 << 10;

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
    /// The entries that are sent, although they seem to have secrets.
    pub private: Vec<PathBuf>,
}

/// A later variant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LeftOut {
    No,
    ByGit,
    /// By `--exclude`, `.ciroignore` or the defaults.
    ByUs,
}

struct Walk {
    root: PathBuf,
    purpose: Purpose,
    excluded: Vec<Pattern>,
    /// The defaults, and the patterns of `.ciroignore` down to the current directory.
    own: Vec<Pattern>,
    of_git: Vec<Pattern>,
    private: Vec<Pattern>,
    tree: Tree,
}

impl Tree {
    /// Lists a directory, and tells the user what may be unexpected.
    pub fn select(directory: &Path, purpose: Purpose, excluded: &[String]) -> Result<Self, Failure> {
        let mut walk = Walk::new(directory, purpose, excluded)?;
        walk.list(Path::new(""))?;
        walk.tree.report(directory, purpose);
        Ok(walk.tree)
    }

    /// The files at and below these paths of `root`, by the rules for a project. `.gitignore` does not hold for a path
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

    /// Tells the user what may be unexpected in a tree of [`Self::of_names`].
    pub fn report_names(&self) {
        self.report(Path::new("."), Purpose::Attachment);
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
        if !self.private.is_empty() {
            say(&format!(
                "warning: workers can read these in {shown}, unless --exclude or .ciroignore names them: {}",
                named(&self.private)
            ));
        }
    }
}

/// Whether a relative path has a part that usually holds secrets.
pub fn is_private(path: &Path) -> bool {
    let patterns = ignore::parse(PRIVATE.as_bytes(), Path::new(""));
    // Some disks ignore the case of names.
    let path = PathBuf::from(path.as_os_str().to_ascii_lowercase());
    path.ancestors().any(|above| ignore::ignores(&patterns, above, true).is_some())
}

/// Whether git's files, and no other patterns, leave this path out of the project at `root`.
pub fn only_git_ignores(root: &Path, name: &Path, excluded: &[String]) -> bool {
    let left_out = Walk::new(root, Purpose::Project, excluded).and_then(|mut walk| walk.descend_to(name));
    left_out.is_ok_and(|left_out| left_out == LeftOut::ByGit)
}

impl Walk {
    fn new(directory: &Path, purpose: Purpose, excluded: &[String]) -> Result<Self, Failure> {
        let root = directory.canonicalize().map_err(unreadable(directory))?;
        let parse = |lines: &str| ignore::parse(lines.as_bytes(), &root);
        let (own, of_git) = match purpose {
            Purpose::Project => ([parse(PRIVATE), parse(LOCAL)].concat(), patterns_of_repository(&root)?),
            Purpose::Attachment => (vec![], vec![]),
            Purpose::Inputs => (parse(METADATA), vec![]),
        };
        let excluded = ignore::parse_typed(excluded.join("\n").as_bytes(), &root, Path::new("."));
        let private = parse(PRIVATE);
        Ok(Self { root, purpose, excluded, own, of_git, private, tree: Tree::default() })
    }

    /// Adds the patterns of the directories above `name`. Returns who leaves out that path or a directory above it.
    fn descend_to(&mut self, name: &Path) -> Result<LeftOut, Failure> {
        let mut path = self.root.clone();
        let mut left_out = LeftOut::No;
        for part in name {
            self.own.extend(patterns_in(&path, ".ciroignore")?);
            self.of_git.extend(patterns_in(&path, ".gitignore")?);
            path.push(part);
            let ignores = |patterns: &Vec<Pattern>| ignore::ignores(patterns, &path, path.is_dir());
            left_out = left_out.max(match ignores(&self.excluded).or_else(|| ignores(&self.own)) {
                Some(true) => LeftOut::ByUs,
                None if ignores(&self.of_git) == Some(true) => LeftOut::ByGit,
                _ => LeftOut::No,
            });
        }
        Ok(left_out)
    }

    /// Adds a file or a directory, with the patterns of the directories above it.
    fn add_named(&mut self, name: &Path) -> Result<(), Failure> {
        let (own, of_git, path) = (self.own.len(), self.of_git.len(), self.root.join(name));
        if self.descend_to(name)? == LeftOut::ByUs {
            self.tree.ignored.push(name.to_owned());
        } else if !path.is_file() && !path.is_dir() {
            self.tree.unusable.push(name.to_owned());
        } else {
            let above = name.ancestors().skip(1).filter(|above| above.file_name().is_some());
            self.tree.entries.extend(above.map(|above| (above.to_owned(), Content::Directory)));
            self.take(name.to_owned(), path.metadata().ok().filter(fs::Metadata::is_file))?;
        }
        self.own.truncate(own);
        self.of_git.truncate(of_git);
        Ok(())
    }

    fn list(&mut self, directory: &Path) -> Result<(), Failure> {
        let (path, own, of_git) = (self.root.join(directory), self.own.len(), self.of_git.len());
        self.own.extend(patterns_in(&path, ".ciroignore")?);
        if self.purpose == Purpose::Project {
            self.of_git.extend(patterns_in(&path, ".gitignore")?);
        }
        for entry in fs::read_dir(&path).map_err(unreadable(&path))? {
            self.add(directory.join(entry.map_err(unreadable(&path))?.file_name()))?;
        }
        self.own.truncate(own);
        self.of_git.truncate(of_git);
        Ok(())
    }

    fn add(&mut self, name: PathBuf) -> Result<(), Failure> {
        let path = self.root.join(&name);
        let is_directory = path.symlink_metadata().map_err(unreadable(&path))?.is_dir();
        let file = path.metadata().ok().filter(fs::Metadata::is_file);
        if self.ignores(&path, is_directory) {
            let is_own =
                [&self.excluded, &self.own].iter().any(|it| ignore::ignores(it, &path, is_directory).is_some());
            self.tree.ignored_by_git.extend((!is_own && !path.join("pyvenv.cfg").exists()).then(|| name.clone()));
            self.tree.ignored.push(name);
            return Ok(());
        } else if !is_directory && file.is_none() {
            self.tree.unusable.push(name);
            return Ok(());
        } else if self.tree.entries.len() >= 2 * ENTRIES_MAX {
            let many = format!("{} has too many files, the limit is {ENTRIES_MAX}", self.root.display());
            return Err(Failure::usage(many).hint("use --exclude, or send the subdirectories one by one"));
        }
        self.take(name, file)
    }

    /// Adds a file, or else a directory with its entries.
    fn take(&mut self, name: PathBuf, file: Option<fs::Metadata>) -> Result<(), Failure> {
        let (path, is_directory) = (self.root.join(&name), file.is_none());
        let is_key = file.as_ref().is_some_and(|file| file.len() <= KEY_BYTES_MAX && has_secret(&path));
        if is_key || ignore::ignores(&self.private, &path, is_directory).is_some() {
            self.tree.private.push(name.clone());
        }
        let Some(file) = file else {
            self.tree.entries.extend(name.file_name().map(|_| (name.clone(), Content::Directory)));
            return self.list(&name);
        };
        self.tree.bytes += file.len();
        self.tree.entries.insert(name, Content::File(path.canonicalize().map_err(unreadable(&path))?));
        Ok(())
    }

    fn ignores(&self, path: &Path, is_directory: bool) -> bool {
        let by_patterns = [&self.excluded, &self.own, &self.of_git]
            .into_iter()
            .find_map(|patterns| ignore::ignores(patterns, path, is_directory));
        // A virtual environment of Python may have any name.
        by_patterns.unwrap_or_else(|| self.purpose == Purpose::Project && path.join("pyvenv.cfg").exists())
    }
}

/// The patterns that a git repository has above `root`.
fn patterns_of_repository(root: &Path) -> Result<Vec<Pattern>, Failure> {
    let Some(top) = root.ancestors().find(|above| above.join(".git").exists()) else { return Ok(vec![]) };
    let mut patterns = vec![];
    for above in root.ancestors().skip(1).take_while(|above| above.starts_with(top)) {
        patterns.splice(0..0, patterns_in(above, ".gitignore")?);
    }
    Ok([patterns_in(top, ".git/info/exclude")?, patterns].concat())
}

fn patterns_in(directory: &Path, name: &str) -> Result<Vec<Pattern>, Failure> {
    let path = directory.join(name);
    let bytes = match fs::read(&path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(vec![]),
        read => read.map_err(unreadable(&path))?,
    };
    // PowerShell writes UTF-16.
    let text = ciro_base::text_input::decode(&bytes).ok();
    let text = text.as_ref().map_or(&bytes[..], |text| text.as_bytes());
    Ok(if name == ".ciroignore" {
        ignore::parse_typed(text, directory, directory)
    } else {
        ignore::parse(text, directory)
    })
}

/// A private key, or a token of Hugging Face.
fn has_secret(path: &Path) -> bool {
    let mut text = String::new();
    let read = fs::File::open(path).and_then(|file| file.take(KEY_BYTES_MAX).read_to_string(&mut text));
    let is_token = |word: &str| word.strip_prefix("hf_").is_some_and(|rest| rest.len() >= 30 && !rest.contains('_'));
    let has_token = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').any(is_token);
    read.is_ok() && (has_token || text.contains("PRIVATE KEY-----"))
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

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure { kind: Kind::Usage, ..cannot("read", path, &error) }
}
