//! Chooses the files that travel for a line, and says how a file that has stayed here can travel.
//!
//! Invariants
//!
//! * A file travels only if the line spells it out, `--in` names it, or it is below such a directory or behind such a link.
//! * Of the files that git ignores in such a directory, only [`Products`] travel, and only to a trusted worker.
//! * What is left out of a named directory is said, unless the user's own patterns or the defaults leave it out of `--in`.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::changes::{ONLY_HERE, also_needs, or_run};
use super::names::{Names, is_cache, shown};
use super::products::Products;
use super::reading::{Role, Verb};
use super::view::View;
use super::words::quoted;
use crate::error::Failure;
use crate::uploads::credentials::has_name;
use crate::uploads::tree::{Tree, is_excluded};

pub(super) struct Selection {
    pub view: View,
    /// `None` without `--trusted`.
    pub products: Option<Products>,
    excluded: Vec<String>,
    ignored_by_git: Vec<PathBuf>,
}

impl Selection {
    pub fn of(names: &Names, excluded: &[String], products: Option<&Products>, here: &Path) -> Result<Self, Failure> {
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
        let ignored_by_git = tree.ignored_by_git.clone();
        let mut selection = Self { view, products: products.cloned(), excluded: excluded.to_vec(), ignored_by_git };
        products.into_iter().for_each(|products| selection.add_products(products, &mut tree));
        empty_directories(names).filter(|name| here.join(name).is_dir()).for_each(|name| selection.view.add(name));
        selection.check(names)?;
        selection.check_removed(names, &tree.ignored)?;
        let is_input = |name: &Path| names.inputs.iter().any(|input| name.starts_with(input));
        let is_expected = |name: &Path| is_cache(name) || is_input(name) && is_excluded(here, name, excluded);
        tree.ignored.retain(|name| words.contains(&name) || names.inputs.contains(name) || !is_expected(name));
        tree.report_names(|name| names.inputs.contains(name))?;
        Ok(selection)
    }

    /// Moves them from the ignored entries of the tree into the view.
    fn add_products(&mut self, products: &Products, tree: &mut Tree) {
        let entries = BTreeSet::from_iter(self.ignored_by_git.iter().flat_map(|name| products.with_entries(name)));
        tree.ignored.retain(|name| !entries.contains(name));
        for name in entries {
            if products.has(&name) && !is_excluded(self.view.here(), &name, &self.excluded) {
                self.view.add(&name);
            } else if !self.view.has(&name) {
                tree.ignored.push(name);
            }
        }
    }

    /// How the user can send a file that exists here. A stranger may have named it, so a private one is never suggested.
    pub fn fix_for(&self, name: &Path) -> String {
        let here = self.view.here();
        let end = here.join(name).canonicalize().unwrap_or_default();
        let tree = Tree::of_names(here, &[], &[&name.to_owned()], &self.excluded).unwrap_or_default();
        let is_secret = has_name(name) || has_name(end.strip_prefix(here).unwrap_or(&end));
        if is_secret || !tree.private.is_empty() || !(end.is_file() || end.is_dir()) {
            return format!("it is private or no regular file, so {ONLY_HERE}");
        } else if let Some(excluded) = self.first_excluded(name).map(shown) {
            return format!("send it with the line !/{excluded} at the end of .ciroignore, and without --exclude");
        }
        match self.ignored_by_git.iter().find(|ignored| name.starts_with(ignored)).map(|it| exception(it, here)) {
            Some(pattern) => format!("git ignores it: add the line {pattern} to .ciroignore, or use {}", option(name)),
            None => format!("send it with {}", option(name)),
        }
    }

    /// The options for those of the files whose fix is `--in`.
    pub fn options_for<'a>(&self, names: impl Iterator<Item = &'a Path>) -> Vec<String> {
        let names = BTreeSet::from_iter(names).into_iter();
        names.filter(|name| self.fix_for(name).ends_with(&option(name))).map(option).collect()
    }

    /// The name, or the directory above it, that even `--in` does not send.
    fn first_excluded<'a>(&self, name: &'a Path) -> Option<&'a Path> {
        let is_left_out = |path: &&Path| {
            let tree = Tree::of_names(self.view.here(), &[], &[&path.to_path_buf()], &self.excluded);
            path.file_name().is_some() && tree.is_ok_and(|tree| !tree.entries.contains_key(*path))
        };
        name.ancestors().take_while(is_left_out).last()
    }

    fn check(&self, names: &Names) -> Result<(), Failure> {
        if let Some(place) = self.view.entries.keys().find(|place| place.as_os_str().as_bytes().contains(&b'\n')) {
            let message = format!("the name {} has a line break", self.view.shown(place));
            return Err(Failure::usage(message).hint("rename it, or leave it out with .ciroignore"));
        }
        let used = names.of_line.iter().filter(|name| !name.is_sent && name.role != Role::Overwritten);
        let lacking = Vec::from_iter(used.map(|name| &name.path).filter(|it| !is_cache(it) && self.lacks(it, names)));
        let Some(first) = lacking.first() else { return Ok(()) };
        let message = format!("the line uses {}, but does not spell it out as a word", shown(first));
        let failure = Failure::usage(message).hint(or_run(&self.fix_for(first)));
        Err(also_needs(failure, &self.options_for(lacking.iter().map(|path| path.as_path()))))
    }

    /// `rm -r d && mkdir d` would leave the files of `d` that were not sent.
    fn check_removed(&self, names: &Names, left_out: &[PathBuf]) -> Result<(), Failure> {
        let removed = names.of_line.iter().filter(|name| matches!(name.verb, Verb::Remove | Verb::Move));
        let removed = BTreeSet::from_iter(removed.map(|name| name.path.as_path()));
        let is_removed = |path: &&PathBuf| !is_cache(path) && path.ancestors().any(|above| removed.contains(above));
        let Some(kept) = left_out.iter().find(is_removed) else { return Ok(()) };
        let message = format!("the line deletes or moves {}, which is not sent", shown(kept));
        Err(Failure::usage(message).hint(or_run(&self.fix_for(kept))))
    }

    /// A directory that travels only as the parent of other names lacks its files.
    pub fn lacks(&self, path: &Path, names: &Names) -> bool {
        let local = self.view.here().join(path);
        if !self.view.has(path) {
            return local.exists() && !names.sent().any(|sent| sent == path);
        }
        local.is_dir() && !names.sent().chain(&names.inputs).any(|named| path.starts_with(named))
    }
}

fn option(name: &Path) -> String {
    format!("--in {}", quoted(&shown(name)))
}

/// The line finds these directories, also if none of their files is sent.
fn empty_directories(names: &Names) -> impl Iterator<Item = &Path> {
    let parents = names.of_line.iter().flat_map(|name| name.path.ancestors().skip(usize::from(!is_cache(&name.path))));
    parents.chain(names.results.iter().chain(&names.passed).flat_map(|path| path.ancestors()))
}

/// The pattern that sends an ignored entry. One for `main.d` must send the next build's `util.d` too.
fn exception(ignored: &Path, here: &Path) -> String {
    match ignored.extension().filter(|_| !here.join(ignored).is_dir()) {
        Some(extension) => format!("!*.{}", shown(Path::new(extension))),
        None => format!("!/{}", shown(ignored)),
    }
}
