//! The list of stored files: owners, holds, quotas, outputs and secrets.

use std::collections::{BTreeMap, BTreeSet};

use super::fixture::{self, job, worker};
use crate::access::{AccessCommand, ClientId};
use crate::apply::Position;
use crate::command::{Command, LogEntry, Rejection, Reply, Submit};
use crate::extension::JobExtension;
use crate::files::{Copies, FileCommand, FileError, FileKey, FileRef, Kind, Quotas, URI};
use crate::job::{Input, JobSpec, JobState, Source};
use crate::{Digest, PeerId, Price, State, Timestamp, fixtures};

struct Cluster(State);

fn client(name: &str) -> Source {
    Source::Client(ClientId::of(name))
}

fn key(source: Source, n: u8) -> FileKey {
    FileKey::of(source, Digest([n; 32]))
}

fn copies(holders: &[u8]) -> Copies {
    Copies::Members(holders.iter().map(|n| PeerId([*n; 32])).collect())
}

impl Cluster {
    /// Voters 1 to 3, a worker, and room for 1000 bytes that stay for 100 s.
    fn new() -> Self {
        let quotas = Quotas { file_bytes: 500, total_bytes: 1_000, files: 100, keep_ms: 100_000 };
        let levels = [2, 3].map(|to| Command::RaiseLevel { to });
        let mut state =
            fixtures::state(worker(1), 4, [], [&levels[..], &[FileCommand::SetQuotas(quotas).into()]].concat());
        let nodes: BTreeMap<_, _> = (1..=3).map(|n| (PeerId([n; 32]), String::new())).collect();
        state.reset_raft_members(&nodes.keys().copied().collect::<BTreeSet<_>>(), &nodes);
        Self(state)
    }

    fn after(&mut self, ms: u64, command: impl Into<Command>) -> Reply {
        let (position, at) = (Position { index: self.0.applied() + 1, term: 1 }, self.0.now().after_ms(ms));
        let reply = self.0.apply(position, &LogEntry { at, commands: vec![command.into()] }).remove(0);
        crate::invariants::check(&fixture::reread(&self.0));
        reply
    }

    fn apply(&mut self, command: impl Into<Command>) -> Result<(), &'static str> {
        self.after(1, command).map(drop).map_err(|refusal| refusal.code())
    }

    fn put(&mut self, key: FileKey, size: u64) -> Result<(), &'static str> {
        self.apply(FileCommand::Put { key, size, kind: Kind::Upload, copies: copies(&[1, 2]) })
    }

    fn submit(&mut self, id: u8, source: Source, spec: JobSpec) -> Result<(), &'static str> {
        let payload = spec.input.uri.is_none().then(|| fixtures::INPUT.to_vec());
        self.apply(Command::Submit(Box::new(Submit {
            id: job(id),
            spec,
            payload,
            fingerprint: Digest::default(),
            source,
        })))
    }

    fn cancel(&mut self, id: u8) {
        self.apply(Command::Cancel { job: job(id), reason: String::new() }).unwrap();
    }

    fn has(&self, key: FileKey) -> bool {
        self.0.files().get(&key).is_some()
    }

    fn produce(&mut self, id: u8) {
        self.submit(id, Source::Api, fixtures::spec()).unwrap();
        let (job, worker) = (job(id), worker(1));
        self.apply(Command::Assign { job, attempt: 1, worker, price: Price(1), lease_ms: 1_000, evidence: None })
            .unwrap();
        self.apply(fixture::keep(job, 1, worker, 300)).unwrap();
    }
}

fn on_file(n: u8, size: u64) -> JobSpec {
    JobSpec { input: Input { sha256: Digest([n; 32]), size, uri: Some(URI.into()) }, ..fixtures::spec() }
}

#[test]
fn a_job_names_only_files_of_its_own_client() {
    let mut cluster = Cluster::new();
    cluster.put(key(client("alice"), 1), 10).unwrap();
    cluster.put(key(client("kafka"), 2), 10).unwrap();
    for (source, spec) in
        [(client("bob"), on_file(1, 10)), (Source::Kafka, on_file(1, 10)), (client("alice"), on_file(1, 11))]
    {
        assert_eq!(cluster.submit(1, source, spec), Err("unknown_file"));
    }
    cluster.submit(1, client("alice"), on_file(1, 10)).unwrap();
    cluster.submit(2, Source::Kafka, on_file(2, 10)).unwrap();
}

