//! The list of stored files: owners, holds, quotas, outputs and secrets.

use std::collections::{BTreeMap, BTreeSet};

use super::fixture::{self, job, worker};
use crate::access::{AccessCommand, ClientId};
use crate::apply::Position;
use crate::command::{Command, LogEntry, Rejection, Reply};
use crate::files::{Copies, FileCommand, FileError, FileKey, FileRef, Kind, Quotas, Removals, URI};
use crate::jobs::dependencies::{ChildCommand, EndedParent, OutputsOf, ParentOutput};
use crate::jobs::extension::JobExtension;
use crate::jobs::job::{Input, JobSpec, JobState, Source};
use crate::jobs::messages::Submit;
use crate::state::archive::Retain;
use crate::testing::fixtures;
use crate::{Digest, PeerId, Price, State, Timestamp};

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
        let mut cluster = Self::at_level_3();
        cluster.apply(Command::RaiseLevel { to: 4 }).unwrap();
        cluster
    }

    fn at_level_3() -> Self {
        let quotas = Quotas { file_bytes: 500, total_bytes: 1_000, files: 100, keep_ms: 100_000 };
        let levels = [2, 3].map(|to| Command::RaiseLevel { to });
        let mut state =
            fixtures::first_state(worker(1), 4, [], [&levels[..], &[FileCommand::SetQuotas(quotas).into()]].concat());
        let nodes: BTreeMap<_, _> = (1..=3).map(|n| (PeerId([n; 32]), String::new())).collect();
        state.reset_raft_members(&nodes.keys().copied().collect::<BTreeSet<_>>(), &nodes);
        Self(state)
    }

    fn after(&mut self, ms: u64, command: impl Into<Command>) -> Reply {
        let (position, at) = (Position { index: self.0.applied() + 1, term: 1 }, self.0.now().after_ms(ms));
        let reply = self.0.apply(position, &LogEntry { at, commands: vec![command.into()] }).remove(0);
        crate::testing::invariants::check(&fixture::reread(&self.0));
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

    /// Completes a job whose output waits, and returns the key of the output.
    fn accept(&mut self, id: u8, copies: Option<Copies>) -> FileKey {
        self.apply(FileCommand::AcceptOutput { job: job(id), attempt: 1, copies }).unwrap();
        FileKey::of(Source::Api, self.0.job(job(id)).unwrap().outcome.as_ref().unwrap().output_sha256)
    }

    fn complete(&mut self, id: u8) -> FileKey {
        self.produce(id);
        self.accept(id, Some(copies(&[1, 2])))
    }

    /// Ends other jobs until this one has left memory.
    fn archive(&mut self, id: u8) {
        self.apply(Command::Retain(Retain::Hold { hot: 1, batch: 1 })).unwrap();
        for other in 200..203 {
            self.submit(other, Source::Api, fixtures::spec()).unwrap();
            self.cancel(other);
        }
        assert!(self.0.job(job(id)).is_none());
    }

    /// Whether the file survives a removal, an eviction for the quota and for a disk, and its time.
    fn is_held(&mut self, key: FileKey) -> bool {
        self.apply(FileCommand::Downloaded(key)).unwrap();
        self.after(500_000, FileCommand::Evict { bytes: 1 }).unwrap();
        self.apply(FileCommand::Expire { most: 9 }).unwrap();
        let is_evictable = (10..13).all(|n| self.put(self::key(client(&n.to_string()), n), 290).is_ok());
        self.apply(FileCommand::Remove(key)) == Err("file_in_use") && !is_evictable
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
    let taken = |cluster: &mut Cluster, size| {
        (0..100).take_while(|n| cluster.put(key(client("greedy"), *n), size).is_ok()).count()
    };
    for (size, at_level_3, at_level_4) in [(20, 46, 45), (100, 10, 9), (500, 2, 1), (1, 91, 90)] {
        assert_eq!(taken(&mut Cluster::at_level_3(), size), at_level_3, "files of {size} bytes");
        let mut cluster = Cluster::new();
        assert_eq!(taken(&mut cluster, size), at_level_4, "files of {size} bytes");
        cluster.put(key(client("other"), 1), 50).unwrap();
    }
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

/// A job that gets the output of job 1.
fn child_of_first() -> JobSpec {
    let output = OutputsOf { name: "first".to_owned(), jobs: [job(1)].into(), is_directory: false };
    let extensions = [JobExtension::After([job(1)].into()), JobExtension::OutputsOf([output].into())].into();
    JobSpec { extensions, ..fixtures::spec() }
}

#[test]
fn a_waiting_child_holds_the_output_of_its_parent_also_in_the_archive() {
    let mut cluster = Cluster::new();
    cluster.produce(1);
    cluster.submit(2, Source::Api, child_of_first()).unwrap();
    let output = cluster.accept(1, Some(copies(&[1, 2])));
    cluster.archive(1);
    assert!(cluster.is_held(output));

    let outputs = [ParentOutput { file: FileRef { sha256: output.sha256, size: 300 }, is_stored: true }].into();
    cluster.apply(Command::Child(ChildCommand::Release { job: job(2), outputs })).unwrap();
    assert!(cluster.0.holds_file(&output));
    cluster.cancel(2);
    cluster.apply(FileCommand::Remove(output)).unwrap();
    assert_eq!(cluster.0.files.parent_outputs.len(), 0);
}

#[test]
fn a_child_of_a_completed_parent_holds_its_output_from_level_4_on() {
    let mut cluster = Cluster::at_level_3();
    let output = cluster.complete(1);
    cluster.submit(2, Source::Api, child_of_first()).unwrap();
    assert!(!cluster.0.holds_file(&output));
    cluster.apply(Command::RaiseLevel { to: 4 }).unwrap();
    assert!(cluster.is_held(output));
    cluster.cancel(2);
    assert!(!cluster.0.holds_file(&output));
    cluster.submit(3, Source::Api, child_of_first()).unwrap();
    assert!(cluster.0.holds_file(&output));
}

#[test]
fn a_parent_in_the_archive_is_known_by_what_the_node_found_there() {
    let mut cluster = Cluster::new();
    let output = cluster.complete(1);
    let found = EndedParent::of(cluster.0.job(job(1)).unwrap());
    cluster.archive(1);
    assert_eq!(cluster.submit(2, Source::Api, child_of_first()), Err("unknown_parent"));

    let mut spec = child_of_first();
    spec.add_ended_parents(vec![found]);
    cluster.submit(2, Source::Api, spec).unwrap();
    assert_eq!(cluster.0.job(job(2)).unwrap().spec, child_of_first());
    assert!(cluster.is_held(output));
}

#[test]
fn a_downloaded_output_is_not_evicted_in_its_first_time_and_every_removal_is_counted() {
    let mut cluster = Cluster::new();
    let output = cluster.complete(1);
    cluster.apply(FileCommand::Downloaded(output)).unwrap();
    cluster.put(key(client("a"), 1), 400).unwrap();
    assert_eq!(cluster.put(key(client("b"), 2), 400), Err("files_full"));
    cluster.after(25_000, FileCommand::Evict { bytes: 301 }).unwrap();
    assert!(cluster.has(output), "a file was evicted although that does not make enough room");
    cluster.put(key(client("b"), 2), 400).unwrap();
    assert!(!cluster.has(output));

    cluster.apply(FileCommand::Remove(key(client("a"), 1))).unwrap();
    cluster.after(100_000, FileCommand::Expire { most: 9 }).unwrap();
    assert_eq!(cluster.0.files().removals(), Removals { expired: 1, evicted: 1, requested: 1 });
}

#[test]
fn secrets_need_no_room_and_take_none() {
    let mut cluster = Cluster::new();
    cluster.put(key(client("a"), 1), 500).unwrap();
    let secrets =
        FileCommand::Put { key: key(client("a"), 2), size: 600, kind: Kind::Secrets, copies: copies(&[1, 2]) };
    cluster.apply(secrets).unwrap();
    cluster.put(key(client("b"), 3), 400).unwrap();
}

#[test]
fn an_output_without_an_entry_is_listed_until_it_gets_one_or_is_given_up() {
    let mut cluster = Cluster::new();
    let listed = |cluster: &Cluster| cluster.0.files().unstored_after(None).map(|(_, it)| it.job).collect::<Vec<_>>();
    for (id, end) in [(1, FileCommand::ForgetOutput as fn(_) -> _), (2, FileCommand::Remove)] {
        cluster.produce(id);
        let output = cluster.accept(id, None);
        assert_eq!(listed(&cluster), [job(id)]);
        cluster.apply(end(output)).unwrap();
        assert_eq!(listed(&cluster), []);
    }
    cluster.produce(3);
    let output = cluster.accept(3, None);
    cluster.put(output, 300).unwrap();
    assert_eq!(listed(&cluster), []);
    assert!(cluster.0.stored_output(cluster.0.job(job(3)).unwrap()).is_some());
}
