//! Candidacies of simulated nodes: the rules of `consensus::leadership::election`, on the simulated clock.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use openraft::{AsyncRuntime as _, Instant as _, ServerState};
use rand::RngExt as _;

use super::runtime::{Instant, Runtime};
use super::{Bug, Incarnation, NODES, Raft, id, settings};
use crate::trackers::elections::{Ballots, Pace, TURN};

/// Interval of checks.
const LOOK: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
pub struct Voter {
    pub ballots: Ballots<Instant>,
    heard: Instant,
}

impl Voter {
    pub fn new() -> Self {
        Self { ballots: Ballots::default(), heard: Instant::now() }
    }

    pub fn hear(&mut self) {
        self.heard = Instant::now();
        self.ballots.close();
    }
}

impl Incarnation {
    /// Stands for election whenever that is due, until the node crashes.
    pub async fn stand(self, raft: Raft) {
        let draw = || self.world.with(|it| it.rng.random_range(settings().draws()));
        let mut wait = draw();
        while !self.is_over() {
            Runtime::sleep(LOOK).await;
            let metrics = raft.metrics().borrow_watched().clone();
            let votes = metrics.membership_config.membership().voter_ids().any(|voter| voter == id(self.node()));
            if !votes || metrics.state == ServerState::Leader {
                continue;
            }
            let leader = metrics.current_leader.map(|leader| usize::from(leader.0[0]));
            let gone = leader.and_then(|leader| Some((leader, self.gone_after(leader)?)));
            if let Some((leader, _)) = gone {
                drop(raft.handle_transfer_leader(TransferLeaderRequest::new(metrics.vote, id(leader), None)).await);
            }
            let (pace, turn) = self.pace_and_turn(leader);
            let (lease, delay) = gone.map_or((settings().lease(), wait), |(_, missed)| (missed, TURN * turn));
            let voter = self.world.with(|it| it.voters[self.current_role]);
            let due = voter.ballots.due(voter.heard, lease, delay + pace.stagger(turn), pace);
            if due.is_some_and(|due| due <= Instant::now()) {
                self.vote(|voter| voter.ballots.promise(Instant::now()));
                drop(raft.trigger().elect(true).await);
                wait = draw();
            }
        }
    }

    /// The silence after which this voter has taken the leader for ended, if it has. The network refuses connections
    /// to a node that is cut off, so the voter is often wrong.
    fn gone_after(&self, leader: usize) -> Option<Duration> {
        self.world.with(|it| {
            let missed = settings().missed_after(it.round_trip(self.node(), leader)) / 2;
            let may_release = !it.lease_reads || it.bug == Some(Bug::ReleasedLease);
            let is_refused = it.nodes[leader].is_none() || it.cut[leader];
            (may_release && is_refused && it.voters[self.current_role].heard.elapsed() >= missed).then_some(missed)
        })
    }

    fn pace_and_turn(&self, leader: Option<usize>) -> (Pace, u32) {
        let mut voters: Vec<usize> = (0..NODES).filter(|node| Some(*node) != leader).collect();
        voters.sort_by_key(|node| (Some(*node) < leader, *node));
        let turn = voters.iter().position(|node| *node == self.node()).unwrap_or(0);
        self.world.with(|it| {
            let round_trip = voters.iter().map(|node| it.round_trip(self.node(), *node)).max().unwrap();
            (Pace { sync: it.sync, round_trip }, u32::try_from(turn).unwrap())
        })
    }

    /// Records an event of an election, unless the node has crashed.
    pub fn vote(&self, note: impl FnOnce(&mut Voter)) {
        if !self.is_over() {
            self.world.with(|it| note(&mut it.voters[self.current_role]));
        }
    }
}
