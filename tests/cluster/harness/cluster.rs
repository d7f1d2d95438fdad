//! A cluster of nodes and workers as processes, and the faults that can be caused in it.
//!
//! Nodes and workers are numbered from 0. A test ends with [`Cluster::finish`]. A test that fails earlier prints the
//! end of every log.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use nix::sys::signal::Signal;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tempfile::TempDir;

use crate::harness::client::Client;
use crate::harness::links::{Links, Party};
use crate::harness::machine::{self, Machine};
use crate::harness::observer::Observer;
use crate::harness::process::Process;
use crate::harness::programs::{clean, coordinator, run, worker_configuration};
use crate::harness::{checks, parallelism};
use crate::{secs, until};

pub const NETWORK: &str = "ciro-stories";

/// The environment variable for the network name.
const NAME: &str = "CIRO__NETWORK__NAME";

mod access;
mod faults;
mod node;
mod older_build;
mod workers;

pub use access::WITH_TOKENS;

pub struct Node {
    pub id: String,
    pub dir: PathBuf,
    pub p2p: u16,
    /// The port of the relay in front of the node, if its links can be cut.
    relay: Option<u16>,
    /// The clock and disk that the node sees.
    pub machine: Machine,
    /// The invitation that the node joins with. Founders have none.
    pub invitation: Option<String>,
    /// The node must not run: it is not invited yet, or was removed.
    pub absent: bool,
    api: u16,
    pub process: Option<Process>,
}

pub struct Worker {
    pub dir: PathBuf,
    pub config: PathBuf,
    pub process: Option<Process>,
}

pub struct Cluster {
    pub client: Client,
    pub nodes: Vec<Node>,
    pub workers: Vec<Worker>,
    pub observer: Observer,
    pub rng: StdRng,
    pub tasks: Tasks,
    links: Option<Links>,
    /// Environment variables of every node.
    settings: Vec<(String, String)>,
    network: String,
    /// The members' multiaddrs, separated by commas.
    pub members: String,
    workers_died: bool,
    /// The preloaded library that changes a node's clock and disk.
    library: PathBuf,
    /// The directory of the programs that are started, if they are not of this build.
    older_build: Option<PathBuf>,
    dir: TempDir,
    _permit: parallelism::Permit,
}

impl Cluster {
    /// Starts nodes and workers, and waits until all are ready.
    pub async fn start(nodes: usize, workers: usize) -> Self {
        Self::build(nodes, workers, None, vec![]).await
    }

    /// Like [`Self::start`], with `settings` in every node's environment.
    pub async fn start_with(nodes: usize, workers: usize, settings: &[(&'static str, &'static str)]) -> Self {
        let owned = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Self::build(nodes, workers, None, owned.collect()).await
    }

    /// Like [`Self::start_with`], with a network name of its own. Clusters that share a Kafka broker need different
    /// names.
    pub async fn start_as(nodes: usize, workers: usize, network: &str, mut settings: Vec<(String, String)>) -> Self {
        settings.push((NAME.to_owned(), network.to_owned()));
        Self::build(nodes, workers, None, settings).await
    }

    /// Like [`Self::start`], with disks on which every sync takes `sync` longer from the start.
    pub async fn start_on_slow_disks(nodes: usize, workers: usize, sync: Duration) -> Self {
        let mut cluster = Self::prepare(nodes, nodes, None, vec![]).await;
        cluster.slow_disks(sync);
        cluster.begin(workers).await;
        cluster
    }

    /// Like [`Self::start`], with links that can be cut.
    pub async fn start_with_links(nodes: usize, workers: usize) -> Self {
        Self::build(nodes, workers, Some(Links::new()), vec![]).await
    }

    /// Like [`Self::start_with_links`], with `settings` in every node's environment, and `spare` nodes that do not run
    /// and are not members.
    pub async fn start_with_links_and_spares(
        nodes: usize,
        spare: usize,
        workers: usize,
        settings: Vec<(String, String)>,
    ) -> Self {
        let mut cluster = Self::prepare(nodes + spare, nodes, Some(Links::new()), settings).await;
        cluster.begin(workers).await;
        cluster
    }

    /// Three nodes without workers, at these distances from each other and from the workers that will be added.
    pub async fn start_far_apart(links: Links) -> Self {
        let mut cluster = Self::prepare(3, 3, Some(links), vec![]).await;
        cluster.begin(0).await;
        cluster
    }

