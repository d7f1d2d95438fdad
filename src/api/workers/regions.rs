//! Workers by their declared region: counted, or listed region by region.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ciro_domain::workers::worker::WorkerState;
use ciro_domain::{Digest, State, Worker};
use serde::Serialize;
use utoipa::ToSchema;

/// Maximum number of regions in an answer. Those with most workers are kept.
const REGIONS_MAX: usize = 1_000;

/// Length of a worker's position in a list, in bytes.
pub const SORT_KEY_BYTES: usize = 64;

/// How many bytes of a region's name determine the order. A digest of the whole name follows.
const NAMED: usize = 24;

/// Workers with the same declared region.
#[derive(Serialize, ToSchema)]
#[schema(as = Region)]
pub struct RegionBody {
    /// Empty for workers that declare none.
    region: String,
    /// Number of registered workers in any state.
    workers: usize,
    /// Number of workers that are online or busy.
    online: usize,
    /// Number of jobs that run on these workers.
    jobs_running: usize,
    /// Number of jobs that the online workers can run at the same time.
    max_parallel_jobs: u64,
}

/// The regions with most workers first.
pub fn count(state: &State) -> Vec<RegionBody> {
    let mut regions: BTreeMap<&str, RegionBody> = BTreeMap::new();
    for worker in state.workers() {
        let name = worker.location.region.as_str();
        let counted = regions.entry(name).or_insert_with(|| RegionBody::empty(name));
        counted.workers += 1;
        counted.jobs_running += state.jobs_of(worker.id).map_or(0, std::collections::BTreeSet::len);
        if matches!(state.worker_state(worker), WorkerState::Online | WorkerState::Busy) {
            counted.online += 1;
            counted.max_parallel_jobs += u64::from(worker.capabilities.max_parallel_jobs);
        }
    }
    let mut regions: Vec<RegionBody> = regions.into_values().collect();
    regions.sort_by_key(|region| Reverse(region.workers));
    regions.truncate(REGIONS_MAX);
    regions
}

impl RegionBody {
    fn empty(name: &str) -> Self {
        Self { region: name.to_owned(), workers: 0, online: 0, jobs_running: 0, max_parallel_jobs: 0 }
    }
}

/// A worker's position in a list: ordered by its id, or by the name of its region and then by its id.
pub fn sort_key(worker: &Worker, by_region: bool) -> [u8; SORT_KEY_BYTES] {
    let mut key = [0; SORT_KEY_BYTES];
    let (region, id) = key.split_at_mut(SORT_KEY_BYTES - worker.id.0.len());
    id.copy_from_slice(&worker.id.0);
    if by_region {
        let (named, hash) = region.split_at_mut(NAMED);
        let name = worker.location.region.as_bytes();
        named.iter_mut().zip(name).for_each(|(place, byte)| *place = *byte);
        hash.iter_mut().zip(Digest::of(name).0).for_each(|(place, byte)| *place = byte);
    }
    key
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::testing::fixtures;
    use ciro_domain::workers::worker::{Capabilities, Liveness, Location};
    use ciro_domain::{Command, LogEntry, PeerId, Timestamp};

    use super::*;

    fn crowd(regions: &[&str]) -> State {
        let register = |(key, region): (u8, &&str)| Command::RegisterWorker {
            worker: PeerId([key; 32]),
            capabilities: Box::new(Capabilities { max_parallel_jobs: 4, ..Capabilities::default() }),
            location: Location { region: (*region).to_owned(), ..Location::default() },
            version: String::new(),
        };
        let mut commands: Vec<Command> = (1..).zip(regions).map(register).collect();
        commands.push(Command::SetLiveness { worker: PeerId([1; 32]), liveness: Liveness::Offline });
        let mut state = fixtures::empty();
        let replies = state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1), commands });
        assert!(replies.iter().all(Result::is_ok));
        state
    }

    #[test]
    fn regions_are_counted_the_largest_first() {
        let counted = count(&crowd(&["eu", "us", "eu", ""]));
        let told: Vec<_> = counted
            .iter()
            .map(|region| (region.region.as_str(), region.workers, region.online, region.max_parallel_jobs))
            .collect();
        assert_eq!(told, [("eu", 2, 1, 4), ("", 1, 1, 4), ("us", 1, 1, 4)]);
    }

    #[test]
    fn regions_whose_names_begin_alike_are_not_mixed() {
        let long = |end: char| format!("a region with a very long name, {end}");
        let state = crowd(&["us", &long('b'), "eu", &long('a'), &long('b'), "eu"]);
        let mut workers: Vec<&Worker> = state.workers().map(AsRef::as_ref).collect();
        workers.sort_by_key(|worker| sort_key(worker, true));
        let mut regions: Vec<&str> = workers.iter().map(|worker| worker.location.region.as_str()).collect();
        assert_eq!(regions[3..], ["eu", "eu", "us"]);
        regions.dedup();
        assert_eq!(regions.len(), 4);
        workers.sort_by_key(|worker| sort_key(worker, false));
        assert!(workers.is_sorted_by_key(|worker| worker.id));
    }
}
