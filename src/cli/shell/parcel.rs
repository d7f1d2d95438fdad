//! Packs a [`View`] as the archive that the worker's `tar` unpacks, with times, modes and links.
//!
//! Invariants
//!
//! * Times keep their order, also for a `tar` that knows only whole seconds, such as that of BusyBox.
//! * A file with several names here has several there, so that [writing to it](super::changes) is noticed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ciro_blobs::archive;
use ciro_blobs::faithful::{self, Content, Entry};

use super::view::{SECOND, Time, View, time_of};

/// The line's standard input.
pub(super) const INPUT: &str = ".input";

/// An empty file with the time of the newest one. `runner.sh` compares it with the worker's clock.
pub(super) const NEWEST: &str = ".newest";

/// Has a further name for each file with hard links.
pub(super) const HARD_LINKS: &str = ".links";

pub(super) fn pack(view: &View, input: Option<&File>, now: Time, to: &File) -> Result<(), archive::Error> {
    let times = BTreeSet::from_iter(view.entries.values().map(|entry| time_of(&entry.about)));
    let seconds = whole_seconds(&times, now);
    let entry = |name: &Path, content, mode, time| Entry {
        name: name.to_owned(),
        content,
        mode,
        nanoseconds: time,
        seconds: seconds.get(&time).copied().unwrap_or(0),
    };
    let newest = times.range(..=now).next_back().copied().unwrap_or(0);
    let mut entries = vec![entry(Path::new(NEWEST), Content::Empty, 0o600, newest)];
    entries.extend(input.map(|input| entry(Path::new(INPUT), Content::Open(input), 0o600, 0)));
    let mut first_names: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
    // Unless it runs as root, BusyBox keeps the mode with which it has made a directory.
    for (place, sent) in view.entries.iter().filter(|(_, sent)| sent.about.is_dir()) {
        entries.push(entry(place, Content::Directory, sent.about.mode() & 0o7777 | 0o700, time_of(&sent.about)));
    }
    // A directory comes again after its entries, which would change its time and may need more than its mode allows.
    for (place, sent) in view.entries.iter().rev() {
        let mode = sent.about.mode() & 0o7777;
        let time = time_of(&sent.about);
        let identity = (sent.about.dev(), sent.about.ino());
        let content = match (&sent.link, first_names.get(&identity)) {
            (Some(link), _) => Content::Link(link.text.clone()),
            _ if sent.about.is_dir() => Content::Directory,
            (_, Some(first)) => Content::HardLink(first.clone()),
            _ => Content::File(view.local(place).unwrap_or_default()),
        };
        let needs_other_name = matches!(content, Content::File(_)) && sent.about.nlink() > 1;
        entries.push(entry(place, content, mode, time));
        if needs_other_name {
            first_names.insert(identity, place.clone());
            let other = Path::new(HARD_LINKS).join(first_names.len().to_string());
            entries.push(entry(&other, Content::HardLink(place.clone()), mode, time));
        }
    }
    faithful::pack(&entries, to)
}

/// Each time gets a second of its own, as near to it as the newer ones allow. Past times end before this second.
fn whole_seconds(times: &BTreeSet<Time>, now: Time) -> BTreeMap<Time, u64> {
    let mut seconds = BTreeMap::new();
    let mut taken = Time::MAX;
    for time in times.iter().rev() {
        let limit = if *time <= now { taken.min(now / SECOND) } else { taken };
        taken = (time / SECOND).min(limit - 1);
        seconds.insert(*time, u64::try_from(taken).unwrap_or(0));
    }
    seconds
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn whole_seconds_keep_the_order(times in prop::collection::btree_set(100 * SECOND..110 * SECOND, 0..20)) {
            let seconds = whole_seconds(&times, 105 * SECOND);
            prop_assert!(seconds.values().is_sorted_by(|older, newer| older < newer));
            prop_assert!(seconds.range(..=105 * SECOND).all(|(_, second)| *second < 105));
        }
    }
}
