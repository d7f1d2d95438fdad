//! Counters of the traffic on each lane and topic.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{LaneStats, TopicStats};

#[derive(Default)]
pub(super) struct LaneCounters {
    pub requests_in: AtomicU64,
    pub requests_out: AtomicU64,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    pub errors: AtomicU64,
    pub refused: AtomicU64,
}

#[derive(Default)]
pub(super) struct TopicCounters {
    pub messages_in: AtomicU64,
    pub messages_out: AtomicU64,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    pub rejected: AtomicU64,
    pub ignored: AtomicU64,
    pub dropped: AtomicU64,
    pub mesh_peers: AtomicU64,
}

/// Adds to a counter.
pub(super) fn count(counter: &AtomicU64, by: usize) {
    counter.fetch_add(by as u64, Ordering::Relaxed);
}

pub(super) fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl LaneCounters {
    pub fn view(&self, lane: &'static str) -> LaneStats {
        LaneStats {
            lane,
            requests_in: read(&self.requests_in),
            requests_out: read(&self.requests_out),
            bytes_in: read(&self.bytes_in),
            bytes_out: read(&self.bytes_out),
            errors: read(&self.errors),
            refused: read(&self.refused),
        }
    }
}

impl TopicCounters {
    pub fn view(&self, topic: &'static str) -> TopicStats {
        TopicStats {
            topic,
            messages_in: read(&self.messages_in),
            messages_out: read(&self.messages_out),
            bytes_in: read(&self.bytes_in),
            bytes_out: read(&self.bytes_out),
            rejected: read(&self.rejected),
            ignored: read(&self.ignored),
            dropped: read(&self.dropped),
            mesh_peers: read(&self.mesh_peers),
        }
    }
}
