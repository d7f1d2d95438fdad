//! The real list of files and the real grace, with a model of the nodes' disks and transfers, in virtual time.
//!
//! Clients upload, submit, download and remove. Workers produce outputs, also with redundancy. Transfers stall, commits
//! are late, disks are lost, and voters are replaced. After each step every entry must have a copy, every unfinished
//! job its inputs, and every job that has just completed its output.

mod copies;
mod majority;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::access::ClientId;
use ciro_domain::apply::Position;
use ciro_domain::files::{Copies, FileCommand, FileKey, Kind, Quotas, SCHEME, URI, is_majority};
use ciro_domain::jobs::job::{Input, Source};
use ciro_domain::jobs::messages::{Complete, Submit};
use ciro_domain::testing::{fixtures, invariants};
use ciro_domain::workers::worker::Capabilities;
use ciro_domain::{Command, Digest, JobId, JobSpec, JobState, LogEntry, NodeId, PeerId, Price, State, Timestamp};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::disk::Grace;

/// In steps, which stand for seconds.
const GRACE: u64 = 60;
const STEPS: u64 = 3_000;

const QUOTAS: Quotas = Quotas { file_bytes: 100, total_bytes: 300, files: 12, keep_ms: 400_000 };

struct Node {
    copies: BTreeSet<Digest>,
    grace: Grace,
    complete_through: u64,
}

/// A file on its way to an entry. `attempt`: it is the output of that attempt.
struct Transfer {
    key: FileKey,
    attempt: Option<(JobId, u32)>,
    holders: BTreeSet<NodeId>,
    begun: u64,
}

struct World {
    rng: StdRng,
    start: Instant,
    now: u64,
    /// The deliberate bug is a grace of 0.
    grace: Duration,
    state: State,
    nodes: BTreeMap<NodeId, Node>,
    transfers: Vec<Transfer>,
    /// Commands on their way to the log, with the step at which they get there.
    commits: Vec<(u64, Command)>,
    /// The log index of the last loss of a disk or change of voters.
    disturbed_at: u64,
    /// Completed jobs, evictions and disturbances.
    seen: [u64; 3],
}

fn size_of(sha256: Digest) -> u64 {
    u64::from(sha256.0[0]) * 5
}

