//! Splits a line into words and operators, as `sh` and `bash` do, but runs and expands nothing.
//!
//! Every text has tokens: a line with wrong syntax is left to the worker's shell, which says what is wrong.

/// Longer operators stand before their beginnings.
const REDIRECTIONS: [&str; 12] = ["&>>", "<<<", "<<-", "&>", ">>", ">|", ">&", "<&", "<<", "<>", ">", "<"];
const OPERATORS: [&str; 12] = [";;&", ";;", ";&", "&&", "||", "|&", ";", "&", "|", "(", ")", "\n"];

/// Deeper substitutions are read as text.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    Word(Word),
    /// `2>>` has the descriptor 2 and the operator `>>`. The next word is its file.
    Redirection {
        descriptor: Option<u8>,
        operator: &'static str,
    },
    Operator(&'static str),
    /// The text of a here-document, and what the shell expands in it.
    Document {
        text: Vec<u8>,
        expanded: Word,
    },
}

pub(super) type Word = Vec<Part>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Letter(Letter),
    /// `$a` or `${a}`
    Variable {
        name: String,
        is_quoted: bool,
    },
    /// `$(…)`, backticks, or `<(…)`
    Command(Vec<Token>),
    /// `${a:-b}`, `${a%b}` or `$((a + 1))`. `is_default` says that `operand` may become the value.
    Formula {
        names: Vec<String>,
        operand: Word,
        is_default: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub byte: u8,
    pub is_quoted: bool,
}

struct Lexer<'a> {
    rest: &'a [u8],
    depth: usize,
    /// The delimiters of the here-documents that begin after this line, and whether their text is expanded.
    documents: Vec<(Vec<u8>, bool)>,
}

pub(super) fn tokens(line: &[u8]) -> Vec<Token> {
    Lexer { rest: line, depth: 0, documents: vec![] }.tokens(false)
}

/// The words of a text in which only quotes have a meaning, such as a list of options.
pub(super) fn plain(text: &[u8]) -> Vec<Vec<u8>> {
    let tokens = Lexer { rest: text, depth: DEPTH_MAX, documents: vec![] }.tokens(false);
    tokens.iter().filter_map(|token| if let Token::Word(word) = token { literal(word) } else { None }).collect()
}

/// The text of a word that has nothing to substitute.
pub(super) fn literal(word: &[Part]) -> Option<Vec<u8>> {
    word.iter().map(|part| if let Part::Letter(letter) = part { Some(letter.byte) } else { None }).collect()
}

pub(super) fn is_unquoted(part: &Part, byte: u8) -> bool {
    *part == Part::Letter(Letter { byte, is_quoted: false })
}

pub(super) fn is_keyword(word: &[Part], keyword: &str) -> bool {
    word.len() == keyword.len() && word.iter().zip(keyword.bytes()).all(|(part, byte)| is_unquoted(part, byte))
}

pub(super) fn is_name(text: &[u8]) -> bool {
    text.first().is_some_and(|first| !first.is_ascii_digit()) && text.iter().all(is_of_name)
}

