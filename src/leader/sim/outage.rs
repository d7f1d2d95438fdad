//! Workers that are silent for a long time, because the server is cut off, they are gone, or they hope to gain by it.
//!
//! All jobs are metered, and cost 1 for each millisecond. Messages are lost and duplicated, but no attempt fails.

use std::ops::RangeInclusive;

use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::{Cause, Retry};
use ciro_domain::testing::fixtures;
use ciro_domain::workers::worker::REPUTATION_START;
use ciro_domain::{Command, Job, JobId, JobSpec, JobState, State};
use rand::seq::SliceRandom as _;

use super::faults::Faults;
use super::rounds::submission;
use super::tests::number;
use super::workers::SimWorker;
use super::world::{START, World};

const MINUTE: u64 = 60_000;
const TIMEOUT_MS: u64 = 10 * MINUTE;
const FOREVER: u64 = u64::MAX;

impl World {
    fn with_long_attempts(seed: u64, workers: u8, run_ms: RangeInclusive<u64>) -> Self {
        println!("seed {seed}");
        let mut world = Self::draw(seed, None, false);
        world.faults = Faults { loss: 10, twice: 50, ..Faults::quiet() };
        world.crew = (1..=workers).map(|n| SimWorker::with_long_attempts(n, run_ms.clone(), &mut world.rng)).collect();
        world.watch();
        world.begin_nodes();
        world.begin_crew();
        let levels = world.nodes[0].state.raises_to(NEWEST);
        world.commit_until(levels, |state| state.level() == NEWEST);
        world.run_until("all have registered", |world| world.state().workers().count() == world.crew.len());
        world
    }

    fn state(&self) -> &State {
        &self.nodes[0].state
    }

    fn job(&self, id: JobId) -> &Job {
        self.state().job(id).unwrap()
    }

    fn run_for(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.turn(end) {}
    }

    fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = self.now + 30 * MINUTE;
        while !holds(self) {
            assert!(self.turn(end), "waited in vain until {what}:\n{}", self.left_over());
        }
    }

    fn commit_until(&mut self, commands: Vec<Command>, holds: impl Fn(&State) -> bool) {
        while !holds(self.state()) {
            assert!(self.now < 120 * MINUTE, "{commands:?} have no effect");
            self.submit(0, None, commands.clone(), |_, _| {});
            self.run_for(500);
        }
    }

    /// Submits a job, and waits until its start is recorded.
    fn start_job(&mut self, n: u8, max_attempts: u32) -> JobId {
        let (id, retry) = (JobId([n; 16]), Retry { max_attempts, ..Retry::default() }.into());
        let mut spec = JobSpec { timeout_secs: (TIMEOUT_MS / 1_000) as u32, retry, ..fixtures::spec() };
        spec.set_extension(JobExtension::Metered);
        self.commit_until(vec![submission(id, spec)], |state| state.job(id).is_some());
        self.run_until("the job runs", |world| world.job(id).state == JobState::Running);
        id
    }

    fn run_until_ended(&mut self, id: JobId) {
        self.run_until("the job ends", |world| world.job(id).state.is_final());
    }

    fn cancel(&mut self, job: JobId) {
        let cancel = Command::Cancel { job, reason: String::new() };
        self.commit_until(vec![cancel], |state| state.job(job).unwrap().state.is_final());
    }

    /// The true time of each attempt of the job that any worker has begun.
    fn attempts_of(&self, id: JobId) -> Vec<u64> {
        let started = self.crew.iter().flat_map(|worker| &worker.long_attempts.as_ref().unwrap().started);
        started.filter(|((job, _), _)| *job == id).map(|(_, ms)| *ms).collect()
    }

    /// The attempt and the amount of each line of the job's bill.
    fn bill(&self, id: JobId) -> Vec<(u32, u64)> {
        let lines = self.job(id).bill().into_iter().flat_map(|bill| bill.lines);
        lines.map(|line| (line.attempt.number, line.amount.0.try_into().unwrap())).collect()
    }

    /// The time of the job's last change with this cause.
    fn time_of(&self, id: JobId, cause: Cause) -> u64 {
        self.job(id).history.iter().rfind(|line| line.cause == cause).unwrap().at.0 - START
    }
}

