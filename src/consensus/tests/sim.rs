//! Real Raft in virtual time. Checks the assumptions of the log's model in `ciro_leader::sim`.
//!
//! Three nodes with our timers use a network with round trips of up to 400 ms that loses and duplicates messages, and
//! disks that lose unsynced data. Nodes crash and restart, and are paused and partitioned; a copy of a node runs next
//! to it; clocks jump. Reads use the code of [`crate::linearizable_read`]. Each seed is one run.
//!
//! * All nodes have the same state at each index.
//! * Everything acknowledged is on every node in the end.
//! * A read index, also one under the leader's lease, covers everything that was acknowledged before the request.
//! * A single wrong clock never puts the time in the state ahead.
//!
//! Deliberately absent: our store, mesh and proposal queue. They use threads and the real clock, and are tested by
//! the clusters of [`crate::testing::cluster`].

mod clocks;
mod copies;
mod disk;
mod distances;
mod paused_leaders;
mod pauses;
mod runtime;
mod voter;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::command::Reply;
use ciro_domain::{Digest, NodeId, PeerId, State};
use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime as _, Config, Instant as _, SnapshotPolicy};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::clocks::Clock;
use self::copies::SEATS;
use self::disk::{Disk, Log, Machine};
use self::runtime::{Instant, Runtime, run, spawn_in};
use self::voter::Voter;
use self::wire::Wires;
use crate::codec::{Blob, Encoded, EncodedEntry, encode, record};
use crate::linearizable_read::{lease_index, read_index};
use crate::testing::cluster::{has, options, submission};
use crate::{Options, startup};

openraft::declare_raft_types!(
    /// The types of `consensus::types`, with another runtime.
    Simulated:
        D = EncodedEntry,
        R = Vec<Reply>,
        NodeId = NodeId,
        Node = String,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
        AsyncRuntime = Runtime,
);

type Raft = openraft::Raft<Simulated, Machine>;

/// Number of seeds, unless an environment variable sets it.
const SEEDS: u64 = 12;

const NODES: usize = 3;
const CLIENTS: usize = 4;

/// Duration of the fault injection, and the time limit for recovery after it.
const TROUBLE: Duration = Duration::from_secs(20);
const RECOVERY: Duration = Duration::from_secs(30);

/// The longest sync of any disk, in milliseconds. An election needs several.
const SYNC_MAX: u64 = 400;

/// The longest round trip between two nodes, in milliseconds.
const ROUND_TRIP_MAX: u64 = 400;

/// Time limit for an answer.
const LIMIT: Duration = Duration::from_secs(3);

/// Cheap to clone. There is only one thread, so the lock is never contended.
#[derive(Clone)]
struct World(Arc<Mutex<Inner>>);

struct Inner {
    rng: StdRng,
    /// Lost and duplicated messages in thousandths, and the longest random delay in milliseconds.
    loss: u32,
    twice: u32,
    delay: u64,
    /// The round trip between the two other nodes, for each node.
    round_trips: [Duration; NODES],
    calm: bool,
    /// Without lease reads, voters end the lease of a leader that they take for ended.
    lease_reads: bool,
    bug: Option<Bug>,
    /// The nodes, followed by their copies.
    nodes: [Option<Raft>; SEATS],
    /// Number of crashes of each node.
    crashes: [u32; SEATS],
    disks: [Disk; SEATS],
    voters: [Voter; SEATS],
    clocks: [Clock; NODES],
    /// A copy of a node runs, and no other faults are injected.
    copy_running: bool,
    /// Duration of a sync, on every node.
    sync: Duration,
    cut: [bool; NODES],
    /// When each node has last read an answer of each other one.
    answered: [[Option<Instant>; NODES]; NODES],
    /// The state hash at each index, from the first node that reached it.
    hashes: BTreeMap<u64, Digest>,
    /// Acknowledged jobs, and the highest index of one.
    jobs: Vec<u64>,
    acknowledged: u64,
    asked: u64,
    seen: Seen,
}

/// A deliberate bug, which the checks must find.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// Nodes read their own state without asking a quorum.
    NoQuorum,
    /// Voters end a lease although reads rely on it.
    ReleasedLease,
    /// An answer that was just read also counts for the next heartbeat, as in an alpha of Raft's library.
    OldAnswers,
}

/// Counters of what happened in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    writes: u64,
    reads: u64,
    leased: u64,
    crashes: u64,
    pauses: u64,
    copies: u64,
    jumps: u64,
    term: u64,
    end: Digest,
}