impl World {
    fn new(seed: u64, grace: u64) -> Self {
        let mut setup: Vec<Command> = vec![FileCommand::SetQuotas(QUOTAS).into()];
        setup.extend((1..=3).map(|n| {
            let (job_types, input_schemes) = (vec![fixtures::spec().kind], vec![SCHEME.to_owned()]);
            let capabilities =
                Box::new(Capabilities { job_types, input_schemes, max_parallel_jobs: 9, ..Default::default() });
            Command::RegisterWorker {
                worker: PeerId([n; 32]),
                capabilities,
                location: Default::default(),
                version: String::new(),
            }
        }));
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            start: clock::instant(),
            now: 0,
            grace: Duration::from_secs(grace),
            state: fixtures::state(PeerId([1; 32]), 1, [], setup),
            nodes: BTreeMap::new(),
            transfers: vec![],
            commits: vec![],
            disturbed_at: 0,
            seen: [0; 3],
        };
        (0..3).for_each(|_| world.add_voter());
        world
    }

    fn add_voter(&mut self) {
        let node = Node { copies: BTreeSet::new(), grace: Grace::new(self.grace, self.instant()), complete_through: 0 };
        self.nodes.insert(PeerId(self.rng.random()), node);
        let addresses = self.nodes.keys().map(|id| (*id, String::new())).collect();
        self.state.reset_raft_members(&self.nodes.keys().copied().collect(), &addresses);
    }

    fn instant(&self) -> Instant {
        self.start + Duration::from_secs(self.now)
    }

    fn any_node(&mut self) -> NodeId {
        *self.nodes.keys().choose(&mut self.rng).unwrap()
    }

    fn any_file(&mut self) -> (Source, FileKey) {
        let source = [Source::Api, Source::Client(ClientId::of("alice"))][self.rng.random_range(0..2)];
        (source, FileKey::of(source, Digest([self.rng.random_range(1..12); 32])))
    }

    fn has_copy(&self, sha256: Digest) -> bool {
        self.nodes.values().any(|node| node.copies.contains(&sha256))
    }

    fn confirm(&mut self, node: NodeId, sha256: Digest) {
        let (now, node) = (self.instant(), self.nodes.get_mut(&node).unwrap());
        node.copies.insert(sha256);
        node.grace.confirm(sha256, now);
    }

    fn apply(&mut self, command: Command) {
        let (before, position) = (self.state.clone(), Position { index: self.state.applied() + 1, term: 1 });
        let stores = matches!(&command, Command::File(of) if matches!(**of, FileCommand::Put { .. } | FileCommand::AcceptOutput { .. }));
        self.state.apply(position, &LogEntry { at: Timestamp(self.now * 1_000), commands: vec![command] });
        for (key, file) in before.files().after(None).filter(|(key, _)| stores && self.state.files().get(key).is_none())
        {
            assert!(file.is_spare && !before.holds_file(&key), "a file was evicted that is not spare");
            self.seen[1] += 1;
        }
        for job in before.active_jobs_after(None).filter_map(|job| self.state.job(job.id)) {
            if job.state == JobState::Completed {
                assert!(self.state.stored_output(job).is_some(), "a job completed without its output");
                self.seen[0] += 1;
            }
        }
    }

    fn begin_transfer(&mut self, key: FileKey, attempt: Option<(JobId, u32)>) {
        let node = self.any_node();
        self.confirm(node, key.sha256);
        self.transfers.push(Transfer { key, attempt, holders: [node].into(), begun: self.now });
    }

    /// As `store_on_members`: the command is sent in the first half of the grace, and is committed within the second.
    fn advance_transfer(&mut self) {
        let Some(index) = (0..self.transfers.len()).choose(&mut self.rng) else { return };
        let (Transfer { key, attempt, mut holders, begun }, node) =
            (self.transfers.swap_remove(index), self.any_node());
        if !self.has_copy(key.sha256) || self.now - begun > GRACE / 2 {
            return;
        }
        self.confirm(node, key.sha256);
        holders.insert(node);
        if !is_majority(&holders, &self.state.members().voters()) {
            return self.transfers.push(Transfer { key, attempt, holders, begun });
        }
        let copies = Copies::Members(holders);
        let command = match attempt {
            Some((job, number)) => FileCommand::AcceptOutput { job, attempt: number, copies: Some(copies) },
            None => FileCommand::Put { key, size: size_of(key.sha256), kind: Kind::Upload, copies },
        };
        self.commits.push((self.now + self.rng.random_range(0..GRACE / 2), command.into()));
    }

    fn submit(&mut self) {
        let (source, FileKey { sha256, .. }) = self.any_file();
        let input = Input { sha256, size: size_of(sha256), uri: Some(URI.into()) };
        let spec = JobSpec { input, redundancy: [1, 1, 3][self.rng.random_range(0..3)], ..fixtures::spec() };
        let id = JobId(self.rng.random());
        if self.state.active_jobs_after(None).count() < 3 {
            self.apply(Command::Submit(Box::new(Submit { id, spec, payload: None, fingerprint: sha256, source })));
        }
    }

    /// A worker runs a job, and now and then produces another output than the others. Or the job is cancelled.
    fn work(&mut self) {
        let Some(known) = self.state.active_jobs_after(None).choose(&mut self.rng).cloned() else { return };
        let (job, attempt, worker) = (known.id, known.attempt + 1, PeerId([self.rng.random_range(1..=3); 32]));
        if self.rng.random_bool(0.05) {
            return self.apply(Command::Cancel { job, reason: String::new() });
        }
        self.apply(Command::Assign { job, attempt, worker, price: Price(0), lease_ms: 1, evidence: None });
        let output_sha256 = Digest([known.spec.input.sha256.0[0] + u8::from(self.rng.random_bool(0.8)); 32]);
        let (kept_size, output, signature) = (size_of(output_sha256), vec![], vec![]);
        let result = Complete {
            job,
            attempt,
            worker,
            output,
            kept_size,
            output_sha256,
            exit_code: 0,
            duration_ms: 0,
            signature,
        };
        self.apply(Command::Complete(Box::new(result)));
    }

    fn copy_output(&mut self) {
        let Some(result) = self.state.files().produced().choose(&mut self.rng).cloned() else { return };
        let key = FileKey::of(self.state.job(result.job).unwrap().source, result.output_sha256);
        self.begin_transfer(key, Some((result.job, result.attempt)));
    }

    /// One node copies what it lacks, or deletes what has no entry.
    fn maintain(&mut self) {
        let (id, now) = (self.any_node(), self.instant());
        let (node, files) = (self.nodes.get_mut(&id).unwrap(), self.state.files());
        if self.rng.random_bool(0.8) {
            node.copies.retain(|sha256| files.is_on_members(*sha256) || !node.grace.is_over(*sha256, now));
        } else {
            node.copies.extend(files.after(None).map(|(key, _)| key.sha256));
            node.complete_through = self.state.applied();
        }
    }

    /// A voter is replaced with its disk. The next one is only when all have made up for that.
    fn replace_voter(&mut self) {
        if self.nodes.values().all(|node| node.complete_through > self.disturbed_at) {
            let gone = self.any_node();
            self.nodes.remove(&gone);
            self.add_voter();
            (self.disturbed_at, self.seen[2]) = (self.state.applied(), self.seen[2] + 1);
        }
    }

    fn step(&mut self) {
        self.now += 1;
        let (now, (_, key)) = (self.now, self.any_file());
        let due: Vec<_> = self.commits.extract_if(.., |(at, _)| *at <= now).collect();
        due.into_iter().for_each(|(_, command)| self.apply(command));
        match self.rng.random_range(0..24) {
            0 => self.begin_transfer(key, None),
            1..=8 => self.advance_transfer(),
            9 | 10 => self.submit(),
            11 | 12 => self.work(),
            13 | 14 => self.copy_output(),
            15 => self.apply(FileCommand::Remove(key).into()),
            16 => self.apply(FileCommand::Downloaded(key).into()),
            17 => self.apply(FileCommand::Expire { most: 2 }.into()),
            18 => self.replace_voter(),
            _ => self.maintain(),
        }
        self.check();
    }

    fn check(&self) {
        let (files, used) = (self.state.files(), self.state.files().usage());
        assert!(files.after(None).all(|(key, _)| self.has_copy(key.sha256)), "a file has no copy");
        assert!(used.bytes <= QUOTAS.total_bytes && used.files <= QUOTAS.files, "{used:?}");
        assert_eq!(used.bytes, files.after(None).map(|(_, file)| file.size).sum::<u64>());
        for job in self.state.active_jobs_after(None) {
            assert!(files.get(&FileKey::of(job.source, job.spec.input.sha256)).is_some(), "a job has lost its input");
        }
    }
}

