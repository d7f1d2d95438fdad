//! The real inventories and the real count of copies, with a model of blocks, disks and links, in virtual time.
//!
//! Blocks are damaged, volumes are full or read-only, nodes are cut off or emptied, copies are slow, and all voters are
//! replaced. A fault never takes the last intact copy of a block, but the operator does whatever the nodes' signals
//! allow. Every block must stay intact somewhere, every count must see what the nodes know, and all copies must be whole
//! again after the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_domain::files::FileRef;
use ciro_domain::{Digest, NodeId, PeerId};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::census::Census;
use crate::inventory::Inventory;

const BLOCKS: usize = 4;
const FILES: u8 = 5;
const EPISODES: usize = 6;

/// Steps, which stand for seconds, within which everything is repaired on the slowest link.
const REPAIR_STEPS: u64 = 1_500;

/// A fault of an earlier release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    ReadyWithoutFiles,
    DamagedCopyIsDeleted,
    LostIsNotAskedAgain,
}

/// Which blocks of a copy are intact.
type Copy = [bool; BLOCKS];

#[derive(Default)]
struct Node {
    copies: BTreeMap<Digest, Copy>,
    known_damaged: BTreeSet<Digest>,
    inventory: Inventory,
    /// A full or read-only volume.
    cannot_write: bool,
    is_cut_off: bool,
    /// The files left in this pass over the missing ones, and the next block of the last of them.
    pass: Vec<Digest>,
    next_block: usize,
    /// When this pass began, unless a copy has failed in it.
    pass_began: Option<u64>,
    /// When the last complete pass began.
    complete_at: u64,
}

impl Node {
    fn has(&self, sha256: &Digest) -> bool {
        self.copies.contains_key(sha256) && !self.known_damaged.contains(sha256)
    }
}

struct World {
    rng: StdRng,
    defect: Option<Defect>,
    start: Instant,
    now: u64,
    nodes: BTreeMap<NodeId, Node>,
    /// The steps that the copy of a block takes.
    block_steps: u64,
    is_changing: bool,
    /// A directory that the operator keeps outside the cluster.
    kept: BTreeMap<Digest, Copy>,
}

fn files() -> impl Iterator<Item = Digest> {
    (0..FILES).map(|n| Digest([n; 32]))
}

impl World {
    fn new(seed: u64, defect: Option<Defect>) -> Self {
        let founder =
            |n| (PeerId([n; 32]), Node { copies: files().map(|it| (it, [true; BLOCKS])).collect(), ..Node::default() });
        let (rng, start, nodes) = (StdRng::seed_from_u64(seed), clock::instant(), (1..=3).map(founder).collect());
        Self { rng, defect, start, now: 0, nodes, block_steps: 1, is_changing: false, kept: BTreeMap::new() }
    }

