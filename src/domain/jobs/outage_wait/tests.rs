//! A job whose worker goes offline, beside a second worker.

use super::*;
use crate::apply::Position;
use crate::files::FileRef;
use crate::jobs::checkpoints::{Checkpoint, Saving};
use crate::jobs::extension::JobExtension;
use crate::testing::fixtures;
use crate::trust::check::Check;
use crate::workers::worker::{Capabilities, Liveness, Location};
use crate::{Command, Digest, JobId, LogEntry, PeerId, Price, WorkerId};

const JOB: JobId = JobId([1; 16]);
const HOLDER: WorkerId = PeerId([1; 32]);
const OTHER: WorkerId = PeerId([2; 32]);

/// Times are seconds since the start of the attempt.
struct Scene {
    state: State,
    start: Timestamp,
}

impl Scene {
    /// The other worker is online, and runs jobs of this type.
    fn new(kind: &str) -> Self {
        let (job, worker) = (JOB, HOLDER);
        let assign = Command::Assign { job, attempt: 1, worker, price: Price(0), lease_ms: 9, evidence: None };
        let state = fixtures::first_state(worker, 1, [job], vec![assign, Command::Started { job, attempt: 1, worker }]);
        let mut scene = Self { start: state.now(), state };
        let capabilities = Box::new(Capabilities {
            job_types: vec![kind.to_owned()],
            max_parallel_jobs: 1,
            ..Capabilities::default()
        });
        let (location, version) = (Location::default(), String::new());
        scene.apply(0, Command::RegisterWorker { worker: OTHER, capabilities, location, version });
        scene
    }

    fn apply(&mut self, secs: u64, command: Command) {
        let position = Position { index: self.state.applied() + 1, term: 1 };
        let entry = LogEntry { at: self.start.after_ms(secs * 1_000), commands: vec![command] };
        assert!(self.state.apply(position, &entry)[0].is_ok());
    }

    fn set(&mut self, secs: u64, worker: WorkerId, liveness: Liveness) {
        self.apply(secs, Command::SetLiveness { worker, liveness });
    }

    fn job(&self) -> Job {
        Job::clone(self.state.job(JOB).unwrap())
    }

    fn end_of_wait(&self, job: &Job, secs: u64) -> Option<u64> {
        let wait = OutageWaits::default().of(&self.state, job, &job.attempts[0], self.start.after_ms(secs * 1_000))?;
        Some(wait.until.since(self.start) / 1_000)
    }
}

#[test]
fn a_run_that_nobody_could_take_over_waits_until_its_deadline_or_a_day_after_its_timeout() {
    let mut scene = Scene::new("wordcount");
    assert_eq!(scene.end_of_wait(&scene.job(), 5), None, "its worker is online");
    scene.set(5, HOLDER, Liveness::Offline);
    let mut job = scene.job();
    assert_eq!([5, 86_459, 86_460].map(|secs| scene.end_of_wait(&job, secs)), [Some(86_460), Some(86_460), None]);
    job.spec.deadline = Some(scene.start.after_ms(500_000));
    assert_eq!(scene.end_of_wait(&job, 5), Some(500));
}

#[test]
fn a_run_gets_its_grace_and_at_least_a_minute_from_the_return_of_another_worker() {
    for (age, wait) in [(5, 60), (1_200, 300)] {
        let mut scene = Scene::new("sha256");
        scene.set(age, HOLDER, Liveness::Offline);
        assert_eq!(scene.end_of_wait(&scene.job(), age), None, "the other worker has been online throughout");
        scene.set(age + 1, OTHER, Liveness::Offline);
        scene.set(5_000, OTHER, Liveness::Online);
        let ends = [5_000, 5_000 + wait].map(|secs| scene.end_of_wait(&scene.job(), secs));
        assert_eq!(ends, [Some(5_000 + wait), None]);
        scene.apply(5_001, Command::Drain { worker: OTHER });
        assert_eq!(scene.end_of_wait(&scene.job(), 6_000), Some(86_460));
    }
}

#[test]
fn a_run_that_is_offered_to_others_stays_until_one_of_them_takes_it() {
    let mut scene = Scene::new("sha256");
    scene.set(5, HOLDER, Liveness::Offline);
    let stays = |job: &Job, secs: u64| job.awaits_takeover(&job.attempts[0], scene.start.after_ms(secs * 1_000));
    let mut job = scene.job();
    assert_eq!([3_600, 86_460].map(|secs| stays(&job, secs)), [true, false]);
    job.failures = job.failures_max() - 1;
    assert!(!stays(&job, 3_600), "a last attempt is not offered");
}

#[test]
fn a_saved_run_that_is_not_resumable_waits_although_another_worker_is_online() {
    let mut scene = Scene::new("sha256");
    scene.set(5, HOLDER, Liveness::Offline);
    let mut job = scene.job();
    job.spec.set_extension(JobExtension::NotResumable);
    assert_eq!(scene.end_of_wait(&job, 600), None, "it has saved nothing, so it can start again");
    let file = FileRef { sha256: Digest::of(b"model"), size: 5 };
    let checkpoint = Checkpoint { attempt: 1, number: 1, file, at: scene.start, is_suspect: false };
    job.spec.set_extension(JobExtension::Saving(Saving { checkpoints: vec![checkpoint], ..Saving::default() }.into()));
    assert_eq!(scene.end_of_wait(&job, 600), Some(86_460));
}

#[test]
fn streams_checked_jobs_and_jobs_with_their_own_grace_do_not_wait() {
    let mut scene = Scene::new("wordcount");
    scene.set(5, HOLDER, Liveness::Offline);
    let check = JobExtension::Check(Check::default().into());
    for extension in [JobExtension::Streamed, check, JobExtension::DisconnectGraceSecs(0)] {
        let mut job = scene.job();
        job.spec.set_extension(extension);
        assert_eq!(scene.end_of_wait(&job, 5), None);
    }
}

#[test]
fn the_disconnected_time_is_the_sum_of_all_breaks() {
    let mut scene = Scene::new("sha256");
    scene.set(10, HOLDER, Liveness::Offline);
    scene.set(30, HOLDER, Liveness::Online);
    scene.set(100, HOLDER, Liveness::Offline);
    let until = |secs: u64| scene.job().disconnected_ms(1, scene.start.after_ms(secs * 1_000));
    assert_eq!([5, 50, 107].map(until), [0, 20_000, 27_000]);
}
