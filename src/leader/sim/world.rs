//! Virtual time, randomness and the order of events of a simulation.
//!
//! Events are in one queue, ordered by time and then by insertion. Random numbers come from one generator. There is no
//! other source of time or randomness, and nothing iterates over hash maps, so a seed always produces the same history.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::broker::Broker;
use super::cheats::FIRST_SEED;
use super::clients::Clients;
use super::contract::Contract;
use super::faults::{Defect, Faults};
use super::invariants::Checks;
use super::log::Log;
use super::node::Node;
use super::workers::SimWorker;

/// 2025-11-24T16:00:00Z: the start of every simulation.
pub(super) const START: u64 = 1_764_000_000_000;

pub(super) const NODES: usize = 3;

type Deed = Box<dyn FnOnce(&mut World)>;
type Requested = Box<dyn FnOnce(&mut World, Option<Vec<proto::ItemReply>>)>;

pub(super) struct World {
    pub rng: StdRng,
    /// Milliseconds since the start.
    pub now: u64,
    /// The start on the monotonic clock. Only differences matter.
    base: Instant,
    queue: BTreeMap<(u64, u64), (&'static str, Deed)>,
    serial: u64,
    pub faults: Faults,
    pub defect: Option<Defect>,
    pub log: Log,
    pub nodes: Vec<Node>,
    pub crew: Vec<SimWorker>,
    /// The limit of the state for registered workers.
    pub workers_max: usize,
    pub clients: Clients,
    pub broker: Broker,
    pub contract: Contract,
    pub checks: Checks,
    pub trace: Trace,
    pub(super) requests: BTreeMap<u64, Requested>,
}

/// The events so far: always as a hash, and as text if requested.
#[derive(Default)]
pub(super) struct Trace {
    pub hash: u64,
    pub events: u64,
    pub lines: Option<Vec<String>>,
}

/// Adds a line to the trace if it is recorded as text.
macro_rules! note {
    ($world:expr, $($text:tt)*) => {
        if let Some(lines) = $world.trace.lines.as_mut() {
            lines.push(format!("{:>7} ms  {}", $world.now, format_args!($($text)*)));
        }
    };
}
pub(super) use note;

impl Trace {
    /// Adds bytes to the hash (FNV-1a).
    pub fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

/// One in 25 seeds with strangers has so many workers that a round asks only a shortlist.
pub(super) fn has_crowd(seed: u64) -> bool {
    seed >= FIRST_SEED && seed % 25 == 24
}

impl World {
    /// A world in which nothing has begun.
    pub fn draw(seed: u64, defect: Option<Defect>, verbose: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let faults = Faults::draw(&mut rng);
        let workers_max = if has_crowd(seed) { 64 } else { 8 };
        Self {
            now: 0,
            base: clock::instant(),
            queue: BTreeMap::new(),
            serial: 0,
            faults,
            defect,
            log: Log::default(),
            nodes: (0..NODES).map(|_| Node::new(workers_max)).collect(),
            workers_max,
            crew: SimWorker::draw(&mut rng, seed % 2 == 1),
            clients: Clients::draw(&mut rng, seed % 2 == 1),
            broker: Broker::default(),
            contract: Contract::default(),
            checks: Checks::new(defect),
            trace: Trace { lines: verbose.then(Vec::new), ..Trace::default() },
            requests: BTreeMap::new(),
            rng,
        }
    }

    pub fn new(seed: u64, defect: Option<Defect>, verbose: bool) -> Self {
        let mut world = Self::draw(seed, defect, verbose);
        if seed % 4 == 2 {
            world.add_short_jobs();
        }
        if seed >= FIRST_SEED {
            world.add_strangers(seed % 2 == 1);
        }
        if has_crowd(seed) {
            world.add_crowd(seed % 2 == 1);
        }
        world.begin();
        world
    }

    fn begin(&mut self) {
        self.begin_faults();
        self.watch();
        self.begin_nodes();
        self.begin_crew();
        self.begin_clients();
        self.begin_contract();
    }

    /// Runs the next event; false if there is none until `end`.
    pub fn turn(&mut self, end: u64) -> bool {
        let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) else { return false };
        let ((now, _), (label, deed)) = entry.remove_entry();
        self.now = now;
        self.trace.events += 1;
        self.trace.mix(&now.to_be_bytes());
        self.trace.mix(label.as_bytes());
        deed(self);
        true
    }

    pub fn instant(&self) -> Instant {
        self.base + Duration::from_millis(self.now)
    }

    pub fn wall(&self) -> Timestamp {
        Timestamp(START + self.now)
    }

    pub fn after(&mut self, delay: u64, label: &'static str, deed: impl FnOnce(&mut Self) + 'static) {
        self.serial += 1;
        self.queue.insert((self.now + delay, self.serial), (label, Box::new(deed)));
    }

    /// Delivers a message over the network: it may be lost, delayed, duplicated or reordered.
    pub fn post(&mut self, label: &'static str, deed: impl FnOnce(&mut Self) + Clone + 'static) {
        if self.chance(self.faults.loss) {
            return;
        }
        if self.chance(self.faults.twice) {
            let (delay, again) = (self.delay(), deed.clone());
            self.after(delay, label, again);
        }
        let delay = self.delay();
        self.after(delay, label, deed);
    }

    pub fn delay(&mut self) -> u64 {
        let most = if self.chance(20) { self.faults.delay * 5 } else { self.faults.delay };
        self.rng.random_range(1..=most)
    }

    /// True with a probability of `permille` / 1000.
    pub fn chance(&mut self, permille: u32) -> bool {
        permille > 0 && self.rng.random_range(0..1_000) < permille
    }

    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        self.rng.random_range(least..=most)
    }

    pub fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }
}
