//! Which faults come when, and on which node. The seed determines the schedule.
//!
//! First every fault comes alone, in a random order. Then two different ones come at a time on different nodes, or one
//! while all nodes are restarted in turn. At the end of each round everything is repaired, and the cluster has a moment
//! to recover by itself.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::nemesis::FOUNDERS;

/// All faults of a round begin within this many milliseconds.
const BEGIN: u64 = 800;

/// A named fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL, and a restart some time later.
    Kill,
    /// SIGSTOP for five seconds.
    Pause,
    /// Disconnected from both other nodes.
    Partition,
    /// Disconnected from one node. The third one still reaches both.
    HalfPartition,
    /// Can send, but receives nothing.
    Deaf,
    /// Receives, but can not send.
    Mute,
    /// Every sync takes longer.
    SlowDisk,
    /// No free space is left.
    FullDisk,
    /// The wall clock is an hour ahead. The monotonic clock is unchanged, because lease reads depend on it.
    ClockAhead,
    /// The wall clock is an hour behind.
    ClockBehind,
    /// A worker is killed and restarted.
    KillWorker,
    /// All nodes are stopped cleanly and restarted, one after the other.
    RollingRestart,
    /// A fourth node joins, may become the leader, and is removed.
    Churn,
    /// A block of each stored file is damaged, unless no other node has the file intact.
    DamagedBlocks,
    /// The node is killed, and starts again without the stored files that another node has.
    EmptiedFiles,
    /// No stored file can be written.
    ReadOnlyFiles,
    /// Every block of a stored file is read slowly.
    SlowCopies,
}

impl Fault {
    pub const ALL: [Self; 17] = [
        Self::Kill,
        Self::Pause,
        Self::Partition,
        Self::HalfPartition,
        Self::Deaf,
        Self::Mute,
        Self::SlowDisk,
        Self::FullDisk,
        Self::ClockAhead,
        Self::ClockBehind,
        Self::KillWorker,
        Self::RollingRestart,
        Self::Churn,
        Self::DamagedBlocks,
        Self::EmptiedFiles,
        Self::ReadOnlyFiles,
        Self::SlowCopies,
    ];

    /// Whether both faults may come at the same time. A rolling restart waits until each node is ready again. That
    /// needs a majority while one node is down, and disk space for its snapshot.
    fn mixes_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::RollingRestart, it) | (it, Self::RollingRestart) => {
                matches!(it, Self::SlowDisk | Self::ClockAhead | Self::ClockBehind | Self::KillWorker | Self::Churn)
            }
            _ => self != other,
        }
    }

    /// How long the fault lasts, in milliseconds.
    fn length(self, rng: &mut StdRng) -> u64 {
        match self {
            Self::Pause => 5_000,
            Self::Kill | Self::KillWorker | Self::EmptiedFiles => rng.random_range(300..3_000),
            Self::RollingRestart | Self::DamagedBlocks => 0,
            _ => rng.random_range(2_500..5_500),
        }
    }
}

/// The node that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Leader,
    Follower,
    Node(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub fault: Fault,
    pub target: Target,
    /// When the fault begins, counted from the start of the round.
    pub after: Duration,
    pub length: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub events: Vec<Event>,
    pub pause: Duration,
}

/// An endless sequence of rounds.
pub struct Schedule {
    rng: StdRng,
    alone: Vec<Fault>,
    mixed: usize,
}

impl Schedule {
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut alone = Fault::ALL.to_vec();
        alone.shuffle(&mut rng);
        Self { rng, alone, mixed: 0 }
    }

    /// The number of rounds with two faults so far. Before the first of them, every fault came alone.
    pub fn mixed(&self) -> usize {
        self.mixed
    }

    fn any(&mut self) -> Fault {
        Fault::ALL[self.rng.random_range(0..Fault::ALL.len())]
    }

    fn pair(&mut self) -> Vec<Fault> {
        // The first pair has a rolling restart. It mixes with few faults, so a short run might not have it by chance.
        let first = if self.mixed == 0 { Fault::RollingRestart } else { self.any() };
        self.mixed += 1;
        loop {
            let second = self.any();
            if first.mixes_with(second) {
                return vec![first, second];
            }
        }
    }

    fn event(&mut self, fault: Fault) -> Event {
        let target = match self.rng.random_range(0..5) {
            0..2 => Target::Leader,
            2..4 => Target::Follower,
            _ => Target::Node(self.rng.random_range(0..FOUNDERS)),
        };
        // A rolling restart begins last. Until it is done, no other fault begins or ends.
        let after = if fault == Fault::RollingRestart { BEGIN } else { self.rng.random_range(0..BEGIN) };
        let (after, length) = (Duration::from_millis(after), Duration::from_millis(fault.length(&mut self.rng)));
        Event { fault, target, after, length }
    }
}

impl Iterator for Schedule {
    type Item = Round;

    fn next(&mut self) -> Option<Round> {
        let faults = self.alone.pop().map_or_else(|| self.pair(), |fault| vec![fault]);
        let events = faults.into_iter().map(|fault| self.event(fault)).collect();
        Some(Round { events, pause: Duration::from_millis(self.rng.random_range(1_000..2_500)) })
    }
}

#[test]
fn the_seed_determines_the_schedule() {
    let rounds = |seed| Schedule::new(seed).take(40).collect::<Vec<_>>();
    assert_eq!(rounds(7), rounds(7));
    assert_ne!(rounds(7), rounds(8));
    for seed in 0..20 {
        let mut alone: Vec<Fault> =
            rounds(seed)[..Fault::ALL.len()].iter().map(|round| round.events[0].fault).collect();
        alone.sort_unstable();
        assert_eq!(alone, Fault::ALL, "each fault must come alone once");
        let mixed = &rounds(seed)[Fault::ALL.len()..];
        assert!(mixed.iter().all(|round| round.events.len() == 2), "later rounds must have two faults");
        let twice = |round: &Round| round.events[0].fault == round.events[1].fault;
        assert!(!mixed.iter().any(twice), "a fault came twice in one round");
        let mut schedule = Schedule::new(seed);
        schedule.by_ref().take(Fault::ALL.len()).for_each(drop);
        assert_eq!(schedule.mixed(), 0, "single faults were counted as pairs");
        schedule.by_ref().take(20).for_each(drop);
        assert_eq!(schedule.mixed(), 20);
    }
}

#[test]
fn rolling_restarts_are_mixed_with_faults_that_leave_a_majority() {
    let away = [Fault::Kill, Fault::Pause, Fault::Partition, Fault::HalfPartition, Fault::Deaf, Fault::Mute];
    for seed in 0..20 {
        let mixed = Schedule::new(seed).skip(Fault::ALL.len()).take(30);
        let with_restart = mixed.enumerate().filter_map(|(turn, round)| {
            let restart = round.events.iter().position(|event| event.fault == Fault::RollingRestart)?;
            Some((turn, round.events[restart], round.events[1 - restart]))
        });
        let rounds: Vec<_> = with_restart.collect();
        assert_eq!(rounds[0].0, 0, "the first pair must have a rolling restart");
        for (_, restart, other) in rounds {
            assert!(other.after < restart.after, "{other:?} begins after the restart");
            assert!(!away.contains(&other.fault), "{other:?} leaves no majority");
        }
    }
}
