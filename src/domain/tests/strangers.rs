//! A market at feature level 4, for the tests of trust, votes and lots.

mod checkpoints;
mod early_checks;
mod invitations;
mod lots;
mod metering;
mod models;
mod payments;
mod standing;
mod votes;

use super::fixture::{self, job, worker};
use crate::access::AccessCommand;
use crate::apply::Position;
use crate::files::AcceptedInputs;
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::testing::{fixtures, invariants};
use crate::{Command, Job, JobId, JobSpec, JobState, LogEntry, Price, State, Worker};

/// Workers 1 and 2 are trusted, and 3 to 6 are strangers.
struct Market(State);

impl Market {
    fn new() -> Self {
        let mut market = Self(State::default());
        (2..=4).for_each(|to| market.must(Command::RaiseLevel { to }));
        (1..=2).for_each(|n| market.must(Command::Access(AccessCommand::TrustWorker(worker(n)))));
        (1..=6).for_each(|n| market.must(registration(n)));
        market
    }

    /// Applies a command, and checks the step, the state and its snapshot.
    fn after(&mut self, ms: u64, command: Command) -> Result<(), &'static str> {
        let was = self.0.clone();
        let entry = LogEntry { at: was.now().after_ms(ms), commands: vec![command] };
        let mut replies = self.0.apply(Position { index: was.applied() + 1, term: 1 }, &entry);
        invariants::check_step(&was, &self.0, &entry, &replies);
        invariants::check(&self.0);
        let read = fixture::reread(&self.0);
        assert!(read.workers == self.0.workers && read.trust == self.0.trust && read.lots == self.0.lots);
        replies.remove(0).map(drop).map_err(|refusal| refusal.code())
    }

    #[track_caller]
    fn must(&mut self, command: Command) {
        self.after(1, command).unwrap();
    }

    fn submit(&mut self, n: u8, spec: &JobSpec) -> Result<(), &'static str> {
        self.after(1, fixture::submit(job(n), spec.clone(), fixtures::INPUT))
    }

    /// Awards the job as soon as it is due, and returns the attempt.
    fn award(&mut self, job: JobId, to: u8) -> Result<u32, &'static str> {
        let known = self.0.job(job).unwrap();
        let attempt = known.attempt + 1;
        let assign =
            Command::Assign { job, attempt, worker: worker(to), price: Price(10), lease_ms: 9_000, evidence: None };
        self.after(known.next_attempt_at.since(self.0.now()), assign).map(|()| attempt)
    }

    #[track_caller]
    fn run(&mut self, job: JobId, on: u8, output: &str) {
        let attempt = self.award(job, on).unwrap();
        self.must(fixture::complete(job, attempt, worker(on), output.as_bytes()));
    }

    fn job(&self, n: u8) -> &Job {
        self.0.job(job(n)).unwrap()
    }

    fn worker(&self, n: u8) -> &Worker {
        self.0.worker(worker(n)).unwrap()
    }

    fn output(&self, n: u8) -> Option<&str> {
        self.0.output(job(n)).map(|bytes| str::from_utf8(bytes).unwrap())
    }
}

/// The type `wordcount` takes files, so it can judge.
fn registration(n: u8) -> Command {
    let mut command = fixture::register(worker(n), 8);
    let judge = AcceptedInputs { kind: "wordcount".to_owned(), attachments: true, ..AcceptedInputs::default() };
    if let Command::RegisterWorker { capabilities, .. } = &mut command {
        capabilities.extensions = [
            WorkerExtension::AcceptedInputs(vec![judge]),
            WorkerExtension::Features(["metered", "checkpoints", "checkpoints:sha256"].map(str::to_owned).into()),
        ]
        .into();
        capabilities.payout_address = Some(u128::from(n).into());
    }
    command
}

fn spec_with(extension: JobExtension) -> JobSpec {
    JobSpec { extensions: [extension].into(), ..fixtures::spec() }
}

/// States with what level 4 has added. They are stored as samples of its format, so the steps must not change.
pub(super) fn samples() -> Vec<State> {
    [lots::samples(), checkpoints::samples(), metering::samples(), standing::samples(), votes::samples()].concat()
}