    fn instant(&self) -> Instant {
        self.start + Duration::from_secs(self.now)
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn any_node(&mut self) -> NodeId {
        *self.nodes.keys().choose(&mut self.rng).unwrap()
    }

    fn is_intact_beside(&self, except: Option<NodeId>, sha256: Digest, block: usize) -> bool {
        let others = self.nodes.iter().filter(|(id, _)| Some(**id) != except);
        others.filter_map(|(_, node)| node.copies.get(&sha256)).any(|copy| copy[block])
    }

    /// Asks the node itself, then the others. `Err(true)`: every member has answered that it lacks the block.
    fn read_block(&mut self, id: NodeId, sha256: Digest, block: usize) -> Result<(), bool> {
        let (is_cut_off, deletes) = (self.nodes[&id].is_cut_off, self.defect == Some(Defect::DamagedCopyIsDeleted));
        let others: Vec<NodeId> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        let mut is_lost = true;
        for asked in [id].into_iter().chain(others) {
            let node = self.node(asked);
            match node.copies.get(&sha256) {
                _ if asked != id && (is_cut_off || node.is_cut_off) => is_lost = false,
                Some(copy) if copy[block] => return Ok(()),
                Some(_) if deletes => drop(node.copies.remove(&sha256)),
                Some(_) => drop(node.known_damaged.insert(sha256)),
                None => {}
            }
        }
        Err(is_lost)
    }

    fn compare(&mut self, id: NodeId) {
        let node = self.node(id);
        let lacking = files().filter(|sha256| !node.has(sha256)).map(|sha256| (sha256, BLOCKS as u64)).collect();
        node.inventory.compare(lacking, true);
    }

    /// One block of a node's pass over its missing files.
    fn copy_block(&mut self, id: NodeId) {
        let (now, instant) = (self.now, self.instant());
        let lost_too = self.is_changing && self.defect != Some(Defect::LostIsNotAskedAgain);
        let Some(&sha256) = self.nodes[&id].pass.last() else {
            self.compare(id);
            let node = self.node(id);
            node.complete_at = node.pass_began.replace(now).unwrap_or(node.complete_at);
            return node.pass = node.inventory.to_copy(lost_too).map(|file| file.sha256).collect();
        };
        let block = self.nodes[&id].next_block;
        let read = if self.nodes[&id].cannot_write { Err(false) } else { self.read_block(id, sha256, block) };
        let node = self.node(id);
        match read {
            Ok(()) if block + 1 < BLOCKS => {
                node.next_block += 1;
                return node.inventory.note_progress(sha256, block as u64 + 1, instant);
            }
            Ok(()) => {
                node.inventory.note_progress(sha256, BLOCKS as u64, instant);
                node.copies.insert(sha256, [true; BLOCKS]);
                node.known_damaged.remove(&sha256);
                node.inventory.note_copied(sha256);
            }
            Err(true) => drop(node.inventory.note_lost(FileRef { sha256, size: BLOCKS as u64 }, block as u64)),
            Err(false) => node.pass_began = None,
        }
        node.pass.pop();
        node.next_block = 0;
    }

    /// The leader's count. It must find each file that too few connected nodes believe to have.
    fn count(&mut self) {
        let voters: BTreeSet<NodeId> = self.nodes.keys().copied().collect();
        voters.iter().for_each(|id| self.compare(*id));
        let connected = || self.nodes.iter().filter(|(_, node)| !node.is_cut_off);
        let reports = connected().map(|(id, node)| (*id, node.inventory.report())).collect();
        let census = Census::take(&files().collect::<Vec<_>>(), &voters, &reports);
        let is_scarce = |sha256: &Digest| connected().filter(|(_, node)| node.has(sha256)).count() * 2 <= voters.len();
        assert!(census.scarce.below_majority == files().filter(is_scarce).count() as u64, "health hides a scarce file");
        if self.defect != Some(Defect::LostIsNotAskedAgain) {
            for (id, offered) in census.offered {
                offered.into_iter().for_each(|sha256| _ = self.node(id).inventory.ask_again(sha256));
            }
        }
    }

    /// A client's read succeeds whenever the block is intact on a node that the asked one reaches.
    fn client_reads(&mut self) {
        let (id, sha256, block) =
            (self.any_node(), files().choose(&mut self.rng).unwrap(), self.rng.random_range(0..BLOCKS));
        let is_reached =
            |(other, node): &(&NodeId, &Node)| **other == id || !(node.is_cut_off || self.nodes[&id].is_cut_off);
        let is_there =
            self.nodes.iter().filter(is_reached).any(|(_, node)| node.copies.get(&sha256).is_some_and(|it| it[block]));
        assert!(self.read_block(id, sha256, block).is_ok() == is_there, "an intact block cannot be read");
    }

    fn step(&mut self) {
        self.now += 1;
        if self.now.is_multiple_of(self.block_steps) {
            self.nodes.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.copy_block(id));
        }
        if self.now.is_multiple_of(3) {
            self.count();
        }
        self.client_reads();
        let is_safe =
            |sha256| self.kept.contains_key(&sha256) || (0..BLOCKS).all(|it| self.is_intact_beside(None, sha256, it));
        assert!(files().all(is_safe), "a block is intact nowhere");
    }

    fn run_until(&mut self, what: &'static str, is_done: impl Fn(&mut Self) -> bool) {
        let give_up = self.now + REPAIR_STEPS;
        while !is_done(self) {
            if self.now > give_up {
                std::panic::panic_any(what);
            }
            self.step();
        }
    }

