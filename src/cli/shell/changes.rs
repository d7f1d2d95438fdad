//! Finds what a line has changed, by comparing the worker's listings with the files that were sent.
//!
//! A change that cannot be repeated exactly on this machine is refused here. [Rights](super::rights) and
//! [conflicts](super::conflicts) are judged afterwards.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use ciro_base::hash;
use nix::unistd::{AccessFlags, eaccess};

use super::names::{OR_RUN, is_cache};
use super::parcel::{HARD_LINKS, INPUT, NEWEST};
use super::report::{self, ENDED, EntryKind, Listed, Listings, Report, STARTED};
use super::view::{Entry, TREE, Time, View, time_of};
use crate::error::{Failure, Kind};

pub(super) const LOCAL_SHELL: &str = "run this line with a local shell";

/// The fix for what `ciro run` does not send or bring back either.
pub(super) const ONLY_HERE: &str = "only a local shell can run this line";

#[derive(Debug)]
pub(super) struct Change {
    pub place: PathBuf,
    pub local: PathBuf,
    pub edit: Edit,
    /// `None`: it stays.
    pub mode: Option<u32>,
    pub time: Option<When>,
    /// The line has put another file at this place, instead of writing to the old one.
    pub is_other_file: bool,
    /// The local file that already has the new bytes, and leaves its place.
    pub renamed_from: Option<PathBuf>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Remove,
    MakeDirectory,
    /// With the bytes of this file.
    Write(PathBuf),
    /// With this text.
    MakeLink(PathBuf),
    /// Only the mode or the time has changed.
    Adjust,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum When {
    /// While the line ran. The time is the worker's, so only its order counts.
    During(Time),
    /// The line has chosen the time, as `touch -d` and `cp -p` do.
    At(Time),
}

struct Comparison<'a> {
    view: &'a View,
    report: &'a Report,
    listings: &'a Listings,
}

pub(super) fn refusal(name: &str, why: &str, fix: &str) -> Failure {
    Failure::new(Kind::Failed, format!("{name} {why}, so nothing was written")).hint(or_run(fix))
}

pub(super) fn or_run(fix: &str) -> String {
    if fix.ends_with(ONLY_HERE) { fix.to_owned() } else { format!("{fix}{OR_RUN}") }
}

/// Adds the options that the hint does not name yet, so that one more try is enough.
pub(super) fn also_needs(failure: Failure, options: &[String]) -> Failure {
    let Some(fix) = failure.hint.as_ref().map(|hint| hint.trim_end_matches(OR_RUN)) else { return failure };
    let is_new = |option: &&String| !format!("{fix} ").contains(&format!("{option} "));
    let further = Vec::from_iter(options.iter().filter(is_new).map(String::as_str)).join(" ");
    if further.is_empty() || fix.ends_with(ONLY_HERE) {
        return failure;
    }
    Failure { hint: Some(or_run(&format!("{fix}. The line also needs {further}"))), ..failure }
}

/// The changes in the order of their places, so each directory comes before its entries.
pub(super) fn find(view: &View, report: &Report, listings: &Listings) -> Result<Vec<Change>, Failure> {
    let comparison = Comparison { view, report, listings };
    let mut changes = Vec::new();
    for place in view.entries.keys().filter(|place| !listings.after.contains_key(*place) && !is_cache(place)) {
        changes.push(comparison.change(place, Edit::Remove)?);
    }
    for (place, listed) in listings.after.iter().filter(|(place, _)| !is_of_runner(place) && !is_cache(place)) {
        changes.extend(comparison.compare(place, listed)?);
    }
    if listings.after.keys().any(|place| place.starts_with(HARD_LINKS) && report.file(place).is_some()) {
        return Err(refusal("a file with hard links", "was changed", LOCAL_SHELL));
    }
    changes.sort_by(|a, b| a.place.cmp(&b.place));
    Ok(changes)
}

