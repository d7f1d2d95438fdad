//! Patterns in the form of `.gitignore`.
//!
//! The Python package has the same rules in `_ignore.py`, because both must select the same files. Libraries for the
//! two languages differ from each other and from git, so a test of the package compares both with git itself.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use crate::error::{Failure, Kind, cannot};

/// Each with the first and the last byte of its ranges.
const CLASSES: [(&str, &[u8]); 12] = [
    ("[:alnum:]", b"09AZaz"),
    ("[:alpha:]", b"AZaz"),
    ("[:blank:]", b"\t\t  "),
    ("[:cntrl:]", b"\0\x1f\x7f\x7f"),
    ("[:digit:]", b"09"),
    ("[:graph:]", b"!~"),
    ("[:lower:]", b"az"),
    ("[:print:]", b" ~"),
    ("[:punct:]", b"!/:@[`{~"),
    ("[:space:]", b"\t\r  "),
    ("[:upper:]", b"AZ"),
    ("[:xdigit:]", b"09AFaf"),
];

/// One line of a file.
#[derive(Clone)]
pub struct Pattern {
    /// The directory below which it applies.
    base: PathBuf,
    parts: Vec<Item<Vec<Item<ByteSet>>>>,
    pub is_negated: bool,
    needs_directory: bool,
    /// Unlike `*.py`, it spells out a file or a directory.
    is_specific: bool,
    has_any_case: bool,
}

/// Matches any number of elements, as `*` and `**` do, or one.
#[derive(Clone)]
enum Item<T> {
    Any,
    One(T),
}

#[derive(Clone)]
struct ByteSet {
    ranges: Vec<(u8, u8)>,
    is_negated: bool,
}

pub fn parse(text: &[u8], base: &Path) -> Vec<Pattern> {
    text.split(|byte| b"\r\n".contains(byte)).filter_map(|line| Pattern::parse(line, base)).collect()
}

/// Also takes a line as a path, as a shell in the directory `from` completes it: `./data`, or an absolute one.
pub fn parse_typed(line: &[u8], base: &Path, from: &Path) -> impl Iterator<Item = Pattern> + use<> {
    [Pattern::parse(&without_dot(line), base), Pattern::of_path(line, base, from)].into_iter().flatten()
}

/// The pattern that matches only this name.
pub fn escaped(name: &Path) -> Vec<u8> {
    let escape = |byte: &u8| b"[]\\ #!*?".contains(byte).then_some(b'\\').into_iter().chain([*byte]);
    name.as_os_str().as_bytes().iter().flat_map(escape).collect()
}

pub fn unreadable(path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |error| Failure { kind: Kind::Usage, ..cannot("read", path, &error) }
}

fn without_dot(line: &[u8]) -> Vec<u8> {
    let (sign, rest) = line.split_at(usize::from(line.starts_with(b"!")));
    [sign, &rest[usize::from(rest.starts_with(b"./"))..]].concat()
}

/// Whether the last pattern that matches `path` leaves it out. `None` if none matches.
pub fn ignores(patterns: &[Pattern], path: &Path, is_directory: bool) -> Option<bool> {
    patterns.iter().rev().find(|pattern| pattern.matches(path, is_directory)).map(|pattern| !pattern.is_negated)
}

impl Pattern {
    pub fn sends_by_name(&self) -> bool {
        self.is_negated && self.is_specific
    }

    pub fn in_any_case(self) -> Self {
        Self { has_any_case: true, ..self }
    }

    /// `None` unless the line has a directory, and that is `base` or below it.
    fn of_path(line: &[u8], base: &Path, from: &Path) -> Option<Self> {
        let (sign, rest) = without_last_spaces(line).split_at_checked(usize::from(line.starts_with(b"!")))?;
        let path = Path::new(std::ffi::OsStr::from_bytes(rest));
        let parent = from.join(path.parent().filter(|it| !it.as_os_str().is_empty())?).canonicalize().ok()?;
        let name = [sign, b"/", path.file_name()?.as_bytes(), if rest.ends_with(b"/") { b"/" } else { b"" }].concat();
        Self::parse(&name, &parent).filter(|_| parent.starts_with(base))
    }