    fn add_voter(&mut self) -> NodeId {
        let (id, mut inventory) = (PeerId(self.rng.random()), Inventory::new(true));
        inventory.note_log_caught_up(self.instant());
        self.nodes.insert(id, Node { inventory, ..Node::default() });
        self.compare(id);
        id
    }

    /// The operator replaces every voter with its disk, and waits only until the new one is ready.
    fn replace_all(&mut self) {
        for old in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.nodes.remove(&old);
            let new = self.add_voter();
            self.step();
            self.run_until("a new voter is never ready", |world| {
                let now = world.instant();
                world.defect == Some(Defect::ReadyWithoutFiles) || !world.node(new).inventory.makes_first_copies(now)
            });
        }
    }

    fn fault(&mut self) {
        let (id, sha256, block) =
            (self.any_node(), files().choose(&mut self.rng).unwrap(), self.rng.random_range(0..BLOCKS));
        let is_expendable = |sha256| (0..BLOCKS).all(|block| self.is_intact_beside(Some(id), sha256, block));
        let (may_damage, may_empty) = (self.is_intact_beside(Some(id), sha256, block), files().all(is_expendable));
        let fault = self.rng.random_range(0..20);
        let node = self.node(id);
        match fault {
            0 => node.cannot_write ^= true,
            1 => node.is_cut_off ^= true,
            2 if may_empty => *node = Node::default(),
            3..10 if may_damage => node.copies.get_mut(&sha256).into_iter().for_each(|copy| copy[block] = false),
            _ => {}
        }
    }

    /// The cluster is restored without its files, and the operator puts them back on one node, which may then leave.
    fn restore(&mut self) {
        let holder = self.any_node();
        self.kept = self.nodes[&holder].copies.clone();
        self.nodes.values_mut().for_each(|node| *node = Node::default());
        let have_given_up =
            |world: &mut Self| world.nodes.values().all(|node| node.inventory.lost_count() == u64::from(FILES));
        self.run_until("files without a copy are not reported as lost", have_given_up);
        *self.node(holder) = Node { copies: std::mem::take(&mut self.kept), ..Node::default() };
        if self.rng.random() {
            let since = self.now;
            self.is_changing = true;
            let may_leave =
                |world: &mut Self| world.nodes.iter().all(|(id, node)| *id == holder || node.complete_at > since);
            self.run_until("a removal never ends", may_leave);
            self.is_changing = false;
            self.nodes.remove(&holder);
            self.add_voter();
        }
    }

    /// Ends all faults, and has every node read its copies, as it does once a day.
    fn heal(&mut self) {
        self.nodes.values_mut().for_each(|node| (node.cannot_write, node.is_cut_off) = (false, false));
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            files().for_each(|sha256| (0..BLOCKS).for_each(|block| _ = self.read_block(id, sha256, block)));
        }
        let is_whole = |node: &Node| files().all(|sha256| node.has(&sha256) && node.copies[&sha256] == [true; BLOCKS]);
        self.step();
        self.run_until("a copy is never repaired", |world| world.nodes.values().all(is_whole));
    }
}

fn play(seed: u64, defect: Option<Defect>) {
    println!("seed {seed}");
    let mut world = World::new(seed, defect);
    for _ in 0..EPISODES {
        world.block_steps = [1, 1, 4, 12][world.rng.random_range(0..4)];
        match world.rng.random_range(0..4) {
            0 => world.replace_all(),
            1 => world.restore(),
            _ => {
                for _ in 0..150 {
                    world.fault();
                    world.step();
                }
            }
        }
        world.heal();
    }
}

#[test]
fn no_file_is_lost_to_damage_or_to_the_replacement_of_nodes() {
    super::seeds().for_each(|seed| play(seed, None));
}

#[test]
fn the_faults_of_earlier_releases_are_found_to_lose_files() {
    for defect in [Defect::ReadyWithoutFiles, Defect::DamagedCopyIsDeleted, Defect::LostIsNotAskedAgain] {
        let loses = |seed| {
            let failure = std::panic::catch_unwind(|| play(seed, Some(defect))).err();
            failure.is_some_and(|why| why.downcast_ref::<&str>() == Some(&"a block is intact nowhere"))
        };
        assert!((0..10).any(loses), "{defect:?}");
    }
}
