//! Which jobs are alike, and how the leader bounds what it remembers about them.
//!
//! Every key includes the client, so one client's jobs never change how a worker is judged for another.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use ciro_domain::job::Source;
use ciro_domain::{Job, Timestamp};

/// At this many entries of one map, the older half is forgotten.
const ENTRIES_MAX: usize = 50_000;

pub(super) type Key = u64;

#[derive(Clone, Copy)]
pub(super) struct Likeness {
    /// The client, the type and the model.
    pub work: Key,
    /// Those, and the image.
    pub program: Key,
    /// Those, and the first tag. Such jobs are expected to take about the same time.
    pub batch: Key,
}

impl Likeness {
    pub fn of(job: &Job) -> Self {
        let kind = (&job.spec.kind, job.spec.model().map(|request| &request.name));
        let work = match job.source {
            Source::Client(client) => key((client.0, kind)),
            Source::Api | Source::Kafka | Source::Chain => key((&job.spec.client_address, kind)),
        };
        let program = key((work, job.spec.container().map(|container| &container.image)));
        Self { work, program, batch: key((program, job.spec.tags.first())) }
    }
}

pub(super) fn key(parts: impl Hash) -> Key {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

/// Keeps a map within [`ENTRIES_MAX`]. `at` is the time of an entry's last use.
pub(super) fn bound<K: Ord, V>(map: &mut BTreeMap<K, V>, at: impl Fn(&V) -> Timestamp) {
    if map.len() > ENTRIES_MAX {
        let mut times: Vec<Timestamp> = map.values().map(&at).collect();
        let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
        map.retain(|_, value| at(value) > median);
    }
}
