//! The folders of the domain use only those that their headers name.
//!
//! A header has a sentence such as "It may use `basics` and `jobs`." Any folder may add queries to `State`, so the file
//! `state` itself does not count.

use std::collections::{BTreeMap, BTreeSet};

use super::circles::{ModulePath, absolute, expanded, named_paths};
use super::tokens::tokens;

/// The folders whose headers name more or less than they use.
pub fn findings(sources: &BTreeMap<ModulePath, String>) -> Vec<String> {
    let exports = exports(&sources[&vec![]]);
    let mut used = BTreeMap::<&str, BTreeSet<String>>::new();
    for (file, source) in sources {
        let Some(folder) = file.first() else { continue };
        let paths = named_paths(&tokens(source)).into_iter().map(|path| absolute(file, &path));
        let paths = paths.filter_map(|path| exports.get(path.first()?).cloned().or(Some(path)));
        let files = paths.filter_map(|path| sources.keys().filter(|known| path.starts_with(known)).max());
        let others = files.filter(|other| **other != ["state"]).filter_map(|other| other.first());
        used.entry(folder).or_default().extend(others.filter(|other| *other != folder).cloned());
    }
    used.retain(|folder, others| *others != allowed(&sources[&vec![(*folder).to_owned()]]));
    used.iter().map(|(folder, others)| format!("{folder} uses {others:?}, but its header names others")).collect()
}

/// The paths of the names that the crate's root exports.
fn exports(root: &str) -> BTreeMap<String, ModulePath> {
    let trees = root.lines().filter_map(|line| line.strip_prefix("pub use ")?.strip_suffix(';'));
    trees.flat_map(|tree| expanded(&tokens(tree))).map(|path| (path.last().unwrap().clone(), path)).collect()
}

fn allowed(source: &str) -> BTreeSet<String> {
    let sentence = source.split_once("It may use ").and_then(|(_, rest)| rest.split('.').next());
    sentence.unwrap_or_default().split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn a_folder_uses_exactly_what_its_header_names() {
    let count = |header: &str, code: &str| {
        let files =
            [("", "pub use b::{B, C};"), ("a", header), ("a x", code), ("b", ""), ("state", ""), ("state y", "")];
        let files = files.map(|(path, source)| (path.split_whitespace().map(str::to_owned).collect(), source.into()));
        findings(&files.into()).len()
    };
    for code in ["use crate::b::B;", "use crate::C;", "fn f() { super::super::b::g() }"] {
        assert_eq!((count("//! It may use `b`.", code), count("", code)), (0, 1), "{code}");
    }
    assert_eq!(count("//! It may use `b`.", ""), 1, "a name that is not needed");
    assert_eq!((count("", "use crate::state::State;"), count("", "use crate::state::y::Y;")), (0, 1));
}
