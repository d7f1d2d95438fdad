//! A coordinator: its copy of the state, the received heartbeats, and whether it believes to be the leader.
//!
//! A crash loses state, heartbeats and duties. The node restarts from an older snapshot and the log after it.

use std::time::Instant;

use ciro_base::soft_state::Heartbeats;
use ciro_consensus::LogClock;
use ciro_domain::testing::fixtures;
use ciro_domain::{State, Timestamp};

use super::duties::Duties;
use super::world::{START, World, note};
use crate::sim_duties::DutyInput;

pub(super) struct Node {
    pub up: bool,
    /// Incremented by each crash.
    pub life: u32,
    pub state: State,
    pub heartbeats: Heartbeats,
    /// The term in which the node believes to be the leader.
    pub leads: Option<u64>,
    pub duties: Option<Box<Duties>>,
    /// The node that it believes to be the leader.
    pub hint: Option<usize>,
    /// Partitioned from the other nodes, but not from workers, Kafka and chain.
    pub cut: bool,
    pub paused_until: u64,
    /// Offset of its wall clock, in milliseconds.
    pub skew: i64,
    log_clock: LogClock,
    snapshot: Option<Vec<u8>>,
}

impl Node {
    pub fn new(workers_max: usize) -> Self {
        Self {
            up: true,
            life: 0,
            state: fixtures::small(workers_max, None),
            heartbeats: Heartbeats::default(),
            leads: None,
            duties: None,
            hint: None,
            cut: false,
            paused_until: 0,
            skew: 0,
            log_clock: LogClock::default(),
            snapshot: None,
        }
    }

    /// The time of the log's clock on this node.
    pub fn log_now(&mut self, now: u64, instant: Instant) -> Timestamp {
        let wall = Timestamp((START + now).saturating_add_signed(self.skew));
        self.log_clock.advance(wall, self.state.now(), self.state.has_attempts(), instant)
    }
}

impl World {
    pub(super) fn begin_nodes(&mut self) {
        for node in 0..self.nodes.len() {
            let at = self.between(3_000, 9_000);
            self.after(at, "snapshot", move |world| world.take_snapshot(node));
        }
    }

    fn take_snapshot(&mut self, node: usize) {
        if self.nodes[node].up {
            self.nodes[node].snapshot = Some(fixtures::bytes(&self.nodes[node].state));
        }
        if !self.is_quiet() {
            let at = self.between(6_000, 12_000);
            self.after(at, "snapshot", move |world| world.take_snapshot(node));
        }
    }

    /// Whether a duty that started in this life and term may continue.
    pub(super) fn leads(&self, node: usize, life: u32, term: u64) -> bool {
        let node = &self.nodes[node];
        node.up && node.life == life && node.leads == Some(term) && node.duties.is_some()
    }

    pub(super) fn is_paused(&self, node: usize) -> bool {
        self.nodes[node].paused_until > self.now
    }

    pub(super) fn duty_input(&mut self, node: usize) -> DutyInput<'_> {
        let now = self.instant();
        let at = self.nodes[node].log_now(self.now, now);
        let node = &self.nodes[node];
        DutyInput { state: &node.state, heartbeats: &node.heartbeats, at, now }
    }

    pub(super) fn crash(&mut self, node: usize) {
        if !self.nodes[node].up {
            return;
        }
        note!(
            self,
            "node {node} crashes, leading: {:?}, applied {}",
            self.nodes[node].leads,
            self.nodes[node].state.applied()
        );
        let dead = &mut self.nodes[node];
        dead.up = false;
        dead.life += 1;
        dead.leads = None;
        dead.duties = None;
        dead.hint = None;
        dead.cut = false;
        dead.paused_until = 0;
        if self.log.leader == Some(node) {
            self.log.leader = None;
        }
        let back = self.between(200, 4_000);
        self.after(back, "restart", move |world| world.restart(node));
    }

    fn restart(&mut self, node: usize) {
        let bytes = self.nodes[node].snapshot.take();
        let state = fixtures::small(self.workers_max, bytes.as_deref());
        note!(self, "node {node} is back, from a snapshot at {}", state.applied());
        if let Some(hash) = self.log.hash_at(state.applied()) {
            assert_eq!(state.hash(), hash, "the snapshot of node {node} at {} differs", state.applied());
        }
        let back = &mut self.nodes[node];
        back.snapshot = bytes;
        back.state = state;
        back.heartbeats = Heartbeats::default();
        back.log_clock = LogClock::default();
        back.up = true;
        self.apply_later(node);
    }

    pub(super) fn heal(&mut self, node: usize, life: u32) {
        if self.nodes[node].life == life {
            self.nodes[node].cut = false;
            self.apply_later(node);
            self.commit_later();
        }
    }

    /// Randomly crashes or deposes the leader between two steps of a duty. True if it crashed.
    pub(super) fn dies_here(&mut self, node: usize) -> bool {
        if self.chance(self.faults.step) {
            self.crash(node);
            return true;
        }
        if self.chance(self.faults.step / 2) {
            self.depose();
        }
        false
    }
}
