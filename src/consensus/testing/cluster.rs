//! A few nodes that are connected by a [`Hub`], with directories that survive restarts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_domain::basics::feature_level;
use ciro_domain::jobs::job::{Input, JobSpec, Source};
use ciro_domain::jobs::messages::Submit;
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, JobId, NodeId, PeerId, State, Timestamp};
use ciro_storage::{OpenOptions, Store};

use crate::codec::{Blob, Encoded, EncodedEntry, encode, record};
use crate::{Error, Handle, Joining, Leadership, Options, Raft, Role, start_over};

use super::hub::Hub;

/// Time limit for everything that these tests wait for, generous enough for a busy machine.
pub const LIMIT: Duration = Duration::from_secs(30);

pub struct Cluster {
    pub hub: Hub,
    pub ids: Vec<NodeId>,
    pub options: Options,
    nodes: BTreeMap<NodeId, Node>,
    dirs: tempfile::TempDir,
}

struct Node {
    raft: Arc<Raft>,
    tasks: Tasks,
}

/// Timers nearly as short as in production: after a stall of the machine the leader may change.
pub fn options() -> Options {
    Options {
        initial_members: Vec::new(),
        join: None,
        formation: None,
        external: Vec::new(),
        autopilot: None,
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(600),
        election_max: Duration::from_millis(1200),
        snapshot_every: 100_000,
        snapshot_every_bytes: 1 << 30,
        snapshot_bytes_per_sec: 1 << 30,
        keep_entries: 1_000,
        inflight: 4_096,
        min_free_bytes: 0,
        newest_level: ciro_domain::basics::feature_level::NEWEST,
        lease_reads: false,
        new_cluster_requires_tokens: false,
        new_cluster_is_closed: false,
        slow_disk: Duration::ZERO,
        slow_disk_for: Duration::from_secs(10),
        clock_settle: Duration::from_secs(60),
    }
}

/// For tests that do not concern elections: the leader keeps its leadership if the machine stalls for three seconds.
pub fn steady() -> Options {
    Options { election_min: Duration::from_millis(3_200), election_max: Duration::from_secs(6), ..options() }
}

impl Cluster {
    /// Starts `size` nodes that form a cluster. The leader changes only if a test causes it: see [`steady`].
    pub async fn new(size: u8) -> Self {
        Self::with(size, steady()).await
    }

    pub async fn with(size: u8, options: Options) -> Self {
        let mut cluster = Self::stopped(size, options);
        for id in cluster.ids.clone() {
            cluster.start(id).await.unwrap();
        }
        cluster
    }

    pub fn stopped(size: u8, mut options: Options) -> Self {
        let ids: Vec<NodeId> = (1..=size).map(|n| PeerId([n; 32])).collect();
        options.initial_members = ids.iter().map(|id| format!("/memory/{}/p2p/{id}", id.0[0])).collect();
        let dirs = tempfile::tempdir().unwrap();
        Self { hub: Hub::default(), ids, options, nodes: BTreeMap::new(), dirs }
    }

    pub fn dir(&self, id: NodeId) -> PathBuf {
        self.dirs.path().join(format!("node-{}", id.0[0]))
    }

    pub async fn start(&mut self, id: NodeId) -> Result<(), Error> {
        let options = self.options.clone();
        self.start_with(id, options).await
    }

    /// Starts a node that asks to join.
    pub async fn start_joining(&mut self, id: NodeId, join: Joining) -> Result<(), Error> {
        let options = Options { join: Some(join), initial_members: Vec::new(), ..self.options.clone() };
        self.start_with(id, options).await
    }

    async fn start_with(&mut self, id: NodeId, options: Options) -> Result<(), Error> {
        let hub = self.hub.clone();
        let store = open_store_of(&self.dir(id), id, move || hub.slowness(id)).await;
        let tasks = Tasks::new();
        let raft = Arc::new(start_over(store, self.hub.wire(id), options, &tasks).await?);
        self.hub.plug(id, raft.clone());
        self.nodes.insert(id, Node { raft, tasks });
        Ok(())
    }

    /// Stops a node at once, without a message or a leadership transfer.
    pub async fn kill(&mut self, id: NodeId) {
        self.hub.unplug(id);
        let node = self.nodes.remove(&id).unwrap();
        node.tasks.cancel();
        let _ = node.raft.client.context.raft.shutdown().await;
        assert!(node.tasks.join(LIMIT).await && node.raft.tasks.join(LIMIT).await, "tasks of {id} did not end");
    }

