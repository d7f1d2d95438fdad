//! Splits a line into its words, as a shell does, but without running or expanding anything.

use std::str::Chars;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Word {
    /// Without its quotes.
    pub text: String,
    /// If it has a wildcard outside quotes: the word, with a backslash before each quoted character that could be one.
    pub pattern: Option<String>,
    /// The name stands after `>` or `>>`.
    pub is_redirected_to: bool,
}

#[derive(Default)]
struct Splitter {
    words: Vec<Word>,
    /// The text and the pattern of the word that has begun.
    open: Option<(String, String)>,
    has_wildcard: bool,
    is_after_redirection: bool,
}

pub(super) fn split(line: &str) -> Vec<Word> {
    let (mut splitter, mut rest) = (Splitter::default(), line.chars());
    while let Some(letter) = rest.next() {
        match letter {
            '\'' | '"' => splitter.add_quoted(&mut rest, letter),
            '\\' => rest.next().filter(|next| *next != '\n').into_iter().for_each(|next| splitter.add(next, true)),
            '#' if splitter.open.is_none() => drop(rest.find(|next| *next == '\n')),
            ' ' | '\t' | '\n' | ';' | '&' | '|' | '<' | '>' | '(' | ')' | '`' => splitter.end_word(letter),
            _ => splitter.add(letter, false),
        }
    }
    splitter.end_word(' ');
    splitter.words
}

impl Splitter {
    fn add(&mut self, letter: char, is_quoted: bool) {
        let (text, pattern) = self.open.get_or_insert_default();
        let is_special = matches!(letter, '*' | '?' | '[' | '\\');
        self.has_wildcard |= is_special && !is_quoted;
        text.push(letter);
        pattern.extend((is_special && is_quoted || letter == ' ').then_some('\\').into_iter().chain([letter]));
    }

    fn add_quoted(&mut self, rest: &mut Chars<'_>, quote: char) {
        self.open.get_or_insert_default();
        while let Some(letter) = rest.next().filter(|letter| *letter != quote) {
            let escapes = quote == '"' && letter == '\\' && rest.as_str().starts_with(['"', '\\', '$', '`']);
            self.add(if escapes { rest.next().unwrap_or(letter) } else { letter }, true);
        }
    }

    fn end_word(&mut self, separator: char) {
        if let Some((text, pattern)) = self.open.take() {
            let pattern = std::mem::take(&mut self.has_wildcard).then_some(pattern);
            self.words.push(Word { text, pattern, is_redirected_to: std::mem::take(&mut self.is_after_redirection) });
        }
        // After `>(`, a command follows.
        self.is_after_redirection = separator == '>' || (self.is_after_redirection && separator != '(');
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(line: &str) -> Vec<String> {
        split(line).into_iter().map(|word| word.text).collect()
    }

    #[test]
    fn quotes_join_and_operators_separate() {
        assert_eq!(texts(r#"a\ b 'c "d'"e\"\n"<f|g;(h) '' # i"#), ["a b", r#"c "de"\n"#, "f", "g", "h", ""]);
        let written = split("a >b 2>> 'c d' <e >(f g)").into_iter().filter(|word| word.is_redirected_to);
        assert_eq!(Vec::from_iter(written.map(|word| word.text)), ["b", "c d"]);
        assert_eq!(
            Vec::from_iter(split("'*'.c '[a]'*").into_iter().map(|it| it.pattern)),
            [None, Some(r"\[a]*".into())]
        );
    }

    proptest! {
        #[test]
        fn quoted_words_come_back_as_they_were(words in prop::collection::vec("(?s).{0,6}", 0..5), junk: String) {
            let quoted: Vec<String> = words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
            prop_assert_eq!(texts(&quoted.join(" ")), words);
            prop_assert!(split(&junk).len() <= junk.len());
        }
    }
}
