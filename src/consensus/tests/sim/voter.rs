//! Candidacies of simulated nodes: the rules of `consensus::leadership::election`, on the simulated clock.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime as _, Instant as _, ServerState};
use rand::Rng as _;

use super::runtime::{Instant, Runtime};
use super::{Incarnation, Raft, id, settings};
use crate::trackers::elections::Ballots;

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
            let due = self.world.with(|it| {
                let voter = it.voters[self.current_role];
                voter.ballots.due(voter.heard, settings().lease(), wait, it.sync)
            });
            if votes && metrics.state != ServerState::Leader && due.is_some_and(|due| due <= Instant::now()) {
                self.vote(|voter| voter.ballots.promise(Instant::now()));
                drop(raft.trigger().elect(true).await);
                wait = draw();
            }
        }
    }

    /// Records an event of an election, unless the node has crashed.
    pub fn vote(&self, note: impl FnOnce(&mut Voter)) {
        if !self.is_over() {
            self.world.with(|it| note(&mut it.voters[self.current_role]));
        }
    }
}
