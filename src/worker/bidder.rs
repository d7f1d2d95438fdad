//! Bids for an announcement, given what this worker has to offer.
//!
//! Pure. The leader closes a round early once every worker that it waits for has answered. So a worker that was asked
//! and could bid answers even without bids; others send nothing ([`is_due`]).
//!
//! Invariants
//!
//! * A bid is made only for a job that this worker can run: job type, input, hardware, frameworks, free resources,
//!   and the image or module if the job names one.
//! * No bid is below the operator's price. Bids above a job's maximum price cannot win; a few of them follow the
//!   others, so that a client can learn at what price a waiting job would run.
//! * There may be more bids than free slots: the leader awards at most `room` jobs, and fills the waiting slots.

use std::collections::{BTreeMap, BTreeSet};

use ciro_base::wire;
use ciro_base::wire::proto::job::v1::Requirements;
use ciro_base::wire::proto::mesh::v1::{Announcement, Bid, Bids, OpenJob};
use ciro_domain::container::is_image_allowed;
use ciro_domain::resources::nominal_mb;
use ciro_domain::worker::Capabilities;
use ciro_domain::{Price, WorkerId, files};
use prost::Message;

use super::inputs::LOADED_MAX;
use super::pricing::Rates;
use super::resource_pool::{ResourcePool, Wanted};
use super::wasm::module_cache::ModuleCache;

/// Largest encoded answer; gossip allows 64 KiB including its envelope.
const MESSAGE_MAX: usize = 60 * 1024;

/// Bids per free slot. Other workers bid for the same jobs, so some bids lose. A round announces about two jobs per
/// free slot of the cluster, so a job gets four bids on average.
const BIDS_PER_ROOM: usize = 8;

/// Bids per waiting slot. A round announces one job for each.
const BIDS_PER_WAITING_SLOT: usize = 2;

/// Least number of bids of a worker with room.
const BIDS_MIN: usize = 16;

/// Bids above the maximum price, per announcement.
const EXPENSIVE_BIDS_MAX: usize = 8;

/// The operator's terms for one job type.
#[derive(Clone, Debug, Default)]
pub struct JobTypeTerms {
    /// The base price, to which [`Rates`] are added.
    pub price: Price,
    pub rates: Rates,
    pub max_input_bytes: u64,
    /// Whether the type needs a fetched input in memory, which limits it to [`LOADED_MAX`] bytes.
    pub loads_input: bool,
    /// Longest timeout that the operator accepts.
    pub max_run_secs: u32,
    /// For types that run clients' modules: the cache of known modules.
    pub modules: Option<ModuleCache>,
    /// For types that run clients' images: the allowed ones.
    pub images: Vec<String>,
}

/// The terms on which jobs may wait for a slot: see [`ciro_domain::waiting_slots`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitingTerms<'a> {
    pub slots_max: u32,
    /// The longest short run, and the most waiting work for each short slot.
    pub short_ms: u32,
    /// The job types whose runs are reliably short.
    pub short_types: &'a [&'a str],
    /// Slots that are free or have a short run.
    pub short_slots: u32,
}

/// What this worker can offer now.
#[derive(Clone, Copy, Debug)]
pub struct WorkerCapacity<'a> {
    pub capabilities: &'a Capabilities,
    pub terms: &'a BTreeMap<String, JobTypeTerms>,
    /// Recent average run time of each job type, in milliseconds.
    pub expected_ms: &'a BTreeMap<String, u32>,
    /// Largest input that is fetched by reference, in bytes.
    pub fetched_max: u64,
    /// Most bytes of the stored files of one job.
    pub stored_max: u64,
    pub pool: &'a ResourcePool,
    pub room: u32,
    pub load_permille: u32,
    pub waiting: WaitingTerms<'a>,
    /// Random for each answer: selects which of the later jobs get bids.
    pub turn: u64,
}