/// A process of a node, between its start and its crash.
#[derive(Clone)]
struct Incarnation {
    world: World,
    /// The index of the node, or of its copy.
    current_role: usize,
    incarnation: u32,
}

impl Incarnation {
    /// Whether this process has crashed: then nobody sees what it does.
    fn is_over(&self) -> bool {
        self.world.with(|it| it.crashes[self.current_role] != self.incarnation)
    }

    /// The node that other nodes take it for.
    fn node(&self) -> usize {
        self.current_role % NODES
    }

    fn applied(&self, state: &State) {
        if !self.is_over() {
            let known = self.world.with(|it| *it.hashes.entry(state.applied()).or_insert(state.hash()));
            assert_eq!(
                state.hash(),
                known,
                "the state of seat {} differs at index {}",
                self.current_role,
                state.applied()
            );
            clocks::check(state.now());
        }
    }
}

fn id(node: usize) -> NodeId {
    PeerId([u8::try_from(node).unwrap(); 32])
}

/// Options with frequent snapshots, and few log entries kept behind them.
fn settings() -> Options {
    Options { snapshot_every: 40, keep_entries: 5, ..options() }
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let sync = if rng.random() { 8 } else { rng.random_range(8..=SYNC_MAX) };
        let [loss, twice] = [100, 200].map(|most| if rng.random() { rng.random_range(0..=most) } else { 0 });
        let farthest = if rng.random() { ROUND_TRIP_MAX } else { 0 };
        Self(Arc::new(Mutex::new(Inner {
            round_trips: std::array::from_fn(|_| Duration::from_millis(rng.random_range(0..=farthest))),
            lease_reads: rng.random_ratio(2, 3),
            delay: rng.random_range(1..=40),
            rng,
            loss,
            twice,
            calm: false,
            bug,
            nodes: Default::default(),
            crashes: Default::default(),
            disks: Default::default(),
            voters: [Voter::new(); SEATS],
            clocks: Default::default(),
            copy_running: false,
            sync: Duration::from_millis(sync),
            cut: Default::default(),
            answered: Default::default(),
            hashes: BTreeMap::new(),
            jobs: Vec::new(),
            acknowledged: 0,
            asked: 0,
            seen: Seen::default(),
        })))
    }

    fn with<T>(&self, look: impl FnOnce(&mut Inner) -> T) -> T {
        look(&mut self.0.lock())
    }

    async fn wait(&self, least_ms: u64, most_ms: u64) {
        let ms = self.with(|it| it.rng.random_range(least_ms..=most_ms));
        Runtime::sleep(Duration::from_millis(ms)).await;
    }

    /// The process that gets messages for `node`: the node or its copy.
    fn running(&self, node: usize) -> Option<(Raft, Incarnation)> {
        self.raft_members(self.with(|it| it.seat_of(node)))
    }

    fn raft_members(&self, current_role: usize) -> Option<(Raft, Incarnation)> {
        let (raft, incarnation) = self.with(|it| (it.nodes[current_role].clone(), it.crashes[current_role]));
        raft.map(|raft| (raft, Incarnation { world: self.clone(), current_role, incarnation }))
    }

    async fn start(&self, current_role: usize) {
        let (disk, incarnation) = self.with(|it| (it.disks[current_role].clone(), it.crashes[current_role]));
        let incarnation = Incarnation { world: self.clone(), current_role, incarnation };
        // The component that requests snapshots is not part of this simulation.
        let snapshot_policy = SnapshotPolicy::LogsSinceLast(settings().snapshot_every);
        let config = Config { snapshot_policy, ..startup::config(&settings()).unwrap() };
        let machine = Machine::open(disk.clone(), incarnation.clone());
        let log = Log { disk, incarnation: incarnation.clone() };
        let raft = Raft::new(id(incarnation.node()), Arc::new(config), Wires(incarnation.clone()), log, machine);
        let raft = pauses::within(Some(current_role), raft).await.unwrap();
        self.with(|it| (it.nodes[current_role], it.voters[current_role]) = (Some(raft.clone()), Voter::new()));
        if current_role < NODES {
            self.forget_clocks(current_role);
            spawn_in(Some(current_role), incarnation.stand(raft));
        }
    }

    /// Starts all nodes, and waits until they have a leader.
    async fn form(&self) -> Vec<Raft> {
        for node in 0..NODES {
            self.start(node).await;
        }
        let members: BTreeMap<NodeId, String> = (0..NODES).map(|node| (id(node), String::new())).collect();
        self.running(0).unwrap().0.initialize(members).await.unwrap();
        // A node that crashes before the membership is on its disk would form the cluster again; nobody does that here.
        self.come_together().await
    }

    fn crash(&self, current_role: usize) {
        let gone = self.with(|it| {
            it.seen.crashes += 1;
            it.crashes[current_role] += 1;
            it.disks[current_role] = it.disks[current_role].survivor();
            it.nodes[current_role].take()
        });
        if let Some(gone) = gone {
            Runtime::spawn(async move { drop(gone.shutdown().await) });
        }
    }

    /// Injects faults into one node, until the fault injection ends.
    async fn inject_faults(self, node: usize) {
        while !self.with(|it| it.calm) {
            self.wait(300, 7_000).await;
            if self.with(|it| it.copy_running) {
                continue;
            }
            match self.with(|it| it.rng.random_range(0..3)) {
                0 => {
                    self.crash(node);
                    self.wait(1, 2_000).await;
                    self.start(node).await;
                }
                1 => {
                    self.with(|it| it.cut[node] = true);
                    self.wait(100, 3_000).await;
                    self.with(|it| it.cut[node] = false);
                }
                _ => self.suspend(node).await,
            }
        }
    }

    /// Pauses a process, often for so long that another leader is elected. Half of the time its connections break
    /// meanwhile: it then reads the old answers in its sockets before it hears any news.
    async fn suspend(&self, node: usize) {
        self.with(|it| it.seen.pauses += 1);
        pauses::pause(node);
        self.wait(ROUND_TRIP_MAX, 2 * ROUND_TRIP_MAX).await;
        self.with(|it| it.cut[node] = it.rng.random());
        self.wait(0, 5_000).await;
        pauses::resume(node);
        self.wait(0, 500).await;
        self.with(|it| it.cut[node] = false);
    }

    /// Writes and reads through random nodes, until the fault injection ends.
    async fn client(self) {
        while !self.with(|it| it.calm) {
            self.wait(5, 150).await;
            let (node, write) = self.with(|it| (it.rng.random_range(0..NODES), it.rng.random()));
            let Some((raft, incarnation)) = self.running(node) else { continue };
            let (world, seat) = (self.clone(), incarnation.current_role);
            let request = spawn_in(Some(seat), async move {
                if write { world.write(&raft, &incarnation).await } else { world.read(&raft, &incarnation).await }
            });
            // A request stays in the socket of a paused process, while its client turns to others.
            if !pauses::is_paused(seat) {
                drop(Runtime::timeout(LIMIT, request).await);
            }
        }
    }

    async fn write(&self, raft: &Raft, incarnation: &Incarnation) {
        let job = self.with(|it| {
            it.asked += 1;
            it.asked
        });
        let Some(now) = self.time_of(incarnation.node()) else { return };
        let commands = Encoded { count: 1, bytes: Blob(encode(&submission(job)).unwrap().into()) };
        let data = EncodedEntry(Blob(record(NEWEST, now, [commands].iter()).unwrap()));
        let written = Runtime::timeout(LIMIT, raft.client_write(data)).await;
        let Some(response) = written.ok().and_then(Result::ok).filter(|_| !incarnation.is_over()) else { return };
        assert!(matches!(response.data[..], [Ok(_)]), "{:?}", response.data);
        self.with(|it| {
            it.seen.writes += 1;
            it.seen.term = it.seen.term.max(response.log_id.leader_id.term);
            it.acknowledged = it.acknowledged.max(response.log_id.index);
            it.jobs.push(job);
        });
    }

    async fn read(&self, raft: &Raft, incarnation: &Incarnation) {
        let (leased, before, bug) = self.with(|it| (it.lease_reads && it.rng.random(), it.acknowledged, it.bug));
        let index = if bug == Some(Bug::NoQuorum) { applied(raft) } else { confirmed(raft, leased).await };
        let Some(index) = index.filter(|_| !incarnation.is_over()) else { return };
        assert!(index >= before, "read index {index} (lease: {leased}), but {before} had been acknowledged");
        self.with(|it| if leased { it.seen.leased += 1 } else { it.seen.reads += 1 });
    }

    /// Waits until all nodes have everything that was acknowledged so far.
    async fn come_together(&self) -> Vec<Raft> {
        let (calm, acknowledged) = (Instant::now(), self.with(|it| it.acknowledged));
        let nodes: Vec<Raft> = (0..NODES).map(|node| self.running(node).unwrap().0).collect();
        loop {
            let view = |raft: &Raft| {
                let metrics = raft.metrics().borrow_watched().clone();
                (metrics.current_leader, metrics.last_applied.map(|id| id.index))
            };
            let views: Vec<_> = nodes.iter().map(view).collect();
            let leader = views[0].0;
            if leader.is_some() && views.iter().all(|(led, applied)| *led == leader && *applied >= Some(acknowledged)) {
                return nodes;
            }
            assert!(calm.elapsed() < RECOVERY, "the nodes do not converge: {views:?}");
            Runtime::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Checks that all nodes have everything acknowledged.
    async fn settle(&self) {
        let nodes = self.come_together().await;
        let jobs = self.with(|it| it.jobs.clone());
        for (node, raft) in nodes.iter().enumerate() {
            let jobs = jobs.clone();
            let look = raft.with_state_machine(move |machine| {
                let lost = jobs.into_iter().find(|job| !has(&machine.state, *job));
                Box::pin(std::future::ready((lost, machine.state.hash())))
            });
            let (lost, hash) = look.await.unwrap();
            assert_eq!(lost, None, "node {node} lacks a job that was acknowledged");
            self.with(|it| it.seen.end = hash);
        }
    }
}

/// A read index, under the leader's lease or confirmed by a quorum.
async fn confirmed(raft: &Raft, leased: bool) -> Option<u64> {
    let options = Options { lease_reads: true, ..settings() };
    if leased { lease_index(raft, &options).await.ok() } else { read_index(raft, LIMIT).await.ok() }
}

fn applied(raft: &Raft) -> Option<u64> {
    raft.metrics().borrow_watched().last_applied.map(|id| id.index)
}

fn play(seed: u64, bug: Option<Bug>) -> Seen {
    println!("seed {seed}");
    let world = World::new(seed, bug);
    run(seed, async move {
        world.form().await;
        let failures = (0..NODES).map(|node| Runtime::spawn(world.clone().inject_faults(node)));
        let clients = (0..CLIENTS).map(|_| Runtime::spawn(world.clone().client()));
        let others = [Runtime::spawn(world.clone().wake_a_copy()), Runtime::spawn(world.clone().turn_clocks())];
        let tasks: Vec<_> = failures.chain(clients).chain(others).collect();
        Runtime::sleep(TROUBLE).await;
        world.with(|it| (it.calm, it.loss, it.twice) = (true, 0, 0));
        for task in tasks {
            task.await.unwrap();
        }
        world.settle().await;
        world.with(|it| it.seen)
    })
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// `CIRO_SIM_SEED` selects one seed; `CIRO_SIM_SEEDS` sets the number of seeds, and `CIRO_SIM_FROM` the first one.
#[test]
fn raft_keeps_the_guarantees_of_the_log_model() {
    let (first, count) = match number("CIRO_SIM_SEED") {
        Some(seed) => (seed, 1),
        None => (number("CIRO_SIM_FROM").unwrap_or(0), number("CIRO_SIM_SEEDS").unwrap_or(SEEDS)),
    };
    let all: Vec<Seen> = (first..first + count).map(|seed| play(seed, None)).collect();
    let sum = |what: fn(&Seen) -> u64| all.iter().map(what).sum::<u64>();
    let asked = [sum(|it| it.writes), sum(|it| it.reads), sum(|it| it.leased)];
    let faults =
        [sum(|it| it.crashes), sum(|it| it.pauses), sum(|it| it.term), sum(|it| it.copies), sum(|it| it.jumps)];
    println!("writes, reads, lease reads: {asked:?}; crashes, pauses, terms, copies, clock jumps: {faults:?}");
    assert!(count < 10 || asked.iter().chain(&faults).all(|sum| *sum > 2), "{asked:?}, {faults:?}");
}

#[test]
fn a_seed_always_gives_the_same_run() {
    assert_eq!(play(7, None), play(7, None));
    assert_ne!(play(7, None), play(8, None));
}

#[test]
fn a_read_index_without_a_quorum_is_found() {
    assert!(has_stale_read(|seed| play(seed, Some(Bug::NoQuorum))));
}

fn has_stale_read(play: fn(u64) -> Seen) -> bool {
    let broken = (0..SEEDS).find_map(|seed| std::panic::catch_unwind(|| play(seed)).err());
    let why = broken.and_then(|why| why.downcast::<String>().ok());
    why.is_some_and(|why| why.contains("had been acknowledged"))
}
