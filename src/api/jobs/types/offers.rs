//! The offers of one job type's workers, so that a client knows before it uploads whether its job can be placed.
//!
//! Invariants
//!
//! * An offer names no worker. Equal offers are merged.
//! * The list is limited, and anybody may register workers that claim anything. So places are reserved for trusted
//!   workers, and then for those that have completed jobs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{TypeTerms, WorkerTerms};
use ciro_domain::jobs::checkpoints;
use ciro_domain::jobs::container::ARCHITECTURE;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::jobs::sandbox::DIRECTORIES_MAX;
use ciro_domain::money::metering::{self, HourlyPrices};
use ciro_domain::workers::gpus::UTILIZATION_FEATURE;
use ciro_domain::workers::worker::{Capabilities, Worker};
use ciro_domain::{Price, State};
use serde::Serialize;
use utoipa::ToSchema;

/// Most offers of one type.
pub(super) const OFFERS_MAX: usize = 64;

/// Most bytes of the names of one offer's images.
const IMAGES_BYTES_MAX: usize = 4 << 10;

/// The feature of workers that take runs.
const RUNS: &str = "runs";

/// Workers that offer the same. A limit is null until this node has heard it from the worker.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent fields of an answer")]
pub(super) struct WorkerOffer<'a> {
    workers: usize,
    /// They take jobs of this type now, busy or not.
    ready: bool,
    trusted: bool,
    cpus: u32,
    ram_mb: u64,
    /// The GPUs that they offer now.
    gpus: u32,
    /// Further ones, which are offered when their owners have finished with them.
    owners_gpus: u32,
    /// The most that a job without a GPU can reserve.
    without_gpu: Size,
    /// The part of `cpus` and `ram_mb` that they keep for each free GPU.
    gpu_reserve: Size,
    /// The resources that a job could get now, on the worker with a free GPU that has the most. Null if none has a free GPU and a free slot.
    free: Option<FreeRoom>,
    gpu_model: &'a str,
    gpu_memory_mb: u64,
    /// The newest CUDA version that their driver supports, such as 12.8.
    cuda_version: Option<String>,
    /// The compute capability of their GPUs, such as 8.9.
    compute_capability: Option<&'a str>,
    /// As `uname -m` prints it on Linux.
    architecture: Option<&'a str>,
    /// The allowed images. An entry that ends in / allows all below it.
    #[schema(value_type = Vec<String>)]
    images: &'a [String],
    /// They bid for metered jobs.
    metered: bool,
    /// They take runs of this type.
    runs: bool,
    /// Their owners allow SSH into jobs of this type.
    ssh: bool,
    /// A job of this type has its own view of the worker: in a sandbox or a container.
    own_view: bool,
    /// The directories that such a job sees, if it has a token and the cluster is closed.
    #[schema(value_type = Vec<String>)]
    directories: Vec<&'a str>,
    /// The workers measure what jobs use, and so take those with `idle_timeout_secs`.
    measures: bool,
    hourly_prices: OfferedPrices,
    /// What a bid has beside the hourly prices, without a price for the size of the input.
    #[schema(value_type = Option<String>)]
    fixed_price: Option<Price>,
    /// The increase of a bid at full load.
    busy_percent: Option<u32>,
    /// The most bytes of one job's stored files.
    cache_bytes: Option<u64>,
    checkpoint_bytes: Option<u64>,
    /// The room for the files of jobs when none runs, in its four leading bits. A checkpoint to start from needs twice its
    /// size.
    disk_bytes: Option<u64>,
    /// The longest timeout that they would ever take for a job with checkpoints.
    max_run_secs: Option<u32>,
    /// The longest one that their hours allow now, in whole minutes. Null if the hours set no limit, and 0 outside them.
    secs_left: Option<u32>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[schema(as = OfferedSize)]
