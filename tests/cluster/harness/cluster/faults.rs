//! Faults that a test can cause in a cluster.

use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::{Cluster, Node};
use crate::harness::checks;
use crate::harness::links::{Links, Party};
use crate::harness::observer::Observer;
use crate::secs;

impl Cluster {
    /// Makes every sync on all nodes take `sync` longer.
    pub fn slow_disks(&self, sync: Duration) {
        self.nodes.iter().for_each(|node| node.machine.slow_disk(sync));
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes[node].process.take().expect("the node runs").kill();
    }

    pub fn pause(&mut self, node: usize) {
        self.nodes[node].process.as_mut().expect("the node runs").signal(Signal::SIGSTOP);
    }

    pub fn resume(&mut self, node: usize) {
        self.nodes[node].process.as_mut().expect("the node runs").signal(Signal::SIGCONT);
    }

    pub fn kill_worker(&mut self, worker: usize) {
        self.workers_died = true;
        self.workers[worker].process.take().expect("the worker runs").kill();
    }

    pub fn pause_worker(&mut self, worker: usize) {
        self.workers[worker].process.as_mut().expect("the worker runs").signal(Signal::SIGSTOP);
    }

    pub fn resume_worker(&mut self, worker: usize) {
        self.workers[worker].process.as_mut().expect("the worker runs").signal(Signal::SIGCONT);
    }

    /// Cuts the link between the two until [`Self::heal`].
    pub fn cut(&self, a: Party, b: Party) {
        self.links.as_ref().expect("started with links").cut(a, b);
    }

    /// Cuts one direction: `listener` receives nothing from `speaker` until the link is mended.
    pub fn cut_one_way(&self, speaker: Party, listener: Party) {
        self.links.as_ref().expect("started with links").cut_one_way(speaker, listener);
    }

    /// Mends both directions of a link.
    pub fn mend_link(&self, a: Party, b: Party) {
        self.links.as_ref().expect("started with links").mend(a, b);
    }

    /// Mends every link.
    pub fn mend(&self) {
        self.links.iter().for_each(Links::mend_all);
    }

    pub fn executions(&self, name: &str) -> usize {
        checks::executions_by_name(&self.executions_file()).get(name).copied().unwrap_or(0)
    }

    /// Stops a node cleanly, also one that was started a moment ago.
    pub async fn stop(&mut self, node: usize) {
        let mut process = self.nodes[node].process.take().expect("the node runs");
        process.ask_to_stop().await;
        let status = process.wait(secs(15)).await;
        assert!(status.success(), "a clean stop ended with {status}");
    }

    /// Returns whether the node has exited by itself. If so, the test does not fail because of that.
    pub fn take_exited(&mut self, node: usize) -> bool {
        let ended = self.nodes[node].process.as_mut().is_some_and(|process| process.exited().is_some());
        if ended {
            self.nodes[node].process = None;
        }
        ended
    }

    pub(super) fn executions_file(&self) -> PathBuf {
        self.dir.path().join("executions")
    }

    /// Gives a node that does not run and is not a member a new identity and an empty data directory.
    pub fn replace_node(&mut self, node: usize) {
        assert!(self.nodes[node].process.is_none() && self.nodes[node].absent, "node {node} runs, or will");
        self.nodes[node].wipe();
    }

    /// Copies the data directory of a node, which must not run, to a spare node.
    pub fn copy_data(&mut self, from: usize, to: usize) {
        assert!(self.nodes[from].process.is_none() && self.nodes[to].process.is_none(), "node {from} or {to} runs");
        let [original, copy] = self.nodes.get_disjoint_mut([from, to]).unwrap();
        copy.become_copy_of(original);
    }

    /// Starts a spare node with an invitation.
    pub fn join(&mut self, node: usize, token: &str) {
        self.nodes[node].invitation = Some(token.to_owned());
        self.launch(node);
    }

    /// Stops a removed node for good.
    pub async fn retire(&mut self, node: usize) {
        let mut process = self.nodes[node].process.take().expect("the node runs");
        process.signal(Signal::SIGTERM);
        process.wait(secs(15)).await;
        self.nodes[node].absent = true;
    }

    /// Replaces all nodes, none of which may run, by new ones with new identities and empty directories. Observations
    /// of the old cluster are dropped.
    pub fn replace_nodes(&mut self) {
        for index in 0..self.nodes.len() {
            assert!(self.nodes[index].process.is_none(), "node {index} runs");
            let consistency = Node::prepare(self.dir.path(), self.nodes.len() + index);
            let api = self.nodes[index].api;
            self.nodes[index] = Node { api, ..consistency };
        }
        self.members = self.nodes.iter().map(Node::address).collect::<Vec<_>>().join(",");
        self.observer = Observer::start(&self.client, &self.tasks);
    }
}
