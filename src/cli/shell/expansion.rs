//! The texts that a word can become: by braces, by variables with known values, and by wildcards.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use super::words::{Letter, Part, Word, is_unquoted, literal};
use crate::uploads::ignore;

/// A word with more expansions counts as unknown.
const FIELDS_MAX: usize = 100_000;

const CLASSES: [(&str, &str); 8] = [
    ("[:digit:]", "0-9"),
    ("[:lower:]", "a-z"),
    ("[:upper:]", "A-Z"),
    ("[:alpha:]", "a-zA-Z"),
    ("[:alnum:]", "a-zA-Z0-9"),
    ("[:xdigit:]", "a-fA-F0-9"),
    ("[:space:]", " \t"),
    ("[:blank:]", " \t"),
];

/// The values that each variable may have.
pub(super) type Values = BTreeMap<String, Vec<Vec<u8>>>;

/// A word after all expansions but that of wildcards.
pub(super) type Field = Vec<Letter>;

/// `None` if only the running shell knows them. Since `sh` may lack braces, they also stay as they are.
pub(super) fn fields(word: &[Part], values: &Values) -> Option<Vec<Field>> {
    let mut words = without_braces(word)?;
    if words != [word] {
        words.push(word.to_vec());
    }
    let fields: Option<Vec<_>> = words.iter().map(|word| with_values(word, values)).collect();
    Some(fields?.concat())
}

/// Whether a word that is not known as a whole may name a path in `~`, as `~/log.$$` and `${BACKUPS:-$HOME}/log` do.
pub(super) fn begins_in_home(word: &[Part], values: &Values) -> bool {
    match word.first() {
        Some(Part::Formula { operand, is_default: true, .. }) => begins_in_home(operand, values),
        Some(first) => with_values(std::slice::from_ref(first), values)
            .is_some_and(|fields| fields.iter().any(|field| text(field).starts_with(b"~"))),
        None => false,
    }
}

/// The fields, split at the spaces that variables have brought.
pub(super) fn split(fields: &[Field]) -> Vec<Field> {
    let is_space = |letter: &Letter| !letter.is_quoted && letter.byte.is_ascii_whitespace();
    fields.iter().flat_map(|field| field.split(is_space)).filter(|it| !it.is_empty()).map(<[_]>::to_vec).collect()
}

pub(super) fn text(field: &[Letter]) -> Vec<u8> {
    field.iter().map(|letter| letter.byte).collect()
}

fn without_braces(word: &[Part]) -> Option<Vec<Word>> {
    let (mut open, mut done) = (vec![word.to_vec()], vec![]);
    while let Some(word) = open.pop() {
        match (0..word.len()).find_map(|start| expand_braces_at(&word, start)) {
            Some(words) => open.extend(words.into_iter().rev()),
            None => done.push(word),
        }
        if open.len() + done.len() > FIELDS_MAX {
            return None;
        }
    }
    Some(done)
}

/// `None` unless a list or a range begins at `start`. It takes only braces that have no others in them.
fn expand_braces_at(word: &[Part], start: usize) -> Option<Vec<Word>> {
    let after = word.get(start + 1..).filter(|_| is_unquoted(&word[start], b'{'))?;
    let end = after.iter().position(|part| is_unquoted(part, b'}') || is_unquoted(part, b'{'))?;
    let inner = after.get(..end).filter(|_| is_unquoted(&after[end], b'}'))?;
    let list = Vec::from_iter(inner.split(|part| is_unquoted(part, b',')).map(<[_]>::to_vec));
    let choices = if list.len() > 1 { list } else { range(inner)? };
    Some(choices.iter().map(|choice| [&word[..start], choice, &after[end + 1..]].concat()).collect())
}

/// The items of `1..3`, `01..10` or `a..c`.
fn range(inner: &[Part]) -> Option<Vec<Word>> {
    let text = String::from_utf8(literal(inner)?).ok()?;
    let (first, last) = text.split_once("..")?;
    let items: Vec<String> = match (first.parse::<u32>(), last.parse::<u32>(), first.as_bytes(), last.as_bytes()) {
        (Ok(from), Ok(to), ..) => {
            let is_padded = [first, last].iter().any(|end| end.len() > 1 && end.starts_with('0'));
            let width = if is_padded { first.len().max(last.len()) } else { 0 };
            (from.min(to)..=from.max(to)).take(FIELDS_MAX + 1).map(|number| format!("{number:0width$}")).collect()
        }
        (.., [from], [to]) => (*from.min(to)..=*from.max(to)).map(|byte| char::from(byte).into()).collect(),
        _ => return None,
    };
    let word = |item: String| item.bytes().map(|byte| Part::Letter(Letter { byte, is_quoted: true })).collect();
    Some(items.into_iter().map(word).collect())
}

/// A variable that stands twice in the word has one value at a time.
fn with_values(word: &[Part], values: &Values) -> Option<Vec<Field>> {
    let mut fields = vec![(Field::new(), BTreeMap::new())];
    for part in word {
        match part {
            Part::Letter(letter) => fields.iter_mut().for_each(|(field, _)| field.push(*letter)),
            Part::Variable { name, is_quoted } => fields = with_variable(&fields, name, values.get(name)?, *is_quoted)?,
            Part::Command(_) | Part::Formula { .. } => return None,
        }
    }
    Some(fields.into_iter().map(|(field, _)| field).collect())
}

