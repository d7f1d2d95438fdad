//! Simulated fleets of 100 to 10 000 workers. Worker `n` asks a price of `n`, times the size of the job.

use ciro_domain::files::FileRef;
use ciro_domain::jobs::messages::Complete;
use ciro_domain::workers::matching::class;
use ciro_domain::workers::worker::{Capabilities, Liveness};

use super::*;
use crate::market::backoffs::{BACKOFF_FIRST, BACKOFF_MAX};
use crate::market::shortlist::note_prices;

fn id(n: u32) -> WorkerId {
    let mut id = Digest::of(&n.to_be_bytes()).0;
    id[28..].copy_from_slice(&n.to_be_bytes());
    PeerId(id)
}

fn number(worker: WorkerId) -> u32 {
    u32::from_be_bytes(*worker.0.last_chunk().unwrap())
}

struct Crowd {
    state: State,
    planner: RoundPlanner,
    attendance: Attendance,
    now: Instant,
    submitted: u128,
}

impl Crowd {
    /// Odd workers run the usual type, and even ones another. Only worker 1 has 64 CPUs. All have completed a job.
    fn of(workers: u32) -> Self {
        let (state, planner) = Default::default();
        let attendance = Attendance::of((1..=workers).map(id).collect());
        let mut crowd = Self { state, planner, attendance, now: clock::instant(), submitted: 0 };
        for n in 1..=workers {
            let kind = if n % 2 == 1 { fixtures::spec().kind } else { "other".to_owned() };
            let cpu_cores = if n == 1 { 64 } else { 1 };
            let capabilities =
                Capabilities { cpu_cores, job_types: vec![kind.clone()], max_parallel_jobs: 1, ..Default::default() }
                    .into();
            crowd.apply(Command::RegisterWorker {
                worker: id(n),
                capabilities,
                location: Default::default(),
                version: String::new(),
            });
            let job = crowd.submit(JobSpec { kind, ..fixtures::spec() });
            crowd.assign(job, id(n));
            crowd.complete(job, id(n));
        }
        crowd
    }

    fn apply(&mut self, command: Command) {
        let position = Position { index: self.state.applied() + 1, term: 1 };
        self.state.apply(position, &LogEntry { at: self.state.now(), commands: vec![command] })[0].as_ref().unwrap();
    }

    fn submit(&mut self, spec: JobSpec) -> JobId {
        self.submitted += 1;
        let (id, payload) = (JobId(self.submitted.to_be_bytes()), Some(fixtures::INPUT.to_vec()));
        self.apply(Command::Submit(
            Submit { id, spec, payload, fingerprint: Digest::default(), source: Source::Api }.into(),
        ));
        id
    }

    fn assign(&mut self, job: JobId, worker: WorkerId) {
        self.apply(Command::Assign { job, attempt: 1, worker, price: Price(0), lease_ms: 9, evidence: None });
    }

    fn complete(&mut self, job: JobId, worker: WorkerId) {
        let (output, output_sha256, signature) = (vec![], Digest::of(b""), vec![0; 64]);
        let result = Complete {
            job,
            attempt: 1,
            worker,
            output,
            kept_size: 0,
            output_sha256,
            exit_code: 0,
            duration_ms: 1,
            signature,
        };
        self.apply(Command::Complete(result.into()));
    }

    fn plan(&mut self) -> Round {
        self.now += BACKOFF_FIRST;
        plan_among(&mut self.planner, &self.state, self.now, &self.attendance)
    }

