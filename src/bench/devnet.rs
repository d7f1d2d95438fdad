//! Control of the development network: kills, pauses and restarts its processes.
//!
//! Signals go only to processes that the network's own status names, and only if their names are as
//! expected.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ciro_base::clock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use tokio::process::Command;

use super::DevnetArgs;
use super::cluster::Cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A dozing process runs for a tenth of the time.
const AWAKE: Duration = Duration::from_millis(10);
const ASLEEP: Duration = Duration::from_millis(90);

/// The fields of the network's status that benches need.
#[derive(Clone, Debug, Deserialize)]
struct Status {
    nodes: Vec<Member>,
    run_dir: Option<PathBuf>,
    #[serde(default)]
    workers: Vec<WorkerProcess>,
    #[cfg(feature = "kafka")]
    #[serde(default)]
    kafka: Option<Broker>,
    #[serde(default)]
    chain: Option<Chain>,
}

#[cfg(feature = "kafka")]
#[derive(Clone, Debug, Deserialize)]
struct Broker {
    kind: String,
    pid: Option<i32>,
}

#[derive(Clone, Debug, Deserialize)]
struct Chain {
    pid: Option<i32>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct WorkerProcess {
    pub index: u32,
    pub worker_id: Option<String>,
    pub pid: Option<i32>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Member {
    pub index: u32,
    pub api: String,
    #[serde(default)]
    p2p: String,
    pub pid: Option<i32>,
}

/// Everything that a new node needs to join the network.
pub(super) struct Network {
    /// Path of the configuration that all nodes share.
    pub config: PathBuf,
    /// Multiaddrs of the members, comma separated.
    pub addresses: String,
}

pub(super) struct Devnet {
    status: Source,
    restart: String,
}

enum Source {
    File(PathBuf),
    Command(String),
}

impl Devnet {
    pub(super) fn new(args: &DevnetArgs) -> Self {
        let status = match &args.devnet_status {
            Some(file) => Source::File(file.clone()),
            None => Source::Command(args.status_command.clone()),
        };
        Self { status, restart: args.restart_command.clone() }
    }

    pub(super) async fn members(&self) -> anyhow::Result<Vec<Member>> {
        Ok(self.status().await?.nodes)
    }

    pub(super) async fn workers(&self) -> anyhow::Result<Vec<WorkerProcess>> {
        Ok(self.status().await?.workers)
    }

    pub(super) async fn network(&self) -> anyhow::Result<Network> {
        let status = self.status().await?;
        let run_dir = status.run_dir.context("the status of the network has no run_dir")?;
        let addresses: Vec<String> = status.nodes.into_iter().map(|node| node.p2p).collect();
        Ok(Network { config: run_dir.join("node.toml"), addresses: addresses.join(",") })
    }

    async fn status(&self) -> anyhow::Result<Status> {
        let text = match &self.status {
            Source::File(path) => tokio::fs::read(path).await.with_context(|| format!("read {}", path.display()))?,
            Source::Command(command) => shell(command).await?,
        };
        serde_json::from_slice(&text).context("the status of the network has an unexpected format")
    }

    pub(super) async fn restart(&self, member: &Member) -> anyhow::Result<()> {
        shell(&self.restart.replace("{index}", &member.index.to_string())).await.map(drop)
    }
}

impl Devnet {
    /// The leader and the other nodes, once all are ready and one leads.
    pub(super) async fn until_ready(
        &self,
        cluster: &Cluster,
        patience: Duration,
    ) -> anyhow::Result<(Member, Vec<Member>)> {
        let mut members = self.wait_ready(cluster, patience).await?;
        if members.len() < 2 {
            bail!("the network has only one node, so no other can take over");
        }
        let deadline = clock::instant() + patience;
        loop {
            for at in 0..members.len() {
                if cluster.status(&members[at].api).await.is_ok_and(|status| status.role == "leader") {
                    return Ok((members.swap_remove(at), members));
                }
            }
            if clock::instant() > deadline {
                bail!("the cluster has no leader");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// All nodes, once each is ready.
    pub(super) async fn wait_ready(&self, cluster: &Cluster, patience: Duration) -> anyhow::Result<Vec<Member>> {
        let deadline = clock::instant() + patience;
        let members = self.members().await?;
        for member in &members {
            while !cluster.is_ready(&member.api).await {
                if clock::instant() > deadline {
                    bail!("node {} at {} is not ready after {} s", member.index, member.api, patience.as_secs());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(members)
    }
}

#[cfg(feature = "kafka")]
impl Devnet {
    /// Pauses all nodes until the result is dropped.
    pub(super) async fn pause_nodes(&self) -> anyhow::Result<Paused> {
        let mut paused = Paused(vec![]);
        for member in self.members().await? {
            paused.add(member.pid, &format!("node {}", member.index), OURS)?;
        }
        Ok(paused)
    }

    /// Pauses the Kafka broker until the result is dropped.
    pub(super) async fn pause_broker(&self) -> anyhow::Result<Paused> {
        let broker = self.status().await?.kafka.context("the development network has no Kafka broker")?;
        let mut paused = Paused(vec![]);
        let name = if broker.kind == "apache" { "java" } else { OURS };
        paused.add(broker.pid, "the broker", name)?;
        Ok(paused)
    }
}

impl Devnet {
    /// Pauses the Starknet node until the result is dropped.
    pub(super) async fn pause_chain(&self) -> anyhow::Result<Paused> {
        let chain = self.status().await?.chain.context("the development network has no chain")?;
        let mut paused = Paused(vec![]);
        paused.add(chain.pid, "the chain", "starknet-devnet")?;
        Ok(paused)
    }
}

/// Paused processes. They continue when this is dropped.
pub(super) struct Paused(Vec<Pid>);

impl Paused {
    fn add(&mut self, pid: Option<i32>, whose: &str, name: &str) -> anyhow::Result<()> {
        self.0.push(signal_ours(pid, whose, name, Signal::SIGSTOP)?);
        Ok(())
    }

    /// Runs `work` while the processes doze: they run for a tenth of the time.
    pub(super) async fn doze_beside<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            for (signal, time) in [(Signal::SIGCONT, AWAKE), (Signal::SIGSTOP, ASLEEP)] {
                self.send(signal);
                if let Ok(done) = tokio::time::timeout(time, &mut work).await {
                    return done;
                }
            }
        }
    }

    /// Ignores processes that have ended.
    fn send(&self, signal: Signal) {
        for pid in &self.0 {
            let _ = kill(*pid, signal);
        }
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.send(Signal::SIGCONT);
    }
}

impl WorkerProcess {
    /// Sends SIGKILL: the worker can not sign off.
    pub(super) fn kill(&self) -> anyhow::Result<()> {
        signal_ours(self.pid, &format!("worker {}", self.index), OURS, Signal::SIGKILL).map(drop)
    }
}

impl Member {
    /// Sends SIGKILL: the node can not hand leadership over.
    pub(super) fn kill(&self) -> anyhow::Result<()> {
        signal_ours(self.pid, &format!("node {}", self.index), OURS, Signal::SIGKILL).map(drop)
    }

    /// Sends SIGTERM: the node hands leadership over and stops.
    pub(super) fn terminate(&self) -> anyhow::Result<()> {
        signal_ours(self.pid, &format!("node {}", self.index), OURS, Signal::SIGTERM).map(drop)
    }

    /// Whether its process is running.
    pub(super) fn runs(&self) -> bool {
        let Some(pid) = self.pid else { return false };
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // A zombie has ended and only waits for its parent.
        stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with('Z'))
    }
}

/// Prefix of the process names of this project.
const OURS: &str = "ciro-";

/// Sends `signal` to a process, if its name begins with `name`.
fn signal_ours(pid: Option<i32>, whose: &str, name: &str, signal: Signal) -> anyhow::Result<Pid> {
    let pid = pid.filter(|pid| *pid > 1).with_context(|| format!("{whose} has no process"))?;
    let found = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    if !found.starts_with(name) {
        bail!("process {pid} of {whose} is {:?}, not a program of this network, so it was not signalled", found.trim());
    }
    let pid = Pid::from_raw(pid);
    kill(pid, signal).with_context(|| format!("send {signal} to process {pid}"))?;
    Ok(pid)
}

async fn shell(command: &str) -> anyhow::Result<Vec<u8>> {
    let output = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .output()
        .await
        .with_context(|| format!("run {command:?}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{command:?} ended with {}: {}", output.status, said.trim());
    }
    Ok(output.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn devnet(status: &str, restart: &str) -> Devnet {
        Devnet { status: Source::Command(status.to_owned()), restart: restart.to_owned() }
    }

    #[tokio::test]
    async fn the_output_of_the_status_command_is_parsed() {
        let status = r#"echo '{"nodes":[{"index":2,"node_id":"x","role":"leader","api":"http://127.0.0.1:1","p2p":"/ip4","pid":7,"data_dir":"/d"},{"index":3,"node_id":"y","role":"unknown","api":"http://127.0.0.1:2","p2p":"/ip4","pid":null,"data_dir":"/d"}],"workers":[],"run_dir":"/r"}'"#;
        let members = devnet(status, "").members().await.unwrap();
        assert_eq!((members[0].index, members[0].pid), (2, Some(7)));
        assert_eq!(members[1].pid, None);
        assert!(members[1].kill().unwrap_err().to_string().contains("no process"));
    }

    #[tokio::test]
    async fn the_error_of_a_failed_command_has_its_output() {
        let error = devnet("echo out of nodes >&2; exit 3", "").members().await.unwrap_err().to_string();
        assert!(error.contains("out of nodes") && error.contains('3'), "{error}");
        assert!(devnet("echo nonsense", "").members().await.is_err());
    }

    #[tokio::test]
    async fn the_restart_command_gets_the_nodes_number() {
        let dir = tempfile::tempdir().unwrap();
        let note = dir.path().join("note");
        let member = Member { index: 3, api: String::new(), p2p: String::new(), pid: None };
        devnet("", &format!("echo start {{index}} > {}", note.display())).restart(&member).await.unwrap();
        assert_eq!(std::fs::read_to_string(note).unwrap(), "start 3\n");
    }

    #[tokio::test]
    async fn a_dozing_process_runs_at_times_and_continues_afterwards() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id();
        let is = |state: char| {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
            stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(state))
        };
        let turns_to = async |state: char| {
            let deadline = clock::instant() + Duration::from_secs(30);
            while !is(state) {
                assert!(clock::instant() < deadline, "process {pid} never is in state {state}");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let paused = Paused(vec![Pid::from_raw(i32::try_from(pid).unwrap())]);
        let done = paused.doze_beside(async {
            for state in ['T', 'S', 'T'] {
                turns_to(state).await;
            }
            "done"
        });
        assert_eq!(done.await, "done");
        drop(paused);
        turns_to('S').await;
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_foreign_process_is_not_killed() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let member = Member { index: 1, api: String::new(), p2p: String::new(), pid: Some(pid) };
        assert!(member.kill().unwrap_err().to_string().contains("not a program of this network"));
        assert_eq!(child.try_wait().unwrap(), None, "still runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