struct Size {
    millicpus: u64,
    ram_mb: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub(super) struct FreeRoom {
    millicpus: u64,
    ram_mb: u64,
    gpus: u32,
}

impl Size {
    fn of(Resources { millicpus, ram_mb, .. }: Resources) -> Self {
        Self { millicpus, ram_mb }
    }
}

impl FreeRoom {
    /// `None` unless the worker has a free GPU and a free slot.
    pub fn of(state: &State, worker: &Worker) -> Option<Self> {
        if worker.capabilities.gpu_count == 0 || state.free_slots(worker) == 0 {
            return None;
        }
        let Resources { millicpus, ram_mb, gpus } = state.free_resources(worker);
        (gpus > 0).then_some(Self { millicpus, ram_mb, gpus })
    }
}

/// Amounts for one hour of what a job reserves.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the names that workers' prices have everywhere")]
struct OfferedPrices {
    #[schema(value_type = String)]
    per_gpu: Price,
    #[schema(value_type = String)]
    per_cpu: Price,
    #[schema(value_type = String)]
    per_memory_gb: Price,
}

impl<'a> WorkerOffer<'a> {
    /// The part of an offer that is the same for all types of a worker. Its `terms` were heard `age_secs` ago.
    pub fn of_worker(worker: &'a Worker, terms: Option<&WorkerTerms>, age_secs: u32) -> Self {
        let has = &worker.capabilities;
        let HourlyPrices { per_gpu, per_cpu, per_memory_gb } = has.hourly_prices().unwrap_or_default();
        // In whole minutes, so that workers with the same hours are merged.
        let secs_left = terms.and_then(|terms| terms.secs_left).map(|secs| secs.saturating_sub(age_secs) / 60 * 60);
        Self {
            trusted: worker.standing.is_trusted,
            cpus: has.cpu_cores,
            ram_mb: has.ram_mb,
            gpus: has.gpu_count,
            owners_gpus: has.all_gpus() - has.gpu_count,
            without_gpu: Size::of(has.most_without_gpu()),
            gpu_reserve: Size::of(has.reserve_per_gpu()),
            gpu_model: &has.gpu_model,
            gpu_memory_mb: has.gpu_memory_mb,
            cuda_version: has.cuda_version().map(|version| version.to_string()),
            compute_capability: Some(has.cuda_compute_capability.as_str()).filter(|it| !it.is_empty()),
            architecture: architecture(has),
            metered: has.has_feature(metering::FEATURE),
            runs: has.has_feature(RUNS),
            measures: has.has_feature(UTILIZATION_FEATURE),
            hourly_prices: OfferedPrices { per_gpu, per_cpu, per_memory_gb },
            busy_percent: terms.map(|terms| terms.busy_percent),
            cache_bytes: terms.map(|terms| terms.cache_bytes),
            disk_bytes: terms.and_then(|terms| terms.disk_bytes),
            secs_left,
            ..Self::default()
        }
    }

    pub fn for_type(&self, has: &'a Capabilities, kind: &str, terms: Option<&TypeTerms>, ready: bool) -> Self {
        let accepted = has.accepted_inputs().iter().find(|accepted| accepted.kind == kind);
        let images = accepted.map_or(&[][..], |accepted| fitting(&accepted.images));
        let fixed_price = terms.and_then(|terms| wire::price_from_bytes(terms.fixed_price.as_ref()?));
        let has_only_fixed_price = self.hourly_prices == OfferedPrices::default() && fixed_price > Some(Price(0));
        let own_view = has.gives_own_view(kind);
        Self {
            ready,
            images,
            metered: self.metered && !has_only_fixed_price,
            runs: self.runs && (!images.is_empty() || has.has_feature(&checkpoints::feature_of(kind))),
            ssh: has.allows_ssh(kind),
            own_view,
            directories: has.directories().filter(|_| own_view).take(DIRECTORIES_MAX).collect(),
            fixed_price,
            checkpoint_bytes: terms.map(|terms| terms.checkpoint_bytes),
            max_run_secs: terms.map(|terms| terms.max_run_secs),
            ..self.clone()
        }
    }
}

fn architecture(has: &Capabilities) -> Option<&str> {
    Some(match has.features().iter().find_map(|feature| feature.strip_prefix(ARCHITECTURE))? {
        "amd64" => "x86_64",
        "arm64" => "aarch64",
        "386" => "i686",
        other => other,
    })
}

fn fitting(images: &[String]) -> &[String] {
    let mut bytes = 0;
    for (count, image) in images.iter().enumerate() {
        bytes += image.len();
        if bytes > IMAGES_BYTES_MAX {
            return &images[..count];
        }
    }
    images
}

/// How much a worker's word is worth. The first is the most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Credibility {
    Trusted,
    HasCompletedJobs,
    New,
}

impl Credibility {
    pub fn of(worker: &Worker) -> Self {
        match worker.completed {
            _ if worker.standing.is_trusted => Self::Trusted,
            0 => Self::New,
            _ => Self::HasCompletedJobs,
        }
    }
}

/// The offers of one type.
#[derive(Default)]
pub(super) struct Offers<'a>(BTreeMap<WorkerOffer<'a>, Merged>);

/// The workers of one offer: their number, and the best that one of them has.
struct Merged {
    workers: usize,
    credibility: Credibility,
    free: Option<FreeRoom>,
}

