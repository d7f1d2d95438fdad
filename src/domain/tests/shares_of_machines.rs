//! The order of the jobs that reserve resources, and the limits of their clients, on one worker with 12 GPUs.

use proptest::prelude::{any, prop, proptest};

use super::fixture::{check, complete, reread, spec, submit, worker};
use super::queue::id;
use crate::access::{AccessCommand, ClientId, Right, TokenId};
use crate::apply::Position;
use crate::basics::feature_level::NEWEST;
use crate::command::Reply;
use crate::files::FileCommand;
use crate::jobs::checkpoints::{self, SaveCommand};
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::{Requirements, Source};
use crate::jobs::messages::Submit;
use crate::jobs::resources::{self, Resources};
use crate::market::fair_queueing::EVEN_AWARDS;
use crate::market::shares::{Limit, LimitWait, PREEMPT_FEATURE, ShareCommand, UNLIMITED};
use crate::money::metering::{self, HourlyPrices};
use crate::testing::fixtures;
use crate::workers::worker::{Capabilities, Liveness};
use crate::{Command, JobSpec, LogEntry, Price, State, Timestamp};

const HOUR: u64 = 3_600_000;

/// Jobs are numbered in the order of their submission.
struct Lab {
    state: State,
    now: u64,
}

fn gpus(gpus: u32) -> JobSpec {
    JobSpec {
        extensions: [JobExtension::Resources(Resources { millicpus: 1_000, ram_mb: 1, gpus })].into(),
        ..spec(b"")
    }
}

fn preemptible() -> JobSpec {
    let mut spec = gpus(1);
    [JobExtension::Metered, JobExtension::SaveEverySecs(1), JobExtension::Preemptible]
        .into_iter()
        .for_each(|it| spec.set_extension(it));
    spec
}

fn limit(client: Option<&str>, gpus: Option<u32>, cpus: Option<u32>) -> Command {
    Command::Access(AccessCommand::Share(ShareCommand::Set {
        client: client.map(Box::from),
        limit: Limit { gpus, cpus },
    }))
}

impl Lab {
    fn new() -> Self {
        let mut lab = Self { state: State::default(), now: 100 * 24 * HOUR };
        (2..=NEWEST).for_each(|to| lab.must(Command::RaiseLevel { to }));
        lab.add_worker(1, None);
        lab.must(Command::Access(fixtures::create_token(TokenId([1; 8]), Right::Submit)));
        lab.must(Command::Access(AccessCommand::Require { trial_ms: None }));
        lab
    }

    fn add_worker(&mut self, number: u8, prices: Option<HourlyPrices>) {
        let features = [resources::FEATURE, metering::FEATURE, checkpoints::FEATURE, PREEMPT_FEATURE];
        let features = features.into_iter().map(str::to_owned).chain([checkpoints::feature_of("sha256")]).collect();
        let capabilities = Box::new(Capabilities {
            cpu_cores: 64,
            ram_mb: 65_536,
            gpu_count: 12,
            gpu_memory_mb: 24_000,
            job_types: vec!["sha256".to_owned()],
            max_parallel_jobs: 64,
            extensions: [WorkerExtension::Features(features)]
                .into_iter()
                .chain(prices.map(WorkerExtension::HourlyPrices))
                .collect(),
            ..Capabilities::default()
        });
        let (location, version) = Default::default();
        self.must(Command::RegisterWorker { worker: worker(number), capabilities, location, version });
    }

    fn with_limit(gpus: u32) -> Self {
        let mut lab = Self::new();
        lab.must(limit(None, Some(gpus), None));
        lab
    }

    fn apply(&mut self, command: Command) -> Reply {
        let position = Position { index: self.state.applied() + 1, term: 1 };
        self.state.apply(position, &LogEntry { at: Timestamp(self.now), commands: vec![command] }).remove(0)
    }

    fn must(&mut self, command: Command) {
        self.apply(command).unwrap();
    }

    fn offer(&mut self, client: &str, spec: &JobSpec) -> Reply {
        let Command::Submit(job) = submit(id(self.state.submitted_total()), spec.clone(), b"") else { unreachable!() };
        self.apply(Command::Submit(Submit { source: Source::Client(ClientId::of(client)), ..*job }.into()))
    }

    fn submit(&mut self, client: &str, count: usize, spec: &JobSpec) {
        (0..count).for_each(|_| drop(self.offer(client, spec).unwrap()));
    }

