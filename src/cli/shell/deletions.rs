//! Decides whether a file that is gone on the worker may be deleted here.
//!
//! The line may have moved or copied it to a path of the worker, or may have deleted it for lack of a file that was not
//! sent. So a file is deleted only if its bytes come back under another name, or if the line names it after `rm` and runs
//! nothing that could copy it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::changes::{Change, Edit, LOCAL_SHELL, When, refusal};
use super::names::Names;
use super::reading::Verb;
use super::view::{View, time_of};
use crate::error::Failure;

/// Also notes the files that were only renamed. `may_copy` is that of the line's reading.
pub(super) fn check(changes: &mut [Change], names: &Names, may_copy: bool, view: &View) -> Result<(), Failure> {
    let gone = changes.iter().filter(|change| change.edit == Edit::Remove && !is_directory(change));
    let gone = Vec::from_iter(gone.map(|change| (change.place.clone(), change.local.clone())));
    let removed = removed_by_name(names, view);
    let copies = copies_among(changes, &gone);
    for (place, local) in gone {
        match content(&local).and_then(|content| copies.get(&content)) {
            Some(copies) => note_rename(changes, copies, local),
            None if !may_copy && place.ancestors().any(|above| removed.contains(above)) => {}
            None => {
                let fix = format!("delete it in a line that runs only rm, or {LOCAL_SHELL}");
                return Err(refusal(&view.shown(&place), "was deleted, and no copy of it has come back", &fix));
            }
        }
    }
    Ok(())
}

/// A copy that has the time of the old file is that file. Programs may have it open, so it is renamed here too.
fn note_rename(changes: &mut [Change], copies: &[usize], old: PathBuf) {
    let time = old.symlink_metadata().ok().map(|about| When::At(time_of(&about)));
    let is_same =
        |change: &Change| matches!(change.edit, Edit::Write(_)) && change.time == time && change.renamed_from.is_none();
    if let Some(at) = copies.iter().find(|at| is_same(&changes[**at])) {
        changes[*at].renamed_from = Some(old);
    }
}

/// The places that the line names after `rm`.
pub(super) fn removed_by_name(names: &Names, view: &View) -> BTreeSet<PathBuf> {
    names.of_line.iter().filter(|name| name.verb == Verb::Remove).map(|name| view.route(&name.path).itself).collect()
}

fn is_directory(change: &Change) -> bool {
    change.local.symlink_metadata().is_ok_and(|about| about.is_dir())
}

/// The digest of a file, or the text of a link.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    File([u8; 32]),
    Link(PathBuf),
}

fn content(path: &Path) -> Option<Content> {
    if let Ok(text) = path.read_link() {
        return Some(Content::Link(text));
    }
    let mut hash = Sha256::new();
    io::copy(&mut File::open(path).ok()?, &mut hash).ok()?;
    Some(Content::File(hash.finalize().into()))
}

/// The numbers of the changes that may be copies of the entries that are gone, by their contents.
fn copies_among(changes: &[Change], gone: &[(PathBuf, PathBuf)]) -> BTreeMap<Content, Vec<usize>> {
    let size = |path: &Path| path.symlink_metadata().ok().filter(|about| about.is_file()).map(|about| about.len());
    let sizes = BTreeSet::from_iter(gone.iter().filter_map(|(_, local)| size(local)));
    let of_file = |path: &Path| size(path).filter(|size| sizes.contains(size)).and_then(|_| content(path));
    let mut copies = BTreeMap::<_, Vec<_>>::new();
    for (at, change) in changes.iter().enumerate() {
        let content = match &change.edit {
            Edit::Write(file) => of_file(file),
            Edit::Adjust => of_file(&change.local),
            Edit::MakeLink(text) => Some(Content::Link(text.clone())),
            Edit::Remove | Edit::MakeDirectory => None,
        };
        if let Some(content) = content {
            copies.entry(content).or_default().push(at);
        }
    }
    copies
}