    /// Like [`Self::start`], with `spare` nodes that do not run and are not members.
    pub async fn start_with_spares(nodes: usize, spare: usize, workers: usize) -> Self {
        let mut cluster = Self::prepare(nodes + spare, nodes, None, vec![]).await;
        cluster.begin(workers).await;
        cluster
    }

    /// Nodes that do not run and are not members.
    pub async fn not_started(nodes: usize) -> Self {
        Self::prepare(nodes, 0, None, vec![]).await
    }

    async fn build(nodes: usize, workers: usize, links: Option<Links>, settings: Vec<(String, String)>) -> Self {
        let mut cluster = Self::prepare(nodes, nodes, links, settings).await;
        cluster.begin(workers).await;
        cluster
    }

    async fn prepare(nodes: usize, founders: usize, links: Option<Links>, settings: Vec<(String, String)>) -> Self {
        let permit = parallelism::enter().await;
        let seed = std::env::var("CIRO_TEST_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(rand::random);
        println!("seed: CIRO_TEST_SEED={seed}");
        let dir = tempfile::Builder::new().prefix("ciro-cluster-").tempdir().unwrap();
        run(clean(coordinator()).args(["generate-config", "test"]).arg(dir.path().join("node.toml")));
        fs::write(dir.path().join("worker.toml"), worker_configuration(&dir.path().join("executions"))).unwrap();
        let tasks = Tasks::new();
        let mut nodes: Vec<Node> = (0..nodes).map(|index| Node::prepare(dir.path(), index)).collect();
        if let Some(links) = &links {
            for (index, node) in nodes.iter_mut().enumerate() {
                node.relay = Some(links.relay(index, node.p2p, &tasks).await);
            }
        }
        nodes.iter_mut().skip(founders).for_each(|node| node.absent = true);
        let members: Vec<String> = nodes.iter().take(founders).map(Node::address).collect();
        let client = Client::new(&nodes.iter().map(|node| node.api).collect::<Vec<_>>());
        Self {
            observer: Observer::start(&client, &tasks),
            client,
            nodes,
            workers: Vec::new(),
            rng: StdRng::seed_from_u64(seed),
            tasks,
            links,
            network: settings.iter().find(|(name, _)| name == NAME).map_or(NETWORK.to_owned(), |(_, it)| it.clone()),
            settings,
            members: members.join(","),
            workers_died: false,
            library: machine::install(dir.path()),
            older_build: None,
            dir,
            _permit: permit,
        }
    }

    async fn begin(&mut self, workers: usize) {
        for node in 0..self.nodes.len() {
            if !self.nodes[node].absent {
                self.launch(node);
            }
        }
        if self.requires_tokens() {
            self.log_in().await;
        }
        self.all_ready().await;
        for _ in 0..workers {
            self.add_worker();
        }
        self.workers_online(workers).await;
    }

    /// The node's log since its first start.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.nodes[node].dir.join("log")).unwrap()
    }

    /// Waits until the node has logged `words`. Log lines are written with a short delay.
    pub async fn until_logged(&self, node: usize, words: &str) {
        until(secs(20), &format!("node {node} says: {words}"), async || self.log(node).contains(words).then_some(()))
            .await;
    }

    // ------------------------------------------------------------- starting

    /// The path of the nodes' configuration file.
    pub fn config(&self) -> PathBuf {
        self.dir.path().join("node.toml")
    }

    /// Starts a node without waiting for it.
    pub fn launch(&mut self, node: usize) {
        let mut command = clean(self.program(coordinator()));
        command.args(["start", "--config"]).arg(self.config());
        match &self.nodes[node].invitation {
            Some(token) => command.env("CIRO__CLUSTER__JOIN", &self.members).env("CIRO_INVITATION", token),
            None => command.env("CIRO__CLUSTER__INITIAL_MEMBERS", &self.members),
        };
        self.launch_with(node, command);
    }

