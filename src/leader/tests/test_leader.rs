//! A leader of a single-node cluster without duties, for tests: each test runs the duty that it is
//! about.

use std::path::Path;
use std::time::Duration;

use ciro_base::soft_state::Heartbeats;
use ciro_base::tasks::Tasks;
use ciro_consensus::{self as consensus, Leadership, Raft};
use ciro_mesh::{self as mesh, Identity, Role};

use super::{Context, Options, TermContext};

/// Longer than an election takes, also on a machine that compiles at the same time.
const LIMIT: Duration = Duration::from_secs(60);

/// The log is in `dir`. Kafka, chain and callbacks are disabled; tests that need them add them to the context.
pub(super) async fn start(dir: &Path, tasks: &Tasks) -> (TermContext, Raft) {
    let (mesh, _inbox) = mesh::start(Identity::from_secret([1; 32]), mesh_options(), tasks).await.unwrap();
    let options = raft_options(mesh.addresses());
    let raft = consensus::start_in(&dir.join("store"), mesh.clone(), options, tasks).await.unwrap();
    let client = raft.client();
    let mut leadership = client.leadership();
    let leads = leadership.wait_for(|now| *now != Leadership::Following);
    let Leadership::Leading { term } = *tokio::time::timeout(LIMIT, leads).await.unwrap().unwrap() else {
        unreachable!()
    };
    let options = Options {
        window: Duration::ZERO,
        tick: Duration::ZERO,
        lease: Duration::ZERO,
        offline_after: Duration::ZERO,
        preempt_after: Duration::ZERO,
        announced_max: 1,
        retention: Default::default(),
        reputation: Default::default(),
        submission_limits: 1.into(),
    };
    let (heartbeats, coordinators) = (Heartbeats::default(), vec![]);
    let context = Context {
        client,
        mesh,
        heartbeats,
        lost_bids: Default::default(),
        options,
        coordinators,
        kafka: None,
        chain: None,
        callbacks: None,
        database: None,
    };
    (TermContext { number: term, context }, raft)
}

fn mesh_options() -> mesh::Options {
    mesh::Options {
        network: "test".to_owned(),
        role: Role::Coordinator,
        listen: vec!["/ip4/127.0.0.1/tcp/0".to_owned()],
        external: vec![],
        persistent: vec![],
        members: [Identity::from_secret([1; 32]).id()].into(),
        gossip: false,
        discovery: false,
        mdns: false,
        max_connections: 10,
        max_frame: 4 << 20,
    }
}

fn raft_options(initial_members: Vec<String>) -> consensus::Options {
    consensus::Options {
        initial_members,
        join: None,
        formation: None,
        external: vec![],
        autopilot: None,
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(300),
        election_max: Duration::from_millis(600),
        snapshot_every: 100_000,
        snapshot_every_bytes: 1 << 30,
        snapshot_bytes_per_sec: 1 << 30,
        keep_entries: 1_000,
        inflight: 8_192,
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
