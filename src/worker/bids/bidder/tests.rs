//! A worker bids only for the jobs that it can run on its own terms.

use bytes::Bytes;
use proptest::prelude::*;

use ciro_base::wire::proto::mesh::v1::Payment;
use ciro_domain::money::metering::HourlyPrices;

use super::*;

struct Shop {
    capabilities: Capabilities,
    terms: BTreeMap<String, JobTypeTerms>,
    expected_ms: BTreeMap<String, u32>,
    pool: ResourcePool,
    disk: DiskRoom,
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
        disk: DiskRoom::UNLIMITED,
        capabilities,
        terms: BTreeMap::from([("sha256".to_owned(), terms)]),
        expected_ms: BTreeMap::from([("sha256".to_owned(), 7)]),
    }
}

impl Shop {
    fn capacity(&self, room: u32) -> WorkerCapacity<'_> {
        WorkerCapacity {
            secs_left: None,
            hands_back: false,
            is_cluster_too_old: false,
            checkpoint_max: u64::MAX,
            disk: &self.disk,
            unpaid_clients: &[],
            unavailable: &[],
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
fn a_bid_for_a_run_promises_no_time() {
    let bids = answer(&announce(vec![OpenJob { is_run: true, ..job(1) }]), &shop().capacity(2));
    assert_eq!(bids.bids[0].expected_ms, 0);
}

#[test]
fn the_leader_does_not_wait_for_workers_that_cannot_win() {
    let shop = shop();
    let known = shop.terms.keys().next().unwrap().clone();
    let mut announcement = announce(vec![OpenJob { r#type: known, ..OpenJob::default() }]);
    assert!(is_due(&announcement, &shop.capacity(1)));
    assert!(!is_due(&announcement, &shop.capacity(0)), "no free slot");
    announcement = announce(vec![OpenJob { r#type: "strange".to_owned(), ..OpenJob::default() }]);
    assert!(!is_due(&announcement, &shop.capacity(1)), "another job type");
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

    let capacity = WorkerCapacity { waiting: WaitingTerms { slots_max: 256, ..terms }, ..shop.capacity(0) };
    let with_backlog = |backlog_ms| answer(&Announcement { backlog_ms, ..announce(vec![job(1)]) }, &capacity);
    assert_eq!([500, 9_000].map(|ms| with_backlog(ms).waiting_slots), [1_000 / 7; 2]);
}

#[test]
fn bids_above_the_maximum_price_are_few_and_last() {
    let priced = |id: u8, max: &[u8]| OpenJob { any_price: false, max_price: Bytes::copy_from_slice(max), ..job(id) };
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
    shop.pool
        .reserve((ciro_domain::JobId([9; 16]), 1), Wanted { resources: resources(8_000).as_ref(), needs_gpu: false });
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

#[test]
fn a_day_on_two_gpus_costs_more_than_a_minute_on_a_tenth_of_a_cpu() {
    let hourly = HourlyPrices { per_gpu: Price(100_000), per_cpu: Price(6_000), per_memory_gb: Price(960) };
    let rates = Rates { hourly, ..Rates::default() };
    let rent = |timeout_secs, millicpus, ram_mb, gpus| {
        let resources = wire::proto::job::v1::Resources { millicpus, ram_mb, gpus, ..Default::default() };
        rates.rent(&OpenJob { timeout_secs, resources: Some(resources), ..job(1) }).0
    };
    assert_eq!(rent(60, 100, 64, 0), 10 + 1);
    assert_eq!(rent(86_400, 2_000, 20 << 10, 2), 24 * (200_000 + 12_000 + 19_200));
    let unreserved = OpenJob { timeout_secs: 3_600, ..wanting(|wanted| wanted.min_gpu_memory_mb = 1) };
    assert_eq!(rates.rent(&unreserved), Price(106_000));
}

#[test]
fn a_metered_job_gets_a_bid_only_by_the_hour_or_for_nothing() {
    let metered =
        OpenJob { payment: Some(Payment { metered: true, ..Payment::default() }), timeout_secs: 60, ..job(1) };
    for (per_job, per_cpu, bid) in [(5, 0, Err(Skip::Metered)), (0, 0, Ok(0)), (5, 600, Ok(15))] {
        let mut shop = shop();
        for terms in shop.terms.values_mut() {
            terms.price = Price(per_job);
            terms.rates.hourly.per_cpu = Price(per_cpu);
        }
        assert_eq!(appraise(&metered, &shop.capacity(1)), bid.map(Price));
    }
}

#[test]
fn a_job_must_end_within_the_owners_hours() {
    let shop = shop();
    let capacity = WorkerCapacity { secs_left: Some(60), ..shop.capacity(1) };
    let skips = [60, 61].map(|timeout_secs| appraise(&OpenJob { timeout_secs, ..job(1) }, &capacity).err());
    assert_eq!(skips, [None, Some(Skip::PastHours)]);
}

#[test]
fn a_worker_that_hands_jobs_back_needs_the_time_for_one_interval_and_the_room_for_the_checkpoint() {
    let shop = shop();
    let capacity = WorkerCapacity { secs_left: Some(30), hands_back: true, checkpoint_max: 9, ..shop.capacity(1) };
    let skips = [(30, 9), (31, 0), (0, 0), (30, 10)].map(|(save_every_secs, checkpoint_size)| {
        appraise(&OpenJob { timeout_secs: 60, save_every_secs, checkpoint_size, ..job(1) }, &capacity).err()
    });
    assert_eq!(skips, [None, Some(Skip::PastHours), Some(Skip::PastHours), Some(Skip::Checkpoints)]);
}