    /// Stops a node regularly.
    pub async fn stop(&mut self, id: NodeId) {
        self.nodes[&id].raft.stop(LIMIT).await;
        self.kill(id).await;
    }

    pub fn raft(&self, id: NodeId) -> &Raft {
        &self.nodes[&id].raft
    }

    pub fn client(&self, id: NodeId) -> Handle {
        self.nodes[&id].raft.client()
    }

    /// Commits a command of an earlier leader, whose clock showed `at`.
    pub async fn submit_as_earlier_leader(&self, at: Timestamp, command: &Command) {
        let encoded = Encoded { count: 1, bytes: Blob(encode(command).unwrap().into()) };
        let proposal = EncodedEntry(Blob(record(feature_level::NEWEST, at, [&encoded].into_iter()).unwrap()));
        let (leader, _) = self.leader().await;
        self.client(leader).context.raft.client_write(proposal).await.unwrap();
    }

    pub fn running(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// The node that may run leader duties, and its term.
    pub async fn leader(&self) -> (NodeId, u64) {
        let mut found = None;
        wait_until("a leader", || {
            found = self.leading();
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    fn leading(&self) -> Option<(NodeId, u64)> {
        let leading = self.running().into_iter().filter_map(|id| match *self.client(id).leadership().borrow() {
            Leadership::Leading { term } => Some((id, term)),
            Leadership::Following => None,
        });
        // The previous leader may not know yet that it was replaced.
        leading.max_by_key(|(_, term)| *term)
    }

    pub async fn follower(&self) -> NodeId {
        let mut found = None;
        wait_until("a follower", || {
            let leader = self.leading().map(|(id, _)| id);
            let follows = |id: &NodeId| {
                let status = self.client(*id).status();
                leader.is_some() && status.leader == leader && status.role == Role::Follower
            };
            found = self.running().into_iter().find(follows);
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    /// Waits until all running nodes have applied the same entries, and checks that their states are equal.
    pub async fn converge(&self) -> u64 {
        let (leader, _) = self.leader().await;
        let index = self.client(leader).wait_linearizable(LIMIT).await.unwrap();
        for id in self.running() {
            self.client(id).wait_applied(index, LIMIT).await.unwrap();
        }
        let agree = || {
            let look = |id: NodeId| self.client(id).read(|state| (state.applied(), state.hash()));
            let all: Vec<_> = self.running().into_iter().map(look).collect();
            all.windows(2).all(|pair| pair[0] == pair[1])
        };
        wait_until("equal states", agree).await;
        index
    }

    pub async fn shutdown(mut self) {
        for id in self.running() {
            self.kill(id).await;
        }
    }
}

/// Opens a store, as soon as the last task of its previous owner has ended.
pub async fn open_store(dir: &std::path::Path, id: NodeId) -> Store {
    open_store_of(dir, id, || Duration::ZERO).await
}

async fn open_store_of(
    dir: &std::path::Path,
    id: NodeId,
    late: impl Fn() -> Duration + Clone + Send + 'static,
) -> Store {
    let begun = clock::instant();
    loop {
        match OpenOptions::new().ballast_bytes(0).late(late.clone()).open(dir, id) {
            Ok(store) => return store,
            Err(error) if begun.elapsed() > LIMIT => panic!("open store: {error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun: Instant = clock::instant();
    while !holds() {
        assert!(begun.elapsed() < LIMIT, "waited too long for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub fn job(n: u64) -> JobId {
    JobId::from_key("test", &n.to_string())
}

pub fn submission(n: u64) -> Command {
    submission_of(n, 16)
}

/// A job with an input of `size` bytes.
pub fn submission_of(n: u64, size: usize) -> Command {
    let payload = vec![n as u8; size];
    let spec =
        JobSpec { input: Input { sha256: Digest::of(&payload), size: size as u64, uri: None }, ..fixtures::spec() };
    let fingerprint = Digest::of(&n.to_be_bytes());
    Command::Submit(Box::new(Submit { id: job(n), spec, payload: Some(payload), fingerprint, source: Source::Api }))
}

pub fn has(state: &State, n: u64) -> bool {
    state.job(job(n)).is_some()
}