impl<'a> Offers<'a> {
    pub fn add(&mut self, offer: WorkerOffer<'a>, credibility: Credibility, free: Option<FreeRoom>) {
        let merged = self.0.entry(offer).or_insert(Merged { workers: 0, credibility, free });
        merged.workers += 1;
        merged.credibility = merged.credibility.min(credibility);
        merged.free = merged.free.max(free);
    }

    /// At most `most` offers. Half of the places go to trusted workers first, and a further quarter to proven ones.
    pub fn choose(self, most: usize) -> Vec<WorkerOffer<'a>> {
        let counted =
            |(offer, Merged { workers, credibility, free })| (WorkerOffer { workers, free, ..offer }, credibility);
        let all: Vec<_> = self.0.into_iter().map(counted).collect();
        let mut chosen = BTreeSet::new();
        add_best(&all, Credibility::Trusted, most.div_ceil(2), &mut chosen);
        let proven_max = chosen.len() + (most - chosen.len()).div_ceil(2);
        add_best(&all, Credibility::HasCompletedJobs, proven_max, &mut chosen);
        add_best(&all, Credibility::New, most, &mut chosen);
        chosen.into_iter().map(|place| all[place].0.clone()).collect()
    }
}

/// What a client may need the most of.
const MEASURES: [fn(&WorkerOffer<'_>) -> u64; 8] = [
    |offer| offer.gpu_memory_mb,
    |offer| u64::from(offer.gpus) + u64::from(offer.owners_gpus),
    |offer| offer.ram_mb,
    |offer| offer.cpus.into(),
    |offer| offer.cache_bytes.unwrap_or(0),
    |offer| offer.max_run_secs.unwrap_or(0).into(),
    |offer| u64::try_from(offer.hourly_prices.per_gpu.0).map_or(0, |price| u64::MAX - price),
    |offer| offer.workers as u64,
];

/// Fills `chosen` up to `most` places of `all`, with the best offers by each measure in turn. Each credibility comes
/// before the lower ones among equals, and `least` is the lowest that counts.
fn add_best(all: &[(WorkerOffer<'_>, Credibility)], least: Credibility, most: usize, chosen: &mut BTreeSet<usize>) {
    let candidates: Vec<usize> = (0..all.len()).filter(|at| all[*at].1 <= least && !chosen.contains(at)).collect();
    let rankings = MEASURES.map(|measure| {
        let rank = |at: usize| {
            let (offer, credibility) = &all[at];
            (Reverse((offer.runs && offer.metered, offer.ready, measure(offer))), *credibility, at)
        };
        let mut ranking: Vec<_> = candidates.iter().copied().map(rank).collect();
        if ranking.len() > most {
            ranking.select_nth_unstable(most);
            ranking.truncate(most);
        }
        ranking.sort_unstable();
        ranking
    });
    for place in 0..most {
        for (.., at) in rankings.iter().filter_map(|ranking| ranking.get(place)) {
            if chosen.len() >= most {
                return;
            }
            chosen.insert(*at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(ram_mb: u64, trusted: bool) -> WorkerOffer<'static> {
        WorkerOffer { ready: true, trusted, cpus: 4, ram_mb, ..WorkerOffer::default() }
    }

    #[test]
    fn equal_offers_are_merged_and_all_are_listed_while_they_fit() {
        let mut offers = Offers::default();
        for ram_mb in (0..64).chain([7, 7]) {
            offers.add(machine(ram_mb, true), Credibility::Trusted, None);
        }
        let listed = offers.choose(OFFERS_MAX);
        assert_eq!((listed.len(), listed[6].workers, listed[7].workers), (64, 1, 3));
    }

    #[test]
    fn strangers_that_claim_more_of_everything_do_not_hide_trusted_or_proven_workers() {
        let mut offers = Offers::default();
        for n in 0..30 {
            offers.add(machine(n, true), Credibility::Trusted, None);
        }
        for n in 0..500 {
            offers.add(machine(n, false), Credibility::HasCompletedJobs, None);
        }
        offers.add(WorkerOffer { gpus: 8, ..machine(1, false) }, Credibility::HasCompletedJobs, None);
        for n in 0..10_000 {
            let boast = WorkerOffer { runs: true, metered: true, gpus: 99, cpus: 999, ..machine(1_000 + n, false) };
            offers.add(boast, Credibility::New, None);
        }
        let listed = offers.choose(OFFERS_MAX);
        assert_eq!((listed.len(), listed.iter().filter(|offer| offer.trusted).count()), (64, 30));
        assert!(listed.iter().any(|offer| offer.gpus == 8) && listed.iter().any(|offer| offer.ram_mb == 499));
        assert!(listed.iter().any(|offer| offer.ram_mb == 10_999), "a new large machine is listed too");
    }
}
