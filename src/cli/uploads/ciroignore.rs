//! The lines of `.ciroignore` and of `--exclude`, as people type them. The Python package does the same in
//! `_ciroignore.py`.
//!
//! A line that matches nothing sends a file in silence. So each line also gives a pattern for each obvious correction,
//! and a path for which such a pattern would decide is refused.

use std::path::Path;

use super::ignore::{self, Pattern, unreadable};
use crate::error::{Failure, printable};

const NAME: &str = ".ciroignore";
const MISNAMED: [&str; 5] = [".ciroignore.txt", "ciroignore", "ciroignore.txt", ".ciro-ignore", ".ciro_ignore"];
const BLANKS: [char; 7] = [' ', '\t', '\u{a0}', '\u{200b}', '\u{202f}', '\u{3000}', '\u{feff}'];
const QUOTES: [char; 7] = ['"', '\'', '`', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}'];

/// A pattern of the defaults, one that the user has written, or one that the user has probably meant.
pub struct Rule {
    pub pattern: Pattern,
    slip: Option<Slip>,
}

/// The fault of a typed line.
#[derive(Clone)]
struct Slip {
    /// The line, with its place.
    line: String,
    corrections: Vec<String>,
    /// Then it counts only for a path that no real pattern matches.
    is_of_case: bool,
}

impl From<Pattern> for Rule {
    fn from(pattern: Pattern) -> Self {
        Self { pattern, slip: None }
    }
}

pub fn rules_in(directory: &Path) -> Result<Vec<Rule>, Failure> {
    if let Some(misnamed) = MISNAMED.iter().map(|name| directory.join(name)).find(|path| path.is_file()) {
        let message = format!("{} has no effect under that name", misnamed.display());
        return Err(Failure::usage(message).hint(format!("rename it to {NAME}")));
    }
    let path = directory.join(NAME);
    if path.symlink_metadata().is_err() {
        return Ok(vec![]);
    }
    let text = text_of(&path)?.replace("\r\n", "\n");
    let rules = text.split(['\r', '\n']).zip(1..).flat_map(|(line, number)| {
        of_line(line, &format!("line {number} of {}", path.display()), directory, directory)
    });
    Ok(rules.collect())
}

pub fn parse_excluded(excluded: &[String], root: &Path) -> Vec<Rule> {
    let lines = excluded.iter().flat_map(|text| text.lines());
    lines.flat_map(|line| of_line(line, "the excluded pattern", root, Path::new("."))).collect()
}

/// The last pattern that matches. It refuses a path for which a corrected line would decide otherwise.
pub fn deciding<'a>(
    rules: impl DoubleEndedIterator<Item = &'a Rule>,
    path: &Path,
    is_directory: bool,
) -> Result<Option<&'a Pattern>, Failure> {
    let mut slips = vec![];
    let mut found = None;
    for rule in rules.rev().filter(|rule| rule.pattern.matches(path, is_directory)) {
        let Some(slip) = &rule.slip else {
            found = Some(&rule.pattern);
            break;
        };
        slips.push((slip, rule.pattern.is_negated));
    }
    slips.retain(|(slip, is_negated)| found.is_none_or(|found| !slip.is_of_case && found.is_negated != *is_negated));
    slips.iter().min_by_key(|(slip, _)| slip.is_of_case).map_or(Ok(found), |(slip, _)| Err(slip.refusal(path)))
}

fn text_of(path: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(unreadable(path))?;
    let refusal = |cause: String| Failure::usage(format!("{}: {cause}", path.display())).hint("save it as UTF-8");
    let text = ciro_base::text_input::decode(&bytes).map_err(|error| refusal(error.to_string()))?;
    // A line feed becomes one of these characters if UTF-8 was appended to UTF-16. That line would match nothing.
    if bytes.contains(&0) && text.contains(|it| ('\u{a00}'..='\u{aff}').contains(&it)) {
        return Err(refusal("the file mixes encodings".to_owned()));
    }
    Ok(text.into_owned())
}

