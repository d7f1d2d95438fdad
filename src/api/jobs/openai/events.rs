//! Decides which events of a model's answer a client gets at once.
//!
//! Nothing is sent before the first token, so that another attempt can take over until then. Everything from the last
//! event on is held back, so that an error can follow at any time, and a client sees the end only when the node sends it.

use bytes::{Bytes, BytesMut};
use ciro_base::hash::Hasher;
use ciro_base::model::answer::{Event, Reader};
use ciro_domain::money::model_tokens::Delivered;
use ciro_domain::{Digest, Job};

#[derive(Default)]
pub(super) struct Events {
    /// The job posts to a fixed URL, whose server may have another API. So any event with data counts as a token.
    is_foreign: bool,
    /// The worker has asked for the usage, and the client has not.
    drops_usage: bool,
    reader: Reader,
    held: BytesMut,
    has_begun: bool,
    has_ended: bool,
    hash: Hasher,
    /// All bytes so far, sent or held.
    pub size: u64,
}

impl Events {
    pub fn of(job: &Job, attempt: u32, wants_usage: bool) -> Self {
        let drops_usage = !wants_usage && job.token_prices(attempt).is_some();
        Self { is_foreign: job.spec.model().is_none(), drops_usage, ..Self::default() }
    }

    /// Returns the events that may be sent now.
    pub fn push(&mut self, bytes: &[u8]) -> Bytes {
        self.hash.update(bytes);
        self.size += bytes.len() as u64;
        let mut ready = 0;
        self.reader.push(bytes, |event, raw| {
            self.has_ended |= event == Event::Last || (event == Event::Error && !self.is_foreign);
            self.has_begun |= event == Event::Token || (event != Event::Comment && self.is_foreign);
            if !(event == Event::Usage && self.drops_usage) {
                self.held.extend_from_slice(raw);
            }
            if self.has_begun && !self.has_ended {
                ready = self.held.len();
            }
        });
        self.held.split_to(ready).freeze()
    }

    pub fn held_bytes(&self) -> usize {
        self.held.len() + self.reader.rest().len()
    }

    pub fn delivered(&self) -> Delivered {
        self.reader.delivered()
    }

    /// The bytes that were held back, if the whole answer has this digest.
    pub fn rest(mut self, signed: Digest) -> Option<Bytes> {
        self.held.extend_from_slice(self.reader.rest());
        (self.hash.digest() == signed).then(|| self.held.freeze())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn nothing_is_sent_before_a_token_and_neither_an_error_nor_a_usage_that_was_not_asked_for() {
        let mut events = Events { drops_usage: true, ..Events::default() };
        let before = ":\n\ndata: {\"choices\": [{\"delta\": {\"role\": \"assistant\"}}]}\n\n";
        let token = "data: {\"choices\": [{\"text\": \"a\"}]}\n\n";
        assert_eq!(events.push(before.as_bytes()), "");
        assert_eq!(events.push(token.as_bytes()), format!("{before}{token}"));
        assert_eq!(events.push(b"data: {\"choices\": [], \"usage\": {\"prompt_tokens\": 1}}\n\n:\n\n"), ":\n\n");
        assert_eq!(events.push(format!("data: {{\"error\": {{}}}}\n\n{token}").as_bytes()), "");
    }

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
            let (answer, mut events, mut sent) = (format!("{before}{rest}"), Events { is_foreign: true, ..Events::default() }, Vec::new());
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
