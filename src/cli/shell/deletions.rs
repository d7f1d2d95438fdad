//! Decides whether a file that is gone on the worker may be deleted here.
//!
//! The line may have moved it to a path of the worker, or may have deleted it for lack of a file that was not sent. So a
//! file is deleted only if its bytes come back under another name, or if the line itself names it after `rm` and can have
//! left no copy on the worker.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::changes::{Change, Edit, LOCAL_SHELL, refusal};
use super::names::{Names, shown};
use super::reading::Verb;
use super::view::View;
use crate::error::Failure;

pub(super) fn check(changes: &[Change], names: &Names, view: &View) -> Result<(), Failure> {
    let gone = Vec::from_iter(changes.iter().filter(|change| change.edit == Edit::Remove && !is_directory(change)));
    let removed = removed_by_name(names, view);
    let copies = contents_that_stay(changes, &gone);
    let writes = changes.iter().any(|change| matches!(change.edit, Edit::Write(_)));
    for change in gone {
        let link = view.entries.get(&change.place).and_then(|sent| sent.link.as_ref());
        let why = match names.written_on_worker() {
            _ if content(&change.local).is_some_and(|content| copies.contains(&content)) => continue,
            _ if !change.place.ancestors().any(|above| removed.contains(above)) => {
                "was deleted, but the line does not name it after rm".to_owned()
            }
            Some(path) => format!("was deleted, and a copy at {} would stay on the worker", shown(path)),
            None if writes && link.is_some_and(|link| change.local.read_link().is_ok_and(|text| text != link.text)) => {
                "was deleted, and a copy of this link would have the worker's text".to_owned()
            }
            None => continue,
        };
        return Err(refusal(&view.shown(&change.place), &why, LOCAL_SHELL));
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
    let mut hash = Sha256::new();
    io::copy(&mut File::open(path).ok()?, &mut hash).ok()?;
    Some(Content::File(hash.finalize().into()))
}

/// Those of the changed entries that may be copies of the ones that are gone.
fn contents_that_stay(changes: &[Change], gone: &[&Change]) -> BTreeSet<Content> {
    let size = |path: &Path| path.symlink_metadata().ok().filter(|about| about.is_file()).map(|about| about.len());
    let sizes = BTreeSet::from_iter(gone.iter().filter_map(|change| size(&change.local)));
    let of_file = |path: &Path| size(path).filter(|size| sizes.contains(size)).and_then(|_| content(path));
    let staying = changes.iter().filter_map(|change| match &change.edit {
        Edit::Write(file) => of_file(file),
        Edit::Adjust => of_file(&change.local),
        Edit::MakeLink(text) => Some(Content::Link(text.clone())),
        Edit::Remove | Edit::MakeDirectory => None,
    });
    staying.collect()
}
