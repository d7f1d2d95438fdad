//! A job that fails, is retried and fails again has two ends in the journal, but only one escrow.

use ciro_domain::Command;
use ciro_domain::money::chain::{ChainCommand, Stage};

use super::fixture::{ROOMY, World, assign, cancel, fail, job, register, stages, submit};

/// The job is registered and assigned on chain. Neither of its ends is planned yet.
fn ended_twice() -> World {
    let mut world = World::after([submit(1), register(1, None), assign(1, 1, 1)]);
    world.settle();
    for command in [fail(1, 1, 1), Command::Retry { job: job(1) }, cancel(1)] {
        world.apply(command);
    }
    world
}

#[test]
fn one_transaction_has_one_refund() {
    assert_eq!(stages(&ended_twice().plan(ROOMY)), [Stage::Refund]);
}

#[test]
fn no_refund_follows_one_that_was_sent() {
    let mut world = ended_twice();
    let mut first = world.plan(ROOMY);
    first.through = first.items[0].seq;
    world.prepare(&first);
    let rest = world.plan(ROOMY);
    assert!(rest.is_empty());
    assert_eq!(rest.through, world.state.journal().last_seq());
}

#[test]
fn of_two_parked_refunds_the_first_is_sent() {
    let mut world = ended_twice();
    let first = world.plan(ROOMY).items.remove(0);
    world.act(ChainCommand::Park { parked: vec![first.clone().parking("paused", "")], through: first.seq });
    let behind = world.plan(ROOMY);
    world.park(&behind);
    world.act(ChainCommand::Retry { seq: first.seq });
    let plan = world.retry_plan();
    assert_eq!(plan.items, [first]);
    assert_eq!(plan.idle, [behind.parked[0].item.seq]);
}
