//! Causes the faults of a [`Schedule`](super::schedule::Schedule), and ends them.

use std::time::Duration;

use ciro_base::clock;
use reqwest::Method;

use super::schedule::{Event, Fault, Round, Target};
use super::stored_files;
use crate::harness::cluster::Cluster;
use crate::harness::links::Party;
use crate::{secs, until};

/// The nodes that clients ask. They are never removed from the cluster.
pub const FOUNDERS: usize = 3;

/// The node that joins and leaves, each time with a new identity.
const NEWCOMER: usize = FOUNDERS;

/// The delay of every sync on a slow disk.
const SLOW: Duration = Duration::from_millis(150);

const HOUR_MS: i64 = 3_600_000;

/// The begin or the end of a fault.
struct Act {
    at: Duration,
    event: usize,
    ends: bool,
}

/// The node or worker that each event of the round affects.
type Victims = Vec<Option<usize>>;

pub struct Nemesis {
    begun: std::time::Instant,
    /// A log of the faults.
    pub fault_log: Vec<String>,
}

impl Nemesis {
    pub fn new() -> Self {
        Self { begun: clock::instant(), fault_log: Vec::new() }
    }

    fn note(&mut self, what: &str) {
        let line = format!("{:>8.3} s  {what}", self.begun.elapsed().as_secs_f64());
        println!("{line}");
        self.fault_log.push(line);
    }

    /// Causes and ends the faults of one round, then waits for its pause.
    pub async fn round(&mut self, cluster: &mut Cluster, round: &Round) {
        let mut acts: Vec<Act> = Vec::new();
        for (event, it) in round.events.iter().enumerate() {
            acts.push(Act { at: it.after, event, ends: false });
            acts.push(Act { at: it.after + it.length, event, ends: true });
        }
        acts.sort_by_key(|act| (act.at, act.ends));
        let start = clock::instant();
        let mut victims: Victims = vec![None; round.events.len()];
        for act in acts {
            tokio::time::sleep(act.at.saturating_sub(start.elapsed())).await;
            let event = &round.events[act.event];
            if act.ends {
                if let Some(victim) = victims[act.event] {
                    self.end(cluster, event.fault, victim).await;
                }
            } else {
                let victim = victim(cluster, event, &victims).await;
                victims[act.event] = Some(victim);
                self.begin(cluster, event, victim).await;
            }
        }
        if round.events.iter().any(|event| event.fault == Fault::Churn) {
            replace_newcomer(cluster).await;
        }
        tokio::time::sleep(round.pause).await;
    }

    async fn begin(&mut self, cluster: &mut Cluster, event: &Event, victim: usize) {
        let whom = if event.fault == Fault::KillWorker { "worker" } else { "node" };
        self.note(&format!("{:?} {whom} {victim} ({:?}) for {:?}", event.fault, event.target, event.length));
        let node = Party::Node(victim);
        let others = others(victim).map(Party::Node);
        match event.fault {
            Fault::Kill => cluster.kill(victim),
            Fault::Pause => cluster.pause(victim),
            Fault::Partition => others.iter().for_each(|other| cluster.cut(node, *other)),
            Fault::HalfPartition => cluster.cut(node, others[0]),
            Fault::Deaf => others.iter().for_each(|other| cluster.cut_one_way(*other, node)),
            Fault::Mute => others.iter().for_each(|other| cluster.cut_one_way(node, *other)),
            Fault::SlowDisk => cluster.nodes[victim].machine.slow_disk(SLOW),
            Fault::FullDisk => cluster.nodes[victim].machine.free_space(Some(0)),
            Fault::ClockAhead => cluster.nodes[victim].machine.wall_clock(HOUR_MS),
            Fault::ClockBehind => cluster.nodes[victim].machine.wall_clock(-HOUR_MS),
            Fault::KillWorker => cluster.kill_worker(victim),
            Fault::RollingRestart => self.roll(cluster).await,
            Fault::Churn => self.admit(cluster).await,
            Fault::DamagedBlocks => stored_files::damage_blocks(cluster, victim, FOUNDERS),
            Fault::EmptiedFiles => {
                cluster.kill(victim);
                stored_files::empty(cluster, victim, FOUNDERS);
            }
            Fault::ReadOnlyFiles => cluster.nodes[victim].machine.read_only_files(true),
            Fault::SlowCopies => cluster.nodes[victim].machine.slow_copies(SLOW),
        }
    }

