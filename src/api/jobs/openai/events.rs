//! Cuts a model's answer into whole server-sent events, and holds back everything from `data: [DONE]` on.
//!
//! So an error can follow at any time, and a client sees the end only when the node sends it.

use bytes::{Bytes, BytesMut};
use ciro_domain::Digest;
use sha2::{Digest as _, Sha256};

#[derive(Default)]
pub(super) struct Events {
    held: BytesMut,
    /// Where the last line in `held` begins.
    line: usize,
    previous: u8,
    is_done: bool,
    hash: Sha256,
    /// All bytes so far, sent or held.
    pub size: u64,
}

impl Events {
    /// Returns the events that may be sent now.
    pub fn push(&mut self, bytes: &[u8]) -> Bytes {
        let (start, mut whole) = (self.held.len(), 0);
        self.hash.update(bytes);
        self.size += bytes.len() as u64;
        self.held.extend_from_slice(bytes);
        for (at, &byte) in (start..).zip(bytes) {
            let previous = std::mem::replace(&mut self.previous, byte);
            if !matches!(byte, b'\r' | b'\n') {
                continue;
            }
            let line = &self.held[std::mem::replace(&mut self.line, at + 1)..at];
            self.is_done |=
                line.strip_prefix(b"data:").is_some_and(|data| data.trim_ascii_start().starts_with(b"[DONE]"));
            // The second half of CR LF ends no further line, but belongs to the event that the first has ended.
            let ends_event = if (previous, byte) == (b'\r', b'\n') { whole == at } else { line.is_empty() };
            if ends_event && !self.is_done {
                whole = at + 1;
            }
        }
        self.line -= whole;
        self.held.split_to(whole).freeze()
    }

    pub fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// The bytes that were held back, if the whole answer has this digest.
    pub fn rest(self, signed: Digest) -> Option<Bytes> {
        (Digest(self.hash.finalize().into()) == signed).then(|| self.held.freeze())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_whole_events_before_the_end_are_sent_however_they_arrive(
            tokens in prop::collection::vec("[a-z ]{0,5}|data: \\[DONE\\]", 0..6),
            end in "\n|\r\n|\r",
            last in "data: ?\\[DONE\\]",
            step in 1..40_usize,
            is_forged in any::<bool>(),
        ) {
            let before = tokens.iter().map(|token| format!("data: {token:?}{end}{end}")).collect::<Vec<_>>().concat();
            let rest = format!("{last}{end}{end}data: more{end}{end}");
            let (answer, mut events, mut sent) = (format!("{before}{rest}"), Events::default(), Vec::new());
            for part in answer.as_bytes().chunks(step) {
                sent.extend(events.push(part));
                prop_assert!(sent.is_empty() || sent.len() - sent.trim_ascii_end().len() > end.len());
            }
            prop_assert_eq!(sent, before.as_bytes());
            let signed = Digest::of(&answer.as_bytes()[usize::from(is_forged)..]);
            prop_assert_eq!(events.rest(signed), (!is_forged).then(|| rest.into()));
        }
    }
}
