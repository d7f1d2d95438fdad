//! Compares a line's changes with this machine's files as they are now.
//!
//! Invariants
//!
//! * A file is replaced or deleted only if the line has seen this version of it, or overwrites it with `>`.
//! * A directory is deleted only if the line has seen and deleted all that is in it.
//! * Nothing is written through a link.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::changes::{Change, Edit, LOCAL_SHELL, refusal};
use super::names::{CACHE, Names};
use super::reading::{Role, Verb};
use super::selection::Selection;
use super::view::{TREE, Time, View, is_same_version, time_of};
use crate::error::Failure;

/// This machine's files when the line was sent.
pub(super) struct Snapshot {
    pub selection: Selection,
    /// By the clock of the disk.
    pub taken_at: Time,
    /// The places that the line names.
    named: BTreeSet<PathBuf>,
    /// The places at which the line would not have made a directory if it had found one.
    must_be_new: BTreeSet<PathBuf>,
    /// The files that were not sent, and that the line only overwrites.
    overwritten: BTreeMap<PathBuf, Metadata>,
}

impl Snapshot {
    pub fn new(selection: Selection, names: &Names, has_noclobber: bool, taken_at: Time) -> Self {
        let view = &selection.view;
        let mut named = BTreeSet::new();
        let mut otherwise_used = BTreeSet::new();
        for name in &names.of_line {
            let place = view.route(&name.path).end;
            otherwise_used.extend((name.role != Role::Overwritten || has_noclobber).then(|| place.clone()));
            named.insert(place);
        }
        // In `cp -r d bak && : >d/log`, the line would have read the file.
        let read = names.of_line.iter().filter(|name| name.role == Role::Argument && name.verb != Verb::MakeIfMissing);
        let read = BTreeSet::from_iter(read.map(|name| view.route(&name.path).end));
        let is_unseen = |place: &&PathBuf| {
            !view.entries.contains_key(*place) && !place.ancestors().any(|above| read.contains(above))
        };
        let unsent = named.difference(&otherwise_used).filter(is_unseen);
        let about = |place: &PathBuf| view.local(place)?.symlink_metadata().ok();
        let existing = unsent.filter_map(|place| Some((place.clone(), about(place)?)));
        let overwritten = existing.filter(|(_, about)| about.is_file() && about.nlink() == 1).collect();
        let places_with = |is_made: bool| {
            let names = names.of_line.iter().filter(move |name| (name.verb == Verb::MakeNew) == is_made);
            BTreeSet::from_iter(names.map(|name| view.route(&name.path).end))
        };
        let is_left_out = |place: &&PathBuf| !view.entries.contains_key(*place) && about(place).is_some();
        let mut must_be_new = &places_with(true) - &places_with(false);
        must_be_new.extend(named.iter().filter(is_left_out).cloned());
        Self { selection, taken_at, named, must_be_new, overwritten }
    }

    pub fn view(&self) -> &View {
        &self.selection.view
    }

    /// The time that the line's outputs get. It is before every change of an input that the line has missed.
    pub fn time_of_outputs(&self, changes: &[Change], now: Time) -> Time {
        let mut time = now;
        for (place, sent) in &self.view().entries {
            let Some(about) = self.view().local(place).and_then(|local| local.symlink_metadata().ok()) else {
                continue;
            };
            if !is_same_version(&sent.about, &about) {
                // Each output takes a nanosecond, and none may look older than what the line has read.
                time = time.min(self.taken_at + changes.len() as Time);
            }
            if about.is_file() && self.named.contains(place) && time_of(&about) > time_of(&sent.about) {
                time = time.min(time_of(&about) - 1);
            }
        }
        time
    }

    /// The changes as they are to be made here. `usual_mode` is that of a file that `>` creates.
    pub fn reconcile(&self, changes: Vec<Change>, usual_mode: u32) -> Result<Vec<Change>, Failure> {
        let removed = changes.iter().filter(|change| change.edit == Edit::Remove);
        let removed = BTreeSet::from_iter(removed.map(|change| change.local.clone()));
        let mut remaining = Vec::new();
        for mut change in changes {
            self.check_way(&change)?;
            let now = change.local.symlink_metadata().ok();
            match (self.view().entries.get(&change.place), now) {
                (None, None) => {}
                (None, Some(now)) if now.is_dir() && self.may_exist(&change) => continue,
                (None, Some(now)) => {
                    self.check_unsent(&change, &now)?;
                    change.mode = change.mode.map(|mode| if mode == usual_mode { now.mode() & 0o777 } else { mode });
                }
                (Some(sent), Some(now)) if sent.about.is_dir() && now.is_dir() => {
                    self.check_emptied(&change, &removed)?;
                    // Another line has changed it later.
                    change.time = change.time.filter(|_| time_of(&now) == time_of(&sent.about));
                }
                (Some(sent), Some(now)) if is_same_version(&sent.about, &now) => {}
                (Some(_), _) => return Err(self.changed_here(&change.place)),
            }
            remaining.push(change);
        }
        Ok(remaining)
    }

    /// The options that send the files which these changes would replace unseen.
    pub fn lacking_options(&self, changes: &[Change]) -> Vec<String> {
        let is_known = |place| self.view().entries.contains_key(place) || self.overwritten.contains_key(place);
        let unseen = changes.iter().filter(|change| !is_known(&change.place) && change.local.is_file());
        self.selection.options_for(unseen.filter_map(|change| change.place.strip_prefix(TREE).ok()))
    }

    /// Several lines may run `mkdir -p out` at once, but only one may succeed with `mkdir lock`.
    fn may_exist(&self, change: &Change) -> bool {
        change.edit == Edit::MakeDirectory && !self.must_be_new.contains(&change.place)
    }

    fn check_way(&self, change: &Change) -> Result<(), Failure> {
        let above = change.local.ancestors().skip(1).take(change.place.iter().count() - 1);
        if above.into_iter().any(Path::is_symlink) || self.view().is_ambiguous(&change.local) {
            let fix = format!("name the link with --in, or {LOCAL_SHELL}");
            return Err(refusal(&self.view().shown(&change.place), "is behind a link", &fix));
        }
        Ok(())
    }

    fn check_unsent(&self, change: &Change, now: &Metadata) -> Result<(), Failure> {
        match self.overwritten.get(&change.place) {
            Some(then) if is_same_version(then, now) && matches!(change.edit, Edit::Write(_)) => Ok(()),
            Some(_) => Err(self.changed_here(&change.place)),
            None if time_of(now) > self.taken_at => Err(self.changed_here(&change.place)),
            None => Err(self.unseen(&change.place, "exists here, but was not sent")),
        }
    }

    fn check_emptied(&self, change: &Change, removed: &BTreeSet<PathBuf>) -> Result<(), Failure> {
        if change.edit != Edit::Remove {
            return Ok(());
        }
        let mut entries = change.local.read_dir().into_iter().flatten().flatten();
        let left = entries.find(|entry| !removed.contains(&entry.path()) && entry.file_name() != CACHE);
        let Some(left) = left else { return Ok(()) };
        Err(self.unseen(&change.place.join(left.file_name()), "was not sent, but its directory was deleted"))
    }

    fn unseen(&self, place: &Path, why: &str) -> Failure {
        let fix = place.strip_prefix(TREE).map_or(LOCAL_SHELL.to_owned(), |name| self.selection.fix_for(name));
        refusal(&self.view().shown(place), why, &fix)
    }

    fn changed_here(&self, place: &Path) -> Failure {
        let fix = "run the line again, and let each line write files of its own";
        refusal(&self.view().shown(place), "has changed here while the line ran", fix)
    }
}