#[test]
fn copies_on_a_minority_or_on_former_voters_make_no_entry() {
    let mut cluster = Cluster::new();
    let put =
        |holders| FileCommand::Put { key: key(Source::Api, 1), size: 1, kind: Kind::Upload, copies: copies(holders) };
    assert_eq!(cluster.after(1, put(&[1, 8, 9])), Err(Rejection::File(FileError::TooFewCopies)));
    cluster.apply(put(&[2, 3])).unwrap();
}

#[test]
fn a_file_stays_while_a_job_needs_it_and_for_its_time_after_that() {
    let (mut cluster, file) = (Cluster::new(), key(Source::Api, 1));
    cluster.put(file, 10).unwrap();
    cluster.submit(1, Source::Api, on_file(1, 10)).unwrap();
    assert_eq!(cluster.apply(FileCommand::Remove(file)), Err("file_in_use"));
    cluster.after(500_000, FileCommand::Expire { most: 9 }).unwrap();
    cluster.cancel(1);
    cluster.after(99_000, FileCommand::Expire { most: 9 }).unwrap();
    assert!(cluster.has(file));
    cluster.after(1_000, FileCommand::Expire { most: 9 }).unwrap();
    assert!(!cluster.has(file));
    assert_eq!(cluster.0.expired_files(Timestamp(u64::MAX)).count(), 0);
}

#[test]
fn a_full_store_gives_up_only_inputs_of_ended_jobs() {
    let (mut cluster, file) = (Cluster::new(), |n| key(Source::Api, n));
    assert_eq!(cluster.put(file(1), 501), Err("file_too_large"));
    for n in 1..=3 {
        cluster.put(file(n), 300).unwrap();
    }
    cluster.submit(1, Source::Api, on_file(2, 300)).unwrap();
    assert_eq!(cluster.put(file(4), 300), Err("files_full"));
    cluster.cancel(1);
    assert_eq!(cluster.put(file(4), 500), Err("files_full"));
    assert!(cluster.has(file(2)), "a refused upload has removed a file");
    cluster.put(file(4), 300).unwrap();
    assert_eq!([1, 2, 3].map(|n| cluster.has(file(n))), [true, false, true]);
}

#[test]
fn one_client_leaves_room_for_others() {
    let mut cluster = Cluster::new();
    let taken = (0..100).take_while(|n| cluster.put(key(client("greedy"), *n), 20).is_ok()).count();
    assert_eq!(taken, 46);
    cluster.put(key(client("other"), 1), 50).unwrap();
}

#[test]
fn a_job_completes_together_with_the_entry_of_its_output() {
    let mut cluster = Cluster::new();
    cluster.produce(1);
    let accept = |holders| FileCommand::AcceptOutput { job: job(1), attempt: 1, copies: Some(copies(holders)) };
    assert_eq!(cluster.apply(accept(&[1])), Err("files_unavailable"));
    assert_eq!(cluster.0.job(job(1)).unwrap().state, JobState::Running);
    cluster.apply(accept(&[1, 3])).unwrap();
    let completed = cluster.0.job(job(1)).unwrap();
    assert_eq!((completed.state, cluster.0.stored_output(completed).unwrap().1.size), (JobState::Completed, 300));
    assert_eq!(cluster.0.files().produced().count(), 0);
}

#[test]
fn the_output_of_a_run_that_has_ended_is_not_accepted() {
    let mut cluster = Cluster::new();
    cluster.produce(1);
    cluster.apply(fixture::fail(job(1), 1, worker(1), true)).unwrap();
    let accept = FileCommand::AcceptOutput { job: job(1), attempt: 1, copies: Some(copies(&[1, 2])) };
    assert_eq!(cluster.apply(accept), Err("stale_attempt"));
    assert_eq!((cluster.0.files().produced().count(), cluster.0.files().usage().files), (0, 0));
}

#[test]
fn secrets_need_a_closed_cluster_are_no_input_and_end_with_their_job() {
    let (mut cluster, file) = (Cluster::new(), key(Source::Api, 1));
    let stored = JobExtension::SecretsFile(FileRef { sha256: file.sha256, size: 10 });
    let spec =
        JobSpec { extensions: [JobExtension::SecretNames(["A".to_owned()].into()), stored].into(), ..fixtures::spec() };
    cluster.apply(FileCommand::Put { key: file, size: 10, kind: Kind::Secrets, copies: copies(&[1, 2]) }).unwrap();
    assert_eq!(cluster.submit(1, Source::Api, spec.clone()), Err("not_available"));
    cluster.apply(Command::Access(AccessCommand::CloseAdmission)).unwrap();
    assert_eq!(cluster.submit(1, Source::Api, on_file(1, 10)), Err("unknown_file"));
    cluster.submit(1, Source::Api, spec).unwrap();
    cluster.cancel(1);
    assert!(!cluster.has(file));
}