    /// Runs a round in which all asked workers bid, and completes its jobs. Returns the winners.
    fn round(&mut self, size: u32) -> Vec<u32> {
        let round = self.plan();
        let asked = round.awaited();
        assert!(asked.len() <= 160 && asked.iter().all(|worker| number(*worker) % 2 == 1), "{} are asked", asked.len());
        let bid = |job, worker| Bid { worker, price: Price((number(worker) * size).into()), ..bid(job) };
        let bids: Vec<Bid> =
            round.jobs.iter().flat_map(|job| asked.iter().map(|worker| bid(job.id, *worker))).collect();
        note_prices(&mut self.planner.fleet, &round.jobs, &asked, &bids);
        let bids = sift(&round, &self.planner.memory, &mut self.planner.trials, bids, self.now).kept;
        let wins = round.award(&bids).wins;
        self.planner.backoffs.update(&round, &self.planner.fleet, (&bids, &wins), ResponseRate::InTime, self.now);
        for win in &wins {
            self.assign(win.job, win.worker);
            self.complete(win.job, win.worker);
        }
        wins.iter().map(|win| number(win.worker)).collect()
    }
}

fn with_cpus(min_cpu_cores: u32) -> JobSpec {
    let mut spec = fixtures::spec();
    spec.requirements.min_cpu_cores = min_cpu_cores;
    spec
}

/// The most visits in a round, with a job that fits one worker, one that fits none, and workers that come and go.
fn visits(workers: u32) -> usize {
    let mut crowd = Crowd::of(workers);
    crowd.submit(with_cpus(128));
    let rounds = (1..40).map(|turn| {
        crowd.submit(with_cpus(64));
        for _ in 0..8 {
            crowd.submit(fixtures::spec());
        }
        crowd.apply(Command::SetLiveness { worker: id(2 * turn + 2), liveness: Liveness::Offline });
        crowd.apply(Command::SetLiveness { worker: id(2 * turn), liveness: Liveness::Online });
        assert_eq!(crowd.round(1).len(), 9);
        crowd.planner.fleet.visits.get()
    });
    // The first rounds build the index.
    rounds.collect::<Vec<_>>().into_iter().skip(2).max().unwrap()
}

#[test]
fn a_round_visits_as_many_of_ten_thousand_workers_as_of_a_hundred() {
    let (few, many) = (visits(100), visits(10_000));
    println!("visits in a round: {few} of 100 workers, {many} of 10 000");
    assert_eq!(few, many);
}

#[test]
fn the_cheapest_wins_once_all_were_asked_although_jobs_differ_in_size() {
    let mut crowd = Crowd::of(1_000);
    let mut winners = Vec::new();
    for turn in 0..100 {
        crowd.submit(JobSpec {
            weights: Some(ciro_domain::market::score::Weights {
                price: 1,
                time: 0,
                reputation: 0,
                load: 0,
                distance: 0,
            }),
            ..fixtures::spec()
        });
        winners.extend(crowd.round([10, 10_000, 300][turn % 3]));
    }
    assert_eq!(winners[32..], [1; 68]);
}

#[test]
fn the_cheapest_win_rounds_with_several_jobs_once_all_were_asked() {
    let mut crowd = Crowd::of(1_000);
    let by_price = ciro_domain::market::score::Weights { price: 1, time: 0, reputation: 0, load: 0, distance: 0 };
    let mut round = |_| {
        (0..8).for_each(|_| _ = crowd.submit(JobSpec { weights: Some(by_price), ..fixtures::spec() }));
        crowd.round(1).into_iter().max()
    };
    let dearest: Vec<_> = (0..100).flat_map(&mut round).collect();
    assert_eq!(dearest[64..], [15; 36], "each round asks 8 of the 500 in turn");
}

#[test]
fn a_job_finds_the_one_worker_that_takes_its_price_and_rests_if_there_is_none() {
    let mut crowd = Crowd::of(2_000);
    crowd.submit(JobSpec { max_price: Some(Price(1)), ..fixtures::spec() });
    assert_eq!((0..12).flat_map(|_| crowd.round(1)).collect::<Vec<_>>(), [1]);
    let unwanted = crowd.submit(JobSpec { max_price: Some(Price(0)), ..fixtures::spec() });
    assert!((0..30).all(|_| crowd.round(1).is_empty()));
    crowd.apply(Command::SetLiveness { worker: id(999), liveness: Liveness::Offline });
    crowd.plan();
    crowd.now += Duration::from_secs(10);
    crowd.apply(Command::SetLiveness { worker: id(999), liveness: Liveness::Online });
    let asked = crowd.plan().awaited();
    assert!(asked.len() <= 48 && asked.contains(&id(999)), "a worker that returns is asked, among {}", asked.len());
    assert_eq!(crowd.planner.backoffs.by_job[&unwanted].length, BACKOFF_MAX);
}

