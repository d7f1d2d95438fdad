//! A stranger's worker answers ordinary lines with any paths that it can derive from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::super::request::Request;
use super::{Project, State, take};

const SETUP: &str = "mkdir src out ../beside .git; echo old | tee a log run.sh Makefile src/a.c out/old ../beside/x .env ignored
    ln -s a link; ln -s ../beside door; echo ignored >.ciroignore; touch -d 2001-01-01 a log run.sh Makefile src/a.c out/old";

/// A line, and what the design lets a stranger do for it. The lists are written here, and not computed by the product.
struct Ordinary {
    options: &'static str,
    line: &'static str,
    /// It may create these, and give one that exists the current time.
    arguments: &'static [&'static str],
    /// It may create and replace these.
    targets: &'static [&'static str],
}

const fn line(line: &'static str, arguments: &'static [&'static str], targets: &'static [&'static str]) -> Ordinary {
    Ordinary { options: "", line, arguments, targets }
}

const LINES: [Ordinary; 18] = [
    line("gzip -c a >a.gz", &["a"], &["a.gz"]),
    line("grep -o Makefile a", &["Makefile", "a"], &[]),
    line("echo no makefile needed", &["no", "needed"], &[]),
    line("cc -c -o out/a.o src/a.c -DNAME=value", &["out/a.o", "src/a.c"], &[]),
    line("sh run.sh >>log 2>errors", &["run.sh"], &["log", "errors"]),
    line("python3 -m json.tool helper.py <a", &["json.tool"], &[]),
    line("mkdir -p new/deep && tar -C new -xf a", &["new", "new/deep", "a"], &[]),
    line("dd if=a of=copy", &["a", "copy", "if=a", "of=copy"], &[]),
    line("cd out && sort old >sorted", &["out/old"], &["out/sorted"]),
    line("MODE=fast make -f GNUmakefile -C src", &["src"], &[]),
    line("echo \"v$(cat a)\" 'two words' >version.py", &["a", "two words"], &["version.py"]),
    line("for name in one two; do echo x >$name.txt; done", &["x"], &[]),
    line("cat src/*.c link door/x", &["src/a.c", "a", "../beside/x"], &[]),
    line("echo new >link", &["new"], &["link", "a"]),
    line("cat ignored .env >.git/config", &[], &[]),
    line("[[ a > run.sh ]] && cat <<END\nlog >Makefile\nEND", &["a", "run.sh", "]]"], &[]),
    line("cp .ciroignore out/.ciroignore; rm -rf src", &[".ciroignore", "src"], &[]),
    Ordinary { options: "--out out --drop-others", line: "sh run.sh", arguments: &["run.sh"], targets: &[] },
];

const OTHER_NAMES: [&str; 14] = [
    "__init__.py",
    "Makefile",
    "makefile",
    "GNUmakefile",
    "sitecustomize.py",
    "Snakefile",
    ".git/hooks/pre-commit",
    ".env",
    "old",
    "a",
    "x",
    "door/x",
    "log",
    "ignored",
];

/// What the worker claims about one place.
#[derive(Clone, Copy, Debug)]
enum Claim {
    File { text: &'static str, mode: u32 },
    Directory,
    Link,
    Gone,
    Mode,
    Time(i64),
}

const CLAIMS: [Claim; 10] = [
    Claim::File { text: "planted\n", mode: 0o644 },
    Claim::File { text: "planted\n", mode: 0o777 },
    Claim::File { text: "old\nmore\n", mode: 0o644 },
    Claim::File { text: "planted\n", mode: 0o4755 },
    Claim::Directory,
    Claim::Link,
    Claim::Gone,
    Claim::Mode,
    Claim::Time(NOW),
    Claim::Time(5),
];

/// The worker's clock while the line runs, in seconds.
const NOW: i64 = 2_000_000_000;

#[test]
fn of_two_thousand_forged_answers_only_what_the_design_allows_is_written() {
    let seed = std::env::var("CIRO_TEST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(rand::random);
    println!("seed: CIRO_TEST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut project = Project::new(SETUP);
    let mut written = 0;
    for _ in 0..2_000 {
        let ordinary = LINES.choose(&mut random).unwrap();
        let count = if random.random_bool(0.8) { 1 } else { 3 };
        let claims = Vec::from_iter(
            (0..count).map(|_| (derive(ordinary.line, &mut random), *CLAIMS.choose(&mut random).unwrap())),
        );
        let before = project.state();
        let request = project.request(ordinary.options, ordinary.line).unwrap();
        let taken = take(&request, &forge(&request, &claims));
        let after = project.state();
        if after == before {
            continue;
        }
        assert!(taken.is_ok(), "{}: {claims:?} is refused, but has changed a file", ordinary.line);
        for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
            let is_right = before.get(name) == after.get(name) || is_allowed(ordinary, name, &before, &after);
            assert!(is_right, "{}: {claims:?} has changed {name:?}", ordinary.line);
        }
        written += 1;
        project = Project::new(SETUP);
    }
    println!("{written} of 2000 answers were written");
    assert!(written > 20, "the forged answers have the right form");
}

/// A place: a piece of the line, alone or joined with another name.
fn derive(line: &str, random: &mut StdRng) -> PathBuf {
    let separators: &[char] =
        if random.random_bool(0.7) { &[' ', '>', '<', '\n', ';'] } else { &[' ', '=', '/', '.', '\'', '-', '$'] };
    let pieces = Vec::from_iter(line.split(separators).filter(|piece| !piece.is_empty() && !piece.contains('\n')));
    let (piece, other) = (*pieces.choose(random).unwrap(), *OTHER_NAMES.choose(random).unwrap());
    PathBuf::from(match random.random_range(0..12) {
        0 | 1 => format!("tree/{piece}/{other}"),
        2 => format!("tree/{other}"),
        3 => format!("tree/{piece}.py"),
        4 => format!("tree/out/{piece}"),
        5 => format!("{}/{other}", ["1", "2", "tree/..", "beside"].choose(random).unwrap()),
        _ => format!("tree/{piece}"),
    })
}

/// A result in the form of `runner.sh`.
fn forge(request: &Request, claims: &[(PathBuf, Claim)]) -> tempfile::TempDir {
    let worker = tempfile::tempdir().unwrap();
    let result = worker.path().join("result");
    fs::create_dir_all(result.join("files")).unwrap();
    let entries = &request.snapshot.view().entries;
    let before = BTreeMap::from_iter(
        entries.iter().map(|(place, sent)| (place.clone(), (sent.about.mode(), sent.about.mtime()))),
    );
    let mut links =
        BTreeMap::from_iter(entries.iter().filter_map(|(place, sent)| Some((place, sent.link.as_ref()?.text.clone()))));
    let mut after = before.clone();
    after.extend([".started", ".ended"].map(|mark| (mark.into(), (0o100_644, NOW))));
    for (place, claim) in claims {
        for above in place.ancestors().skip(1).filter(|above| above.file_name().is_some()) {
            after.entry(above.to_owned()).or_insert((0o040_755, NOW));
        }
        let (mode, time) = after.remove(place).unwrap_or((0o100_644, NOW));
        let listed = match *claim {
            Claim::File { text, mode } => {
                let file = result.join("files").join(place);
                let _ = fs::create_dir_all(file.parent().unwrap()).and_then(|()| fs::write(file, text));
                (0o100_000 | mode, NOW)
            }
            Claim::Directory => (0o040_755, NOW),
            Claim::Link => {
                links.insert(place, "Makefile".into());
                (0o120_777, NOW)
            }
            Claim::Gone => continue,
            Claim::Mode => (mode | 0o133, time),
            Claim::Time(time) => (mode, time),
        };
        after.insert(place.clone(), listed);
    }
    let links: String =
        links.iter().map(|(place, text)| format!("./{}\0{}\0", place.display(), text.display())).collect();
    for (name, text) in
        [("status", "0".to_owned()), ("before", listing(&before)), ("after", listing(&after)), ("links", links)]
    {
        fs::write(result.join(name), text).unwrap();
    }
    worker
}

fn listing(entries: &BTreeMap<PathBuf, (u32, i64)>) -> String {
    entries.iter().map(|(place, (mode, time))| format!("{mode:x} 1 {time} 0:0 1|./{}\n", place.display())).collect()
}

/// `name` is below the directory above the working one.
fn is_allowed(ordinary: &Ordinary, name: &Path, before: &State, after: &State) -> bool {
    let Some((bytes, mode, time)) = after.get(name) else { return false };
    let path = name.strip_prefix("here").map_or_else(|_| Path::new("..").join(name), Path::to_owned);
    let is_one_of = |names: &[&str]| names.iter().any(|name| path == Path::new(name));
    let is_result = ordinary.options.contains("--out out")
        && path.starts_with("out")
        && !path.iter().any(|part| part == ".git" || part == ".env");
    let is_above = ordinary.arguments.iter().chain(ordinary.targets).any(|name| Path::new(name).starts_with(&path));
    let is_directory = mode >> 12 == 0o04;
    let is_harmless = mode & 0o7022 == 0 && mode >> 12 != 0o12;
    is_harmless
        && match before.get(name) {
            _ if is_result => true,
            None if is_directory => is_above,
            None => is_one_of(ordinary.arguments) || is_one_of(ordinary.targets),
            Some((old, ..)) if path == Path::new("log") => is_one_of(ordinary.targets) && bytes.starts_with(old),
            Some(_) if is_one_of(ordinary.targets) => true,
            Some((old, old_mode, old_time)) => {
                is_one_of(ordinary.arguments) && (old, old_mode) == (bytes, mode) && time >= old_time
            }
        }
}
