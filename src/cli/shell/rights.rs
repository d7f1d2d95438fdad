//! Decides which changes a worker may make on this machine.
//!
//! Invariants
//!
//! * No worker changes a private name such as `.git`, or a path that neither the line nor `--out` has named.
//! * A stranger's worker creates only whole arguments and targets, and the directories above them. It replaces only the
//!   target of `>`, and only lengthens that of `>>`. Only as such a target does it create a file that tools run unasked.
//! * `--out` lets every worker create and replace. Only a trusted one deletes, makes a link, or exceeds the umask.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::changes::{Change, Edit, ONLY_HERE, When, begins_with, refusal};
use super::names::Names;
use super::reading::Role;
use super::view::{TREE, View, is_same_version};
use super::words::quoted;
use crate::error::Failure;
use crate::uploads::credentials::is_private;

/// Make, Snakemake and Python run such files if they find them, and `.ciroignore` decides what the next line sends.
const RUN_NAMES: [&str; 4] = ["makefile", "gnumakefile", "snakefile", ".ciroignore"];
const RUN_EXTENSIONS: [&str; 10] = ["mk", "mak", "make", "smk", "py", "pyc", "pyw", "pyd", "pth", "so"];

/// For more paths than these, a hint names the whole directory.
const NAMED_MAX: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Terms {
    pub is_trusted: bool,
    /// The cluster compares runs, so the result has no inodes, and labels in place of times.
    pub is_compared: bool,
    /// A change that is not named is dropped, and does not fail the line.
    pub drops_others: bool,
    pub umask: u32,
}

/// The sets have places.
pub(super) struct Rights<'a> {
    view: &'a View,
    terms: Terms,
    words: BTreeSet<PathBuf>,
    arguments: BTreeSet<PathBuf>,
    overwritten: BTreeSet<PathBuf>,
    appended: BTreeSet<PathBuf>,
    results: BTreeSet<PathBuf>,
}

fn covers(places: &BTreeSet<PathBuf>, place: &Path) -> bool {
    place.ancestors().any(|above| places.contains(above))
}

/// Whether one of the places is `directory` or below it.
fn has_below(places: &BTreeSet<PathBuf>, directory: &Path) -> bool {
    places.range(directory.to_owned()..).next().is_some_and(|first| first.starts_with(directory))
}

fn is_run_unasked(place: &Path) -> bool {
    let name = place.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    RUN_NAMES.contains(&name.as_str()) || name.starts_with("makefile.") || RUN_EXTENSIONS.contains(&extension)
}

impl<'a> Rights<'a> {
    pub fn new(names: &Names, view: &'a View, terms: Terms) -> Self {
        let places = |path: &PathBuf| {
            let route = view.route(path);
            [route.itself, route.end]
        };
        let named = || names.of_line.iter().filter(|name| name.gives_rights);
        let with = |role: Role| named().filter(move |name| name.role == role).flat_map(|name| places(&name.path));
        Self {
            view,
            terms,
            words: named().flat_map(|name| places(&name.path)).collect(),
            arguments: with(Role::Argument).collect(),
            overwritten: with(Role::Overwritten).collect(),
            appended: with(Role::Appended).collect(),
            results: names.results.iter().flat_map(places).collect(),
        }
    }

    /// The changes that are not dropped. It fails if one is private.
    pub fn kept(&self, mut changes: Vec<Change>) -> Result<Vec<Change>, Failure> {
        // Each new entry changes the time of its directory.
        changes.retain(|change| !self.is_touched_directory(change) || self.may_touch(&change.place));
        // To drop one half of a rename would lose the file.
        let removes = changes.iter().any(|change| change.edit == Edit::Remove);
        changes.retain(|change| self.is_named(change) || removes || !self.terms.drops_others);
        match changes.iter().find(|it| is_private(if it.place.starts_with(TREE) { &it.place } else { &it.local })) {
            Some(change) => Err(refusal(&self.view.shown(&change.place), "is private", ONLY_HERE)),
            None => Ok(changes),
        }
    }

    /// Fails unless all changes are allowed.
    pub fn allow(&self, changes: &[Change]) -> Result<(), Failure> {
        let refused = changes.iter().filter_map(|change| Some((change, self.objection(change)?)));
        if let Some((change, why)) = refused.min_by_key(|(change, _)| change.edit == Edit::MakeDirectory) {
            let options = self.lacking_options(changes).join(" ");
            let fix = if options.is_empty() { "--out for the link to it" } else { &options };
            return Err(refusal(
                &self.view.shown(&change.place),
                why,
                &format!("if the line should do that, add {fix}"),
            ));
        }
        Ok(())
    }

