//! Expands lists and ranges in braces: `a.{c,h}` becomes `a.c` and `a.h`, and `{01..03}` three numbers.

use super::words::{Letter, Part, Word, is_unquoted, literal};

/// A word with more expansions counts as unknown.
pub(super) const EXPANSIONS_MAX: usize = 100_000;

/// `None` if there are too many words.
pub(super) fn expand(word: &[Part]) -> Option<Vec<Word>> {
    let mut unexpanded = vec![word.to_vec()];
    let mut done = vec![];
    while let Some(word) = unexpanded.pop() {
        match (0..word.len()).find_map(|start| expand_at(&word, start)) {
            Some(words) => unexpanded.extend(words.into_iter().rev()),
            None => done.push(word),
        }
        if unexpanded.len() + done.len() > EXPANSIONS_MAX {
            return None;
        }
    }
    Some(done)
}

/// `None` unless a list or a range begins at `start`. It takes only braces that have no others in them.
fn expand_at(word: &[Part], start: usize) -> Option<Vec<Word>> {
    let is_brace = |at: &usize| is_unquoted(&word[*at], b'{') || is_unquoted(&word[*at], b'}');
    if !is_unquoted(&word[start], b'{') {
        return None;
    }
    let end = (start + 1..word.len()).find(is_brace).filter(|end| is_unquoted(&word[*end], b'}'))?;
    let (before, inner, after) = (&word[..start], &word[start + 1..end], &word[end + 1..]);
    let list: Vec<Word> = inner.split(|part| is_unquoted(part, b',')).map(<[_]>::to_vec).collect();
    let choices = if list.len() > 1 { list } else { range(inner)? };
    Some(choices.iter().map(|choice| [before, choice, after].concat()).collect())
}

fn range(inner: &[Part]) -> Option<Vec<Word>> {
    let text = String::from_utf8(literal(inner)?).ok()?;
    let (first, last) = text.split_once("..")?;
    let items = numbers(first, last).or_else(|| letters(first, last))?;
    let quoted = |byte| Part::Letter(Letter { byte, is_quoted: true });
    Some(items.iter().map(|item| item.bytes().map(quoted).collect()).collect())
}

/// The items of `1..3` or `01..10`.
fn numbers(first: &str, last: &str) -> Option<Vec<String>> {
    let (from, to): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
    let is_padded = [first, last].iter().any(|end| end.len() > 1 && end.starts_with('0'));
    let width = if is_padded { first.len().max(last.len()) } else { 0 };
    Some((from.min(to)..=from.max(to)).take(EXPANSIONS_MAX + 1).map(|number| format!("{number:0width$}")).collect())
}

/// The items of `a..c`.
fn letters(first: &str, last: &str) -> Option<Vec<String>> {
    let (&[from], &[to]) = (first.as_bytes(), last.as_bytes()) else { return None };
    Some((from.min(to)..=from.max(to)).map(|byte| char::from(byte).into()).collect())
}
