//! Nodes that are far apart, and the lease that this needs.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime as _, Instant as _, ServerState};

use super::runtime::{Instant, Runtime, run};
use super::{Bug, Inner, NODES, World};

impl Inner {
    pub(super) fn round_trip(&self, a: usize, b: usize) -> Duration {
        if a == b { Duration::ZERO } else { self.round_trips[NODES - a - b] }
    }
}

/// A world without faults, with lease reads, and with these round trips.
fn quiet(seed: u64, round_trips_ms: [u64; NODES], bug: Option<Bug>) -> World {
    println!("seed {seed}");
    let world = World::new(seed, bug);
    world.with(|it| {
        (it.loss, it.twice, it.delay, it.sync, it.lease_reads) = (0, 0, 5, Duration::from_millis(8), true);
        it.round_trips = round_trips_ms.map(Duration::from_millis);
    });
    world
}

impl World {
    fn terms(&self) -> Vec<u64> {
        (0..NODES).map(|node| self.running(node).unwrap().0.metrics().borrow_watched().current_term).collect()
    }

    /// Cuts the leader off, and writes through the others until one write is acknowledged. Returns the old leader.
    async fn replace_leader(&self) -> usize {
        let leads =
            |node: &usize| self.running(*node).unwrap().0.metrics().borrow_watched().state == ServerState::Leader;
        let (old, before) = ((0..NODES).find(leads).unwrap(), self.with(|it| it.seen.writes));
        self.with(|it| it.cut[old] = true);
        while self.with(|it| it.seen.writes) == before {
            self.wait(5, 5).await;
            if let Some((raft, incarnation)) =
                (0..NODES).find(|node| *node != old && leads(node)).and_then(|node| self.running(node))
            {
                self.write(&raft, &incarnation).await;
            }
        }
        old
    }
}

#[test]
fn far_nodes_keep_their_leader_and_replace_one_that_is_cut_off() {
    for (seed, round_trips) in (0..12).zip([[80, 150, 250], [400, 400, 400], [20, 150, 150]].into_iter().cycle()) {
        let world = quiet(seed, round_trips, None);
        run(seed, async move {
            world.form().await;
            let terms = world.terms();
            Runtime::sleep(Duration::from_secs(20)).await;
            assert_eq!(world.terms(), terms, "an idle cluster had an election");
            let cut_at = Instant::now();
            world.replace_leader().await;
            assert!(cut_at.elapsed() < Duration::from_secs(5), "the first write took {:?}", cut_at.elapsed());
        });
    }
}

/// Reads at the old leader, with and without its lease, as soon as the new one has acknowledged a write.
fn read_at_the_old_leader(seed: u64, bug: Option<Bug>) {
    let world = quiet(seed, [2, 2, 2], bug);
    run(seed, async move {
        world.form().await;
        world.wait(500, 1_000).await;
        let (raft, incarnation) = world.running(world.replace_leader().await).unwrap();
        futures::future::join_all((0..8).map(|_| world.read(&raft, &incarnation))).await;
    });
}

#[test]
fn no_leader_is_elected_while_reads_rely_on_the_lease_of_the_last() {
    (0..10).for_each(|seed| read_at_the_old_leader(seed, None));
    let broken = |seed| std::panic::catch_unwind(|| read_at_the_old_leader(seed, Some(Bug::ReleasedLease))).err();
    let why = (0..10).find_map(broken).and_then(|why| why.downcast::<String>().ok());
    assert!(why.is_some_and(|why| why.contains("had been acknowledged")), "a lease that ends early was not found");
}