/// The line's own patterns come last, and so win over its corrections.
fn of_line(line: &str, origin: &str, base: &Path, typed_in: &Path) -> Vec<Rule> {
    if line.trim_matches(' ').is_empty() || line.starts_with('#') {
        return vec![];
    }
    let patterns = |line: &str| ignore::parse_typed(line.as_bytes(), base, typed_in);
    let mut corrections = corrections(line);
    let literally = base.join(line.trim_start_matches('!').trim_matches('/'));
    if corrections == [line.trim_end_matches(' ')] || literally.symlink_metadata().is_ok() {
        corrections.clear();
    }
    let meant = if corrections.is_empty() { vec![line.to_owned()] } else { corrections.clone() };
    let slip = |is_of_case| Some(Slip { line: format!("{origin}, {line:?},"), corrections: meant.clone(), is_of_case });
    let of_case =
        meant.iter().flat_map(|it| patterns(it)).map(|it| Rule { pattern: it.in_any_case(), slip: slip(true) });
    let corrected = corrections.iter().flat_map(|it| patterns(it)).map(|pattern| Rule { pattern, slip: slip(false) });
    of_case.chain(corrected).chain(patterns(line).map(Rule::from)).collect()
}

fn corrections(line: &str) -> Vec<String> {
    let comment = line.match_indices('#').map(|(at, _)| at).find(|at| line[..*at].ends_with(BLANKS));
    let text = line[..comment.unwrap_or(line.len())].trim_matches(BLANKS);
    let text = text.strip_prefix("- ").unwrap_or(text);
    let (sign, text) = text.split_at(usize::from(text.starts_with('!')));
    let are_paths = text.split_whitespace().all(|word| word.contains(['.', '/', '*']));
    let is_separator = |it: char| it == ',' || it == ';' || are_paths && it.is_whitespace();
    let names = expanded(text).unwrap_or_else(|| text.split(is_separator).map(str::to_owned).collect());
    let trimmed = names.iter().map(|name| name.trim_matches(|it| BLANKS.contains(&it) || QUOTES.contains(&it)));
    trimmed.filter(|name| !name.is_empty()).map(|name| format!("{sign}{}", with_slashes(name))).collect()
}

/// The names of `*.{csv,json}`.
fn expanded(text: &str) -> Option<Vec<String>> {
    let (before, rest) = text.rsplit_once('{')?;
    let (choices, after) = rest.rsplit_once('}').filter(|(choices, _)| choices.contains(','))?;
    Some(choices.split(',').map(|choice| format!("{before}{}{after}", choice.trim())).collect())
}

/// On Windows a backslash separates directories, except before a character that a pattern must escape.
fn with_slashes(name: &str) -> String {
    let is_separator = |at: usize| !name[at + 1..].starts_with(['[', ']', ' ', '#', '!']);
    name.char_indices().map(|(at, it)| if it == '\\' && is_separator(at) { '/' } else { it }).collect()
}

impl Slip {
    fn refusal(&self, path: &Path) -> Failure {
        let shown = path.to_string_lossy();
        let lines = Vec::from_iter(self.corrections.iter().map(|line| spelled_as_in(line, &shown))).join(" and ");
        let name = ignore::escaped(Path::new(path.file_name().unwrap_or_default()));
        let other = format!("{}{}", if lines.starts_with('!') { "" } else { "!" }, String::from_utf8_lossy(&name));
        let hint = match (self.is_of_case, self.corrections.len()) {
            (true, _) => format!("add {lines} in that spelling. If it was not meant, add {other}"),
            (false, 1) => format!("write {lines}"),
            (false, _) => format!("write {lines}, each by itself"),
        };
        Failure::usage(printable(&format!("{} narrowly misses {shown}", self.line))).hint(printable(&hint))
    }
}

/// The line, with the upper and lower case that its parts have in the path.
fn spelled_as_in(line: &str, path: &str) -> String {
    let lower = path.to_ascii_lowercase();
    let mut spelled = line.to_owned();
    for part in line.split(['*', '?', '/', '!']).filter(|part| !part.is_empty()) {
        if let Some(at) = lower.rfind(&part.to_ascii_lowercase()) {
            spelled = spelled.replacen(part, &path[at..at + part.len()], 1);
        }
    }
    spelled
}