/// Notes the files that were only renamed. Programs may have them open, so they are renamed here too.
pub(super) fn note_renames(changes: &mut [Change], listings: &Listings) {
    let has_left =
        |change: &&Change| change.edit == Edit::Remove || change.is_other_file && change.edit != Edit::Adjust;
    let old_inode = |change: &Change| Some((listings.before.get(&change.place)?.inode, change.local.clone()));
    let mut left = BTreeMap::from_iter(changes.iter().filter(has_left).filter_map(old_inode));
    for change in changes {
        if let (Edit::Write(file), Some(listed)) = (&change.edit, listings.after.get(&change.place)) {
            let is_equal = |old: &PathBuf| !old.is_symlink() && begins_with(file, old) && begins_with(old, file);
            change.renamed_from = left.remove(&listed.inode).filter(is_equal);
        }
    }
}

/// Whether `longer` begins with the bytes of `start`.
pub(super) fn begins_with(longer: &Path, start: &Path) -> bool {
    let digest = |path: &Path, length: u64| hash::of_reader(File::open(path)?.take(length));
    let compared = start.metadata().and_then(|about| Ok(digest(longer, about.len())? == digest(start, about.len())?));
    compared.unwrap_or(false)
}

fn is_of_runner(place: &Path) -> bool {
    [STARTED, ENDED, HARD_LINKS, INPUT, NEWEST].iter().any(|own| place.starts_with(own))
}

/// Whether a link at `place` leads to the same entry here as on the worker.
fn stays_inside(place: &Path, text: &Path) -> bool {
    let up = text.components().take_while(|part| matches!(part, Component::ParentDir | Component::CurDir));
    let steps = up.clone().filter(|part| *part == Component::ParentDir).count();
    let leads_down = text.components().skip(up.count()).all(|part| matches!(part, Component::Normal(_)));
    leads_down && steps + 2 <= place.iter().count() && !text.as_os_str().is_empty()
}