/// Whether the leader waits for an answer of `worker`: it is asked, has free slots in the leader's view, and runs an
/// announced job type.
pub fn is_due(announcement: &Announcement, worker: WorkerId, capacity: &WorkerCapacity<'_>) -> bool {
    capacity.room > 0
        && wire::is_asked(worker, announcement.term, announcement.seq, announcement.asked_permille)
        && announcement.jobs.iter().any(|job| capacity.terms.contains_key(&job.r#type))
}

/// The answer to `announcement`. If there are more jobs than bids, half of the bids go to the jobs announced first and
/// the others to later ones, so that many small workers do not all bid for the same few jobs.
pub fn answer(announcement: &Announcement, capacity: &WorkerCapacity<'_>) -> Bids {
    let mut bids = Bids {
        term: announcement.term,
        seq: announcement.seq,
        room: capacity.room,
        load_permille: capacity.load_permille,
        waiting_slots: waiting_slots(announcement, capacity),
        ..Bids::default()
    };
    let mut size = bids.encoded_len();
    let able = announcement.jobs.iter().filter_map(|job| bid_for(job, capacity, false)).collect();
    let expensive = announcement.jobs.iter().filter_map(|job| bid_for(job, capacity, true));
    let expensive = expensive.take(most_bids(capacity.room, 0).min(EXPENSIVE_BIDS_MAX));
    let chosen = choose(able, most_bids(capacity.room, bids.waiting_slots), capacity.turn);
    for bid in chosen.into_iter().chain(expensive).take(wire::ANNOUNCED_MAX) {
        // Tag and length prefix take at most 3 bytes at this size.
        size += bid.encoded_len() + 3;
        if size > MESSAGE_MAX {
            break;
        }
        bids.bids.push(bid);
    }
    bids
}

fn choose(mut able: Vec<Bid>, most: usize, turn: u64) -> Vec<Bid> {
    if able.len() > most {
        let mut behind = able.split_off(most / 2);
        let start = usize::try_from(turn % behind.len() as u64).unwrap_or(0);
        behind.rotate_left(start);
        able.extend(behind.into_iter().take(most - most / 2));
    }
    able
}

fn most_bids(room: u32, waiting_slots: u32) -> usize {
    match (room as usize).saturating_mul(BIDS_PER_ROOM).saturating_add(waiting_slots as usize * BIDS_PER_WAITING_SLOT) {
        0 => 0,
        bids => bids.clamp(BIDS_MIN, wire::ANNOUNCED_MAX),
    }
}

/// How many of the announced jobs may wait in all. The leader sees only mean run times. So there are none if a type is
/// short on average, but not reliably.
fn waiting_slots(announcement: &Announcement, capacity: &WorkerCapacity<'_>) -> u32 {
    let WaitingTerms { slots_max, short_ms, short_types, short_slots } = capacity.waiting;
    let kinds: BTreeSet<&str> = announcement.jobs.iter().map(|job| job.r#type.as_str()).collect();
    let mut slowest_ms = 0;
    for kind in kinds.into_iter().filter(|kind| capacity.terms.contains_key(*kind)) {
        match capacity.expected_ms.get(kind).filter(|ms| **ms <= short_ms) {
            Some(_) if !short_types.contains(&kind) => return 0,
            expected_ms => slowest_ms = slowest_ms.max(expected_ms.copied().unwrap_or(0)),
        }
    }
    short_slots.saturating_mul(short_ms).checked_div(slowest_ms).unwrap_or(0).min(slots_max)
}

/// With `expensive`, bids only if the price is above the job's maximum, else only if it is not.
fn bid_for(job: &OpenJob, capacity: &WorkerCapacity<'_>, expensive: bool) -> Option<Bid> {
    wire::job_id(&job.id)?;
    let terms = capacity.terms.get(&job.r#type)?;
    let needs_gpu = job.requirements.as_ref().is_some_and(|wanted| wanted.min_gpu_memory_mb > 0);
    let runnable = takes_input(job, terms, capacity)
        && has_module(job, terms)
        && (job.image.is_empty() && terms.images.is_empty() || is_image_allowed(&terms.images, &job.image))
        && job.timeout_secs <= terms.max_run_secs
        && capacity.pool.has_room(Wanted { resources: job.resources.as_ref(), needs_gpu });
    let expected_ms = capacity.expected_ms.get(&job.r#type).copied();
    let price = terms.rates.price(terms.price, job, expected_ms, capacity.load_permille)?;
    if !runnable || affordable(job, price)? == expensive {
        return None;
    }
    if !job.requirements.as_ref().is_none_or(|wanted| meets(wanted, capacity)) {
        return None;
    }
    Some(Bid {
        job: job.id.clone(),
        attempt: job.attempt,
        price: wire::price_to_bytes(price),
        expected_ms: expected_ms.unwrap_or(0),
    })
}

fn takes_input(job: &OpenJob, terms: &JobTypeTerms, capacity: &WorkerCapacity<'_>) -> bool {
    let is_stored = job.input_scheme == files::SCHEME;
    if job.attachments_size.saturating_add(if is_stored { job.input_size } else { 0 }) > capacity.stored_max {
        return false;
    } else if job.input_scheme.is_empty() {
        return job.input_size <= terms.max_input_bytes;
    }
    let most = if is_stored { capacity.stored_max } else { capacity.fetched_max };
    let most = if terms.loads_input { most.min(LOADED_MAX) } else { most };
    capacity.capabilities.input_schemes.contains(&job.input_scheme) && job.input_size <= most
}

/// Whether the module is available. A job may name one by digest that only other workers have.
fn has_module(job: &OpenJob, terms: &JobTypeTerms) -> bool {
    let Some(modules) = terms.modules.as_ref().filter(|_| !job.module.is_empty()) else { return true };
    wire::digest(&job.module).is_some_and(|digest| modules.has(&digest))
}

/// Whether the job pays `price`. `None` if the announced maximum is malformed.
fn affordable(job: &OpenJob, price: Price) -> Option<bool> {
    if job.any_price {
        return Some(true);
    }
    wire::price_from_bytes(&job.max_price).map(|max| price <= max)
}

/// Whether this worker meets a job's requirements. The leader checks those on reputation, latency and region.
fn meets(wanted: &Requirements, capacity: &WorkerCapacity<'_>) -> bool {
    let have = capacity.capabilities;
    let load_max = wanted.max_worker_load_permille;
    wanted.min_cpu_cores <= have.cpu_cores
        && nominal_mb(wanted.min_ram_mb) <= have.ram_mb
        && nominal_mb(wanted.min_gpu_memory_mb) <= have.gpu_memory_mb
        && (load_max == 0 || capacity.load_permille <= load_max)
        && wanted.required_frameworks.iter().all(|framework| have.frameworks.contains(framework))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    struct Shop {
        capabilities: Capabilities,
        terms: BTreeMap<String, JobTypeTerms>,
        expected_ms: BTreeMap<String, u32>,
        pool: ResourcePool,
    }

    fn shop() -> Shop {
        let capabilities = Capabilities {
            cpu_cores: 4,
            ram_mb: 8_192,
            gpu_memory_mb: 16_384,
            frameworks: vec!["torch".to_owned()],
            input_schemes: vec!["https".to_owned()],
            ..Capabilities::default()
        };
        let terms =
            JobTypeTerms { price: Price(10), max_input_bytes: 1_000, max_run_secs: 3_600, ..JobTypeTerms::default() };
        Shop {
            pool: ResourcePool::new(&capabilities, &Default::default()),
            capabilities,
            terms: BTreeMap::from([("sha256".to_owned(), terms)]),
            expected_ms: BTreeMap::from([("sha256".to_owned(), 7)]),
        }
    }

    impl Shop {
        fn capacity(&self, room: u32) -> WorkerCapacity<'_> {
            WorkerCapacity {
                capabilities: &self.capabilities,
                terms: &self.terms,
                expected_ms: &self.expected_ms,
                fetched_max: 5_000,
                stored_max: 50_000,
                pool: &self.pool,
                room,
                load_permille: 250,
                waiting: WaitingTerms::default(),
                turn: 0,
            }
        }

        fn bids_on(&self, job: OpenJob) -> bool {
            !answer(&announce(vec![job]), &self.capacity(1)).bids.is_empty()
        }
    }

    fn announce(jobs: Vec<OpenJob>) -> Announcement {
        Announcement { term: 3, seq: 9, window_ms: 200, jobs, ..Announcement::default() }
    }

    fn job(id: u8) -> OpenJob {
        OpenJob {
            id: Bytes::copy_from_slice(&[id; 16]),
            r#type: "sha256".to_owned(),
            attempt: 2,
            any_price: true,
            input_size: 10,
            timeout_secs: 60,
            ..OpenJob::default()
        }
    }

    fn wanting(change: impl FnOnce(&mut Requirements)) -> OpenJob {
        let mut wanted = Requirements::default();
        change(&mut wanted);
        OpenJob { requirements: Some(wanted), ..job(1) }
    }

    #[test]
    fn a_bid_names_the_announcement_the_attempt_and_the_price() {
        let shop = shop();
        let bids = answer(&announce(vec![job(1)]), &shop.capacity(2));
        assert_eq!((bids.term, bids.seq, bids.room, bids.load_permille), (3, 9, 2, 250));
        let bid = &bids.bids[0];
        assert_eq!((bid.job.as_ref(), bid.attempt, bid.expected_ms), ([1; 16].as_slice(), 2, 7));
        assert_eq!(wire::price_from_bytes(&bid.price), Some(Price(10)));
    }

    #[test]
    fn the_leader_does_not_wait_for_workers_that_are_not_asked_or_cannot_win() {
        let shop = shop();
        let worker = ciro_domain::PeerId([5; 32]);
        let known = shop.terms.keys().next().unwrap().clone();
        let mut announcement = announce(vec![OpenJob { r#type: known, ..OpenJob::default() }]);
        assert!(is_due(&announcement, worker, &shop.capacity(1)));
        assert!(!is_due(&announcement, worker, &shop.capacity(0)), "no free slot");
        announcement.asked_permille = 1;
        assert!((0..100).any(|seq| !is_due(&Announcement { seq, ..announcement.clone() }, worker, &shop.capacity(1))));
        announcement = announce(vec![OpenJob { r#type: "strange".to_owned(), ..OpenJob::default() }]);
        assert!(!is_due(&announcement, worker, &shop.capacity(1)), "another job type");
    }

    #[test]
    fn small_workers_bid_for_the_first_jobs_and_each_for_different_later_ones() {
        let shop = shop();
        let jobs: Vec<OpenJob> = (1..=200).map(job).collect();
        let chosen = |turn| {
            let bids = answer(&announce(jobs.clone()), &WorkerCapacity { turn, ..shop.capacity(1) }).bids;
            bids.iter().map(|bid| bid.job[0]).collect::<Vec<u8>>()
        };
        let (one, other) = (chosen(0), chosen(100));
        assert_eq!(one, (1..=16).collect::<Vec<u8>>());
        assert_eq!(other[..8], one[..8], "both bid for the first jobs");
        assert_eq!(other[8..], (109..=116).collect::<Vec<u8>>());
        assert_eq!(
            chosen(190)[8..],
            [199, 200, 9, 10, 11, 12, 13, 14],
            "after the last job, the choice continues with the first"
        );
    }

    #[test]
    fn without_free_slots_the_answer_has_no_bids() {
        let bids = answer(&announce(vec![job(1)]), &shop().capacity(0));
        assert_eq!((bids.term, bids.seq, bids.room, bids.bids.len()), (3, 9, 0, 0));
    }

    #[test]
    fn a_full_worker_offers_waiting_slots_for_a_moment_of_work() {
        let shop = shop();
        let offer = |waiting| {
            let bids = answer(&announce(vec![job(1)]), &WorkerCapacity { waiting, ..shop.capacity(0) });
            (bids.waiting_slots, bids.bids.len())
        };
        let terms = WaitingTerms { slots_max: 64, short_ms: 100, short_types: &["sha256"], short_slots: 2 };
        assert_eq!(offer(terms), (200 / 7, 1));
        assert_eq!(offer(WaitingTerms { short_ms: 1_200, ..terms }), (64, 1));
        assert_eq!(offer(WaitingTerms { short_slots: 0, ..terms }), (0, 0));
        assert_eq!(offer(WaitingTerms { short_types: &[], ..terms }), (0, 0));
    }

    #[test]
    fn bids_above_the_maximum_price_are_few_and_last() {
        let priced =
            |id: u8, max: &[u8]| OpenJob { any_price: false, max_price: Bytes::copy_from_slice(max), ..job(id) };
        let jobs = (2..40).map(|id| priced(id, &[9])).chain([priced(1, &[10]), priced(50, &[])]);
        let bids = answer(&announce(jobs.collect()), &shop().capacity(2)).bids;
        assert_eq!(bids.len(), 1 + EXPENSIVE_BIDS_MAX);
        assert_eq!(bids[0].job.as_ref(), [1; 16]);
        assert!(
            bids.iter().all(|bid| wire::price_from_bytes(&bid.price) == Some(Price(10))),
            "the worker's price, not the maximum"
        );
        assert!(!shop().bids_on(priced(1, &[1; 17])), "not an amount");
    }

    #[test]
    fn a_worker_does_not_bid_for_jobs_that_it_cannot_run() {
        let shop = shop();
        assert!(shop.bids_on(job(1)));
        assert!(!shop.bids_on(OpenJob { r#type: "video".to_owned(), ..job(1) }));
        assert!(!shop.bids_on(OpenJob { input_size: 1_001, ..job(1) }));
        assert!(!shop.bids_on(OpenJob { timeout_secs: 3_601, ..job(1) }));
        assert!(!shop.bids_on(OpenJob { id: Bytes::from_static(b"short"), ..job(1) }));
    }

    #[test]
    fn a_job_that_names_a_module_gets_bids_only_from_workers_that_have_it() {
        let directory = tempfile::tempdir().unwrap();
        let modules = ModuleCache::new(directory.path().to_owned(), 1 << 20);
        modules.put(b"known").unwrap();
        let naming = |module: &[u8]| {
            let digest = ciro_domain::Digest::of(module);
            OpenJob { module: Bytes::copy_from_slice(&digest.0), ..job(1) }
        };
        let mut shop = shop();
        assert!(shop.bids_on(naming(b"strange")), "job types that run no modules ignore the digest");
        shop.terms.values_mut().for_each(|terms| terms.modules = Some(modules.clone()));
        assert!(shop.bids_on(naming(b"known")) && shop.bids_on(job(1)));
        assert!(!shop.bids_on(naming(b"strange")));
        assert!(!shop.bids_on(OpenJob { module: Bytes::from_static(b"short"), ..job(1) }));
    }

    #[test]
    fn a_job_with_an_input_by_reference_gets_a_bid_if_the_worker_can_fetch_it() {
        let by = |scheme: &str, size| OpenJob { input_scheme: scheme.to_owned(), input_size: size, ..job(1) };
        let mut shop = shop();
        assert!(shop.bids_on(by("https", 5_000)));
        assert!(!shop.bids_on(by("https", 5_001)));
        let bids = |shop: &Shop, size| {
            let capacity = WorkerCapacity { fetched_max: 1 << 40, ..shop.capacity(1) };
            !answer(&announce(vec![by("https", size)]), &capacity).bids.is_empty()
        };
        assert!(bids(&shop, 1 << 40));
        shop.terms.values_mut().for_each(|terms| terms.loads_input = true);
        assert!(bids(&shop, LOADED_MAX) && !bids(&shop, LOADED_MAX + 1), "the input must fit into memory");
        assert!(!shop.bids_on(by("file", 10)));
        assert!(!shop.bids_on(by("http", 10)));
    }

    #[test]
    fn a_worker_bids_only_if_it_meets_the_requirements() {
        let shop = shop();
        assert!(shop.bids_on(wanting(|w| {
            w.min_cpu_cores = 4;
            w.min_ram_mb = 8_192;
            w.min_gpu_memory_mb = 16_384;
            w.max_worker_load_permille = 250;
            w.required_frameworks = vec!["torch".to_owned()];
        })));
        assert!(!shop.bids_on(wanting(|w| w.min_cpu_cores = 5)));
        assert!(!shop.bids_on(wanting(|w| w.min_ram_mb = 9 << 10)));
        assert!(!shop.bids_on(wanting(|w| w.min_gpu_memory_mb = 18 << 10)));
        assert!(!shop.bids_on(wanting(|w| w.max_worker_load_permille = 249)));
        assert!(!shop.bids_on(wanting(|w| w.required_frameworks = vec!["jax".to_owned()])));
    }

    #[test]
    fn a_worker_bids_only_for_allowed_images_and_for_resources_that_are_free() {
        let (mut shop, image) = (shop(), |name: &str| OpenJob { image: name.to_owned(), ..job(1) });
        let resources = |ram_mb| Some(wire::proto::job::v1::Resources { ram_mb, ..Default::default() });
        let reserving = |ram_mb| OpenJob { resources: resources(ram_mb), ..job(1) };
        shop.pool.reserve(
            (ciro_domain::JobId([9; 16]), 1),
            Wanted { resources: resources(8_000).as_ref(), needs_gpu: false },
        );
        assert!(shop.bids_on(reserving(192)) && !shop.bids_on(reserving(193)) && !shop.bids_on(image("a.io/b:1")));
        shop.terms.values_mut().for_each(|terms| terms.images = vec!["a.io/".to_owned()]);
        assert!(shop.bids_on(image("a.io/b:1")) && !shop.bids_on(image("b.io/b:1")) && !shop.bids_on(job(1)));
    }

    proptest! {
        #[test]
        fn an_answer_always_fits_into_one_message(count in 0usize..2_000, room in 0u32..2_000, price: u128) {
            let mut shop = shop();
            for terms in shop.terms.values_mut() {
                terms.price = Price(price);
            }
            let jobs = (0..count).map(|_| OpenJob { attempt: u32::MAX, ..job(1) }).collect();
            let bids = answer(&announce(jobs), &shop.capacity(room));
            prop_assert!(bids.encoded_len() <= MESSAGE_MAX);
            prop_assert!(bids.bids.len() <= wire::ANNOUNCED_MAX);
            prop_assert_eq!(bids.bids.is_empty(), room == 0 || count == 0);
        }
    }
}
