//! Decides whether a file that is gone on the worker may be deleted here.
//!
//! The line may have moved or copied it to a path of the worker, or may have deleted it for lack of a file that was not
//! sent. So a file is deleted only if its bytes come back under another name, or if the line names it after `rm` and runs
//! nothing that could copy it.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use ciro_base::hash;

use super::changes::{Change, Edit, LOCAL_SHELL, begins_with, refusal};
use super::names::Names;
use super::reading::Verb;
use super::view::View;
use crate::error::Failure;

/// `may_copy` is that of the line's reading.
pub(super) fn check(changes: &[Change], names: &Names, may_copy: bool, view: &View) -> Result<(), Failure> {
    // A line that names the worker's home may have put its backup there.
    let is_lost = |change: &&Change| match &change.edit {
        Edit::Remove => !is_directory(change),
        Edit::Write(file) => names.has_home() && change.local.is_file() && !begins_with(file, &change.local),
        _ => false,
    };
    let lost = Vec::from_iter(changes.iter().filter(is_lost));
    let removed = removed_by_name(names, view);
    let copies = copies_among(changes, &lost);
    for change in lost {
        let is_wanted = !may_copy && change.place.ancestors().any(|above| removed.contains(above));
        if is_wanted || content(&change.local).is_some_and(|content| copies.contains(&content)) {
            continue;
        }
        let name = view.shown(&change.place);
        if change.edit != Edit::Remove {
            return Err(refusal(&name, "was overwritten, and a copy in ~ would stay on the worker", LOCAL_SHELL));
        }
        let fix = "let the line keep it, as gzip -k does, and delete it in a line that runs only rm";
        return Err(refusal(&name, "was deleted, and no copy of it has come back", fix));
    }
    Ok(())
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
    Some(Content::File(hash::of_reader(File::open(path).ok()?).ok()?.sha256.0))
}

/// The contents of the changed entries that may be copies of the lost ones.
fn copies_among(changes: &[Change], lost: &[&Change]) -> BTreeSet<Content> {
    let size = |path: &Path| path.symlink_metadata().ok().filter(|about| about.is_file()).map(|about| about.len());
    let sizes = BTreeSet::from_iter(lost.iter().filter_map(|change| size(&change.local)));
    let of_file = |path: &Path| size(path).filter(|size| sizes.contains(size)).and_then(|_| content(path));
    let contents = changes.iter().filter_map(|change| match &change.edit {
        Edit::Write(file) => of_file(file),
        Edit::Adjust => of_file(&change.local),
        Edit::MakeLink(text) => Some(Content::Link(text.clone())),
        Edit::Remove | Edit::MakeDirectory => None,
    });
    contents.collect()
}
