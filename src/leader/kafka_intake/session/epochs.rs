//! Keeps the leader epochs of partitions in the log, so that the next leader notices if the brokers have replaced
//! records that this one has read.

use ciro_domain::Command;
use ciro_domain::journal::kafka::Partition;

use super::{Sent, Session};

impl Session<'_> {
    /// The command that notes the epochs of what is being committed. `None` if the log has them all.
    pub(super) fn note_epochs(&self, sent: &[Sent]) -> Option<Command> {
        let epoch = |sent: &Sent| {
            // The epoch of a later record is valid too: the records before it were there in its time.
            let (next, epoch) = self.reader.epoch(&sent.partition)?;
            (sent.next <= next).then(|| (sent.partition.clone(), sent.next, epoch))
        };
        let epochs: Vec<(Partition, u64, i32)> = sent.iter().filter_map(epoch).collect();
        let is_known = self.duty.client.read(|state| {
            let is_noted = |(partition, next, epoch): &(Partition, u64, i32)| {
                state.kafka().epoch(partition) == Some((*next, *epoch))
            };
            epochs.iter().all(is_noted)
        });
        (!is_known).then_some(Command::NoteEpochs(epochs))
    }

    /// Tells the reader the epochs that earlier leaders have noted, for partitions that are about to be assigned.
    pub(super) fn learn_epochs(&mut self, at: &[(Partition, u64)]) {
        let reader = &mut *self.reader;
        self.duty.client.read(|state| {
            for (partition, _) in at {
                if let Some((next, epoch)) = state.kafka().epoch(partition) {
                    reader.learn_epoch(partition, next, epoch);
                }
            }
        });
    }
}
