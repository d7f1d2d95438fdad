//! Packs the directory that a job has written. An entry that cannot be packed costs only itself.
//!
//! Invariants
//!
//! * Nothing outside the directory is read or looked up. A link that stays inside becomes a copy of its target.
//! * Of too many entries, the temporary files go first, and then the [`largest`] are kept.
//! * Copies get only the room that all other entries leave.
//! * If anything is left out that is not [`Omitted`], the archive has a file that names it: [`NOTICE`].
//! * Equal trees give equal archives, wherever they lie.

mod changes;
mod largest;
mod omitted;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Component, Path, PathBuf};

use self::changes::CHANGES;
use self::omitted::Filter;
pub use self::omitted::{Omitted, PROJECT, TEMPORARY, Temporary};
use super::archive::{self, Content, ENTRIES_MAX, Entries, Error, PATH_MAX, at};

pub const NOTICE: &str = "ciro-left-out.txt";

/// The notice names no further entries once it has this many bytes.
const NOTICE_BYTES: usize = 8 << 10;

/// Room for the notice with its last lines, and for the start and the end of the archive.
const RESERVED_BYTES: u64 = 20 << 10;

/// Most parts of paths that are looked up for one link.
const STEPS_MAX: usize = 256;

/// Most entries that a [`Tree`] names as lacking.
const LACKING_MAX: usize = 16;

const TOO_LARGE: &str = "the result would be too large";
const DROPPED: &str =
    "the files of /tmp and /var/tmp were dropped, because the others would not have fitted beside them";
const TOO_MANY: &str = "there are too many files, so the largest were kept";

/// A directory that nothing changes any more.
pub struct Outputs<'a> {
    pub root: &'a Path,
    /// The absolute path by which the job knew `root`.
    pub seen_as: &'a Path,
    pub max_bytes: u64,
    /// Whether a file beyond `max_bytes` is left out. Otherwise it is an error.
    pub leaves_out_large: bool,
    pub omitted: &'a Omitted,
}

/// What can be packed of a directory.
#[derive(Default)]
pub(super) struct Tree {
    pub entries: Entries,
    /// The links that stay inside, with their targets below the root.
    pub links: BTreeMap<PathBuf, PathBuf>,
    /// The first entries that are left out, other than copies.
    pub lacking: Vec<PathBuf>,
    is_too_large: bool,
    /// The number of the entries that are left out, and lines that name the first of them.
    left_out: usize,
    notice: String,
}

impl Tree {
    /// Whether the entry is a link, or in the copy that a link has become.
    pub fn is_copy(&self, name: &Path) -> bool {
        name.ancestors().any(|above| self.links.contains_key(above))
    }

    /// Adds the file that names what is left out.
    pub fn with_notice(mut self) -> Self {
        if self.left_out == 0 {
            return self;
        }
        let unnamed = self.left_out - self.notice.lines().count();
        let more = if unnamed > 0 { format!("and {unnamed} more\n") } else { String::new() };
        // The job's own file of this name stays.
        let mut names = std::iter::once(NOTICE.to_owned()).chain((2..ENTRIES_MAX).map(|n| format!("{NOTICE}.{n}")));
        let name = names.find(|name| !self.entries.contains_key(Path::new(name))).unwrap_or(NOTICE.to_owned());
        self.entries.insert(name.into(), Content::Text(format!("{}{more}", self.notice)));
        self
    }
}

/// A directory to list, or a link to copy. The order is that of their turns: a cache of many files comes late.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    is_copy: bool,
    entries: usize,
    name: PathBuf,
    /// Below the root, and without links above it.
    source: PathBuf,
    is_link: bool,
}

struct Walk<'a> {
    outputs: &'a Outputs<'a>,
    filter: &'a Filter<'a>,
    /// The entries to keep, if there are too many.
    chosen: Option<BTreeSet<PathBuf>>,
    has_too_many: bool,
    turns: BTreeSet<Turn>,
    tree: Tree,
    /// Entries that were looked at, and the bytes of the archive so far.
    seen: usize,
    bytes: u64,
}