/// The start of a field, and the values that its variables have there.
type Begun<'a> = (Field, BTreeMap<&'a str, &'a Vec<u8>>);

fn with_variable<'a>(
    begun: &[Begun<'a>],
    name: &'a str,
    values: &'a [Vec<u8>],
    is_quoted: bool,
) -> Option<Vec<Begun<'a>>> {
    let mut longer = Vec::new();
    for (field, chosen) in begun {
        for value in chosen.get(name).map_or(values, |value| std::slice::from_ref(*value)) {
            let (mut field, mut chosen) = (field.clone(), chosen.clone());
            field.extend(value.iter().map(|byte| Letter { byte: *byte, is_quoted }));
            chosen.insert(name, value);
            longer.push((field, chosen));
        }
        if longer.len() > FIELDS_MAX {
            return None;
        }
    }
    Some(longer)
}

/// The paths below `directory` that the field matches. As in a shell, a field without a match stays as it is.
pub(super) fn matches(field: &[Letter], directory: &Path) -> Vec<Vec<u8>> {
    let whole = text(field);
    if whole.starts_with(b"/") || !has_wildcard(field) {
        return vec![whole];
    }
    let mut found = vec![PathBuf::new()];
    for part in field.split(|letter| letter.byte == b'/').filter(|part| !part.is_empty()) {
        found = found.iter().flat_map(|parent| matching(directory, parent, part)).collect();
    }
    found.retain(|path| !whole.ends_with(b"/") || directory.join(path).is_dir());
    if found.is_empty() { vec![whole] } else { found.into_iter().map(|it| it.into_os_string().into_vec()).collect() }
}

pub(super) fn has_wildcard(field: &[Letter]) -> bool {
    field.iter().any(|letter| !letter.is_quoted && b"*?[".contains(&letter.byte))
}

/// A wildcard does not match the dot at the start of a name.
fn matching(directory: &Path, parent: &Path, part: &[Letter]) -> Vec<PathBuf> {
    if !has_wildcard(part) {
        let path = parent.join(OsStr::from_bytes(&text(part)));
        return Vec::from_iter(directory.join(&path).symlink_metadata().is_ok().then_some(path));
    }
    let pattern = pattern(part);
    let names = directory.join(parent).read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    let visible = names.filter(|name| part[0].byte == b'.' || !name.as_bytes().starts_with(b"."));
    // For dash, `[^a]` has both characters.
    let patterns = [pattern.replace("[^", "[\u{1}^"), pattern];
    visible
        .filter(|name| patterns.iter().any(|pattern| is_match(pattern, name.as_bytes())))
        .map(|name| parent.join(name))
        .collect()
}

/// The part as a line of `.gitignore`.
fn pattern(part: &[Letter]) -> String {
    let mut bytes = vec![b'/'];
    for letter in part {
        let needs_escape = letter.is_quoted && b"*?[\\ ".contains(&letter.byte);
        bytes.extend(needs_escape.then_some(b'\\'));
        bytes.push(letter.byte);
    }
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let text = CLASSES.iter().fold(text, |text, (class, range)| text.replace(class, range));
    // A set with another class, or with a quoted sign of sets, may match more than it does in the shell.
    let is_odd = text.contains("[:") || part.iter().any(|letter| letter.is_quoted && b"-]!^".contains(&letter.byte));
    let has_set = part.iter().any(|letter| !letter.is_quoted && letter.byte == b'[');
    match text.find('[').zip(text.rfind(']')).filter(|(start, end)| is_odd && has_set && start < end) {
        Some((start, end)) => format!("{}*{}", text[..start].trim_end_matches('\\'), &text[end + 1..]),
        None => text,
    }
}

/// `?` is one byte for dash, and one character for bash.
fn is_match(pattern: &str, name: &[u8]) -> bool {
    let by_bytes = |pattern: &[u8], name: &[u8]| {
        let patterns = ignore::parse(pattern, Path::new(""));
        ignore::ignores(&patterns, Path::new(OsStr::from_bytes(name)), false).is_some()
    };
    let narrow = |text: &str| Vec::from_iter(text.chars().map(|letter| as_one_byte(letter, pattern)));
    let wide_name = std::str::from_utf8(name).ok().filter(|name| !name.is_ascii());
    by_bytes(pattern.as_bytes(), name) || wide_name.is_some_and(|name| by_bytes(&narrow(pattern), &narrow(name)))
}

/// The characters of the pattern get different bytes, and all others the last one.
fn as_one_byte(letter: char, pattern: &str) -> u8 {
    let place = pattern.chars().filter(|it| !it.is_ascii()).position(|it| it == letter);
    let number = if letter.is_ascii() { Some(letter as usize) } else { place.map(|place| 128 + place) };
    number.and_then(|number| u8::try_from(number).ok()).unwrap_or(u8::MAX)
}
