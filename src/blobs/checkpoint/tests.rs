//! Open files, links, times and parts, and lists that a stranger has written.

mod omitted;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use ciro_domain::Digest;
use ciro_domain::files::{FileRef, PARTS_MAX};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tempfile::{TempDir, tempdir};

use super::*;
use crate::archive::tests::{archive_of, random_tree, seeds, unpacked, with_links, written};
use crate::outputs::{NOTICE, Omitted, Outputs};

static GO: AtomicBool = AtomicBool::new(false);

struct Job {
    root: TempDir,
    stage: Stage,
    worker: TempDir,
    omitted: Omitted,
}

impl Job {
    fn new(root: TempDir, interval: Duration) -> Self {
        let worker = tempdir().unwrap();
        Self {
            root,
            stage: Stage::create(worker.path().join("stage"), interval).unwrap(),
            worker,
            omitted: Omitted::default(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn append(&self, name: &str, text: &str) {
        File::options().create(true).append(true).open(self.path(name)).unwrap().write_all(text.as_bytes()).unwrap();
    }

    fn pack(&mut self, open: &[(&str, Writing)]) -> (Packed, Vec<PathBuf>) {
        let (root, seen_as) = (self.root.path(), Path::new("/work/outputs"));
        let writing = |name: &Path, _| open.iter().find(|(open, _)| name == Path::new(open)).map(|(_, how)| *how);
        let outputs = Outputs { root, seen_as, max_bytes: u64::MAX, leaves_out_large: false, omitted: &self.omitted };
        let listing = self.stage.list(&outputs, writing).unwrap();
        (self.stage.pack(&listing, u64::MAX, &GO).unwrap(), listing.left_out().cloned().collect())
    }

    /// The text of a file in the next checkpoint, and whether the checkpoint names the file as left out.
    fn saved(&mut self, name: &str, how: Writing) -> (Option<String>, bool) {
        let (packed, left_out) = self.pack(&[(name, how)]);
        let file = unpacked(&bytes(&packed)).unwrap().remove(Path::new(name));
        (file.map(|file| String::from_utf8(file.unwrap().0).unwrap()), left_out == [Path::new(name)])
    }

    fn staged_bytes(&self) -> u64 {
        fs::read_dir(self.worker.path().join("stage")).unwrap().map(|it| it.unwrap().metadata().unwrap().len()).sum()
    }
}

fn bytes(packed: &Packed) -> Vec<u8> {
    packed.read(0..packed.size()).unwrap()
}

#[test]
fn only_the_save_after_the_end_takes_no_room_and_it_outlives_the_jobs_directory() {
    use std::os::unix::fs::MetadataExt as _;
    let mut job = Job::new(tempdir().unwrap(), Duration::from_secs(60));
    let names_of_model = |job: &Job| job.path("model").metadata().unwrap().nlink();
    job.append("model", "first");
    let earlier = job.pack(&[]).0;
    assert_eq!(names_of_model(&job), 1);

    job.append("model", " and last");
    job.stage.note_end_of_job();
    let last = job.pack(&[]).0;
    assert_eq!(names_of_model(&job), 2);
    drop(job.root);
    let model = |packed| unpacked(&bytes(packed)).unwrap().remove(Path::new("model")).unwrap().unwrap().0;
    assert_eq!([model(&earlier), model(&last)], [&b"first"[..], b"first and last"]);
}

#[test]
fn the_archive_of_a_directory_is_that_of_its_copies() {
    for mut rng in seeds(20) {
        let mut job = Job::new(written(&random_tree(&mut rng), &mut rng), Duration::from_secs(60));
        let (root, seen_as) = (job.root.path(), Path::new("/work/outputs"));
        let outputs = Outputs { root, seen_as, max_bytes: u64::MAX, leaves_out_large: false, omitted: &job.omitted };
        let in_place = Packed::of_directory(&outputs).unwrap();
        assert!(bytes(&in_place) == bytes(&job.pack(&[]).0));
    }
}

#[test]
fn released_copies_free_their_room_and_no_later_save_lacks_a_file_because_of_that() {
    let mut job = Job::new(tempdir().unwrap(), Duration::from_secs(60));
    job.append("model", &"1".repeat(4_000));
    let on_its_way = job.pack(&[]).0;
    job.stage.release();
    assert!(on_its_way.is_released() && job.staged_bytes() == 0);

    fs::write(job.path("model"), "half").unwrap();
    let (root, seen_as) = (job.root.path(), Path::new("/work/outputs"));
    assert_eq!(job.stage.shrunk_files(root), [PathBuf::from("model")].into());
    let outputs = Outputs { root, seen_as, max_bytes: u64::MAX, leaves_out_large: false, omitted: &job.omitted };
    let listing = job.stage.list(&outputs, |_, _| Some(Writing::Plain)).unwrap();
    assert!(job.stage.pack(&listing, u64::MAX, &GO).is_err(), "the file is being rewritten");
    assert!(!job.pack(&[]).0.is_released() && job.staged_bytes() == 4);
}

/// Restores into `outputs` of a new directory, and checks that nothing else was written and no link leads outside.
fn restored(archive: &[u8]) -> (TempDir, PathBuf) {
    let outside = tempdir().unwrap();
    let (file, root) = (outside.path().join("secret"), outside.path().canonicalize().unwrap().join("outputs"));
    fs::write(&file, archive).unwrap();
    let before = file.metadata().unwrap().modified().unwrap();
    restore(&file, &root, &GO).unwrap();
    assert_eq!(
        (fs::read_dir(outside.path()).unwrap().count(), file.metadata().unwrap().modified().unwrap()),
        (2, before)
    );
    for (name, _) in entries(&root).into_iter().filter(|(_, about)| about.is_symlink()) {
        assert!(root.join(&name).canonicalize().unwrap().starts_with(&root), "{name:?} leads outside");
    }
    (outside, root)
}

fn entries(root: &Path) -> BTreeMap<PathBuf, fs::Metadata> {
    let (mut found, mut directories) = (BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory)).unwrap().map(Result::unwrap) {
            let (name, about) = (directory.join(entry.file_name()), entry.metadata().unwrap());
            directories.extend(about.is_dir().then(|| name.clone()));
            found.insert(name, about);
        }
    }
    found
}

#[test]
fn fuzz_clients_get_copies_and_the_next_worker_gets_links_and_the_order_of_times() {
    let outside = tempdir().unwrap();
    for mut rng in seeds(100) {
        let tree = random_tree(&mut rng);
        let mut job = Job::new(with_links(&tree, outside.path(), &mut rng), Duration::ZERO);
        for name in tree.keys() {
            let time =
                SystemTime::UNIX_EPOCH + Duration::from_millis(rng.random_range(0..4) << rng.random_range(0..42));
            File::open(job.root.path().join(name)).unwrap().set_modified(time).unwrap();
        }
        let (packed, left_out) = job.pack(&[]);
        let mut result = unpacked(&archive_of(job.root.path(), u64::MAX)).unwrap();
        result.remove(Path::new(NOTICE));
        assert_eq!(unpacked(&bytes(&packed)).unwrap(), result);
        let (from, to) = (rng.random_range(0..packed.size()), rng.random_range(0..=packed.size()));
        let range = from.min(to)..from.max(to);
        assert_eq!(packed.read(range.clone()).unwrap(), bytes(&packed)[range.start as usize..range.end as usize]);

        let (_directory, root) = restored(&bytes(&packed));
        let (before, after) = (entries(job.root.path()), entries(&root));
        let time = |about: &fs::Metadata| (about.mtime(), about.mtime_nsec());
        for (name, about) in &after {
            assert_eq!(about.file_type(), before[name].file_type(), "{name:?}");
            assert!(
                after.iter().all(|(b, it)| time(about).cmp(&time(it)) == time(&before[name]).cmp(&time(&before[b])))
            );
        }
        assert!(tree.keys().all(|name| after.contains_key(name) && !left_out.contains(name)));
        assert!(left_out.iter().all(|name| !after.contains_key(name)));
    }
}

#[test]
fn a_link_comes_back_as_it_was_written_unless_it_names_the_directory_of_the_attempt() {
    let mut job = Job::new(tempdir().unwrap(), Duration::ZERO);
    fs::create_dir(job.path("ckpt-25")).unwrap();
    job.append("ckpt-25/model", "weights");
    let links =
        [("latest", "ckpt-25"), ("last", "./latest/model"), ("ckpt-25/best", "/work/outputs/last"), ("data", "../x")];
    links.iter().for_each(|(name, target)| symlink(target, job.path(name)).unwrap());
    let (packed, left_out) = job.pack(&[]);
    let (_directory, root) = restored(&bytes(&packed));
    let targets = ["latest", "last", "ckpt-25/best"].map(|name| root.join(name).read_link().unwrap());
    assert_eq!(targets, ["ckpt-25", "./latest/model", "../ckpt-25/model"].map(Path::new));
    assert_eq!((left_out, job.staged_bytes()), (vec!["data".into()], 7), "copies take no space");
}

#[test]
fn fuzz_lists_of_strangers_make_no_link_that_leads_outside() {
    let names = ["a", "l", "m", "a/l", "l/m", "l/l/m", "a/../m", "../secret", "/secret", "l/secret", ".", "./l", ""];
    let targets = ["", ".", "..", "a", "../a", "a/..", "l/..", "l/../secret", "../secret", "../..", "/", "m", "l"];
    for mut rng in seeds(500) {
        let root = tempdir().unwrap();
        fs::create_dir(root.path().join("a")).unwrap();
        let mut item = |_| format!(">{}\0{}\0", names.choose(&mut rng).unwrap(), targets.choose(&mut rng).unwrap());
        let mut list: Vec<u8> = (0..8).map(&mut item).collect::<String>().into();
        let size =
            if rng.random_bool(0.9) { list.len() as u64 } else { rng.random::<u64>() >> rng.random_range(0..64) };
        let at = rng.random_range(0..list.len());
        list[at] = *[list[at], 0, b'/', 0xff].choose(&mut rng).unwrap();
        list.resize(512 - 16, 0);
        restored(&[&archive_of(root.path(), u64::MAX)[..], &list, &size.to_le_bytes(), b"ciro-ls1"].concat());
    }
}

#[test]
fn an_open_file_is_saved_if_it_is_built_for_a_crash_or_has_only_grown() {
    let mut job = Job::new(tempdir().unwrap(), Duration::ZERO);
    let text = |text: &str| Some(text.to_owned());
    job.append("rows", "1");
    assert_eq!(job.saved("rows", Writing::Plain), (None, true));
    assert_eq!(job.saved("rows", Writing::Plain), (None, true), "it has not grown");
    job.append("rows", "2");
    assert_eq!(job.saved("rows", Writing::Plain), (text("12"), false));
    assert_eq!(job.saved("rows", Writing::Plain), (text("12"), false));
    for half in ["a", "bcd"] {
        fs::write(job.path("rows"), half).unwrap();
        assert_eq!(job.saved("rows", Writing::Plain), (text("12"), true));
    }
    assert_eq!(job.saved("rows", Writing::CrashSafe), (text("bcd"), false));
}

#[test]
fn a_file_that_is_written_anew_keeps_its_version_although_it_grows_between_two_close_looks() {
    let mut job = Job::new(tempdir().unwrap(), Duration::from_secs(36_000));
    job.append("model", "whole");
    job.pack(&[]);
    fs::write(job.path("model"), "").unwrap();
    for _ in 0..8 {
        job.append("model", "x");
        assert_eq!(job.saved("model", Writing::Plain), (Some("whole".to_owned()), true));
    }
}

#[test]
fn unchanged_files_give_the_same_parts_and_the_stage_has_each_file_once() {
    let mut job = Job::new(tempdir().unwrap(), Duration::ZERO);
    let mut rng = seeds(1).next().unwrap();
    let mut write = |path| fs::write(path, (0..100_001).map(|_| rng.random()).collect::<Vec<u8>>()).unwrap();
    (0..6).for_each(|n| write(job.path(&n.to_string())));
    let parts = |job: &mut Job| -> Vec<FileRef> {
        let packed = job.pack(&[]).0;
        let (whole, parts) = packed.digests(&packed.cut(65_536)).unwrap();
        assert_eq!(whole.sha256, Digest::of(&bytes(&packed)));
        assert_eq!(packed.cut(u64::MAX).len(), 1, "no file is large");
        parts
    };
    let first = parts(&mut job);
    write(job.path("2"));
    job.append("1-small", "moves all that follows");
    fs::rename(job.path("4"), job.path("9")).unwrap();
    let sent: u64 = parts(&mut job).iter().filter(|part| !first.contains(part)).map(|part| part.size).sum();
    assert!((100_001..110_000).contains(&sent), "{sent}");
    assert_eq!(job.staged_bytes(), 600_006 + 22);
    drop(job.stage);
    assert_eq!(fs::read_dir(job.worker.path()).unwrap().count(), 0);
}

#[test]
fn the_cuts_of_a_large_file_stay_while_it_and_its_neighbours_grow() {
    const MIB: u64 = 1 << 20;
    let directory = Arc::new(copy::Directory(tempdir().unwrap().path().to_owned()));
    let lengths = |sizes: &[u64]| -> Vec<u64> {
        let copy = |size| copy::Copy {
            directory: Arc::clone(&directory),
            number: 0,
            size,
            is_executable: false,
            is_released: Arc::default(),
        };
        let entries = sizes.iter().map(|size| (PathBuf::from("file"), packed::Entry::Copy(Arc::new(copy(*size)))));
        Packed::new(entries, vec![]).cut(2 << 30).iter().map(|part| part.end - part.start).collect()
    };
    let unchanged = [1_000_000_000, 5 * MIB, 50 * MIB];
    let first = lengths(&[&unchanged[..], &[60 * MIB]].concat());
    for grown in [70 * MIB, 1_100 * MIB, 9_000 * MIB] {
        let later = lengths(&[&unchanged[..], &[grown]].concat());
        assert_eq!(later[..first.len() - 2], first[..first.len() - 2], "all but the last part and the archive's end");
    }
    for (files, size) in [(5_000, 2 * MIB), (160, 64 * MIB), (20, 500 * MIB)] {
        assert!((files.min(100)..=PARTS_MAX).contains(&lengths(&vec![size; files]).len()), "{files} files");
    }
}

#[test]
fn parts_cover_the_archive_within_their_limits() {
    for mut rng in seeds(5) {
        let mut job = Job::new(tempdir().unwrap(), Duration::ZERO);
        for n in 0..rng.random_range(1..150) {
            let size = *[0, 300, 400_000, 1 << 19, (1 << 20) + 1].choose(&mut rng).unwrap();
            File::create(job.path(&n.to_string())).unwrap().set_len(size).unwrap();
        }
        let (packed, file_max) = (job.pack(&[]).0, rng.random_range(1 << 20..4 << 20));
        let parts = packed.cut(file_max);
        assert!(parts.len() <= PARTS_MAX && parts.iter().all(|part| (1..=file_max).contains(&(part.end - part.start))));
        assert_eq!(parts.iter().try_fold(0, |end, part| (part.start == end).then_some(part.end)), Some(packed.size()));
    }
}

#[test]
fn a_file_that_is_open_to_read_and_write_is_saved_unless_it_is_new_or_was_emptied() {
    let mut job = Job::new(tempdir().unwrap(), Duration::from_secs(36_000));
    let text = |text: &str| Some(text.to_owned());
    for (content, saved, is_left_out) in [
        ("the first", None, true),
        ("SQLite format 3\0", text("SQLite format 3\0"), false),
        ("emptied mat 3\0", text("SQLite format 3\0"), true),
        ("changed ormat 3\0", text("changed ormat 3\0"), false),
        ("emptied, and longer by now", text("changed ormat 3\0"), true),
        ("\u{0}", text("changed ormat 3\0"), true),
    ] {
        fs::write(job.path("state"), content).unwrap();
        assert_eq!(job.saved("state", Writing::ReadWrite), (saved, is_left_out), "{content}");
    }
    job.append("state-wal", "");
    assert_eq!(job.saved("state-wal", Writing::ReadWrite), (text(""), false));
}

#[test]
fn a_file_that_stays_open_is_saved_as_it_is_until_it_shrinks() {
    let mut job = Job::new(tempdir().unwrap(), Duration::ZERO);
    job.append("table", "rows");
    let left_out: Vec<bool> = (0..12).map(|_| job.saved("table", Writing::ReadWrite).1).collect();
    assert_eq!(left_out.iter().position(|is_left_out| !is_left_out), Some(11));
    fs::write(job.path("table"), "r").unwrap();
    assert_eq!(job.saved("table", Writing::ReadWrite), (Some("rows".to_owned()), true));
}