impl Comparison<'_> {
    fn compare(&self, place: &Path, listed: &Listed) -> Result<Option<Change>, Failure> {
        let sent = self.view.entries.get(place);
        let before = self.listings.before.get(place);
        let edit = self.edit(place, listed, sent)?;
        self.check(place, listed, before, &edit)?;
        let has_attributes = listed.kind != EntryKind::Link;
        let is_new = edit != Edit::Adjust;
        let old_mode = before.map(|it| it.mode).or(sent.map(|it| it.about.mode())).map(|mode| mode & 0o777);
        let mode = Some(listed.mode & 0o777).filter(|mode| has_attributes && (is_new || Some(*mode) != old_mode));
        let has_time = has_attributes && (is_new || before.is_some_and(|before| before.time != listed.time));
        let time = has_time.then(|| self.when(listed.time));
        if !is_new && mode.is_none() && time.is_none() {
            return Ok(None);
        }
        let is_other_file = before.is_some_and(|before| before.inode != listed.inode);
        Ok(Some(Change { mode, time, is_other_file, ..self.change(place, edit)? }))
    }

    fn change(&self, place: &Path, edit: Edit) -> Result<Change, Failure> {
        let outside = || refusal(&self.view.shown(place), "is outside the working directory", LOCAL_SHELL);
        let local = self.view.local(place).ok_or_else(outside)?;
        let is_root = place.iter().count() == 1;
        if place == Path::new(TREE) && edit != Edit::Adjust || is_root && !self.view.entries.contains_key(place) {
            return Err(outside());
        }
        let place = place.to_owned();
        Ok(Change { place, local, edit, mode: None, time: None, is_other_file: false, renamed_from: None })
    }

    fn edit(&self, place: &Path, listed: &Listed, sent: Option<&Entry>) -> Result<Edit, Failure> {
        let refuse = |why| Err(refusal(&self.view.shown(place), why, LOCAL_SHELL));
        if sent.is_some_and(|sent| sent.about.is_dir() != (listed.kind == EntryKind::Directory)) {
            return refuse("has changed between a directory and a file");
        }
        match listed.kind {
            EntryKind::Special => refuse("is a pipe, a socket or a device"),
            EntryKind::Directory => Ok(if sent.is_some() { Edit::Adjust } else { Edit::MakeDirectory }),
            EntryKind::File => self.edit_of_file(place, listed, sent),
            EntryKind::Link => {
                let text = self.listings.link_texts.get(place).ok_or_else(report::incomplete)?;
                let old_text = sent.and_then(|sent| sent.link.as_ref()).map(|link| link.text.as_os_str());
                match text {
                    _ if old_text == Some(text.as_os_str()) => Ok(Edit::Adjust),
                    _ if stays_inside(place, text) => Ok(Edit::MakeLink(text.clone())),
                    _ => refuse("is a link that is absolute or may lead out of the directory"),
                }
            }
        }
    }

    /// The runner also returns unchanged files whose names `sha256sum` must escape.
    fn edit_of_file(&self, place: &Path, listed: &Listed, sent: Option<&Entry>) -> Result<Edit, Failure> {
        let old = sent.filter(|sent| sent.about.is_file()).zip(self.view.local(place));
        let Some((old, local)) = old else {
            return self.report.file(place).map(Edit::Write).ok_or_else(report::incomplete);
        };
        let is_equal =
            |file: &PathBuf| file.metadata().is_ok_and(|new| new.len() == old.about.len()) && begins_with(file, &local);
        match self.report.file(place).filter(|file| !is_equal(file)) {
            // Only root can write every file, so the line may have failed here.
            Some(_) if listed.user == 0 && eaccess(&local, AccessFlags::W_OK).is_err() => {
                Err(refusal(&self.view.shown(place), "is read-only here, and the worker is root", "make it writable"))
            }
            Some(_) if old.about.mode() & 0o6000 != 0 => {
                Err(refusal(&self.view.shown(place), "has a setuid or setgid bit, and was written", ONLY_HERE))
            }
            Some(file) => Ok(Edit::Write(file)),
            // Another file with the same bytes has replaced a hard link.
            None if old.about.nlink() > 1 && listed.names == 1 => Ok(Edit::Write(local)),
            None => Ok(Edit::Adjust),
        }
    }

    fn check(&self, place: &Path, listed: &Listed, before: Option<&Listed>, edit: &Edit) -> Result<(), Failure> {
        let parent = place.parent().filter(|parent| parent.file_name().is_some());
        if parent.is_some_and(|it| self.listings.after.get(it).is_none_or(|it| it.kind != EntryKind::Directory)) {
            return Err(report::incomplete());
        }
        let known_names = before.filter(|_| *edit == Edit::Adjust).map_or(1, |before| before.names);
        let refuse = |why, fix| Err(refusal(&self.view.shown(place), why, fix));
        // A new entry may take its group and the setgid bit from its directory.
        let above = parent.and_then(|parent| self.listings.after.get(parent));
        let inherited = above.filter(|_| listed.kind == EntryKind::Directory).map_or(0, |above| above.mode & 0o2000);
        let has_usual_bits = listed.mode & 0o7000 == before.map_or(inherited, |before| before.mode & 0o7000);
        let usual = || [self.listings.after.get(Path::new(ENDED)), before, above].into_iter().flatten();
        if listed.kind != EntryKind::Directory && listed.names > known_names {
            return refuse("is a hard link that was made or written", LOCAL_SHELL);
        } else if !has_usual_bits && (before.is_some() || parent.is_some()) {
            return refuse("has got or lost a setuid, setgid or sticky bit", ONLY_HERE);
        } else if usual().all(|it| it.user != listed.user) || usual().all(|it| it.group != listed.group) {
            return refuse("has got another owner or group", ONLY_HERE);
        }
        Ok(())
    }

    fn when(&self, time: Time) -> When {
        let mark = |name: &str| self.listings.after.get(Path::new(name)).map_or(0, |listed| listed.time);
        if (mark(STARTED)..=mark(ENDED)).contains(&time) {
            return When::During(time);
        }
        // The worker may have had a rounded time for a file that was sent.
        let mut sources = self.listings.before.iter().filter(|(_, before)| before.time == time);
        When::At(sources.find_map(|(place, _)| self.view.entries.get(place)).map_or(time, |sent| time_of(&sent.about)))
    }
}
