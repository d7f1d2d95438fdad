//! A simulated Kafka that loses acknowledgements, and accepts batches partially or twice.

use std::collections::BTreeMap;

use ciro_domain::journal::kafka::Partition;
use ciro_kafka::Message;
use rand::RngExt as _;

use super::world::World;
use crate::sim_duties::Records;

/// The parts of a record that identify it for consumers: `ce_id`, `ce_type`, `ce_subject` and key.
type Identity = (Vec<Option<Vec<u8>>>, Option<Vec<u8>>, String);

#[derive(Default)]
pub(super) struct Broker {
    /// Accepted records by the number of their journal entry, and how often each was accepted.
    pub taken: BTreeMap<u64, (Identity, u32)>,
    /// The newest journal entry for each topic and key.
    newest: BTreeMap<(String, Option<Vec<u8>>), u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Acknowledged,
    NoAnswer,
}

/// The partition with incoming jobs.
#[expect(non_snake_case, reason = "a constant, but for its box")]
pub(super) fn PARTITION() -> Partition {
    Partition { topic: "jobs".into(), number: 0 }
}

fn identity(message: &Message) -> Identity {
    let named = ["ce_id", "ce_type", "ce_subject", "ce_time"];
    let headers = message.headers.iter().filter(|header| named.contains(&&*header.name));
    (headers.map(|header| header.value.clone()).collect(), message.key.clone(), message.topic.clone())
}

impl Broker {
    /// Checks that repeated records are identical, and that without them the records of each job and worker are in
    /// order.
    fn take(&mut self, (seq, message): &(u64, Message)) {
        let identity = identity(message);
        assert_eq!(identity.0.len(), 4, "a record without an identity");
        if !self.taken.contains_key(seq) {
            let before = self.newest.insert((message.topic.clone(), message.key.clone()), *seq);
            assert!(before < Some(*seq), "entry {seq} was published after {before:?}, which is of the same key");
        }
        let (known, times) = self.taken.entry(*seq).or_insert_with(|| (identity.clone(), 0));
        assert_eq!(*known, identity, "entry {seq} was published under another identity");
        *times += 1;
    }
}

impl World {
    /// Decides which records of a batch arrive, and whether the sender gets the acknowledgement.
    pub(super) fn take_in(&mut self, parcel: &Records) -> Sent {
        let troubled = self.chance(self.faults.sink);
        let messages = &parcel.messages;
        let part = if troubled { self.rng.random_range(0..=messages.len()) } else { messages.len() };
        messages.iter().take(part).for_each(|message| self.broker.take(message));
        if self.chance(self.faults.twice) {
            messages.iter().take(part).for_each(|message| self.broker.take(message));
        }
        if troubled { Sent::NoAnswer } else { Sent::Acknowledged }
    }
}
