//! A damaged disk: one bit, page or file of a real store is changed, hundreds of times. Either all data is readable,
//! or the start is refused with advice.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::script::{Logical, Op, models, run, script};
use super::{image_dir, read_back, seed};

const STEPS: usize = 120;
const CASES: usize = 240;

#[derive(Debug)]
enum Harm {
    Flip { at: u64, bit: u8 },
    Zero { page: u64 },
    Cut { length: u64 },
    Remove,
}

impl Harm {
    /// Damages the file. True if that changed it.
    fn is_done(&self, path: &Path) -> bool {
        let before = fs::read(path).unwrap();
        let mut after = before.clone();
        match self {
            Self::Flip { at, bit } => after[*at as usize] ^= 1 << bit,
            Self::Zero { page } => {
                let from = *page as usize * 4096;
                let end = (from + 4096).min(after.len());
                after[from..end].fill(0);
            }
            Self::Cut { length } => after.truncate(*length as usize),
            Self::Remove => {
                fs::remove_file(path).unwrap();
                return true;
            }
        }
        fs::write(path, &after).unwrap();
        after != before
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

/// Copies an open store, as `kill -9` would leave it.
pub fn copy(from: &Path, to: &Path) {
    for file in files(from) {
        let target = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(file, target).unwrap();
    }
    fs::create_dir_all(to.join("db/blobs")).unwrap();
}

/// Selects the damage: half of the cases affect sled's log, the others any file.
fn harm(dir: &Path, rng: &mut StdRng) -> Option<(PathBuf, Harm)> {
    let all = files(dir);
    let log = dir.join("db/db");
    let path = if rng.random() { log } else { all[rng.random_range(0..all.len())].clone() };
    let length = fs::metadata(&path).unwrap().len();
    let kind = rng.random_range(0..10);
    let harm = match kind {
        _ if length == 0 => Harm::Remove,
        0..5 => Harm::Flip { at: rng.random_range(0..length), bit: rng.random_range(0..8) },
        5..8 => Harm::Zero { page: rng.random_range(0..length.div_ceil(4096)) },
        8 => Harm::Cut { length: rng.random_range(0..length) },
        _ => Harm::Remove,
    };
    harm.is_done(&path).then(|| (path.strip_prefix(dir).unwrap().to_owned(), harm))
}

/// Builds a store as `kill -9` leaves it, with every step acknowledged, and returns its expected content.
async fn build(seed: u64, dir: &Path) -> (tempfile::TempDir, Logical) {
    let mut ops = script(seed, STEPS, 1 << 20);
    ops.retain(|op| !matches!(op, Op::Restart));
    ops.insert(STEPS / 3, Op::Restart); // sled writes a snapshot of its own
    let expected = models(&ops).pop().unwrap();
    let image = image_dir();
    // Copied when the store is idle: files that are deleted meanwhile, such as old snapshots, would be missing.
    let open = run(dir, &ops, Arc::new(|_| ())).await;
    copy(dir, image.path());
    drop(open);
    (image, expected)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_disk_is_refused_or_has_no_effect() {
    let seed = seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut refused, mut harmless) = (0, 0);
    for round in 0..4 {
        let home = tempfile::tempdir().unwrap();
        let (killed, expected) = build(seed.wrapping_add(round), &home.path().join("store")).await;
        assert_eq!(read_back(killed.path()).await.as_ref(), Ok(&expected), "before any damage");
        for case in 0..CASES / 4 {
            let image = image_dir();
            copy(killed.path(), image.path());
            let Some(done) = harm(image.path(), &mut rng) else { continue };
            match read_back(image.path()).await {
                Ok(mut found) => {
                    // A damaged archive segment is no reason to refuse the start, because the node can fetch it
                    // again.
                    found.missing = 0;
                    assert!(found == expected, "round {round}, case {case}, {done:?}: {found:?}, not {expected:?}");
                    harmless += 1;
                }
                Err(why) => {
                    assert!(why.contains("To recover") || why.contains("format"), "{done:?}: {why}");
                    refused += 1;
                }
            }
        }
    }
    println!("{refused} refused, {harmless} without effect");
    // Many cases damage the archive, which is no reason to refuse the start.
    assert!(refused > CASES / 10 && harmless > 0);
}
