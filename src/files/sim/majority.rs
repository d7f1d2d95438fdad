//! The real order of copies, with a model of links, in virtual time.
//!
//! One node sends files to two or four other voters over an uplink of any speed. A minority of the voters is slow, full
//! or dead, from any moment of a file on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::{NodeId, PeerId};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::copy_order::{CopyOrder, Uplink, Voter};

const STEP: Duration = Duration::from_millis(50);
/// The steps in which a file crosses the uplink once.
const TRANSFER: u64 = 400;
/// The longest patience with a voter, in steps.
const PATIENCE: u64 = 82;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The voter takes at most this many percent of the uplink.
    Slow(u64),
    Full,
    Dead,
}

struct World {
    now: Instant,
    /// The bytes that the uplink carries in a step.
    step_bytes: u64,
    uplink: Uplink,
    voters: Vec<Voter>,
    /// The deliberate bug is that the others wait for the majority whatever happens.
    asks_others: bool,
}

impl World {
    fn needed(&self) -> u64 {
        self.voters.len() as u64 / 2
    }

    /// The steps until a majority has a new file. Each fault begins at its step.
    fn copy(&mut self, faults: &BTreeMap<NodeId, (u64, Fault)>) -> u64 {
        let (size, needed) = (self.step_bytes * TRANSFER, self.voters.len() / 2);
        let (mut order, first) = CopyOrder::begin(size, needed, self.voters.clone(), &self.uplink, self.now);
        let mut lacking: BTreeMap<NodeId, u64> = first.into_iter().map(|voter| (voter, size)).collect();
        let (mut holders, mut steps) = (BTreeSet::new(), 0);
        while holders.len() < needed && steps < 100 * TRANSFER {
            let fault = |voter: &NodeId| faults.get(voter).filter(|(at, _)| *at <= steps).map(|(_, fault)| *fault);
            for _ in lacking.extract_if(.., |voter, _| matches!(fault(voter), Some(Fault::Full))) {
                order.note_failure();
            }
            self.send(&mut lacking, fault);
            for (voter, _) in lacking.extract_if(.., |_, bytes| *bytes == 0) {
                order.note_confirmed(voter);
                holders.insert(voter);
            }
            if self.asks_others {
                lacking.extend(order.due(&self.uplink, self.now).into_iter().map(|voter| (voter, size)));
            }
            steps += 1;
        }
        order.end(&holders, &mut self.uplink);
        steps
    }

    /// One step. The voters share the uplink, and others get what one cannot take.
    fn send(&mut self, lacking: &mut BTreeMap<NodeId, u64>, fault: impl Fn(&NodeId) -> Option<Fault>) {
        let most = |voter| match fault(voter) {
            Some(Fault::Slow(percent)) => self.step_bytes * percent / 100,
            Some(Fault::Full | Fault::Dead) => 0,
            None => self.step_bytes,
        };
        let mut wanted: Vec<_> = lacking.iter().map(|(voter, bytes)| (most(voter).min(*bytes), *voter)).collect();
        wanted.sort();
        self.now += STEP;
        let mut left = self.step_bytes;
        for (sharing, (bytes, voter)) in (1..=wanted.len() as u64).rev().zip(wanted) {
            let sent = bytes.min(left / sharing);
            left -= sent;
            lacking.entry(voter).and_modify(|lacks| *lacks -= sent);
            self.uplink.note_sent(voter, sent, self.now);
        }
    }
}

fn play(seed: u64, asks_others: bool) {
    println!("seed {seed}");
    let (mut rng, now) = (StdRng::seed_from_u64(seed), clock::instant());
    let voters = (1..=[2, 4][rng.random_range(0..2)]).map(|n| Voter {
        id: PeerId([n; 32]),
        is_connected: true,
        round_trip: Duration::from_millis(rng.random_range(0..=300)),
    });
    let voters: Vec<Voter> = voters.collect();
    // From 1 Mbit/s to 10 Gbit/s.
    let step_bytes = 6_250 * 10u64.pow(rng.random_range(0..5));
    let mut world = World { now, step_bytes, uplink: Uplink::new(now), voters, asks_others };
    let (best, healthy) = (world.needed() * TRANSFER, BTreeMap::new());
    assert!(world.copy(&healthy) <= 2 * best + 2, "the first file takes no longer than if all were asked");
    for _ in 0..8 {
        let kinds = [Fault::Slow(rng.random_range(1..100)), Fault::Slow(1), Fault::Full, Fault::Dead];
        let fault = (rng.random_range(0..best), *kinds.choose(&mut rng).unwrap());
        let faults = [(world.voters.choose(&mut rng).unwrap().id, fault)].into();
        assert!(world.copy(&faults) <= 2 * best + 2 * PATIENCE, "a fault delays an acknowledgement for long");
        let again = faults.iter().map(|(voter, (_, fault))| (*voter, (0, *fault))).collect();
        assert!(world.copy(&again) <= 2 * best + 2 * PATIENCE, "a fault delays an acknowledgement for long");
        assert!(world.copy(&healthy) <= best + 2, "more voters than a majority share the uplink");
    }
}

#[test]
fn a_majority_gets_the_whole_uplink_and_a_fault_costs_about_the_time_of_asking_all() {
    super::seeds().for_each(|seed| play(seed, true));
}

#[test]
fn an_order_that_never_asks_the_others_is_found_to_wait_for_a_dead_voter() {
    let broken = (0..10).find_map(|seed| std::panic::catch_unwind(|| play(seed, false)).err());
    let why = broken.and_then(|why| why.downcast_ref::<&str>().copied());
    assert_eq!(why, Some("a fault delays an acknowledgement for long"));
}
