//! Decides whether a published sequence number in Kafka is of this cluster's journal.
//!
//! A published sequence number is the number of a journal entry, and Kafka may keep it longer than the journal exists:
//! the cluster's data directories may have been recreated, or another cluster may have the same name. Such a number
//! means nothing for this journal, even after this journal has grown past it. So each published sequence number names
//! its journal. While Kafka has the published sequence number of another journal, the leader publishes nothing, until
//! somebody removes it.
//!
//! A cluster that was restored from a backup continues the journal of its predecessor. It has the same journal name,
//! and continues after the same published sequence number.

use ciro_domain::State;
use ciro_kafka::PublishedSeq;

/// The name of this cluster's journal in published sequence numbers.
pub(super) fn name(state: &State) -> String {
    format!("{:08x}", state.origin())
}

/// The last entry that Kafka has according to the published sequence number, 0 without one. If the published sequence
/// number is of another journal, the error is the last entry of this one.
pub(super) fn through(published: Option<&PublishedSeq>, state: &State) -> Result<u64, u64> {
    let (newest, behind) = (state.journal().last_seq(), state.journal().may_reuse_numbers());
    // After a restore, the published sequence number may be of entries that were published after the backup and are not
    // in this journal.
    let most = if behind { u64::MAX } else { newest };
    match published {
        None => Ok(0),
        Some(published) if is_ours(published, &name(state), most) => Ok(published.through.min(newest)),
        Some(_) => Err(newest),
    }
}

/// Whether the published sequence number can be of the journal `name`, whose last entry is `newest`.
pub(super) fn is_ours(published: &PublishedSeq, name: &str, newest: u64) -> bool {
    // A published sequence number of 0, as after a reset of the group's offset, says that nothing was published. That
    // is right for any journal.
    published.through == 0 || (published.journal == name && published.through <= newest)
}
