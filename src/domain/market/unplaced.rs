//! Explanations why a job was not placed, for users.
//!
//! [`lost`] says why each bid of a round did not win. [`single_changes`] finds the smallest change of one
//! requirement that would admit a worker. Nothing here affects decisions.

use std::collections::BTreeMap;

use super::auction::{Bid, Bidder};
use super::refusal::AwardRefusal;
use crate::basics::ids::{Price, WorkerId};
use crate::jobs::job::{Job, JobSpec};
use crate::workers::matching::{CurrentLoad, Requirement, UnmetRequirement, obstacles};
use crate::workers::reputation::FLOOR;
use crate::workers::worker::Worker;

/// Bids reported per job: the cheapest.
pub const BIDS_MAX: usize = 16;

/// Changes suggested per job.
pub const CHANGES_MAX: usize = 8;

/// The bids for a job in the last round in which it was not placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnplacedRound {
    pub at: crate::Timestamp,
    pub attempt: u32,
    /// The highest price that the job offered; `None`: any price.
    pub ceiling: Option<Price>,
    /// Number of workers that answered the announcement.
    pub answers: usize,
    /// Number of bids for this job.
    pub bids: usize,
    pub cheapest: Vec<LostBid>,
    /// Set if bids were left out because the job waits for cheaper workers.
    pub going_price: Option<GoingPrice>,
}

/// The bill that a job expects from the busy workers that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GoingPrice {
    pub bill: Price,
    pub factor_permille: u32,
    /// The lowest expected bill of the bids that were left out.
    pub lowest_left_out: Price,
    /// When the job stops waiting, because of its deadline or the queue of model requests.
    pub waits_until: Option<crate::Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostBid {
    pub worker: WorkerId,
    pub price: Price,
    pub expected_ms: u32,
    pub why: Why,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
    /// The worker does not meet a requirement.
    Unfit(UnmetRequirement),
    Refused(AwardRefusal),
}

impl UnplacedRound {
    /// The lowest price at which a suitable worker would have taken the job.
    pub fn enough(&self) -> Option<Price> {
        self.cheapest.iter().filter(|bid| bid.why == Why::Refused(AwardRefusal::AboveOffer)).map(|bid| bid.price).min()
    }
}

/// The cheapest of the `bids` for a job that was not placed. An unmet requirement comes before the leader's reason.
pub fn lost(job: &Job, mut bids: Vec<(&Bid, AwardRefusal)>, bidders: &BTreeMap<WorkerId, Bidder<'_>>) -> Vec<LostBid> {
    bids.sort_by_key(|(bid, _)| (bid.price, bid.worker));
    let judged = bids.into_iter().take(BIDS_MAX).map(|(bid, refusal)| {
        let live = CurrentLoad { load_permille: bid.load_permille, rtt_us: bid.rtt_us };
        let lacks = bidders.get(&bid.worker).map(|bidder| obstacles(&job.spec, bidder.worker, Some(live)));
        let why = lacks.into_iter().flatten().next().map_or(Why::Refused(refusal), Why::Unfit);
        LostBid { worker: bid.worker, price: bid.price, expected_ms: bid.expected_ms, why }
    });
    judged.collect()
}

/// A change of one requirement that would admit workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub requirement: &'static str,
    pub wanted: String,
    /// The nearest value that would suffice, in the unit of the field.
    pub would_do: String,
    /// Number of workers that would then fit.
    pub workers: usize,
}

/// From distance and sufficient value to the wanted value and the number of workers; the nearest first.
type Nearest = BTreeMap<(u64, String), (String, usize)>;

/// The smallest sufficient change of each requirement that is a worker's only obstacle. Changes that admit the most
/// workers come first. `workers` are those that take jobs.
pub fn single_changes<'a>(
    spec: &JobSpec,
    workers: impl Iterator<Item = (&'a Worker, Option<CurrentLoad>)>,
) -> Vec<Change> {
    let mut found: BTreeMap<&'static str, Nearest> = BTreeMap::new();
    for (worker, live) in workers {
        let lacks = obstacles(spec, worker, live);
        let [lack] = lacks.as_slice() else { continue };
        let Some((distance, would_do)) = enough(spec, worker, live, lack) else { continue };
        let by_value = found.entry(lack.requirement.as_str()).or_default();
        by_value.entry((distance, would_do)).or_insert_with(|| (lack.wanted.clone(), 0)).1 += 1;
    }
    let mut changes: Vec<Change> = found
        .into_iter()
        .filter_map(|(requirement, values)| {
            let ((_, would_do), (wanted, workers)) = values.into_iter().next()?;
            Some(Change { requirement, wanted, would_do, workers })
        })
        .collect();
    changes.sort_by(|a, b| b.workers.cmp(&a.workers).then(a.requirement.cmp(b.requirement)));
    changes.truncate(CHANGES_MAX);
    changes
}

/// The distance to a sufficient value, and that value. `None` if changing the job does not help.
fn enough(
    spec: &JobSpec,
    worker: &Worker,
    live: Option<CurrentLoad>,
    lack: &UnmetRequirement,
) -> Option<(u64, String)> {
    let (needs, has) = (&spec.requirements, &worker.capabilities);
    match lack.requirement {
        Requirement::MinCpuCores => {
            Some((u64::from(needs.min_cpu_cores.abs_diff(has.cpu_cores)), has.cpu_cores.to_string()))
        }
        Requirement::MinRamGb => Some((needs.min_ram_mb.abs_diff(has.ram_mb), gigabytes(has.ram_mb))),
        Requirement::MinGpuMemoryGb => {
            Some((needs.min_gpu_memory_mb.abs_diff(has.gpu_memory_mb), gigabytes(has.gpu_memory_mb)))
        }
        Requirement::MinReputation if worker.reputation >= FLOOR => {
            Some((u64::from(needs.min_reputation.abs_diff(worker.reputation)), worker.reputation.to_string()))
        }
        Requirement::RequiredFrameworks => {
            let missing = |name: &&String| !has.frameworks.contains(*name);
            let count = needs.required_frameworks.iter().filter(missing).count();
            Some((count as u64, format!("without {}", lack.wanted)))
        }
        Requirement::MaxWorkerLoad => {
            let load = live?.load_permille;
            Some((u64::from(load), format!("{}.{:03}", load / 1_000, load % 1_000)))
        }
        Requirement::MaxNetworkLatencyMs => {
            let ms = live?.rtt_us?.div_ceil(1_000);
            Some((u64::from(ms), ms.to_string()))
        }
        _ => None,
    }
}

/// MB as GB with up to three decimals, rounded down.
fn gigabytes(mb: u64) -> String {
    let thousandths = mb.saturating_mul(1_000) / 1_024;
    let text = format!("{}.{:03}", thousandths / 1_000, thousandths % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
