//! A worker with four slots and two cards, and jobs that need more than a slot.

use ciro_domain::access::ClientId;
use ciro_domain::jobs::extension::{JobExtension, WorkerExtension};
use ciro_domain::jobs::job::Requirements;
use ciro_domain::jobs::resources::{FEATURE, Resources};
use ciro_domain::workers::worker::Capabilities;

use super::*;
use crate::market::scan::BACKOFF_UNFIT;

struct Story {
    state: State,
    planner: RoundPlanner,
    now: Instant,
}

fn cards(gpus: u32) -> JobSpec {
    JobSpec {
        extensions: [JobExtension::Resources(Resources { gpus, ..Resources::default() })].into(),
        ..fixtures::spec()
    }
}

impl Story {
    fn new() -> Self {
        let capabilities = Box::new(Capabilities {
            gpu_count: 2,
            job_types: vec![fixtures::spec().kind],
            max_parallel_jobs: 4,
            extensions: [WorkerExtension::Features(vec![FEATURE.to_owned()])].into(),
            ..Capabilities::default()
        });
        let (location, version) = Default::default();
        let register = Command::RegisterWorker { worker: WORKER, capabilities, location, version };
        let commands = vec![register];
        Self {
            state: fixtures::state(WORKER, 1, [], commands),
            planner: RoundPlanner::default(),
            now: clock::instant(),
        }
    }

    /// Each command takes a second.
    fn apply(&mut self, command: Command) {
        let (position, at) = (Position { index: self.state.applied() + 1, term: 1 }, self.state.now().after_ms(1_000));
        self.state.apply(position, &LogEntry { at, commands: vec![command] }).remove(0).unwrap();
    }

    fn submit(&mut self, job: u8, spec: JobSpec) {
        self.submit_for(Source::Api, job, spec);
    }

    fn submit_for(&mut self, source: Source, job: u8, spec: JobSpec) {
        let (id, payload, fingerprint) = (JobId([job; 16]), Some(fixtures::INPUT.to_vec()), Digest::default());
        self.apply(Command::Submit(Box::new(Submit { id, spec, payload, fingerprint, source })));
    }

    fn end(&mut self, job: u8) {
        self.apply(Command::Cancel { job: JobId([job; 16]), reason: String::new() });
    }

    /// The winners of a round in which the worker bids for all jobs but `unwanted`.
    fn round_without(&mut self, unwanted: u8) -> Vec<u8> {
        let round = plan(&mut self.planner, &self.state, self.now);
        let bids = round.jobs.iter().filter(|job| job.id.0[0] != unwanted).map(|job| bid(job.id)).collect();
        let bids = sift(&round, &self.planner.memory, &mut self.planner.trials, bids, self.now).kept;
        let assign = |Win { job, attempt, worker, price, .. }| {
            self.apply(Command::Assign { job, attempt, worker, price, lease_ms: 9, evidence: None });
            job.0[0]
        };
        round.award(&bids).wins.into_iter().map(assign).collect()
    }

    fn round(&mut self) -> Vec<u8> {
        self.round_without(0)
    }

    /// Job 1 runs on one card, job 2 waits for both, and job 3 behind it for one.
    fn with_a_large_job() -> Self {
        let mut story = Self::new();
        story.submit(1, cards(1));
        story.submit(2, cards(2));
        assert_eq!(story.round(), [1]);
        story.submit(3, cards(1));
        assert!(story.round().is_empty(), "the free card is set aside");
        assert_eq!(story.planner.backfill.workers(), [(JobId([2; 16]), WORKER)].into());
        story
    }
}

#[test]
fn later_jobs_pass_a_large_one_only_if_they_cannot_delay_it() {
    let mut story = Story::with_a_large_job();
    story.submit(4, fixtures::spec());
    assert_eq!(story.round(), [4], "it needs no card");
    story.end(1);
    assert_eq!(story.round(), [2]);
    story.end(2);
    assert_eq!(story.round(), [3]);
}

#[test]
fn a_job_that_ends_before_the_large_one_could_start_uses_the_idle_card() {
    let mut story = Story::with_a_large_job();
    story.end(3);
    story.submit(4, JobSpec { timeout_secs: 10, ..cards(1) });
    story.now += BACKOFF_UNFIT;
    assert_eq!(story.round(), [4]);
}

#[test]
fn a_worker_that_does_not_want_the_large_job_is_released_for_good() {
    let mut story = Story::with_a_large_job();
    story.end(1);
    assert!(story.round_without(2).is_empty());
    story.now += Duration::from_secs(10);
    assert_eq!(story.round_without(2), [3]);
    story.now += Duration::from_secs(3_600);
    story.submit(4, cards(1));
    assert_eq!(story.round_without(2), [4]);
}

#[test]
fn a_job_that_needs_an_idle_worker_gets_it_when_the_running_jobs_have_ended() {
    let mut story = Story::new();
    (1..=9).for_each(|job| story.submit(job, fixtures::spec()));
    assert_eq!(story.round(), [1, 2, 3, 4]);
    let requirements = Requirements { max_worker_load_permille: 200, ..Requirements::default() }.into();
    story.submit(10, JobSpec { priority: 10, requirements, ..fixtures::spec() });
    for job in 1..=3 {
        story.end(job);
        assert!(story.round().is_empty(), "after job {job}");
    }
    story.end(4);
    assert_eq!(story.round()[0], 10);
}

#[test]
fn the_gpus_that_a_large_job_has_waited_for_go_to_no_other_client() {
    let mut story = Story::with_a_large_job();
    story.submit_for(Source::Client(ClientId::of("eva")), 4, cards(2));
    story.end(1);
    assert_eq!(story.round(), [2], "eva has used nothing, so she is next by the order");
}

#[test]
fn a_job_for_one_gpu_keeps_no_worker_from_a_client_that_is_next() {
    let mut story = Story::new();
    (1..=3).for_each(|job| story.submit(job, cards(1)));
    assert_eq!(story.round(), [1, 2]);
    story.submit(4, fixtures::spec());
    assert_eq!((story.round(), story.planner.backfill.workers().len()), (vec![4], 1));
    let requirements = Requirements { min_reputation: 200, ..Requirements::default() }.into();
    story.submit_for(Source::Client(ClientId::of("eva")), 5, JobSpec { requirements, ..cards(1) });
    story.end(1);
    assert_eq!(story.round(), [5]);
}

#[test]
fn a_job_keeps_its_turn_while_the_worker_is_still_ending_a_cancelled_one() {
    let mut story = Story::new();
    (1..=20).for_each(|job| story.submit(job, cards(1)));
    assert_eq!(story.round(), [1, 2]);
    story.submit_for(Source::Client(ClientId::of("eva")), 21, cards(1));
    story.end(1);
    let named = unwanted(&mut story.planner, &story.state, ResponseRate::InTime, story.now);
    assert_eq!(named[0], JobId([21; 16]));
    assert_eq!(story.round(), [21]);
}