    pub fn parse(line: &[u8], base: &Path) -> Option<Self> {
        let line = without_last_spaces(line);
        if line.is_empty() || line.starts_with(b"#") {
            return None;
        }
        let (is_negated, needs_directory) = (line.starts_with(b"!"), line.ends_with(b"/"));
        let line = &line[usize::from(is_negated)..line.len() - usize::from(needs_directory)];
        let mut parts = if line.contains(&b'/') { vec![] } else { vec![Item::Any] };
        for part in line.strip_prefix(b"/").unwrap_or(line).split(|byte| *byte == b'/') {
            parts.push(if part == b"**" { Item::Any } else { Item::One(parse_name(part)?) });
        }
        // `a/**` matches everything in `a`, but not `a`.
        if matches!(parts.last(), Some(Item::Any)) {
            parts.push(Item::One(vec![Item::Any]));
        }
        let is_specific = line.split(|byte| *byte == b'/').any(|part| !part.is_empty() && !part.contains(&b'*'));
        Some(Self { base: base.to_owned(), parts, is_negated, needs_directory, is_specific, has_any_case: false })
    }

    pub fn matches(&self, path: &Path, is_directory: bool) -> bool {
        let has = |set: &ByteSet, byte: &u8| set.has(*byte, self.has_any_case);
        // The last part of the path rules out most patterns.
        if let (Some(Item::One(items)), Some(name)) = (self.parts.last(), path.file_name())
            && !matches_all(items, name.as_bytes(), has)
        {
            return false;
        }
        let Ok(below) = path.strip_prefix(&self.base) else { return false };
        let names: Vec<&[u8]> = below.iter().map(|name| name.as_bytes()).collect();
        (is_directory || !self.needs_directory)
            && matches_all(&self.parts, &names, |items, name| matches_all(items, name, has))
    }
}

impl ByteSet {
    fn has(&self, byte: u8, in_any_case: bool) -> bool {
        let lists = |byte: u8| self.ranges.iter().any(|(low, high)| (*low..=*high).contains(&byte));
        let is_listed =
            lists(byte) || in_any_case && (lists(byte.to_ascii_lowercase()) || lists(byte.to_ascii_uppercase()));
        self.is_negated != is_listed
    }
}

fn without_last_spaces(mut line: &[u8]) -> &[u8] {
    while line.ends_with(b" ") && !line.ends_with(b"\\ ") {
        line = &line[..line.len() - 1];
    }
    line
}

/// `None` if the pattern is incomplete. Git ignores such a line.
fn parse_name(mut rest: &[u8]) -> Option<Vec<Item<ByteSet>>> {
    let mut items = vec![];
    let exactly = |byte: u8| Item::One(ByteSet { ranges: vec![(byte, byte)], is_negated: false });
    while let Some(first) = rest.split_off_first() {
        items.push(match first {
            b'*' => Item::Any,
            b'?' => Item::One(ByteSet { ranges: vec![], is_negated: true }),
            b'[' => Item::One(parse_set(&mut rest)?),
            b'\\' => exactly(*rest.split_off_first()?),
            byte => exactly(*byte),
        });
    }
    Some(items)
}

/// Reads a set such as `[!a-c]` from after its opening bracket.
fn parse_set(rest: &mut &[u8]) -> Option<ByteSet> {
    let mut set = ByteSet { ranges: vec![], is_negated: matches!(rest.first(), Some(b'!' | b'^')) };
    *rest = &rest[usize::from(set.is_negated)..];
    while set.ranges.is_empty() || !rest.starts_with(b"]") {
        if let Some((name, ends)) = CLASSES.iter().find(|(name, _)| rest.starts_with(name.as_bytes())) {
            set.ranges.extend(ends.as_chunks().0.iter().map(|[low, high]| (*low, *high)));
            *rest = &rest[name.len()..];
            continue;
        }
        let (range, after) = match *rest {
            [low, b'-', high, after @ ..] if *high != b']' => ((*low, *high), after),
            [byte, after @ ..] => ((*byte, *byte), after),
            [] => return None,
        };
        set.ranges.push(range);
        *rest = after;
    }
    *rest = &rest[1..];
    Some(set)
}

fn matches_all<T, E>(items: &[Item<T>], elements: &[E], fits: impl Fn(&T, &E) -> bool) -> bool {
    // After a mismatch, the last `Any` takes one more element.
    let (mut item, mut element, mut retry) = (0, 0, None);
    while element < elements.len() {
        match (items.get(item), retry) {
            (Some(Item::Any), _) => (item, retry) = (item + 1, Some((item, element + 1))),
            (Some(Item::One(one)), _) if fits(one, &elements[element]) => (item, element) = (item + 1, element + 1),
            (_, Some(again)) => (item, element) = again,
            (_, None) => return false,
        }
    }
    items[item..].iter().all(|item| matches!(item, Item::Any))
}
