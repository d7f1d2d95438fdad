//! Random trees, and archives that are cut, mutated or hostile.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::outputs::{NOTICE, Omitted, Outputs};

/// Paths with their contents and executable bits. `None`: a directory.
pub(crate) type Listing = BTreeMap<PathBuf, Option<(Vec<u8>, bool)>>;

/// `CIRO_TEST_SEED` sets the first seed, and `CIRO_FUZZ_RUNS` their number.
pub(crate) fn seeds(usual: u64) -> impl Iterator<Item = StdRng> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("CIRO_TEST_SEED").unwrap_or_else(|| rand::random::<u32>().into());
    println!("first seed {first}");
    (first..first + number("CIRO_FUZZ_RUNS").unwrap_or(usual)).map(StdRng::seed_from_u64)
}

pub(crate) fn random_tree(rng: &mut StdRng) -> Listing {
    let long = [b'n'; 120];
    let names: [&[u8]; 8] = [b"a", b"b c", b".hidden", b"-x", "größe".as_bytes(), b"\xff\n", b"a.b", &long];
    let (mut tree, mut directories) = (Listing::new(), vec![PathBuf::new()]);
    for _ in 0..rng.random_range(0..8) {
        let path = directories.choose(rng).unwrap().join(std::ffi::OsStr::from_bytes(names.choose(rng).unwrap()));
        let bytes = (0..*[0, 1, 511, 512, 513].choose(rng).unwrap()).map(|_| rng.random()).collect();
        let content = rng.random_bool(0.6).then(|| (bytes, rng.random()));
        if tree.entry(path.clone()).or_insert(content).is_none() {
            directories.push(path);
        }
    }
    tree
}

/// Writes the tree in a random order and with random modes, and packs it.
fn packed(tree: &Listing, rng: &mut StdRng) -> Vec<u8> {
    archive_of(written(tree, rng).path(), u64::MAX)
}

pub(crate) fn archive_of(root: &Path, max_bytes: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    Outputs {
        root,
        seen_as: Path::new("/work/outputs"),
        max_bytes,
        leaves_out_large: true,
        omitted: &Omitted::default(),
    }
    .pack(&mut bytes)
    .unwrap();
    bytes
}

/// The tree with links and pipes in random places. Some links lead to `outside`.
pub(crate) fn with_links(tree: &Listing, outside: &Path, rng: &mut StdRng) -> tempfile::TempDir {
    let root = written(tree, rng);
    let directories: Vec<&Path> = tree.keys().filter_map(|name| name.parent()).chain([Path::new("")]).collect();
    let starts = [Path::new(""), Path::new(".."), Path::new("/work/outputs"), Path::new("../outputs"), outside];
    let ends: Vec<&Path> =
        tree.keys().map(PathBuf::as_path).chain(["0", "1", "2/..", ".", "secret"].map(Path::new)).collect();
    for number in 0..5 {
        let path = root.path().join(directories.choose(rng).unwrap()).join(number.to_string());
        match rng.random_bool(0.1) {
            true => nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap(),
            false => symlink(starts.choose(rng).unwrap().join(ends.choose(rng).unwrap()), path).unwrap(),
        }
    }
    root
}