/// The variables of a word that is read as arithmetic.
pub(super) fn names_in(word: &[Part]) -> Vec<String> {
    let bare = Vec::from_iter(word.iter().map(|part| if let Part::Letter(it) = part { it.byte } else { b' ' }));
    let names = bare.split(|byte| !is_of_name(byte)).filter(|name| is_name(name));
    names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

/// The text as one word for a shell.
pub(super) fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-./+".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn is_of_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

fn letter(byte: u8, is_quoted: bool) -> Part {
    Part::Letter(Letter { byte, is_quoted })
}

impl<'a> Lexer<'a> {
    /// Reads to the end, or to the parenthesis that closes a substitution.
    fn tokens(&mut self, is_substitution: bool) -> Vec<Token> {
        let mut tokens = Vec::new();
        let mut parentheses = 0;
        // The patterns of a `case` end with a parenthesis that closes nothing.
        let mut cases = 0;
        while let Some(token) = self.token() {
            let begins_command = matches!(tokens.last(), None | Some(Token::Operator(_)));
            match &token {
                Token::Operator("(") => parentheses += 1,
                Token::Operator(")") if parentheses > 0 => parentheses -= 1,
                Token::Operator(")") if is_substitution && cases == 0 => break,
                Token::Word(word) if begins_command && is_keyword(word, "case") => cases += 1,
                Token::Word(word) if cases > 0 && is_keyword(word, "esac") => cases -= 1,
                _ => {}
            }
            if token == Token::Operator("\n") {
                tokens.extend(self.documents());
            }
            tokens.push(token);
        }
        tokens
    }

    fn token(&mut self) -> Option<Token> {
        while self.skip(" ") || self.skip("\t") || self.skip("\\\n") {}
        if self.rest.starts_with(b"#") {
            self.take_while(|byte| *byte != b'\n');
        }
        if self.rest.is_empty() {
            return None;
        }
        if self.depth < DEPTH_MAX && (self.skip("<(") || self.skip(">(")) {
            return Some(Token::Word(vec![Part::Command(self.deeper(|lexer| lexer.tokens(true)))]));
        }
        if let Some(formula) = self.arithmetic("((") {
            return Some(Token::Word(vec![formula]));
        }
        if let Some(redirection) = self.redirection() {
            return Some(redirection);
        }
        let operator = OPERATORS.into_iter().find(|operator| self.skip(operator));
        Some(operator.map_or_else(|| Token::Word(self.word(b" \t\n;&|<>()")), Token::Operator))
    }

    fn redirection(&mut self) -> Option<Token> {
        let descriptor = self.rest.first().filter(|first| first.is_ascii_digit()).map(|digit| digit - b'0');
        let after = &self.rest[usize::from(descriptor.is_some())..];
        let operator = REDIRECTIONS.into_iter().find(|operator| after.starts_with(operator.as_bytes()))?;
        if descriptor.is_some() && operator.starts_with('&') {
            return None;
        }
        self.rest = &after[operator.len()..];
        if operator == "<<" || operator == "<<-" {
            self.note_document();
        }
        Some(Token::Redirection { descriptor, operator })
    }

    /// Looks at the next word, which is a delimiter.
    fn note_document(&mut self) {
        let start = self.rest.trim_ascii_start();
        let mut ahead = Lexer { rest: start, depth: DEPTH_MAX, documents: vec![] };
        let delimiter = literal(&ahead.word(b" \t\n;&|<>()")).unwrap_or_default();
        let is_expanded = delimiter.len() == start.len() - ahead.rest.len();
        self.documents.push((delimiter, is_expanded));
    }

    fn documents(&mut self) -> Vec<Token> {
        let mut documents = Vec::new();
        for (delimiter, is_expanded) in std::mem::take(&mut self.documents) {
            let mut text = Vec::new();
            while !self.rest.is_empty() {
                let line = self.take_while(|byte| *byte != b'\n');
                self.skip("\n");
                if line.trim_ascii_start() == delimiter {
                    break;
                }
                text.extend([line, b"\n"].concat());
            }
            let expanded = if is_expanded { self.inside(&text).in_quotes(None) } else { vec![] };
            documents.push(Token::Document { text, expanded });
        }
        documents
    }

    /// Reads up to one of `ends` outside quotes.
    fn word(&mut self, ends: &[u8]) -> Word {
        let mut word = Word::new();
        while self.rest.first().is_some_and(|next| !ends.contains(next)) {
            if self.skip("'") {
                word.extend(self.take_while(|byte| *byte != b'\'').iter().map(|byte| letter(*byte, true)));
                self.skip("'");
            } else if self.depth < DEPTH_MAX && self.skip("$'") {
                word.extend(self.with_escapes());
            } else if self.skip("\"") {
                word.extend(self.in_quotes(Some(b'"')));
            } else if self.skip("\\") {
                word.extend(self.next().filter(|byte| *byte != b'\n').map(|byte| letter(byte, true)));
            } else {
                word.extend(self.part(false));
            }
        }
        word
    }

    /// Reads from after `$'`, where a backslash can escape the quote.
    fn with_escapes(&mut self) -> Word {
        let mut word = Word::new();
        while let Some(byte) = self.next().filter(|byte| *byte != b'\'') {
            word.extend(if byte == b'\\' { self.next() } else { Some(byte) }.map(|byte| letter(byte, true)));
        }
        word
    }

    fn in_quotes(&mut self, end: Option<u8>) -> Word {
        let mut word = Word::new();
        while self.rest.first().copied() != end && !self.rest.is_empty() {
            if let [b'\\', escaped @ (b'"' | b'\\' | b'$' | b'`' | b'\n'), rest @ ..] = self.rest {
                word.extend((*escaped != b'\n').then(|| letter(*escaped, true)));
                self.rest = rest;
            } else {
                word.extend(self.part(true));
            }
        }
        self.next();
        word
    }

    fn part(&mut self, is_quoted: bool) -> Option<Part> {
        let substitution = if self.depth < DEPTH_MAX { self.substitution(is_quoted) } else { None };
        substitution.or_else(|| self.next().map(|byte| letter(byte, is_quoted)))
    }

    fn substitution(&mut self, is_quoted: bool) -> Option<Part> {
        if let Some(formula) = self.arithmetic("$((") {
            return Some(formula);
        } else if self.skip("$(") {
            return Some(Part::Command(self.deeper(|lexer| lexer.tokens(true))));
        } else if !is_quoted && self.skip("$[") {
            let operand = self.deeper(|lexer| lexer.in_quotes(Some(b']')));
            return Some(Part::Formula { names: names_in(&operand), operand, is_default: false });
        } else if self.skip("`") {
            return Some(self.backticks());
        } else if self.skip("${") {
            return Some(self.deeper(|lexer| lexer.in_braces(is_quoted)));
        }
        let length = match self.rest {
            [b'$', next, ..] if next.is_ascii_digit() || b"@*#?$!-".contains(next) => 1,
            [b'$', after @ ..] => after.iter().take_while(|byte| is_of_name(byte)).count(),
            _ => 0,
        };
        let name = self.rest.get(1..=length).filter(|name| !name.is_empty())?;
        self.rest = &self.rest[1 + length..];
        Some(Part::Variable { name: String::from_utf8_lossy(name).into_owned(), is_quoted })
    }

    fn backticks(&mut self) -> Part {
        let mut text = Vec::new();
        while let Some(byte) = self.next().filter(|byte| *byte != b'`') {
            let escapes = byte == b'\\' && matches!(self.rest.first(), Some(b'`' | b'\\' | b'$'));
            text.extend(if escapes { self.next() } else { Some(byte) });
        }
        Part::Command(self.inside(&text).tokens(false))
    }

    /// Reads from after `${`.
    fn in_braces(&mut self, is_quoted: bool) -> Part {
        let has_prefix = self.skip("#") || self.skip("!");
        let name = if self.skip("@") { &b"@"[..] } else { self.take_while(is_of_name) };
        let name = String::from_utf8_lossy(name).into_owned();
        if !has_prefix && self.skip("}") {
            return Part::Variable { name, is_quoted };
        }
        let is_default = [":-", ":=", ":+", "-", "=", "+"].into_iter().any(|operator| self.skip(operator));
        let is_index = !is_default && !self.rest.starts_with(b":?") && matches!(self.rest.first(), Some(b':' | b'['));
        let operand = self.word(b"}");
        self.next();
        let indexes = if is_index { names_in(&operand) } else { vec![] };
        Part::Formula { names: [vec![name], indexes].concat(), operand, is_default }
    }

    /// `None` unless the text begins with `opening`, and both of its parentheses close together.
    fn arithmetic(&mut self, opening: &str) -> Option<Part> {
        let after = self.rest.strip_prefix(opening.as_bytes()).filter(|_| self.depth < DEPTH_MAX)?;
        let text = &after[..closing_parenthesis(after)?];
        self.rest = after[text.len()..].strip_prefix(b"))")?;
        let operand = self.inside(text).in_quotes(None);
        Some(Part::Formula { names: names_in(&operand), operand, is_default: false })
    }

    fn inside<'b>(&self, text: &'b [u8]) -> Lexer<'b> {
        Lexer { rest: text, depth: self.depth + 1, documents: vec![] }
    }

    fn deeper<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        self.depth += 1;
        let inner = read(self);
        self.depth -= 1;
        inner
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn skip(&mut self, text: &str) -> bool {
        let after = self.rest.strip_prefix(text.as_bytes());
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    fn take_while(&mut self, fits: impl Fn(&u8) -> bool) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| fits(byte)).count());
        self.rest = rest;
        taken
    }
}