    fn start(&mut self, job: u64) -> Reply {
        self.start_on(1, job, 1)
    }

    fn start_on(&mut self, number: u8, job: u64, attempt: u32) -> Reply {
        let (job, worker, price) = (id(job), worker(number), Price(3_600));
        self.apply(Command::Assign { job, attempt, worker, price, lease_ms: 2 * HOUR, evidence: None })
    }

    /// The attempt runs for 40 seconds, and its program fails. Returns what the job then owes, if it has ended.
    fn fail_on(&mut self, number: u8, job: u64, attempt: u32) -> Option<Price> {
        self.start_on(number, job, attempt).unwrap();
        let (job, worker) = (id(job), worker(number));
        self.must(Command::Started { job, attempt, worker });
        self.now += 40_000;
        let Command::Fail(fail) = super::fixture::fail(job, attempt, worker, true) else { unreachable!() };
        self.must(Command::FailAfter { fail, duration_ms: 40_000 });
        self.now += HOUR;
        check(&self.state);
        self.state.job(job).unwrap().total_owed()
    }

    fn run(&mut self, job: u64, hours: u64) {
        self.start(job).unwrap();
        self.now += hours * HOUR;
        self.must(complete(id(job), 1, worker(1), b""));
    }

    /// It also checks that the explanations give the same positions.
    fn order(&self) -> Vec<u64> {
        let now = Timestamp(self.now);
        let jobs = Vec::from_iter(self.state.open_jobs(now));
        for (ahead, job) in jobs.iter().enumerate() {
            assert_eq!(self.state.queue_position(job, now).ahead, ahead);
        }
        jobs.iter().map(|job| u64::from_be_bytes(*job.id.0.first_chunk().unwrap())).collect()
    }

    fn wait_of(&self, job: u64) -> Option<LimitWait> {
        self.state.limit_wait(self.state.job(id(job)).unwrap())
    }
}

#[test]
fn the_client_that_holds_least_is_next_whatever_the_priorities_of_others() {
    let mut lab = Lab::new();
    lab.submit("alice", 4, &JobSpec { priority: 10, ..gpus(1) });
    (0..2).for_each(|job| drop(lab.start(job).unwrap()));
    lab.submit("bob", 3, &JobSpec { priority: 1, ..gpus(1) });
    lab.submit("bob", 1, &gpus(1));
    assert_eq!(lab.order(), [7, 4, 2, 5, 3, 6], "each job counts as held for those behind it");
}

#[test]
fn among_equals_the_client_with_less_recent_use_is_next_and_that_use_halves_each_day() {
    let mut lab = Lab::new();
    lab.submit("alice", 1, &gpus(1));
    lab.run(0, 12);
    lab.submit("bob", 1, &gpus(1));
    lab.run(1, 4);
    ["alice", "bob"].into_iter().for_each(|client| lab.submit(client, 1, &gpus(1)));
    assert_eq!(lab.order(), [3, 2]);
    lab.now += 24 * HOUR;
    lab.submit("bob", 1, &gpus(1));
    lab.run(3, 5);
    lab.must(Command::Cancel { job: id(2), reason: String::new() });
    lab.submit("alice", 1, &gpus(1));
    assert_eq!(lab.order(), [5, 4], "12 hours of yesterday are less than 4 of yesterday and 5 of today");
}

#[test]
fn a_job_that_has_been_its_clients_first_for_a_day_is_next_but_an_old_sweep_is_not() {
    let mut lab = Lab::new();
    lab.submit("alice", 1, &gpus(0));
    lab.start(0).unwrap();
    lab.submit("alice", 1, &gpus(4));
    lab.submit("sweep", 3, &gpus(1));
    assert_eq!(lab.order(), [2, 1, 3, 4]);
    lab.now += 23 * HOUR;
    lab.run(2, 2);
    lab.submit("bob", 1, &gpus(1));
    assert_eq!(lab.order(), [1, 5, 3, 4]);
}

#[test]
fn jobs_that_reserve_nothing_keep_their_turns() {
    let mut lab = Lab::new();
    lab.submit("alice", 2, &gpus(1));
    lab.start(0).unwrap();
    lab.submit("bob", 60, &gpus(0));
    lab.submit("carol", 60, &spec(b""));
    let first_plain = lab.order().iter().position(|job| *job >= 62).unwrap();
    assert!(first_plain as u64 <= EVEN_AWARDS + 1, "{first_plain}");
}