pub(crate) fn written(tree: &Listing, rng: &mut StdRng) -> tempfile::TempDir {
    let (root, mut entries) = (tempfile::tempdir().unwrap(), tree.iter().collect::<Vec<_>>());
    entries.shuffle(rng);
    for (name, content) in entries {
        let path = root.path().join(name);
        fs::create_dir_all(if content.is_some() { path.parent().unwrap() } else { &path }).unwrap();
        if let Some((bytes, is_executable)) = content {
            fs::write(&path, bytes).unwrap();
            let mode = 0o600 | (u32::from(*is_executable) << 6) | rng.random_range(0..0o100);
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    }
    root
}

fn list(root: &Path, directory: &Path, found: &mut Listing) {
    for name in fs::read_dir(root.join(directory)).unwrap().map(|entry| directory.join(entry.unwrap().file_name())) {
        let about = fs::symlink_metadata(root.join(&name)).unwrap();
        assert!(about.is_dir() || about.is_file(), "{name:?} is special");
        let content =
            about.is_file().then(|| (fs::read(root.join(&name)).unwrap(), about.permissions().mode() & 0o100 != 0));
        if content.is_none() {
            list(root, &name, found);
        }
        found.insert(name, content);
    }
}

/// Unpacks, and checks that nothing is written beside the directory or left after an error.
pub(crate) fn unpacked(archive: &[u8]) -> Result<Listing, Error> {
    let outside = tempfile::tempdir().unwrap();
    let (file, root) = (outside.path().join("archive"), outside.path().join("root"));
    fs::write(&file, archive).unwrap();
    let (result, mut found) = (unpack(&file, &root), Listing::new());
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1 + usize::from(result.is_ok()));
    result?;
    list(&root, Path::new(""), &mut found);
    assert!(found.values().flatten().map(|(bytes, _)| bytes.len()).sum::<usize>() <= archive.len());
    Ok(found)
}

/// An archive whose names are written as they are.
fn raw(entries: &[(&str, EntryType)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, kind) in entries {
        let mut header = header(*kind, false, 0);
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name("..").unwrap();
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn equal_trees_give_equal_archives_and_come_back_whole() {
    for mut rng in seeds(100) {
        let tree = random_tree(&mut rng);
        let archive = packed(&tree, &mut rng);
        assert!(archive == packed(&tree, &mut rng));
        assert_eq!(unpacked(&archive).unwrap(), tree);
        let cut = rng.random_range(0..archive.len());
        assert!(unpacked(&archive[..cut]).is_err(), "{cut} of {} bytes were taken for the whole", archive.len());
    }
}

#[test]
fn fuzz_mutated_archives_stay_in_their_directory() {
    let pieces: [&[u8]; 10] = [b"../", b"/", b"\0", b"1", b"2", b"L", b"x", b"S", b"77777777777", b"\x80\xff\xff"];
    for mut rng in seeds(500) {
        let mut archive = packed(&random_tree(&mut rng), &mut rng);
        for _ in 0..rng.random_range(1..4) {
            let start = rng.random_range(0..archive.len() / 512) * 512;
            let block = &mut archive[start..start + 512];
            // The name, the size, the type, the prefix of the name, or any place.
            let (at, piece) = (
                *[0, 1, 124, 156, 345, rng.random_range(0..500)].choose(&mut rng).unwrap(),
                pieces.choose(&mut rng).unwrap(),
            );
            block[at..at + piece.len()].copy_from_slice(piece);
            let mut header = Header::from_byte_slice(block).clone();
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
        assert!(!unpacked(&archive).is_err_and(|error| error.is_of_the_disk()));
    }
}

#[test]
fn links_devices_and_paths_that_lead_out_are_refused() {
    use EntryType::{Char, Directory, Fifo, Link, Regular, Symlink};
    for kind in [Symlink, Link, Fifo, Char] {
        assert!(matches!(unpacked(&raw(&[("a", kind), ("a/x", Regular)])), Err(Error::Special(_))));
    }
    let twice = [("a", Regular), ("./a", Regular)];
    for entries in [
        &[("../x", Regular)][..],
        &[("a/../../x", Directory)],
        &[("/proc/x", Regular)],
        &twice,
        &[("a", Regular), ("a/b", Regular)],
    ] {
        assert!(matches!(unpacked(&raw(entries)), Err(Error::Path(_))), "{entries:?}");
    }
    assert_eq!(unpacked(&raw(&[("./a/b/c", Regular)])).unwrap().len(), 3, "directories need no entries");
}

#[test]
fn fuzz_links_cost_no_file_and_bring_in_nothing_from_outside() {
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("secret"), "of the owner").unwrap();
    for mut rng in seeds(200) {
        let tree = random_tree(&mut rng);
        let most = rng.random_range(45_000..60_000);
        let archive = archive_of(with_links(&tree, outside.path(), &mut rng).path(), most);
        assert!(archive.len() as u64 <= most);
        let mut found = unpacked(&archive).unwrap();
        found.remove(Path::new(NOTICE));
        assert!(tree.iter().all(|(name, content)| found.get(name) == Some(content)));
        assert!(found.values().all(|content| tree.values().any(|own| own == content)));
    }
}

fn text(listing: &Listing, name: &str) -> String {
    String::from_utf8(listing[Path::new(name)].clone().unwrap().0).unwrap()
}

#[test]
fn links_inside_become_copies_and_the_others_are_named() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("run")).unwrap();
    fs::write(root.path().join("run/9.ckpt"), "weights").unwrap();
    let inside = [("last", "latest/9.ckpt"), ("latest", "run"), ("best", "/work/outputs/last")];
    for (name, target) in inside.into_iter().chain([("data", "../data"), ("loop", "loop"), ("up", ".")]) {
        symlink(target, root.path().join(name)).unwrap();
    }
    let found = unpacked(&archive_of(root.path(), u64::MAX)).unwrap();
    assert_eq!(["last", "latest/9.ckpt", "best"].map(|name| text(&found, name)), ["weights"; 3]);
    let notice = text(&found, NOTICE);
    assert_eq!(notice.lines().filter_map(|line| line.split('"').nth(1)).collect::<Vec<_>>(), ["data", "loop", "up"]);
}