    /// Like [`Self::launch`], with a command that names the other members itself.
    pub fn launch_with(&mut self, node: usize, mut command: Command) {
        let it = &mut self.nodes[node];
        assert!(it.process.is_none(), "node {node} runs already");
        self.observer.count_start(node);
        if let Some(port) = it.relay {
            command.env("CIRO__NETWORK__EXTERNAL_ADDRESSES", format!("/ip4/127.0.0.1/tcp/{port}"));
        }
        command
            .env("CIRO__API__BIND", format!("127.0.0.1:{}", it.api))
            .env(NAME, &self.network)
            .env("CIRO__NETWORK__P2P_PORT", it.p2p.to_string())
            .env("CIRO__NODE__DATA_DIR", it.dir.join("data"))
            .env("LD_PRELOAD", &self.library);
        command.envs(self.settings.iter().map(|(name, value)| (name, value)));
        it.absent = false;
        let process = Process::spawn(&format!("node {node}"), &mut command, &it.dir.join("log"));
        self.links.iter().for_each(|links| links.set_party(process.pid(), Party::Node(node)));
        it.process = Some(process);
    }

    /// Starts a node and waits until it is ready.
    pub async fn restart(&mut self, node: usize) {
        self.launch(node);
        self.ready(node).await;
    }

    /// Sets an environment variable. It applies when a node is started again.
    pub fn set(&mut self, name: &str, value: &str) {
        self.settings.retain(|(known, _)| known != name);
        self.settings.push((name.to_owned(), value.to_owned()));
    }

    // -------------------------------------------------------------- waiting

    pub async fn ready(&mut self, node: usize) {
        let (client, process) = (self.client.clone(), self.nodes[node].process.as_mut());
        let process = process.expect("the node was started");
        // A node that is restarted under load has to read its log and catch up, in a debug build on a machine of
        // unknown speed.
        until(secs(120), &format!("node {node} is ready"), async || {
            process.must_run();
            let answer = client.get_within(node, "/health/ready", secs(2)).await?;
            (answer.status == 200).then_some(())
        })
        .await;
    }

    pub async fn all_ready(&mut self) {
        for node in self.running() {
            self.ready(node).await;
        }
        self.leader().await;
    }

    /// Waits until `count` workers are online or busy.
    pub async fn workers_online(&mut self, count: usize) {
        let node = self.running()[0];
        until(secs(30), &format!("{count} workers are online"), async || {
            let status = self.client.get(node, "/status").await?.body;
            let online =
                status["workers"]["online"].as_u64().unwrap_or(0) + status["workers"]["busy"].as_u64().unwrap_or(0);
            (online == count as u64).then_some(())
        })
        .await;
    }

    /// The leader, as soon as all running nodes agree on it.
    pub async fn leader(&mut self) -> usize {
        let running = self.running();
        until(secs(30), "all nodes that run know one leader", async || {
            let mut views = Vec::new();
            for node in &running {
                let status = self.client.get_within(*node, "/status", secs(2)).await?.body;
                views.push((status["term"].as_u64()?, status["leader_id"].as_str()?.to_owned()));
            }
            let leader = self.nodes.iter().position(|node| node.id == views[0].1)?;
            (views.windows(2).all(|pair| pair[0] == pair[1]) && running.contains(&leader)).then_some(leader)
        })
        .await
    }

    /// A running node that is not the leader.
    pub async fn follower(&mut self) -> usize {
        let leader = self.leader().await;
        self.running().into_iter().find(|node| *node != leader).expect("a second node runs")
    }

    /// The nodes that run and are not paused.
    pub fn running(&self) -> Vec<usize> {
        let awake = |node: &Node| node.process.as_ref().is_some_and(|process| !process.paused());
        (0..self.nodes.len()).filter(|node| awake(&self.nodes[*node])).collect()
    }

    /// The URL of a node's API.
    pub fn api(&self, node: usize) -> String {
        format!("http://127.0.0.1:{}", self.nodes[node].api)
    }

    /// The command line with `--node` for this node, and with the client's token.
    pub fn remote(&self, node: usize, args: &[&str]) -> Command {
        let (mut command, token) = (clean(coordinator()), self.client.token());
        command.args(["--node", &self.api(node)]).args(args);
        if !token.is_empty() {
            command.env("CIRO_TOKEN", token);
        }
        command
    }

    /// The output of the command line with `--node` for this node.
    pub fn cli(&self, node: usize, args: &[&str]) -> String {
        run(&mut self.remote(node, args))
    }

    /// The output and the exit code of the command line without a reachable node.
    pub fn offline(&self, args: &[&str]) -> (String, Option<i32>) {
        let output = clean(coordinator()).args(["--node", "http://127.0.0.1:1"]).args(args).output().unwrap();
        (String::from_utf8(output.stdout).unwrap(), output.status.code())
    }

