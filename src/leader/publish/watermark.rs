//! Decides whether a watermark in Kafka is of this cluster's journal.
//!
//! A watermark is the number of a journal entry, and Kafka may keep it longer than the journal exists: the cluster's
//! data directories may have been recreated, or another cluster may have the same name. Such a number means nothing for
//! this journal, even after this journal has grown past it. So each watermark names its journal. While Kafka has the
//! watermark of another journal, the leader publishes nothing, until somebody removes it.
//!
//! A cluster that was restored from a backup continues the journal of its predecessor. It has the same journal name,
//! and continues after the same watermark.

use ciro_domain::State;
use ciro_kafka::Watermark;

/// The name of this cluster's journal in watermarks.
pub(super) fn name(state: &State) -> String {
    format!("{:08x}", state.origin())
}

/// The last entry that Kafka has according to the watermark, 0 without one. If the watermark is of another journal, the
/// error is the last entry of this one.
pub(super) fn through(mark: Option<&Watermark>, state: &State) -> Result<u64, u64> {
    let (newest, behind) = (state.journal().last_seq(), state.journal().may_reuse_numbers());
    // After a restore, the watermark may be of entries that were published after the backup and are not in this
    // journal.
    let most = if behind { u64::MAX } else { newest };
    match mark {
        None => Ok(0),
        Some(mark) if is_ours(mark, &name(state), most) => Ok(mark.through.min(newest)),
        Some(_) => Err(newest),
    }
}

/// Whether the watermark can be of the journal `name`, whose last entry is `newest`.
pub(super) fn is_ours(mark: &Watermark, name: &str, newest: u64) -> bool {
    // A watermark of 0, as after a reset of the group's offset, says that nothing was published. That is right for any
    // journal.
    mark.through == 0 || (mark.journal == name && mark.through <= newest)
}