#[test]
fn a_copy_or_a_file_beyond_the_limit_costs_only_itself() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("huge"), [0; 200_000]).unwrap();
    fs::write(root.path().join("model"), [0; 60_000]).unwrap();
    symlink("model", root.path().join("last")).unwrap();
    let found = unpacked(&archive_of(root.path(), 100_000)).unwrap();
    assert_eq!(found.keys().collect::<Vec<_>>(), [NOTICE, "model"].map(Path::new));
    let strict = Outputs {
        root: root.path(),
        seen_as: root.path(),
        max_bytes: 100_000,
        leaves_out_large: false,
        omitted: &Omitted::default(),
    };
    assert!(matches!(strict.pack(io::sink()), Err(Error::TooLarge(100_000))));
}

#[test]
fn links_that_multiply_end_at_the_limit_of_entries() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("many")).unwrap();
    for number in 0..400 {
        fs::create_dir(root.path().join(format!("many/{number}"))).unwrap();
        symlink("many", root.path().join(format!("{number}"))).unwrap();
    }
    let archive = archive_of(root.path(), u64::MAX);
    assert_eq!(tar::Archive::new(&archive[..]).entries().unwrap().count(), 1 + ENTRIES_MAX);
}

#[test]
fn a_huge_name_is_not_read_into_memory() {
    let mut name = header(EntryType::GNULongName, false, 1 << 32);
    name.set_cksum();
    let (mut endless, root) = (name.as_bytes().chain(io::repeat(b'a')).take(1 << 30), tempfile::tempdir().unwrap());
    let stop = AtomicBool::new(false);
    let limits = &mut Limits::new(0, &stop);
    let mut tree = Tree { root: root.path(), entries: 0, created: 0, size: 0, free: u64::MAX, limits };
    assert!(matches!(unpack_into(&mut endless, &mut tree, &|_| false), Err(Error::Malformed)));
    assert!((1 << 30) - endless.limit() <= HEADERS_MAX);
}

#[test]
fn the_archives_of_a_job_share_one_limit_and_one_stop() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::create_dir_all(path("tree/a/b/c")).unwrap();
    fs::write(path("tar"), archive_of(&path("tree"), u64::MAX)).unwrap();
    let stop = AtomicBool::new(false);
    let mut limits = Limits { entries_left: 7, stop: &stop };
    unpack_within(&path("tar"), &path("first"), &mut limits).unwrap();
    unpack_within(&path("tar"), &path("second"), &mut limits).unwrap();
    assert!(matches!(unpack_within(&path("tar"), &path("third"), &mut limits), Err(Error::TooManyInAll)));

    stop.store(true, Ordering::Relaxed);
    assert!(unpack_within(&path("tar"), &path("fourth"), &mut Limits::new(0, &stop)).is_err());
    assert!(copy(&mut io::repeat(0), &mut io::sink(), &stop).is_err());
    assert!(!path("third").exists() && !path("fourth").exists());
}
