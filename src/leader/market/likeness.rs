//! Which jobs are alike, and how the leader bounds what it remembers about them.
//!
//! Every key but that of a model includes the client, so one client cannot change how a worker is judged for another.
//!
//! This is needed as soon as two clients have jobs of different sizes. If all jobs counted as alike, a worker would be
//! judged by the jobs that it happened to get, and a fleet of honest workers could bill several times as much.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use ciro_domain::jobs::job::Source;
use ciro_domain::{Job, Timestamp, Worker};

/// A smaller file is downloaded too quickly to matter.
pub(super) const LARGE_BYTES: u64 = 4 << 20;

/// At this many entries of one map, the older half is forgotten.
const ENTRIES_MAX: usize = 50_000;

pub(super) type Key = u64;

#[derive(Clone, Copy)]
pub(super) struct Likeness {
    /// The client, the type and the model.
    pub work: Key,
    /// Those, the image, and the client's choice of workers.
    pub program: Key,
    /// Those, the shared files, and the first tag unless the job is a request. Such jobs take about the same time.
    pub batch: Key,
    /// The program, and the shared files that a worker's first attempt takes long for: the large ones, or all of a kept
    /// process.
    pub setup: Key,
    /// The model of a request, for all clients. A client that chooses its workers could spoil a rival's figure.
    pub model: Option<Key>,
}

impl Likeness {
    pub fn of(job: &Job) -> Self {
        let kind = (&job.spec.kind, job.spec.model().map(|request| &request.name));
        let work = match job.source {
            Source::Client(client) => key((client.0, kind)),
            Source::Api | Source::Kafka | Source::Chain => key((&job.spec.client_address, kind)),
        };
        let choice = job.spec.workers().map(|it| (it.trusted, &it.only, &it.except));
        let program = key((work, job.spec.container().map(|container| &container.image), choice));
        let shared = |least: u64| {
            let files = job.spec.shared().iter().filter(|it| it.file.size >= least);
            files.fold(program, |sum, it| key((sum, it.file.sha256.0)))
        };
        let batch = key((shared(0), job.spec.tags.first().filter(|_| job.spec.model().is_none())));
        let setup = if job.spec.keep_warm_secs().is_some() { key(shared(0)) } else { shared(LARGE_BYTES) };
        let model =
            job.spec.model().filter(|_| choice.is_none()).map(|request| key((&request.name, request.path.as_str())));
        Self { work, program, batch, setup, model }
    }

    /// The jobs that stand in for a batch while nothing is known of it.
    pub fn family(self) -> Key {
        self.model.unwrap_or(self.program)
    }
}

/// Whether only the worker's price counts for this job. A client's runs take from seconds to days, so their bills say
/// nothing about a worker, and one trial can cost as much as all others. An open cluster still needs bills against sleepers.
pub(super) fn is_judged_by_price(job: &Job, worker: &Worker) -> bool {
    job.spec.is_run() && worker.standing.is_in_closed_cluster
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
