//! Chooses the entries of a directory that has too many for an archive.
//!
//! The largest files are kept, since a model is among them. Some places go to the entries of the smallest directories
//! first, so that logs and metrics outlast a cache of larger files.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::omitted::Filter;

/// The part of the places that is for the entries of small directories.
const SMALL_DIRECTORIES_PART: usize = 100;

/// The lowest of the items that were added.
struct Lowest<T> {
    items: BinaryHeap<T>,
    most: usize,
}

impl<T: Ord> Lowest<T> {
    fn new(most: usize) -> Self {
        Self { items: BinaryHeap::new(), most }
    }

    fn add(&mut self, item: T) {
        self.items.push(item);
        if self.items.len() > self.most {
            self.items.pop();
        }
    }
}

struct Search<'a> {
    root: &'a Path,
    filter: &'a Filter<'a>,
    unvisited: Vec<PathBuf>,
    by_size: Lowest<(Reverse<u64>, PathBuf)>,
    /// By the number of the entries in their directory.
    by_neighbours: Lowest<(usize, PathBuf)>,
}

/// At most `most` names below `root`, with the directories above each of them.
pub(super) fn choose(root: &Path, filter: &Filter<'_>, most: usize) -> BTreeSet<PathBuf> {
    let for_small_directories = most / SMALL_DIRECTORIES_PART;
    let mut search = Search {
        root,
        filter,
        unvisited: vec![PathBuf::new()],
        by_size: Lowest::new(most),
        by_neighbours: Lowest::new(for_small_directories),
    };
    while let Some(directory) = search.unvisited.pop() {
        // The archive's notice names what cannot be read, or counts it among the files that are too many.
        let _ = search.visit(&directory);
    }
    let mut chosen = BTreeSet::new();
    for (_, name) in search.by_neighbours.items.into_sorted_vec() {
        add_if_it_fits(&mut chosen, &name, for_small_directories);
    }
    for (_, name) in search.by_size.items.into_sorted_vec() {
        add_if_it_fits(&mut chosen, &name, most);
    }
    chosen
}

impl Search<'_> {
    fn visit(&mut self, directory: &Path) -> io::Result<()> {
        let path = self.root.join(directory);
        let opened = File::open(&path)?;
        let mut first_files = Vec::new();
        let mut count = 0;
        for entry in fs::read_dir(&path)?.flatten().filter(|entry| !self.filter.omits(&opened, directory, entry)) {
            let name = directory.join(entry.file_name());
            let about = entry.metadata()?;
            count += 1;
            if about.is_dir() {
                self.unvisited.push(name);
                continue;
            }
            if count <= self.by_neighbours.most {
                first_files.push(name.clone());
            }
            self.by_size.add((Reverse(about.len()), name));
        }
        if count <= self.by_neighbours.most {
            first_files.into_iter().for_each(|name| self.by_neighbours.add((count, name)));
        }
        Ok(())
    }
}

fn add_if_it_fits(chosen: &mut BTreeSet<PathBuf>, name: &Path, most: usize) {
    let is_missing = |above: &&Path| !above.as_os_str().is_empty() && !chosen.contains(*above);
    let missing: Vec<PathBuf> = name.ancestors().take_while(is_missing).map(Path::to_owned).collect();
    if chosen.len() + missing.len() <= most {
        chosen.extend(missing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outputs::Omitted;

    #[test]
    fn large_files_and_those_of_small_directories_outlast_many_frames() {
        let root = tempfile::tempdir().unwrap();
        let frames = (0..400).map(|number| (format!("frame_{number}.png"), 50));
        let others = [("model.pt", 900), ("deep/z/weights", 800), ("runs/events", 1)];
        for (name, size) in frames.chain(others.map(|(name, size)| (name.to_owned(), size))) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, vec![0; size]).unwrap();
        }
        let chosen = choose(root.path(), &Filter::new(&Omitted::default(), root.path()), 200);
        assert_eq!(chosen.len(), 200);
        for name in ["model.pt", "deep", "deep/z", "deep/z/weights", "runs", "runs/events"] {
            assert!(chosen.contains(Path::new(name)), "{name}");
        }
    }
}
