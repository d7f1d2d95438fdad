//! The commands that a leader puts before all others while its state is below the floor.
//!
//! They raise an older cluster to the floor, and a new one to the newest level. In a new cluster they also require
//! tokens ([`super::Options::new_cluster_requires_tokens`]) and close it for unknown workers
//! ([`super::Options::new_cluster_is_closed`]), so that it is never open for a moment.
//!
//! Invariants
//!
//! * No command that this build proposes is applied below the floor. Every entry that is proposed before the first of
//!   them is applied begins with a preamble, and repeating one changes nothing.
//! * The whole raise is one entry, so a crash leaves the old level or the floor.

use std::io;

use ciro_domain::access::AccessCommand;
use ciro_domain::basics::feature_level::FLOOR;
use ciro_domain::{Command, NodeId, State};
use openraft::EntryPayload;

use super::codec::{Blob, Encoded, encode};
use super::context::NodeContext;
use super::log_store::LogStore;

/// The commands that the next log entry must begin with, and its feature level.
pub(super) fn commands(context: &NodeContext) -> io::Result<(Option<Encoded>, u32)> {
    let (level, is_new) = context.applied.read(|state| (state.level(), state.cluster_id() == 0));
    if level >= FLOOR {
        return Ok((None, level));
    }
    let to = if is_new { first_level(context) } else { FLOOR };
    let mut commands = context.applied.read(|state| state.raises_to(to));
    if is_new {
        commands.extend(first_rules(context));
    } else {
        tracing::info!(from = level, to, "raising the feature level");
    }
    let encoded = commands.iter().map(encode).collect::<io::Result<Vec<_>>>()?;
    let count = encoded.len().try_into().map_err(io::Error::other)?;
    Ok((Some(Encoded { count, bytes: Blob(encoded.concat().into()) }), to))
}

/// The newest level, unless a founder that this node has met runs the previous release.
fn first_level(context: &NodeContext) -> u32 {
    let of_founders = context.sources(None).into_iter().filter_map(|founder| context.newest_level_of(founder));
    of_founders.fold(context.options.newest_level, u32::min).max(FLOOR)
}

fn first_rules(context: &NodeContext) -> impl Iterator<Item = Command> {
    let require = context.options.new_cluster_requires_tokens.then_some(AccessCommand::Require { trial_ms: None });
    let close = context.options.new_cluster_is_closed.then_some(AccessCommand::CloseAdmission);
    require.into_iter().chain(close).map(Command::Access)
}

/// Whether nothing was applied yet, or only entries from before the node was admitted to its cluster. A later one may
/// require tokens.
pub(super) fn is_before_admission(state: &State, node: NodeId) -> bool {
    state.cluster_id() == 0 || state.members().known(node).is_none()
}

/// Whether the log has an entry behind `applied` that requires tokens. A node that starts does not know yet whether it
/// is committed. Blocking.
pub(super) fn is_ahead(log: &LogStore, applied: u64, newest: u32) -> io::Result<bool> {
    let end = log.last()?.map_or(0, |last| last.index + 1);
    let mut next = applied + 1;
    while next < end {
        for entry in log.entries_from(next, end)? {
            next = entry.log_id.index + 1;
            if let EntryPayload::Normal(proposal) = entry.payload
                && proposal.record(newest)?.commands.iter().any(requires_tokens)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn requires_tokens(command: &Command) -> bool {
    match command {
        Command::ByClient { command, .. } => requires_tokens(command),
        Command::Decided(decided) => requires_tokens(&decided.command),
        Command::Access(AccessCommand::Require { .. }) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::{LogEntry, PeerId, Timestamp};

    use super::*;

    #[test]
    fn a_joining_node_replays_the_log_up_to_its_admission() {
        let (node, mut state) = (PeerId([1; 32]), State::default());
        assert!(is_before_admission(&state, node));
        state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1), commands: vec![] });
        assert!(is_before_admission(&state, node), "the entry is from before its admission");
        state.set_raft_members(Position { index: 2, term: 1 }, &[[node].into()], &[(node, String::new())].into());
        assert!(!is_before_admission(&state, node));
    }
}