#[test]
fn a_gateway_shares_its_turns_among_its_addresses() {
    let mut lab = Lab::new();
    let from = |address: &str| JobSpec { client_address: Some(address.into()), ..gpus(1) };
    lab.submit("gateway", 40, &from("0x1"));
    lab.submit("gateway", 1, &from("0x2"));
    for _ in 0..=EVEN_AWARDS {
        lab.run(lab.order()[0], 0);
    }
    assert!(lab.state.job(id(40)).unwrap().state.is_final());
}

#[test]
fn a_job_that_waits_for_its_limit_is_overtaken_only_by_jobs_that_need_other_resources() {
    let mut lab = Lab::with_limit(4);
    [1, 4, 1, 0].into_iter().for_each(|count| lab.submit("alice", 1, &gpus(count)));
    assert_eq!((lab.order(), lab.wait_of(1)), (vec![0, 3], Some(LimitWait::Used { behind: Some(id(0)) })));
    lab.start(0).unwrap();
    assert_eq!((lab.order(), lab.wait_of(1)), (vec![3], Some(LimitWait::Used { behind: None })));
    assert_eq!(lab.wait_of(2), Some(LimitWait::Used { behind: Some(id(1)) }));
    assert_eq!(lab.start(1).unwrap_err().code(), "above_limit", "the log refuses what a leader has got wrong");
    lab.must(complete(id(0), 1, worker(1), b""));
    assert_eq!(lab.order(), [1, 3], "the large job keeps the limit while it waits for room");
}

#[test]
fn a_job_that_was_handed_back_keeps_its_part_of_the_limit_during_its_delay() {
    let mut lab = Lab::with_limit(1);
    lab.submit("alice", 2, &gpus(1));
    lab.start(0).unwrap();
    lab.must(Command::NotReady { job: id(0), attempt: 1, worker: worker(1) });
    assert_eq!((lab.order(), lab.wait_of(1)), (vec![], Some(LimitWait::Used { behind: Some(id(0)) })));
    lab.now += HOUR;
    assert_eq!(lab.order(), [0]);
}

#[test]
fn a_job_that_can_never_start_holds_up_no_other() {
    let mut lab = Lab::with_limit(4);
    let requirements = Requirements { required_frameworks: vec!["jax".to_owned()], ..Default::default() }.into();
    lab.submit("alice", 1, &gpus(4));
    lab.submit("alice", 1, &JobSpec { requirements, ..gpus(2) });
    lab.submit("alice", 1, &gpus(2));
    lab.must(limit(None, Some(2), None));
    assert_eq!([0, 1, 2].map(|job| lab.wait_of(job)), [Some(LimitWait::TooLarge), None, None]);
}

#[test]
fn a_job_above_the_limit_is_refused_and_a_required_gpu_counts_as_one() {
    let mut lab = Lab::with_limit(1);
    let refusal = lab.offer("alice", &gpus(2)).unwrap_err();
    assert_eq!(refusal.to_string(), "the job needs 2 GPUs, and its client has a limit of 1 GPU");
    let requirements = Requirements { min_gpu_memory_mb: 1, ..Default::default() }.into();
    lab.submit("alice", 2, &JobSpec { requirements, ..spec(b"") });
    assert_eq!(lab.order(), [0]);
}

#[test]
fn a_near_deadline_passes_other_clients_but_not_the_limit() {
    let mut lab = Lab::with_limit(4);
    lab.submit("alice", 1, &gpus(3));
    lab.start(0).unwrap();
    lab.submit("bob", 4, &gpus(1));
    lab.submit("alice", 2, &JobSpec { deadline: Some(Timestamp(lab.now + 1_000)), ..gpus(1) });
    assert_eq!(lab.order(), [1, 2, 5, 3, 4]);
}

#[test]
fn preemptible_jobs_pass_the_limit_behind_all_others_until_one_cannot_save() {
    let mut lab = Lab::with_limit(1);
    lab.submit("alice", 3, &preemptible());
    lab.submit("alice", 1, &gpus(1));
    lab.submit("bob", 1, &gpus(1));
    lab.start(0).unwrap();
    assert_eq!(lab.order(), [4, 3, 1, 2]);
    let failed = SaveCommand::Failed { job: id(0), attempt: 1, worker: worker(1), number: 1, why: String::new() };
    lab.must(FileCommand::Checkpoint(failed.into()).into());
    assert_eq!((lab.order(), lab.wait_of(1)), (vec![4, 3], Some(LimitWait::Unsaved)));
    assert!(!lab.state.job(id(0)).unwrap().can_give_way(Timestamp(lab.now)));
}

