//! Hides a job's secrets in texts that leave the worker, such as its error.
//!
//! All matches are found before any is hidden, so secrets that overlap leave no part of each other visible.

use std::ops::Range;

/// Stands in place of a secret.
const HIDDEN: &str = "***";

/// A shorter part of a secret tells nothing, and is common in other text: the line `{` of a key in JSON.
const PART_MIN: usize = 4;

pub(super) fn hide<'a>(text: &str, secrets: impl Iterator<Item = &'a str>) -> String {
    // The text may have been cut within a character.
    let text = text.trim_start_matches(char::REPLACEMENT_CHARACTER);
    let mut is_secret = vec![false; text.len()];
    for secret in secrets.map(str::trim).filter(|secret| !secret.is_empty()) {
        let lines = secret.lines().map(str::trim).filter(|line| line.len() >= PART_MIN);
        for found in lines.chain([secret]).flat_map(|part| matches(text.as_bytes(), part.as_bytes())) {
            is_secret[found].fill(true);
        }
    }
    let mut hidden = String::new();
    for (at, char) in text.char_indices() {
        if !is_secret[at] {
            hidden.push(char);
        } else if at == 0 || !is_secret[at - 1] {
            hidden.push_str(HIDDEN);
        }
    }
    hidden
}

/// Where `secret` occurs, also if the text begins or ends within it.
fn matches(text: &[u8], secret: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let whole = (0..text.len()).filter(|at| text[*at..].starts_with(secret)).map(|at| at..at + secret.len());
    let lengths = || (PART_MIN..=secret.len().min(text.len())).rev();
    let first = lengths().map(|length| 0..length).find(|part| secret.ends_with(&text[part.clone()]));
    let last =
        lengths().map(|length| text.len() - length..text.len()).find(|part| secret.starts_with(&text[part.clone()]));
    let is_within = text.len() >= PART_MIN && secret.windows(text.len()).any(|part| part == text);
    whole.chain(first).chain(last).chain(is_within.then_some(0..text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_however_they_overlap_or_are_cut() {
        let cases: [(&[&str], &str, &str); 8] = [
            (&["shop", "shop-Xk29vq7"], "login shop-Xk29vq7 failed", "login *** failed"),
            (&["abcdef", "defghi"], "<abcdefghi>", "<***>"),
            (&["abab"], "<ababab>", "<***>"),
            (&["hunter2", "*"], "<hunter2>", "<***>"),
            (&["hunter2-hunter3", "first\nsecond", ""], "nter3 and hunter2-hunter3, second", "*** and ***, ***"),
            (&["größer-als"], "\u{fffd}ßer-als, then größ", "***, then ***"),
            (&["{\n  \"key\": \"k-123\"\n}"], "fn main() { \"key\": \"k-123\" }", "fn main() { *** }"),
            (&["a very long secret"], "very long", "***"),
        ];
        for (secrets, text, expected) in cases {
            assert_eq!(hide(text, secrets.iter().copied()), expected);
            assert_eq!(hide(text, secrets.iter().rev().copied()), expected);
        }
    }
}
