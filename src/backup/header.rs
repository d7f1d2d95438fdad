//! The header of a backup: its origin and a summary of its content.

use std::collections::BTreeMap;

use ciro_consensus::Status;
use ciro_domain::{State, Timestamp};
use serde::{Deserialize, Serialize};

/// Stored as JSON. Fields that a build does not know are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Version of the program that wrote it.
    pub software: String,
    /// Version of the state's encoding.
    pub state_format: u32,
    /// Name of the network, which identifies the cluster.
    pub network: String,
    /// Id of the node that wrote the backup.
    pub node_id: String,
    /// Index of the last log entry that the state includes.
    pub index: u64,
    pub term: u64,
    /// The log's time at that entry, in milliseconds since 1970.
    pub at_ms: u64,
    /// The writing node's time at the start of the backup, in milliseconds since 1970.
    pub taken_at_ms: u64,
    /// Rolling hash of everything applied, in hex.
    pub state_hash: String,
    pub members: Vec<Member>,
    /// Number of jobs in each state.
    pub jobs: BTreeMap<String, u64>,
    pub workers: u64,
    /// Sequence number of the newest event.
    pub journal_seq: u64,
    /// The last event that was delivered to each sink.
    pub cursors: BTreeMap<String, u64>,
    /// Epoch of the settlement state; 0 without settlement.
    pub chain_epoch: u64,
    /// File names of archive segments that the state refers to but no member had any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_segments: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: String,
    pub address: String,
    pub voter: bool,
}

impl Header {
    /// The header for `state`, a frozen view of the node with this status.
    pub fn of(state: &State, status: &Status, network: &str, now: Timestamp) -> Self {
        let member = |member: &ciro_consensus::Member| Member {
            id: member.id.to_string(),
            address: member.address.clone(),
            voter: member.voter,
        };
        Self {
            node_id: status.node.to_string(),
            members: status.members.iter().map(member).collect(),
            ..Self::of_state(state, network, now)
        }
    }

    /// The header for a state without a node.
    pub fn of_state(state: &State, network: &str, now: Timestamp) -> Self {
        Self {
            software: env!("CARGO_PKG_VERSION").to_owned(),
            state_format: state.format(),
            network: network.to_owned(),
            node_id: String::new(),
            index: state.applied(),
            term: state.applied_term(),
            at_ms: state.now().0,
            taken_at_ms: now.0,
            state_hash: hex::encode(state.hash().0),
            members: Vec::new(),
            jobs: state.job_counts().into_iter().map(|(of, count)| (of.as_str().to_owned(), count)).collect(),
            workers: state.workers().count() as u64,
            journal_seq: state.journal().last_seq(),
            cursors: state.journal().cursors().map(|(sink, cursor)| (sink.as_str().to_owned(), cursor)).collect(),
            chain_epoch: state.chain().epoch(),
            lost_segments: Vec::new(),
        }
    }

    /// Whether the header matches this state.
    pub fn fits(&self, state: &State) -> bool {
        let found = Self::of_state(state, &self.network, Timestamp(self.taken_at_ms));
        let part = |header: &Self| {
            let Self { index, term, at_ms, state_hash, jobs, workers, journal_seq, cursors, chain_epoch, .. } = header;
            (
                *index,
                *term,
                *at_ms,
                state_hash.clone(),
                jobs.clone(),
                *workers,
                *journal_seq,
                cursors.clone(),
                *chain_epoch,
            )
        };
        part(&found) == part(self)
    }
}
