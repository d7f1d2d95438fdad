//! The clients of a lab. Each keeps a number of jobs unfinished, and may think between two of them.

use ciro_domain::access::ClientId;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::Source;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, JobId, JobSpec, JobState, Price};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::record::{Record, Work};
use super::{Rounds, after};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Habit {
    /// Each job needs this many, but one in four needs `other_gpus`. Without a GPU a job reserves only CPUs.
    pub gpus: u32,
    pub other_gpus: Option<u32>,
    /// The mean length of a job.
    pub length: u64,
    pub unfinished: usize,
    /// The mean time from a job's end to the next submission.
    pub thinks: u64,
    pub is_preemptible: bool,
    /// One job in ten is cancelled, and one in ten cannot save.
    pub is_careless: bool,
}

pub(super) struct Person {
    pub name: String,
    habit: Habit,
    jobs: Vec<JobId>,
    submitted: u32,
    submits_at: Option<u64>,
    cancels: Vec<(u64, JobId)>,
}

impl Person {
    pub fn new(number: usize, habit: Habit, rng: &mut StdRng) -> Self {
        let submits_at = Some(after(Some(habit.thinks), rng));
        Self { name: format!("person-{number}"), habit, jobs: vec![], submitted: 0, submits_at, cancels: vec![] }
    }

    pub fn next_event(&self) -> u64 {
        self.submits_at.unwrap_or(u64::MAX)
    }

    pub fn act(&mut self, rounds: &mut Rounds, record: &mut Record, rng: &mut StdRng) {
        for (_, job) in self.cancels.extract_if(.., |(at, _)| *at <= rounds.now).collect::<Vec<_>>() {
            rounds.commit(vec![Command::Cancel { job, reason: String::new() }]);
        }
        for job in self.jobs.extract_if(.., |job| rounds.state.job(*job).unwrap().state.is_final()) {
            let job = rounds.state.job(job).unwrap();
            assert!(job.state != JobState::Failed && job.failures == 0, "job {} has failed: {:?}", job.id, job.error);
            self.submits_at.get_or_insert(rounds.now + after(Some(self.habit.thinks), rng));
        }
        if self.submits_at.take_if(|at| *at <= rounds.now).is_some() {
            while self.jobs.len() < self.habit.unfinished {
                self.submit(rounds, record, rng);
            }
        }
    }

    fn submit(&mut self, rounds: &mut Rounds, record: &mut Record, rng: &mut StdRng) {
        self.submitted += 1;
        let id = JobId::from_key(&self.name, &self.submitted.to_string());
        let (client, length) = (ClientId::of(&self.name), after(Some(self.habit.length), rng));
        let gpus = self.habit.other_gpus.filter(|_| rng.random_ratio(1, 4)).unwrap_or(self.habit.gpus);
        let resources = Resources { millicpus: 2_000 * u64::from(gpus.max(1)), ram_mb: 4_096, gpus };
        let mut spec = JobSpec {
            timeout_secs: u32::try_from(self.habit.length * 2 / 1_000).unwrap(),
            priority: rng.random_range(if self.habit.is_careless { 1..=10 } else { 5..=5 }),
            extensions: [JobExtension::Metered, JobExtension::Resources(resources)].into(),
            ..fixtures::spec()
        };
        if self.habit.is_preemptible {
            spec.set_extension(JobExtension::SaveEverySecs(600));
            spec.set_extension(JobExtension::Preemptible);
        }
        if self.habit.is_careless && !self.habit.is_preemptible && gpus > 0 {
            spec.extensions = [JobExtension::Resources(resources), JobExtension::MayBeMetered].into();
        }
        spec.max_price = Some(Price(1 << 40));
        spec.make_prepaid(client, None);
        let (payload, source) = (Some(fixtures::INPUT.to_vec()), Source::Client(client));
        rounds
            .commit(vec![Command::Submit(Submit { id, spec, payload, fingerprint: Digest::default(), source }.into())]);
        assert!(rounds.state.job(id).is_some(), "a job of {:?} was refused", self.habit);
        let mut is_unlucky = || self.habit.is_careless && rng.random_ratio(1, 10);
        record.work.insert(id, Work { length, can_save: !is_unlucky(), ..Work::default() });
        self.cancels.extend(is_unlucky().then_some((rounds.now + length, id)));
        self.jobs.push(id);
    }
}