    /// Runs the command line with the configuration, environment and data of a node that does not run. Returns exit
    /// code, stdout and stderr.
    pub fn cli_on_stopped(&self, node: usize, args: &[&str]) -> (Option<i32>, String, String) {
        self.cli_on_stopped_with_input("", node, args)
    }

    /// Like [`Self::cli_on_stopped`], with `typed` as its standard input.
    pub fn cli_on_stopped_with_input(&self, typed: &str, node: usize, args: &[&str]) -> (Option<i32>, String, String) {
        let mut command = clean(coordinator());
        command
            .args(args)
            .arg("--config")
            .arg(self.config())
            .env(NAME, &self.network)
            .env("CIRO__NODE__DATA_DIR", self.nodes[node].dir.join("data"))
            .env("CIRO__CLUSTER__INITIAL_MEMBERS", &self.members)
            .stdin(fs::File::open(self.file("typed", typed.as_bytes())).unwrap());
        let output = command.output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    }

    /// Writes a file into the cluster's directory, and returns its path.
    pub fn file(&self, name: &str, bytes: &[u8]) -> String {
        let path = self.dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// The error output of a command that must fail.
    pub fn cli_fails(&self, node: usize, args: &[&str]) -> String {
        let output = self.remote(node, args).output().unwrap();
        assert!(!output.status.success(), "{args:?} succeeded");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// The members' multiaddrs.
    pub fn addresses(&self) -> Vec<String> {
        self.members.split(',').map(str::to_owned).collect()
    }

    /// The number of the worker with this id.
    pub fn worker_by_id(&self, id: &str) -> usize {
        let named = |worker: &Worker| {
            fs::read_to_string(worker.dir.join("data/worker.json"))
                .is_ok_and(|text| text.contains(&format!("\"{id}\"")))
        };
        self.workers.iter().position(named).unwrap_or_else(|| panic!("no worker has the id {id}"))
    }

    // --------------------------------------------------------------- ending

    /// Ends all faults and restarts everything that was killed.
    pub async fn heal(&mut self) {
        self.mend();
        self.nodes.iter().for_each(|node| node.machine.heal());
        for node in 0..self.nodes.len() {
            let absent = self.nodes[node].absent;
            match &mut self.nodes[node].process {
                Some(process) if process.paused() => process.signal(Signal::SIGCONT),
                Some(process) => process.must_run(),
                None if absent => {}
                None => self.launch(node),
            }
        }
        for worker in 0..self.workers.len() {
            match &mut self.workers[worker].process {
                Some(process) if process.paused() => process.signal(Signal::SIGCONT),
                Some(process) => process.must_run(),
                None => self.launch_worker(worker),
            }
        }
        self.all_ready().await;
    }

    /// Heals the cluster, runs the final checks, and stops everything cleanly.
    pub async fn finish(mut self) {
        self.heal().await;
        let nodes = self.running();
        checks::check_all(&self.client, &nodes, &self.observer, &self.executions_file(), self.workers_died).await;
        let workers = self.workers.iter_mut().map(|worker| worker.process.take());
        let nodes = self.nodes.iter_mut().map(|node| node.process.take());
        let mut all: Vec<Process> = workers.chain(nodes).flatten().collect();
        for process in &mut all {
            process.ask_to_stop().await;
        }
        for process in all {
            let status = process.wait(secs(15)).await;
            assert!(status.success(), "a clean stop ended with {status}");
        }
        self.tasks.cancel();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.tasks.cancel();
        if !std::thread::panicking() {
            return;
        }
        let logs = self.nodes.iter().map(|node| node.dir.join("log"));
        for log in logs.chain(self.workers.iter().map(|worker| worker.dir.join("log"))) {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("--- {}\n{}", log.display(), lines[lines.len().saturating_sub(40)..].join("\n"));
        }
        if std::env::var_os("CIRO_TEST_KEEP").is_some() {
            self.dir.disable_cleanup(true);
            eprintln!("kept {}", self.dir.path().display());
        }
    }
}

/// The longest time without a leader after a crash. A write that the old leader received is answered only after ten
/// seconds.
pub const ELECTION: Duration = secs(15);

/// Long election timeouts, so that a leader without CPU time for a second stays the leader. For tests in which only
/// their own fault may cause an election.
pub const LONG_ELECTION_TIMEOUTS: [(&str, &str); 2] =
    [("CIRO__CLUSTER__ELECTION_MIN_MS", "2000"), ("CIRO__CLUSTER__ELECTION_MAX_MS", "4000")];