    async fn end(&mut self, cluster: &mut Cluster, fault: Fault, victim: usize) {
        self.note(&format!("{fault:?} {victim} ends"));
        let node = Party::Node(victim);
        match fault {
            Fault::Kill | Fault::EmptiedFiles => cluster.launch(victim),
            Fault::Pause => cluster.resume(victim),
            Fault::Partition | Fault::HalfPartition | Fault::Deaf | Fault::Mute => {
                others(victim).into_iter().for_each(|other| cluster.mend_link(node, Party::Node(other)));
            }
            Fault::SlowDisk => cluster.nodes[victim].machine.slow_disk(Duration::ZERO),
            Fault::FullDisk => cluster.nodes[victim].machine.free_space(None),
            Fault::ClockAhead | Fault::ClockBehind => cluster.nodes[victim].machine.wall_clock(0),
            Fault::KillWorker => cluster.launch_worker(victim),
            Fault::RollingRestart | Fault::DamagedBlocks => {}
            Fault::ReadOnlyFiles => cluster.nodes[victim].machine.read_only_files(false),
            Fault::SlowCopies => cluster.nodes[victim].machine.slow_copies(Duration::ZERO),
            Fault::Churn => self.dismiss(cluster).await,
        }
    }

    /// Gets an invitation from any node and starts the newcomer with it.
    async fn admit(&mut self, cluster: &mut Cluster) {
        let token = until(secs(60), "a node invites", async || {
            for node in founders(cluster) {
                let request = cluster.client.request(node, Method::POST, "/cluster/invitations").timeout(secs(2));
                let Ok(answer) = request.send().await else { continue };
                let body: serde_json::Value = answer.json().await.unwrap_or_default();
                if let Some(token) = body["token"].as_str() {
                    return Some(token.to_owned());
                }
            }
            None
        })
        .await;
        cluster.join(NEWCOMER, &token);
    }

    /// Removes the newcomer, at whatever stage of joining it is, and stops it.
    async fn dismiss(&mut self, cluster: &mut Cluster) {
        let was = removed(cluster).await;
        if cluster.take_exited(NEWCOMER) {
            // Removed while it was joining, the newcomer tried again, was refused and exited.
            cluster.nodes[NEWCOMER].absent = true;
        } else {
            cluster.retire(NEWCOMER).await;
        }
        self.note(&format!("the newcomer is removed; it was {was}"));
    }

    async fn roll(&mut self, cluster: &mut Cluster) {
        for node in 0..FOUNDERS {
            cluster.stop(node).await;
            cluster.restart(node).await;
            self.note(&format!("node {node} is back"));
        }
    }
}

/// Prepares a new newcomer. The old one may have become a voter just before it stopped. Its removal then needs all
/// three founders, so the other faults of the round must have ended.
async fn replace_newcomer(cluster: &mut Cluster) {
    removed(cluster).await;
    cluster.replace_node(NEWCOMER);
}

/// Removes the newcomer until no node has it as a member, and returns what it was before.
async fn removed(cluster: &Cluster) -> &'static str {
    let id = cluster.nodes[NEWCOMER].id.clone();
    let mut was = "unknown";
    until(secs(60), "the newcomer is no member any more", async || {
        for node in founders(cluster) {
            let path = "/cluster?consistency=linearizable";
            let Some(view) = cluster.client.get_within(node, path, secs(2)).await else { continue };
            if view.status != 200 {
                continue;
            }
            let names = |field: &str| view.body[field].to_string().contains(&id);
            if !names("members") && !names("change_in_flight") {
                return Some(());
            }
            was = if names("voters") { "a voter" } else { "joining" };
            let path = format!("/cluster/members/{id}?force=true");
            let request = cluster.client.request(node, Method::DELETE, &path).timeout(secs(2));
            if request.send().await.is_ok_and(|answer| answer.status().is_success()) {
                break;
            }
        }
        None
    })
    .await;
    was
}

/// The founders that run.
fn founders(cluster: &Cluster) -> Vec<usize> {
    cluster.running().into_iter().filter(|node| *node < FOUNDERS).collect()
}

/// The other founders.
fn others(node: usize) -> [usize; FOUNDERS - 1] {
    std::array::from_fn(|turn| (node + 1 + turn) % FOUNDERS)
}

/// The node or worker for an event: one that no other event of the round affects.
async fn victim(cluster: &Cluster, event: &Event, victims: &[Option<usize>]) -> usize {
    let wanted = match event.target {
        Target::Node(node) => node,
        Target::Leader => leader(cluster).await,
        Target::Follower => others(leader(cluster).await)[0],
    };
    match event.fault {
        Fault::KillWorker => return wanted % cluster.workers.len(),
        Fault::Churn => return NEWCOMER,
        _ => {}
    }
    // The leader may be the newcomer, so the search continues with the founders.
    let mut founders = (0..FOUNDERS).map(|turn| (wanted + turn) % FOUNDERS);
    let free = founders.find(|node| !victims.contains(&Some(*node)));
    free.expect("a round has fewer faults than there are nodes")
}

/// The leader, according to the first node that knows one.
async fn leader(cluster: &Cluster) -> usize {
    for node in cluster.running() {
        let Some(answer) = cluster.client.get_within(node, "/status", Duration::from_millis(500)).await else {
            continue;
        };
        let id = answer.body["leader_id"].as_str().unwrap_or_default();
        if let Some(leader) = cluster.nodes.iter().position(|node| node.id == id) {
            return leader;
        }
    }
    0
}