fn play(seed: u64, grace: u64) -> [u64; 3] {
    println!("seed {seed}");
    let mut world = World::new(seed, grace);
    (0..STEPS).for_each(|_| world.step());
    invariants::check(&world.state);
    let read = State::read_from(&mut fixtures::bytes(&world.state).as_slice()).unwrap();
    assert_eq!(read.files(), world.state.files());
    world.seen
}

/// `CIRO_SIM_SEEDS` sets the number of seeds, and `CIRO_SIM_FROM` the first one.
fn seeds() -> std::ops::Range<u64> {
    let number = |name, usual| std::env::var(name).map_or(usual, |text| text.parse().unwrap());
    let first = number("CIRO_SIM_FROM", 0);
    first..first + number("CIRO_SIM_SEEDS", 40)
}

#[test]
fn no_file_is_lost_that_has_an_entry() {
    let seeds = seeds();
    let seen =
        seeds.clone().map(|seed| play(seed, GRACE)).fold([0; 3], |sum, seen| [0, 1, 2].map(|at| sum[at] + seen[at]));
    println!("completed jobs, evictions, replaced voters: {seen:?}");
    assert!(seen.iter().all(|count| *count > seeds.end - seeds.start), "{seen:?}");
}

#[test]
fn copies_without_a_grace_are_found_to_be_lost() {
    let broken = (0..10).find_map(|seed| std::panic::catch_unwind(|| play(seed, 0)).err());
    assert_eq!(broken.and_then(|why| why.downcast_ref::<&str>().copied()), Some("a file has no copy"));
}
