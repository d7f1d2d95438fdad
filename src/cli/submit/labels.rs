//! The names that the jobs of one submission get from their inputs. No two are equal.
//!
//! A file has its path below the directory that was named, or else its last part. Files with equal names keep as much of
//! their paths as tells them apart: `s1/in.txt` and `s2/in.txt`. A child has the name of its parent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use ciro_submission::JOB_NAME_MAX;

use super::files::Source;

/// One for each source. `None` for a text or a pipe, and if a job cannot have the name.
pub fn of(sources: &[Source], named: &[PathBuf]) -> Vec<Option<String>> {
    let named: BTreeSet<&Path> = named.iter().map(PathBuf::as_path).collect();
    let mut labels: Vec<Option<String>> = sources.iter().map(|source| shortest(source, &named)).collect();
    loop {
        let longer = |place: usize| Some((place, longer(&sources[place], labels[place].as_deref()?)?));
        let changes: Vec<(usize, String)> = equal(&labels).into_iter().flatten().filter_map(longer).collect();
        if changes.is_empty() {
            break;
        }
        changes.into_iter().for_each(|(place, label)| labels[place] = Some(label));
    }
    // Parents with one name are in the order of their submission, so the newest keeps it.
    for places in equal(&labels) {
        for (number, place) in (1..places.len()).zip(places) {
            let suffix =
                if let Source::OutputOf { id, .. } = &sources[place] { id.clone() } else { number.to_string() };
            labels[place] = labels[place].take().map(|label| format!("{label}.{suffix}"));
        }
    }
    let is_name = |label: &String| label.len() <= JOB_NAME_MAX && !label.contains(char::is_control);
    labels.into_iter().map(|label| label.filter(is_name)).collect()
}

fn shortest(source: &Source, named: &BTreeSet<&Path>) -> Option<String> {
    let path = match source {
        Source::File(path) => path,
        Source::OutputOf { name, .. } => return name.clone(),
        _ => return None,
    };
    let directory = path.ancestors().skip(1).find(|above| named.contains(above));
    let below = directory.and_then(|directory| path.strip_prefix(directory).ok());
    below.map(Path::as_os_str).or(path.file_name())?.to_str().map(str::to_owned)
}

/// The label with one more directory of its file.
fn longer(source: &Source, label: &str) -> Option<String> {
    let Source::File(path) = source else { return None };
    let Component::Normal(directory) = path.components().rev().nth(label.split('/').count())? else { return None };
    Some(format!("{}/{label}", directory.to_str()?))
}

/// The places of each label that occurs more than once.
fn equal(labels: &[Option<String>]) -> Vec<Vec<usize>> {
    let mut places = BTreeMap::<&str, Vec<usize>>::new();
    for (place, label) in labels.iter().enumerate().filter_map(|(place, label)| Some((place, label.as_ref()?))) {
        places.entry(label).or_default().push(place);
    }
    places.into_values().filter(|places| places.len() > 1).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn labels(files: &[&str], named: &[&str]) -> Vec<String> {
        let sources: Vec<Source> = files.iter().map(|path| Source::File(path.into())).collect();
        of(&sources, &Vec::from_iter(named.iter().map(PathBuf::from))).into_iter().flatten().collect()
    }

    #[test]
    fn equal_names_keep_as_much_of_their_paths_as_tells_them_apart() {
        assert_eq!(labels(&["in/b/y", "other/z"], &["in"]), ["b/y", "z"]);
        assert_eq!(labels(&["/d/s1/in", "/d/s2/in", "/d/s1/x"], &[]), ["s1/in", "s2/in", "x"]);
        assert_eq!(labels(&["a/q/in", "b/q/in", "q/in"], &["a", "b"]), ["a/q/in", "b/q/in", "in"]);
        assert_eq!(labels(&["../in", "in"], &[]), ["in.1", "in"]);
    }

    proptest! {
        #[test]
        fn no_two_labels_are_equal(paths in prop::collection::vec("((a|b|\\.\\.)/){0,3}[ab]", 0..9)) {
            let labels = labels(&Vec::from_iter(paths.iter().map(String::as_str)), &["a"]);
            prop_assert_eq!(BTreeSet::from_iter(&labels).len(), paths.len());
        }
    }
}
