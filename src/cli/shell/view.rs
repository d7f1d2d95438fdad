//! The files that a line sees on its worker, and where each of them is on this machine.
//!
//! A *place* is a path on the worker. The working directory has the place [`TREE`]. A file or directory outside it, to
//! which a link leads, has a number beside that: the link `data -> /mnt/sets` becomes `tree/data -> ../1`.
//!
//! Invariants
//!
//! * No place has a link above it, here or there. So a change at a place is a change of one local entry.
//! * Links stay links. Only the text of one that is absolute or leaves its directory differs on the worker.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use super::names::shown;

pub(super) const TREE: &str = "tree";

/// As in Linux.
const LINKS_MAX: usize = 40;

/// Nanoseconds since 1970.
pub(super) type Time = i128;

pub(super) const SECOND: Time = 1_000_000_000;

pub(super) struct View {
    /// The local paths of [`TREE`], and of the places `1`, `2` and so on.
    roots: Vec<PathBuf>,
    pub entries: BTreeMap<PathBuf, Entry>,
}

pub(super) struct Entry {
    /// From before the entry was read.
    pub about: Metadata,
    pub link: Option<Link>,
}

pub(super) struct Link {
    pub text: PathBuf,
    /// The place to which it leads in the end.
    end: PathBuf,
}

/// The places of a path: without following a link at its end, and with that.
pub(super) struct Route {
    pub itself: PathBuf,
    pub end: PathBuf,
}

pub(super) fn time_of(about: &Metadata) -> Time {
    Time::from(about.mtime()) * SECOND + Time::from(about.mtime_nsec())
}

/// Whether these describe one file, which nothing has changed between them.
pub(super) fn is_same_version(then: &Metadata, now: &Metadata) -> bool {
    let version = |it: &Metadata| (it.ino(), it.len(), it.mode(), time_of(it), it.ctime(), it.ctime_nsec());
    version(then) == version(now)
}

fn root_place(number: usize) -> PathBuf {
    if number == 0 { TREE.into() } else { number.to_string().into() }
}

impl View {
    /// `here` has no link in it.
    pub fn new(here: &Path) -> Self {
        let mut view = Self { roots: vec![here.to_owned()], entries: BTreeMap::new() };
        view.note(Path::new(TREE));
        view
    }

    pub fn here(&self) -> &Path {
        &self.roots[0]
    }

    /// Adds a file or an empty directory, with the directories and links that lead to it.
    pub fn add(&mut self, name: &Path) {
        if let Some(end) = self.walk(TREE.into(), name, 0) {
            self.note(&end);
        }
    }

    /// Adds a link that stays in the working directory or dangles there, but not the file that it leads to.
    pub fn add_inner_link(&mut self, name: &Path) -> bool {
        let Some((parent, last)) = name.parent().zip(name.file_name()) else { return false };
        let Some(place) = self.walk(TREE.into(), parent, 0).map(|parent| parent.join(last)) else { return false };
        let is_inner = self.here().join(name).canonicalize().map_or(true, |end| end.starts_with(self.here()));
        is_inner && self.follow(&place, 0).is_some()
    }

    /// `None` if the place is not on this machine.
    pub fn local(&self, place: &Path) -> Option<PathBuf> {
        let mut parts = place.iter();
        let first = parts.next()?;
        let number = if first == TREE { 0 } else { first.to_str()?.parse().ok()? };
        let root = self.roots.get(number).filter(|_| root_place(number) == first)?;
        Some(parts.fold(root.clone(), |path, part| path.join(part)))
    }

    /// Whether links give the worker a second place for this local path.
    pub fn is_ambiguous(&self, local: &Path) -> bool {
        self.roots.iter().filter(|root| local.starts_with(root)).count() > 1
    }

    /// The name of a place for the user.
    pub fn shown(&self, place: &Path) -> String {
        match place.strip_prefix(TREE) {
            Ok(name) => shown(name),
            Err(_) => shown(&self.local(place).unwrap_or_else(|| Path::new("..").join(place))),
        }
    }

    /// Where a path that leads only down is on the worker, whether it exists or not.
    pub fn route(&self, name: &Path) -> Route {
        let mut route = Route { itself: TREE.into(), end: TREE.into() };
        for part in name {
            route.itself = route.end.join(part);
            let link = self.entries.get(&route.itself).and_then(|entry| entry.link.as_ref());
            route.end = link.map_or(&route.itself, |link| &link.end).clone();
        }
        route
    }

    /// Whether the worker finds something at this path.
    pub fn has(&self, name: &Path) -> bool {
        self.entries.contains_key(&self.route(name).end)
    }

    /// As [`Self::has`], for a path of this machine that has no link in it.
    pub fn has_local(&self, local: &Path) -> bool {
        local.strip_prefix(self.here()).is_ok_and(|name| self.has(name))
    }

    /// Notes the directories and links along `path`, and returns its end. `None` if it leaves its root.
    fn walk(&mut self, mut at: PathBuf, path: &Path, depth: usize) -> Option<PathBuf> {
        for part in path.components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir if at.iter().count() > 1 => _ = at.pop(),
                Component::Normal(name) => at = self.step(at.join(name), depth)?,
                _ => return None,
            }
        }
        Some(at)
    }

    fn step(&mut self, place: PathBuf, depth: usize) -> Option<PathBuf> {
        if let Some(entry) = self.entries.get(&place) {
            return Some(entry.link.as_ref().map_or(place, |link| link.end.clone()));
        }
        match self.local(&place)?.symlink_metadata() {
            Ok(about) if about.is_symlink() => return self.follow(&place, depth),
            Ok(about) if about.is_dir() => self.note(&place),
            _ => {}
        }
        Some(place)
    }

    /// Notes the link at `place`, and returns its end.
    fn follow(&mut self, place: &Path, depth: usize) -> Option<PathBuf> {
        let local = self.local(place).filter(|_| depth < LINKS_MAX)?;
        let about = local.symlink_metadata().ok()?;
        let text = local.read_link().ok()?;
        let link = match self.walk(place.parent()?.to_owned(), &text, depth + 1) {
            Some(end) => Link { text, end },
            None => {
                let end = self.place_for(&local.canonicalize().ok()?)?;
                let up = PathBuf::from_iter(place.iter().skip(1).map(|_| ".."));
                Link { text: up.join(&end), end }
            }
        };
        let end = link.end.clone();
        self.entries.insert(place.to_owned(), Entry { about, link: Some(link) });
        Some(end)
    }

    /// The place of a local path that has no link in it.
    fn place_for(&mut self, local: &Path) -> Option<PathBuf> {
        let known = self.roots.iter().position(|root| local.starts_with(root));
        let number = known.unwrap_or(self.roots.len());
        if known.is_none() {
            self.roots.push(local.to_owned());
        }
        if self.roots[number].is_dir() {
            self.note(&root_place(number));
        }
        let rest = local.strip_prefix(&self.roots[number]).ok()?.to_owned();
        self.walk(root_place(number), &rest, 0)
    }

    fn note(&mut self, place: &Path) {
        let about = self.local(place).and_then(|local| local.symlink_metadata().ok());
        if let Some(about) = about.filter(|about| about.is_file() || about.is_dir()) {
            self.entries.entry(place.to_owned()).or_insert(Entry { about, link: None });
        }
    }
}