/// Each worker is back `gap_ms` after the one before it. Every attempt ends during the outage, and its timeout passes.
fn cut_off_for_twenty_minutes(seed: u64, gap_ms: u64) {
    let mut world = World::with_long_attempts(seed, 3, 3 * MINUTE..=9 * MINUTE);
    let jobs: Vec<JobId> = (0..6).map(|n| world.start_job(n, if n % 2 == 0 { 3 } else { 1 })).collect();
    let age = world.between(0, MINUTE);
    world.run_for(age);
    let mut returns = [0, 1, 2].map(|turn| world.now + 20 * MINUTE + turn * gap_ms);
    returns.shuffle(&mut world.rng);
    for (worker, back) in returns.into_iter().enumerate() {
        world.crew[worker].cut_until = back;
        if world.chance(500) {
            world.crew[worker].register_again();
        }
    }
    // The leader changes during the outage, and in odd seeds also while the workers return.
    world.after(7 * MINUTE, "depose", World::depose);
    if seed % 2 == 1 {
        world.after(20 * MINUTE + gap_ms / 2, "depose", World::depose);
    }
    for id in jobs {
        world.run_until_ended(id);
        let (job, attempts) = (world.job(id), world.attempts_of(id));
        assert_eq!((job.state, job.attempt, attempts.len()), (JobState::Completed, 1, 1), "{job:?}");
        assert_eq!(world.bill(id), [(1, attempts[0])]);
    }
    assert!(world.state().workers().all(|worker| worker.lost == 0 && worker.reputation > REPUTATION_START));
}

fn seeds() -> std::ops::Range<u64> {
    0..number("CIRO_SIM_SEEDS").unwrap_or(2).min(100)
}

#[test]
fn no_job_runs_again_after_the_server_was_cut_off_and_each_is_paid_once() {
    seeds().for_each(|seed| cut_off_for_twenty_minutes(seed, 0));
}

#[test]
fn the_first_worker_that_returns_takes_no_job_from_those_that_follow() {
    seeds().for_each(|seed| cut_off_for_twenty_minutes(seed, 25_000));
}

#[test]
fn the_job_of_one_of_two_workers_moves_after_its_grace() {
    let mut world = World::with_long_attempts(1, 2, 3 * MINUTE..=3 * MINUTE);
    let id = world.start_job(0, 3);
    world.run_for(2 * MINUTE);
    let holder = world.job(id).attempts[0].award.worker;
    world.crew.iter_mut().filter(|worker| worker.id == holder).for_each(|worker| worker.cut_until = FOREVER);
    world.run_until_ended(id);
    let waited = world.time_of(id, Cause::Awarded) - world.time_of(id, Cause::WorkerLost);
    assert!((30_000..35_000).contains(&waited), "{waited} ms");
    assert_eq!(world.bill(id), [(2, 3 * MINUTE)]);
}

/// A stranger has a job of one minute, and goes silent at once. The only other worker is offline.
fn with_silent_stranger() -> (World, JobId) {
    let mut world = World::with_long_attempts(1, 2, MINUTE..=MINUTE);
    world.crew[0].long_attempts.as_mut().unwrap().overstates = true;
    world.crew[1].cut_until = FOREVER;
    world.run_for(10_000);
    let id = world.start_job(0, 3);
    world.crew[0].cut_until = FOREVER;
    (world, id)
}

#[test]
fn a_silent_stranger_keeps_a_job_from_another_worker_for_a_minute_and_is_not_paid() {
    let (mut world, id) = with_silent_stranger();
    world.run_for(5 * MINUTE);
    let back = world.now;
    world.crew[1].cut_until = back;
    world.run_until("the job moves", |world| world.job(id).attempt == 2);
    let waited = world.time_of(id, Cause::Awarded) - back;
    assert!((MINUTE..MINUTE + 5_000).contains(&waited), "{waited} ms");
    world.crew[0].cut_until = world.now;
    world.run_until_ended(id);
    assert_eq!(world.bill(id), [(2, MINUTE)]);
    assert_eq!(world.state().worker(world.crew[0].id).unwrap().lost, 1);
}

#[test]
fn a_stranger_that_is_silent_beyond_the_timeout_gets_no_more_than_its_bid() {
    let (mut world, id) = with_silent_stranger();
    world.crew[0].cut_until = world.now + 2 * TIMEOUT_MS;
    world.run_until_ended(id);
    assert_eq!(world.bill(id), [(1, TIMEOUT_MS)]);
}

#[test]
fn a_cancel_pays_nothing_for_the_silence_of_a_stranger() {
    let (mut world, id) = with_silent_stranger();
    world.run_for(5 * MINUTE);
    world.cancel(id);
    assert_eq!(world.bill(id), []);

    let (mut world, id) = with_silent_stranger();
    world.run_for(45_000);
    world.crew[0].cut_until = world.now;
    world.run_until("the run continues", |world| world.job(id).state == JobState::Running);
    world.cancel(id);
    assert!(world.bill(id).iter().all(|(_, amount)| *amount < 5_000), "{:?}", world.bill(id));
}

#[test]
fn a_run_whose_worker_never_returns_ends_a_day_after_its_timeout() {
    let (mut world, id) = with_silent_stranger();
    world.run_for(MINUTE);
    world.nodes.iter_mut().for_each(|node| node.skew = 24 * 60 * MINUTE.cast_signed());
    world.run_until("the run ends", |world| world.job(id).attempts.is_empty());
    let waited = world.time_of(id, Cause::LeaseExpired) - world.time_of(id, Cause::Started) - 24 * 60 * MINUTE;
    assert!((TIMEOUT_MS..TIMEOUT_MS + 2_000).contains(&waited), "{waited} ms");
}
