//! Chooses the files that travel for a line, and says how a file that has stayed here can travel.
//!
//! Invariants
//!
//! * A file travels only if the line spells it out, `--in` names it, or it is below such a directory or behind such a link.
//! * What is left out of a named directory is said, unless the user's own patterns or the defaults leave it out of `--in`.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::names::{Names, shown};
use super::reading::{Role, Verb};
use super::view::View;
use super::words::quoted;
use crate::error::Failure;
use crate::uploads::tree::{Tree, is_private};

pub(super) struct Selection {
    pub view: View,
    excluded: Vec<String>,
    ignored_by_git: Vec<PathBuf>,
}

impl Selection {
    pub fn of(names: &Names, excluded: &[String], here: &Path) -> Result<Self, Failure> {
        let mut words = Vec::from_iter(names.sent().filter(|path| here.join(path).symlink_metadata().is_ok()));
        words.sort();
        words.dedup();
        let mut tree = Tree::of_names(here, &words, &Vec::from_iter(&names.inputs), excluded)?;
        let mut view = View::new(here);
        tree.entries.keys().for_each(|name| view.add(name));
        for name in std::mem::take(&mut tree.unusable) {
            // A link to a directory is followed only if it is named.
            let is_whole = here.join(&name).canonicalize().map_or(true, |end| view.has_local(&end));
            if !view.add_inner_link(&name) || !is_whole {
                tree.unusable.push(name);
            }
        }
        empty_directories(names).filter(|name| here.join(name).is_dir()).for_each(|name| view.add(name));
        let selection = Self { view, excluded: excluded.to_vec(), ignored_by_git: tree.ignored_by_git.clone() };
        selection.check(names)?;
        selection.check_removed(names, &tree.ignored)?;
        tree.report_names();
        Ok(selection)
    }

    /// How the user can send a file that exists here. A stranger may have named it, so a private one is never suggested.
    pub fn fix_for(&self, name: &Path) -> String {
        let here = self.view.here();
        let end = here.join(name).canonicalize().unwrap_or_default();
        let tree = Tree::of_names(here, &[], &[&name.to_owned()], &self.excluded).unwrap_or_default();
        let is_secret = is_private(name) || is_private(end.strip_prefix(here).unwrap_or(&end));
        if is_secret || !tree.private.is_empty() || !(end.is_file() || end.is_dir()) {
            return "it is private or no regular file, so run this line with a local shell".to_owned();
        } else if let Some(excluded) = self.first_excluded(name) {
            return format!(
                "send it with the line !/{} at the end of .ciroignore, and without --exclude",
                shown(excluded)
            );
        }
        let option = format!("--in {}", quoted(&shown(name)));
        match self.ignored_by_git.iter().find(|ignored| name.starts_with(ignored)) {
            Some(ignored) => {
                format!("git ignores it: add the line {} to .ciroignore, or use {option}", exception(ignored, here))
            }
            None => format!("send it with {option}"),
        }
    }

    /// The name, or the directory above it, that even `--in` does not send.
    fn first_excluded<'a>(&self, name: &'a Path) -> Option<&'a Path> {
        let is_excluded = |path: &&Path| {
            let tree = Tree::of_names(self.view.here(), &[], &[&path.to_path_buf()], &self.excluded);
            path.file_name().is_some() && tree.is_ok_and(|tree| !tree.entries.contains_key(*path))
        };
        name.ancestors().take_while(is_excluded).last()
    }

    fn check(&self, names: &Names) -> Result<(), Failure> {
        if let Some(place) = self.view.entries.keys().find(|place| place.as_os_str().as_bytes().contains(&b'\n')) {
            let message = format!("the name {} has a line break", self.view.shown(place));
            return Err(Failure::usage(message).hint("rename it, or leave it out with .ciroignore"));
        }
        let used = names.of_line.iter().filter(|name| !name.is_sent && name.role != Role::Overwritten);
        let Some(lacking) = used.map(|name| &name.path).find(|path| self.lacks(path, names)) else { return Ok(()) };
        let message = format!("the line uses {}, but does not spell it out as a word", shown(lacking));
        Err(Failure::usage(message).hint(self.fix_for(lacking)))
    }

    /// `rm -r d && mkdir d` would leave the files of `d` that were not sent.
    fn check_removed(&self, names: &Names, left_out: &[PathBuf]) -> Result<(), Failure> {
        let removed = names.of_line.iter().filter(|name| matches!(name.verb, Verb::Remove | Verb::Move));
        let removed = BTreeSet::from_iter(removed.map(|name| name.path.as_path()));
        let Some(kept) = left_out.iter().find(|path| path.ancestors().any(|above| removed.contains(above))) else {
            return Ok(());
        };
        let message = format!("the line deletes or moves {}, which is not sent", shown(kept));
        Err(Failure::usage(message).hint(self.fix_for(kept)))
    }

    /// A directory that travels only as the parent of other names lacks its files.
    fn lacks(&self, path: &Path, names: &Names) -> bool {
        let local = self.view.here().join(path);
        if !self.view.has(path) {
            return local.exists() && !names.sent().any(|sent| sent == path);
        }
        local.is_dir() && !names.sent().chain(&names.inputs).any(|named| path.starts_with(named))
    }
}

/// The line finds these directories, also if none of their files is sent.
fn empty_directories(names: &Names) -> impl Iterator<Item = &Path> {
    let parents = names.of_line.iter().flat_map(|name| name.path.ancestors().skip(1));
    parents.chain(names.results.iter().chain(&names.passed).flat_map(|path| path.ancestors()))
}

/// The pattern that sends an ignored entry. One for `main.d` must send the next build's `util.d` too.
fn exception(ignored: &Path, here: &Path) -> String {
    match ignored.extension().filter(|_| !here.join(ignored).is_dir()) {
        Some(extension) => format!("!*.{}", shown(Path::new(extension))),
        None => format!("!/{}", shown(ignored)),
    }
}