impl Outputs<'_> {
    /// Writes the archive, and returns the number of entries that it lacks. Blocking.
    ///
    /// # Errors
    ///
    /// The disk has failed, or the files are too large.
    pub fn pack(&self, out: impl Write) -> Result<usize, Error> {
        let tree = self.walk()?.with_notice();
        archive::pack(&tree.entries, out, self.max_bytes).map(|()| tree.left_out)
    }

    /// Whether the archive cannot have all entries within `max_bytes`. Blocking.
    pub fn is_too_large(&self) -> bool {
        Outputs { leaves_out_large: true, ..*self }.tree().is_ok_and(|tree| tree.is_too_large)
    }

    pub(super) fn tree(&self) -> Result<Tree, Error> {
        if !self.root.symlink_metadata().is_ok_and(|about| about.is_dir()) {
            return Err(Error::Special("outputs".into()));
        }
        self.walk()
    }

    fn walk(&self) -> Result<Tree, Error> {
        let mut filter = Filter::new(self.omitted, self.root);
        let mut tree = self.walk_through(&filter, None)?;
        if tree.is_none() && filter.temporary == Temporary::Kept && self.has_temporary_files() {
            filter.temporary = Temporary::Dropped;
            tree = self.walk_through(&filter, None)?;
        }
        if let Some(tree) = tree {
            return Ok(tree);
        }
        let chosen = largest::choose(self.root, &filter, names_max(&filter));
        self.walk_through(&filter, Some(chosen))?.ok_or(Error::TooMany)
    }

    fn has_temporary_files(&self) -> bool {
        let directories = fs::read_dir(self.root.join(TEMPORARY)).into_iter().flatten().flatten();
        directories.filter_map(|it| fs::read_dir(it.path()).ok()).any(|mut entries| entries.next().is_some())
    }

    /// `None` if there are too many entries.
    fn walk_through(&self, filter: &Filter<'_>, chosen: Option<BTreeSet<PathBuf>>) -> Result<Option<Tree>, Error> {
        let root = Turn { is_copy: false, entries: 0, name: PathBuf::new(), source: PathBuf::new(), is_link: false };
        let mut walk = Walk {
            outputs: self,
            filter,
            chosen,
            has_too_many: false,
            turns: [root].into(),
            tree: Tree::default(),
            seen: 0,
            bytes: RESERVED_BYTES,
        };
        if filter.temporary == Temporary::Dropped {
            walk.leave_out(Path::new("/tmp"), DROPPED);
        }
        while let Some(turn) = walk.turns.pop_first().filter(|_| !walk.has_too_many) {
            let done = if turn.is_link { walk.copy(&turn) } else { walk.list(&turn) };
            walk.unless_unreadable(&turn.name, done).map_err(at(&turn.name))?;
        }
        if let Some(text) = filter.changes.as_ref().map(|it| it.borrow().text()).filter(|text| !text.is_empty()) {
            walk.tree.entries.insert(CHANGES.into(), Content::Text(text));
        }
        Ok((!walk.has_too_many).then_some(walk.tree))
    }

    /// The target of a link below the root, as the job would have found it. `None` unless it is below the root too.
    fn resolve(&self, link: &Path) -> Option<PathBuf> {
        self.follow(link)?.strip_prefix(self.seen_as).ok().map(Path::to_owned)
    }

    /// The absolute path to which a link leads. The part of it that is outside the root is not resolved.
    fn follow(&self, link: &Path) -> Option<PathBuf> {
        let (mut reached, mut rest) = (self.seen_as.to_owned(), link.to_owned());
        for _ in 0..STEPS_MAX {
            let mut parts = rest.components();
            match parts.next() {
                None => return Some(reached),
                Some(Component::ParentDir) => _ = reached.pop(),
                Some(Component::CurDir) => {}
                Some(part) => reached.push(part),
            }
            rest = parts.as_path().to_owned();
            if self.seen_as.starts_with(&reached) {
                continue;
            }
            if self.omitted.second_name.as_ref().is_some_and(|name| reached == self.seen_as.join(name)) {
                reached.set_file_name(PROJECT);
            }
            let Ok(below) = reached.strip_prefix(self.seen_as) else { return Some(reached.join(rest)) };
            let path = self.root.join(below);
            if path.symlink_metadata().ok()?.is_symlink() {
                rest = path.read_link().ok()?.join(rest);
                reached.pop();
            }
        }
        None
    }
}

/// One entry is kept for the notice, and one for the changes.
fn names_max(filter: &Filter<'_>) -> usize {
    ENTRIES_MAX - 1 - usize::from(filter.changes.is_some())
}

