//! Makes the text of a job safe for a terminal.
//!
//! Line breaks, tabs and carriage returns stay; progress bars need the latter. Escape sequences and other control
//! characters are removed, and bytes that are not UTF-8 are replaced. The text may arrive in pieces that end anywhere.

const ESCAPE: char = '\u{1b}';

#[derive(Default)]
pub(crate) struct TerminalFilter {
    /// The first bytes of a character whose others are in the next piece.
    incomplete: Vec<u8>,
    within: Within,
}

#[derive(Clone, Copy, Default)]
enum Within {
    #[default]
    Text,
    Escape,
    /// After `ESC [`, as for colours.
    Sequence,
    /// After `ESC ]`, as for titles and links.
    Command,
}

impl TerminalFilter {
    pub fn push(&mut self, piece: &[u8]) -> String {
        let bytes = [&std::mem::take(&mut self.incomplete)[..], piece].concat();
        let (mut text, mut chunks) = (String::with_capacity(bytes.len()), bytes.utf8_chunks().peekable());
        while let Some(chunk) = chunks.next() {
            text.extend(chunk.valid().chars().filter(|char| self.passes(*char)));
            let may_continue = std::str::from_utf8(chunk.invalid()).is_err_and(|error| error.error_len().is_none());
            if may_continue && chunks.peek().is_none() {
                self.incomplete = chunk.invalid().to_vec();
            } else if !chunk.invalid().is_empty() {
                text.push(char::REPLACEMENT_CHARACTER);
            }
        }
        text
    }

    fn passes(&mut self, char: char) -> bool {
        let was = self.within;
        self.within = match (was, char) {
            (_, ESCAPE) => Within::Escape,
            // A sequence without an end must not hide the lines after it.
            (_, '\n') => Within::Text,
            (Within::Escape, '[') | (Within::Sequence, ' '..='?') => Within::Sequence,
            (Within::Escape, ']') => Within::Command,
            (Within::Command, char) if char != '\u{7}' => Within::Command,
            (Within::Escape, ' '..='/') => Within::Escape,
            _ => Within::Text,
        };
        char == '\n' || (matches!(was, Within::Text) && (!is_unsafe(char) || matches!(char, '\t' | '\r')))
    }
}

/// Whether a character controls a terminal, or turns the direction of the text after it.
pub(crate) fn is_unsafe(char: char) -> bool {
    char.is_control() || matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A message with its line breaks. Its further lines are indented, so that none looks like one of this program.
/// Of a progress bar, only the last state stays.
pub(crate) fn indented(text: &str) -> String {
    let text = TerminalFilter::default().push(text.as_bytes());
    let last_states = text.trim_end().lines().map(|line| line.rsplit('\r').find(|state| !state.trim().is_empty()));
    last_states.map(Option::unwrap_or_default).collect::<Vec<_>>().join("\n  ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn no_text_turns_the_direction_of_a_line() {
        assert_eq!((indented("a\u{202e}b"), crate::error::printable("a\u{2067}b")), ("ab".into(), "a b".into()));
    }

    #[test]
    fn colours_and_titles_are_removed_and_lines_stay() {
        let printed = "\u{1b}[1;31mred\u{1b}(B\u{1b}[m \u{1b}]0;title\u{7}é\u{9b}\u{8}\n\u{1b}]no end\nnext\t50%\r60%";
        assert_eq!(TerminalFilter::default().push(printed.as_bytes()), "red é\n\nnext\t50%\r60%");
        assert_eq!(indented("exit code 1\r\nTraceback:\n  line 3\n"), "exit code 1\n  Traceback:\n    line 3");
    }

    proptest! {
        #[test]
        fn no_control_character_passes_wherever_the_pieces_end(
            parts in prop::collection::vec(prop_oneof![any::<Vec<u8>>(), "[\u{1b}\\[\\]m1é\u{9b}€\n]*".prop_map(String::into_bytes)], 0..4),
            size in 1..9_usize,
        ) {
            let (bytes, mut filter) = (parts.concat(), TerminalFilter::default());
            let text: String = bytes.chunks(size).map(|piece| filter.push(piece)).collect();
            prop_assert_eq!(&text, &TerminalFilter::default().push(&bytes));
            prop_assert!(text.chars().all(|char| !char.is_control() || "\n\t\r".contains(char)));
        }
    }
}
