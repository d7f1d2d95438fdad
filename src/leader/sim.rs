//! A seeded simulation of the cluster in virtual time, without sockets or threads.
//!
//! Each seed produces one deterministic history of three coordinators, some workers, clients, Kafka and a chain.
//! Messages are lost, delayed, duplicated and reordered. Nodes crash at any step of a leader duty, are partitioned or
//! paused, and continue to act as leader after they were deposed. Clocks jump, and nodes restart from snapshots. After
//! every record the invariants are checked, of the change and of the whole state. Then faults stop, and all work must
//! complete.
//!
//! Real code: all of `domain`; the turns of settlement and the steps of auction rounds; the decisions of the other
//! `leader` duties (leases, offline workers, stop orders, dispatch, publishing); `soft_state::Heartbeats`; the worker's
//! bidder, signatures, running attempts and reserved resources. Odd seeds have graphics cards ([`cards`]), and half of the
//! others have waiting slots. Seeds from a million on have trusted workers, [`cheats`], and checked and metered jobs
//! ([`bills`]), [`combined`] with checkpoints, streams, parents, [`prepaid`] balances and every code of failure; [`batch`] measures what those
//! cheats gain, and [`outsiders`] what broken, slow and expensive workers cost a client. One in 25 of these seeds has about
//! 55 workers, so that rounds ask a shortlist. [`lab`] has days of a lab with GPUs, limits and preemptions,
//! and [`outage`] workers that are silent for a long time.
//!
//! Modelled: the log ([`log`], with the contract of `consensus::Handle`), the order of steps within the other duties
//! ([`duties`]), the mesh, execution and outbox of workers ([`workers`]), Kafka ([`broker`]) and its consumer, the
//! chain and its contract ([`contract`]).
//!
//! Deliberately absent: HTTP, callbacks, fees and escrow, jobs submitted on chain, `exactly_once`, membership changes.
//!
//! The log is a model because a seed with real Raft takes four times as long. `consensus::tests::sim` checks that Raft
//! fulfils the same contract, also with seeds and in virtual time.
//!
//! ```text
//! CIRO_SIM_SEED=17 cargo unit ciro-leader sim::tests::seeds -- --nocapture  one seed, with its trace
//! CIRO_SIM_SEEDS=100000 cargo unit ciro-leader sim::tests::seeds            more of them
//! CIRO_SIM_SEEDS=1000 cargo unit ciro-consensus raft_keeps                  more of real Raft
//! ```

mod batch;
mod bills;
mod broker;
mod cards;
mod cheats;
mod clients;
mod combined;
mod contract;
mod duties;
mod faults;
mod invariants;
mod lab;
mod log;
mod node;
mod outage;
mod outsiders;
mod prepaid;
mod rounds;
mod tests;
mod vault;
mod workers;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use self::faults::{Defect, QUIET};
use self::invariants::Seen;
use self::world::World;

/// Time by which all work must have completed after the last fault.
const END: u64 = QUIET + 400_000;

/// The result of a seed.
struct Report {
    /// Hash of all events.
    hash: u64,
    events: u64,
    /// Virtual time at the end, in milliseconds.
    end: u64,
    seen: Seen,
    bills: bills::Bills,
    lines: Vec<String>,
    /// The violated invariant, if any.
    broken: Option<String>,
}

/// Runs a seed to its end, or until an invariant is violated.
fn play(seed: u64, defect: Option<Defect>, verbose: bool) -> Report {
    let mut world = World::new(seed, defect, verbose);
    let played = catch_unwind(AssertUnwindSafe(|| {
        while world.turn(END) {
            if world.now > QUIET && world.trace.events.is_multiple_of(32) && world.is_done() {
                break;
            }
        }
        assert!(world.is_done(), "not everything has come to its end:\n{}", world.left_over());
        world.check_end();
    }));
    let told = |why: Box<dyn std::any::Any + Send>| match why.downcast::<String>() {
        Ok(text) => *text,
        Err(why) => why.downcast_ref::<&str>().unwrap_or(&"something broke").to_string(),
    };
    Report {
        hash: world.trace.hash,
        events: world.trace.events,
        end: world.now,
        seen: world.checks.seen,
        bills: world.checks.bills,
        lines: world.trace.lines.take().unwrap_or_default(),
        broken: played.err().map(told),
    }
}