impl Walk<'_> {
    fn list(&mut self, directory: &Turn) -> io::Result<()> {
        let (names, has_more) = self.first_names(directory, names_max(self.filter) - self.seen)?;
        if has_more && self.chosen.is_none() && !directory.is_copy {
            self.has_too_many = true;
            return Ok(());
        } else if has_more {
            self.leave_out(&directory.name.join("…"), TOO_MANY);
        }
        self.seen += names.len();
        for last in names {
            let name = directory.name.join(&last);
            let added = self.add(&name, directory.source.join(last), directory.is_copy);
            self.unless_unreadable(&name, added)?;
        }
        Ok(())
    }

    /// The first `most` names in a directory that are chosen and not omitted, and whether it has more.
    fn first_names(&self, Turn { source, .. }: &Turn, most: usize) -> io::Result<(BTreeSet<OsString>, bool)> {
        let path = self.outputs.root.join(source);
        let (entries, directory) = (fs::read_dir(&path)?, File::open(&path)?);
        let wanted = entries.filter(|entry| !entry.as_ref().is_ok_and(|it| self.filter.omits(&directory, source, it)));
        let (mut names, mut has_more) = (BTreeSet::new(), false);
        for entry in wanted.take(if most == 0 { 1 } else { usize::MAX }) {
            let name = entry?.file_name();
            if self.chosen.as_ref().is_some_and(|chosen| !chosen.contains(&source.join(&name))) {
                has_more = true;
                continue;
            }
            names.insert(name);
            if names.len() > most {
                names.pop_last();
                has_more = true;
            }
        }
        Ok((names, has_more))
    }

    fn copy(&mut self, link: &Turn) -> io::Result<()> {
        let is_above = |target: &PathBuf| {
            let is_copied = |above| self.outputs.resolve(above).is_some_and(|source| source.starts_with(target));
            link.name.ancestors().skip(1).any(is_copied)
        };
        let target = self.outputs.resolve(&link.source);
        let is_listed = || {
            let text = self.outputs.root.join(&link.source).read_link();
            text.is_ok_and(|text| self.filter.lists_link(&link.source, &text))
        };
        let is_omitted = match &target {
            Some(target) => self.filter.hides(target),
            None if is_listed() => true,
            None => self.outputs.follow(&link.source).is_some_and(|path| self.filter.is_shared(&path)),
        };
        if is_omitted {
            return Ok(());
        }
        // A checkpoint lacks an unchanged file, so a link to one is saved as a file.
        let is_saved = |it: &PathBuf| !self.filter.is_unchanged(it, || self.outputs.root.join(it).symlink_metadata());
        if let Some(target) = target.clone().filter(|target| link.name == link.source && is_saved(target)) {
            self.tree.links.insert(link.name.clone(), target);
        }
        match target {
            None => self.leave_out(&link.name, "the link does not lead to an output"),
            Some(target) if is_above(&target) => self.leave_out(&link.name, "the link leads to a directory above it"),
            Some(target) => self.add(&link.name, target, true)?,
        }
        Ok(())
    }

    fn add(&mut self, name: &Path, source: PathBuf, is_copy: bool) -> io::Result<()> {
        let path = self.outputs.root.join(&source);
        let about = path.symlink_metadata()?;
        let bytes =
            self.bytes.saturating_add(archive::entry_bytes(name, if about.is_file() { about.len() } else { 0 }));
        let turn = Turn { is_copy, entries: 0, name: name.to_owned(), source, is_link: false };
        if name.as_os_str().len() > PATH_MAX {
            self.leave_out(name, "the path is too long");
        } else if about.is_symlink() {
            self.turns.insert(Turn { is_copy: true, is_link: true, ..turn });
        } else if bytes > self.outputs.max_bytes && (is_copy || self.outputs.leaves_out_large) {
            self.tree.is_too_large = true;
            self.leave_out(name, TOO_LARGE);
        } else if about.is_dir() {
            let entries = if is_copy { 0 } else { fs::read_dir(path)?.take(ENTRIES_MAX).count() };
            self.turns.insert(Turn { entries, ..turn });
            self.keep(name, Content::Directory, bytes);
        } else if about.is_file() {
            File::open(&path)?;
            self.keep(name, Content::File(path), bytes);
        } else {
            self.leave_out(name, "it is a socket, a pipe or a device");
        }
        Ok(())
    }

    fn keep(&mut self, name: &Path, content: Content, bytes: u64) {
        self.tree.entries.insert(name.to_owned(), content);
        self.bytes = bytes;
    }

    /// Passes on the errors that are not the job's own doing.
    fn unless_unreadable(&mut self, name: &Path, done: io::Result<()>) -> io::Result<()> {
        match done.as_ref().map_err(io::Error::kind) {
            Err(ErrorKind::PermissionDenied) => self.leave_out(name, "the worker may not read it"),
            Err(ErrorKind::InvalidFilename) => self.leave_out(name, "the path is too long"),
            _ => return done,
        }
        Ok(())
    }

    fn leave_out(&mut self, name: &Path, why: &str) {
        self.tree.left_out += 1;
        if self.tree.lacking.len() < LACKING_MAX && !self.tree.is_copy(name) {
            self.tree.lacking.push(name.to_owned());
        }
        if self.tree.notice.len() < NOTICE_BYTES {
            self.tree.notice += &format!("{name:?}: {why}\n");
        }
    }
}