#[test]
fn a_clients_own_limit_replaces_the_default_part_by_part_and_needs_tokens() {
    let mut lab = Lab::new();
    lab.must(limit(None, Some(2), Some(8)));
    lab.must(limit(Some("alice"), Some(UNLIMITED), None));
    lab.state = reread(&lab.state);
    assert_eq!(lab.state.share_rules().limit_of(ClientId::of("alice")), Limit { gpus: None, cpus: Some(8) });
    assert_eq!(lab.apply(limit(Some("alcie"), Some(1), None)).unwrap_err().code(), "share_refused");
    lab.must(Command::Access(AccessCommand::Optional));
    assert_eq!(lab.apply(limit(None, Some(1), None)).unwrap_err().code(), "share_refused");
}

#[test]
fn scans_that_end_early_reach_the_jobs_of_every_client_in_turn() {
    let mut lab = Lab::new();
    (0..600).for_each(|client| lab.submit(&format!("client-{client}"), 2, &gpus(client % 3)));
    let (mut seen, mut cursor) = (std::collections::BTreeSet::new(), Default::default());
    for _ in 0..14 {
        let mut scan = lab.state.serving(Timestamp(lab.now), |_, _| true, |_| true).within(100).since(cursor);
        seen.extend(scan.by_ref().map(|job| job.id));
        cursor = scan.cursor();
    }
    assert_eq!(seen.len(), 1_200);
}

#[test]
fn a_run_on_an_offline_worker_keeps_its_part_of_the_limit_for_itself_or_its_replacement() {
    let mut lab = Lab::with_limit(1);
    lab.add_worker(2, None);
    lab.submit("alice", 1, &gpus(1));
    lab.start(0).unwrap();
    lab.must(Command::Started { job: id(0), attempt: 1, worker: worker(1) });
    lab.submit("alice", 1, &JobSpec { priority: 10, ..gpus(1) });
    lab.must(Command::SetLiveness { worker: worker(1), liveness: Liveness::Offline });
    lab.now += HOUR;
    assert_eq!(lab.start_on(2, 1, 1).unwrap_err().code(), "above_limit");
    assert_eq!((lab.order(), lab.wait_of(1)), (vec![0], Some(LimitWait::Used { behind: None })));
    lab.start_on(2, 0, 2).unwrap();
    check(&lab.state);
}

#[test]
fn in_a_closed_cluster_a_failed_gpu_job_pays_for_its_time_on_a_worker_with_hourly_prices() {
    let mut by_default = JobSpec { timeout_secs: 3_600, ..gpus(1) };
    by_default.set_extension(JobExtension::MayBeMetered);
    let mut lab = Lab::new();
    lab.add_worker(2, Some(HourlyPrices { per_gpu: Price(3_600), ..HourlyPrices::default() }));
    lab.submit("alice", 2, &by_default);
    lab.submit("alice", 1, &gpus(1));
    assert_eq!(lab.fail_on(2, 0, 1), None, "in an open cluster, a stranger could fail on purpose");
    lab.must(Command::Access(AccessCommand::CloseAdmission));
    assert_eq!(lab.fail_on(1, 1, 1), None, "a fixed price is no price for time");
    assert_eq!(lab.fail_on(2, 1, 2), Some(Price(40)));
    assert_eq!(lab.fail_on(2, 2, 1), None, "its client has said that it is not metered");
    reread(&lab.state);
}

proptest! {
    #[test]
    fn the_queue_offers_only_what_the_log_accepts(
        steps in prop::collection::vec((0..3_usize, 0..5_u32, any::<bool>(), 0..6_u8), 1..40),
    ) {
        let mut lab = Lab::with_limit(4);
        for (client, count, is_preemptible, action) in steps {
            let _ = lab.offer(["a", "b", "c"][client], &if is_preemptible { preemptible() } else { gpus(count) });
            let running = lab.state.held_attempts().next().map(|(job, _)| job.id);
            match action {
                0 => lab.must(limit(None, Some(count), Some(count + 1))),
                1 => running.into_iter().for_each(|job| lab.must(complete(job, 1, worker(1), b""))),
                2 => for job in lab.order() {
                    assert_ne!(lab.start(job).err().map(|refusal| refusal.code()), Some("above_limit"));
                },
                _ => lab.now += HOUR,
            }
            check(&lab.state);
        }
        reread(&lab.state);
    }
}