fn closing_parenthesis(text: &[u8]) -> Option<usize> {
    let mut open = 0;
    for (at, byte) in text.iter().enumerate() {
        match byte {
            b'(' => open += 1,
            b')' if open == 0 => return Some(at),
            b')' => open -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(line: &str) -> Vec<String> {
        plain(line.as_bytes()).into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
    }

    #[test]
    fn quotes_join_and_operators_separate() {
        let line = r#"a\ b 'c "d'"e\"\n"<f|g;(h) '' $i # j"#;
        assert_eq!(texts(line), ["a b", r#"c "de"\n"#, "f", "g", "h", "", "$i"]);
    }

    proptest! {
        #[test]
        fn quoted_words_come_back_as_they_were(words in prop::collection::vec("(?s).{0,6}", 0..5)) {
            let line = Vec::from_iter(words.iter().map(|word| quoted(word))).join(" ");
            prop_assert_eq!(texts(&line), words);
        }

        #[test]
        fn every_text_has_tokens(line in r#"([a2$(){}<>&|;'"`\\#:\n -]|case |esac|<<a\n){0,40}"#) {
            prop_assert!(tokens(line.as_bytes()).len() <= 2 * line.len());
        }
    }

    #[test]
    fn substitutions_of_any_depth_fit_the_stack() {
        for opening in ["$(", "${a:-", "\"$(", "<("] {
            assert_eq!(tokens(opening.repeat(20_000).as_bytes()).len(), 1);
        }
    }
}
