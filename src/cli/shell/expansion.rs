//! The texts that a word can become, so that `ciro-sh` knows which files a line may use.
//!
//! A shell expands [braces] first, then variables, and [wildcards](super::wildcards) last. It is not known
//! whether the worker has bash or dash, so each step gives the results of both.

use std::collections::BTreeMap;

use super::braces::{self, EXPANSIONS_MAX};
use super::words::{Letter, Part};

/// The values that each variable may have.
pub(super) type Values = BTreeMap<String, Vec<Vec<u8>>>;

/// A word after all expansions but that of wildcards.
pub(super) type Field = Vec<Letter>;

/// `None` if only the running shell knows them. Since `sh` may lack braces, they also stay as they are.
pub(super) fn fields(word: &[Part], values: &Values) -> Option<Vec<Field>> {
    let mut words = braces::expand(word)?;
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

/// Replaces the variables. One that stands twice in the word has the same value in both places.
fn with_values(word: &[Part], values: &Values) -> Option<Vec<Field>> {
    let mut drafts = vec![Draft::default()];
    for part in word {
        match part {
            Part::Letter(letter) => drafts.iter_mut().for_each(|draft| draft.field.push(*letter)),
            Part::Variable { name, is_quoted } => drafts = with_variable(&drafts, name, values.get(name)?, *is_quoted)?,
            Part::Command(_) | Part::Formula { .. } => return None,
        }
    }
    Some(drafts.into_iter().map(|draft| draft.field).collect())
}

/// The start of a field, and the value that each of its variables has there.
#[derive(Clone, Default)]
struct Draft<'a> {
    field: Field,
    chosen: BTreeMap<&'a str, &'a Vec<u8>>,
}

/// Continues each draft with each value that the variable may have.
fn with_variable<'a>(
    drafts: &[Draft<'a>],
    name: &'a str,
    values: &'a [Vec<u8>],
    is_quoted: bool,
) -> Option<Vec<Draft<'a>>> {
    let mut longer = Vec::new();
    for draft in drafts {
        let possible = draft.chosen.get(name).map_or(values, |chosen| std::slice::from_ref(*chosen));
        for value in possible {
            let mut next = draft.clone();
            next.field.extend(value.iter().map(|byte| Letter { byte: *byte, is_quoted }));
            next.chosen.insert(name, value);
            longer.push(next);
        }
        if longer.len() > EXPANSIONS_MAX {
            return None;
        }
    }
    Some(longer)
}