#[test]
fn the_holder_of_a_file_is_always_asked() {
    let mut crowd = Crowd::of(1_000);
    crowd.submit(fixtures::spec());
    let mut round = crowd.plan();
    let mut wins =
        round.award(&[Bid { worker: *round.free_workers.keys().next().unwrap(), ..bid(round.jobs[0].id) }]).wins;
    let file = FileRef { sha256: Digest::default(), size: 1 << 30 };
    let mut large = Job::clone(&round.jobs[0]);
    (large.spec.input.sha256, large.spec.input.size, large.spec.input.uri) =
        (file.sha256, file.size, Some(ciro_domain::files::URI.into()));
    (round.jobs, wins[0].worker) = (vec![large.into()], id(999));
    crowd.planner.memory.holders.note(&round, &wins, crowd.now);
    for free in crowd.planner.fleet.free.values_mut() {
        Arc::make_mut(&mut free.worker).capabilities.input_schemes = vec![ciro_domain::files::SCHEME.into()];
    }
    let (state, holders) = (&crowd.state, &crowd.planner.memory.holders);
    for at in (0..10).map(Timestamp) {
        let mut list =
            Shortlist { state, at, vetting: &round.vetting, holders, connected: &|_| true, workers: BTreeMap::new() };
        list.fill(&mut crowd.planner.fleet, &round.jobs, 1, &BTreeMap::new());
        assert!(list.workers.contains_key(&id(999)) && list.workers.len() <= 33);
    }
}

#[test]
fn a_redundant_job_begins_only_if_as_many_workers_fit_it() {
    let mut crowd = Crowd::of(4);
    let jobs = [2, 3].map(|redundancy| crowd.submit(JobSpec { redundancy, ..fixtures::spec() }));
    assert_eq!(crowd.plan().jobs.iter().map(|job| job.id).collect::<Vec<_>>(), jobs[..1]);
}

#[test]
fn the_index_follows_any_changes_of_the_log() {
    let mut crowd = Crowd::of(600);
    crowd.submit(fixtures::spec());
    let mut running = BTreeMap::new();
    for step in 0..1_500_u32 {
        let [first, second, action, ..] = Digest::of(&step.to_le_bytes()).0;
        let worker = id(u32::from(u16::from_be_bytes([first, second])) % 300 * 2 + 1);
        match (running.remove(&worker), crowd.state.worker(worker).map(|it| it.verdict), action % 8) {
            (_, None, _) => {}
            (Some(job), ..) => crowd.apply(Command::Cancel { job, reason: String::new() }),
            (_, Some(Liveness::Offline), _) => crowd.apply(Command::SetLiveness { worker, liveness: Liveness::Online }),
            (.., 0) => crowd.state.removal_commands(worker).into_iter().for_each(|command| crowd.apply(command)),
            (.., 1 | 2) => crowd.apply(Command::SetLiveness { worker, liveness: Liveness::Offline }),
            _ => {
                let job = crowd.submit(fixtures::spec());
                crowd.assign(job, worker);
                running.insert(worker, job);
            }
        }
        if step % 7 == 0 {
            crowd.plan();
            let online = crowd.state.workers().filter(|it| it.verdict == Liveness::Online).map(|it| it.id);
            let expected = online.filter(|id| number(*id) % 2 == 1 && !running.contains_key(id));
            let pool = &crowd.planner.fleet.pools[&class(&fixtures::spec())];
            assert!(pool.free_in_turn(WorkerId::default()).eq(expected), "step {step}");
        }
    }
}