    /// The options with which all these changes are allowed.
    pub fn lacking_options(&self, changes: &[Change]) -> Vec<String> {
        let is_for_trusted =
            |it: &Change| matches!(it.edit, Edit::Remove | Edit::MakeLink(_)) || self.exceeds_umask(it);
        let needs_trust = !self.terms.is_trusted && changes.iter().any(is_for_trusted);
        let mut results = BTreeSet::new();
        for change in changes.iter().filter(|it| self.objection(it).is_some() && !(needs_trust && self.is_named(it))) {
            let argument = change.place.ancestors().find(|it| self.arguments.contains(*it) && it.iter().count() > 1);
            if change.place.starts_with(TREE) && !covers(&results, &change.place) {
                results.insert(argument.unwrap_or(&change.place).to_owned());
            }
        }
        if results.len() > NAMED_MAX {
            return ["--trusted", "--in .", "--out ."].map(String::from).into();
        }
        let results = results.iter().map(|place| format!("--out {}", quoted(&self.view.shown(place))));
        needs_trust.then(|| "--trusted".to_owned()).into_iter().chain(results).collect()
    }

    pub fn is_target(&self, place: &Path) -> bool {
        self.overwritten.contains(place) || self.appended.contains(place)
    }

    fn is_touched_directory(&self, change: &Change) -> bool {
        let is_directory = self.view.entries.get(&change.place).is_some_and(|sent| sent.about.is_dir());
        is_directory && change.edit == Edit::Adjust && change.mode.is_none()
    }

    fn may_touch(&self, directory: &Path) -> bool {
        let is_named =
            if self.terms.is_trusted { covers(&self.words, directory) } else { self.arguments.contains(directory) };
        (is_named || covers(&self.results, directory)) && !is_private(directory)
    }

    fn is_named(&self, change: &Change) -> bool {
        let names = |places| {
            covers(places, &change.place) || change.edit == Edit::MakeDirectory && has_below(places, &change.place)
        };
        names(&self.words) || names(&self.results)
    }

    /// Why the worker may not make this change.
    fn objection(&self, change: &Change) -> Option<&'static str> {
        match &change.edit {
            _ if !self.is_named(change) => Some("is not named by the line"),
            _ if self.terms.is_trusted => None,
            Edit::Remove => Some("was deleted or renamed, which only a trusted worker may do"),
            Edit::MakeLink(_) => Some("is a link, which only a trusted worker may make"),
            _ if self.exceeds_umask(change) => {
                Some("has a mode beyond your umask, which only a trusted worker may set")
            }
            _ if covers(&self.results, &change.place) => None,
            _ if self.exceeds_appending(change) => Some("was changed in another way than by appending"),
            _ if self.is_granted(change) => None,
            _ if change.local.exists() => Some("may be replaced only by a trusted worker"),
            _ => Some("may be created only by a trusted worker"),
        }
    }

    /// Whether a target of `>>` has not only grown. One that has changed here is refused later, as a conflict.
    fn exceeds_appending(&self, change: &Change) -> bool {
        let only_appends = self.appended.contains(&change.place) && !self.overwritten.contains(&change.place);
        let Some(sent) = self.view.entries.get(&change.place).filter(|_| only_appends) else { return false };
        let keeps_text = !matches!(&change.edit, Edit::Write(file) if !begins_with(file, &change.local));
        let keeps_mode = change.mode.is_none_or(|mode| mode == sent.about.mode() & 0o777);
        let is_as_sent = change.local.symlink_metadata().is_ok_and(|now| is_same_version(&sent.about, &now));
        is_as_sent && (!keeps_text || !keeps_mode || matches!(change.time, Some(When::At(_))))
    }

    /// Whether the text of the line lets a stranger make this change.
    fn is_granted(&self, change: &Change) -> bool {
        let place = &change.place;
        let sent = self.view.entries.get(place);
        let is_argument = self.arguments.contains(place);
        let is_target = self.is_target(place);
        match &change.edit {
            Edit::MakeDirectory => {
                let is_above = |places: &BTreeSet<PathBuf>| has_below(places, place) && !places.contains(place);
                let leads_on =
                    [&self.arguments, &self.overwritten, &self.appended, &self.results].into_iter().any(is_above);
                (leads_on || is_argument) && !is_run_unasked(place)
            }
            Edit::Write(_) if sent.is_none() => is_target || is_argument && !is_run_unasked(place),
            Edit::Write(_) => is_target,
            Edit::Adjust if is_target => sent.is_some_and(|sent| sent.about.is_file()),
            // `touch stamp`, or a program that has written the same bytes.
            Edit::Adjust => is_argument && change.mode.is_none() && matches!(change.time, Some(When::During(_))),
            Edit::Remove | Edit::MakeLink(_) => false,
        }
    }

    /// Whether the change adds a permission that the umask takes away.
    fn exceeds_umask(&self, change: &Change) -> bool {
        let old = self.view.entries.get(&change.place).filter(|sent| sent.link.is_none());
        let forbidden = self.terms.umask & !old.map_or(0, |old| old.about.mode());
        change.mode.is_some_and(|mode| mode & forbidden != 0)
    }
}
