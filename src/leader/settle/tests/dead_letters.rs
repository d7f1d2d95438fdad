//! Which parked items are retried, and which are dropped.

use ciro_domain::apply::Position;
use ciro_domain::command::LogEntry;
use ciro_domain::jobs::job::{JobSpec, Source};
use ciro_domain::journal::Sink;
use ciro_domain::money::chain::{Policy, StageToPark};
use ciro_domain::{Command, Price, Timestamp};

use super::*;
use crate::settle::stage_calls::SettlementContext;
use crate::settle::tests::fixture::{
    ROOMY, START, World, address, assign, cancel, complete, context, fail, job, life, register, spec, submit_as,
    submit_for, terms,
};

fn broke() -> SettlementContext {
    SettlementContext { escrow_limit: 0, ..context() }
}

#[test]
fn a_client_that_may_be_charged_does_not_let_its_job_go_on_before_there_is_enough() {
    let mut spec = JobSpec { max_price: Some(Price(60)), ..spec(terms(Policy::SettleLater)) };
    spec.client_address = Some("0xc1".into());
    let mut world = World::after([submit_as(1, spec, Source::Api)]);
    // An estimate has shown that the contract would charge our account.
    let item = world.plan_at(&broke(), ROOMY).items.remove(0);
    world.act(ChainCommand::Park { parked: vec![item.parking(ESCROW_LOW, "")], through: 1 });
    assert_eq!((scan(&world, 59).due.len(), scan(&world, 60).due), (0, vec![1]));
}

/// The limit is the real one. A single worker without an address, or a client that does not pay, reaches it.
#[test]
fn ten_thousand_stages_that_nobody_puts_right_are_in_nobodys_way() {
    let most = ciro_domain::state::LIMITS.letters;
    let mut world = World::after((0..most as u64).map(|n| later(n + 1_000, 100)));
    loop {
        let plan = world.plan_at(&broke(), ROOMY);
        if plan.parked.is_empty() {
            break;
        }
        let parked = plan.parked.into_iter().map(|StageToPark { item, .. }| item.parking("allowance_too_low", ""));
        world.act(ChainCommand::Park { parked: parked.collect(), through: plan.through });
    }
    assert_eq!(world.state.chain().parked_len(), most);
    world.apply(later(1, 100));
    let next = world.plan_at(&broke(), ROOMY);
    let cursor = world.state.journal().cursor(Sink::Chain);
    let position = Position { index: world.state.applied() + 1, term: 1 };
    let park = Command::Chain(ChainCommand::Park { parked: next.parked.clone(), through: next.through });
    let reply = world.state.apply(position, &LogEntry { at: Timestamp(START), commands: vec![park] }).remove(0);
    assert_eq!(reply, Err(Rejection::LettersFull { limit: most as u64 }));
    assert_eq!(world.state.journal().cursor(Sink::Chain), cursor, "it is still to be planned");

    let (class, given_up) = to_evict(&world.state, next.parked.len()).unwrap();
    assert_eq!(
        (class, given_up.as_slice()),
        (EvictionClass::Theirs, [1].as_slice()),
        "the oldest, and no more than it takes"
    );
    world.act(ChainCommand::Drop { seq: 1 });
    world.park(&next);
    assert_eq!(world.state.chain().parked_len(), most);
    assert!(world.state.chain().is_parked(job(1)));
}

#[test]
fn who_is_owed_nothing_gives_up_its_places_first_and_whom_we_owe_keeps_them() {
    // Job 3 is registered, and its worker has no payout address.
    let mut world =
        World::after([vec![register(1, Some(address(1))), register(2, None)], life(3, 2).to_vec()].concat());
    let nonce = world.prepare(&world.plan(ROOMY));
    world.land(nonce, None);
    world.park(&world.plan(ROOMY));
    // Then the account is empty. Job 1 waits for its registration, job 2 has run, and job 4 is cancelled.
    let first = submit_for(1, 100, Policy::RegisterBeforeDistribution);
    [vec![first], life(2, 1).to_vec(), vec![later(4, 100)]].concat().into_iter().for_each(|it| world.apply(it));
    park_all(&mut world);
    world.apply(cancel(4));
    let mut told = vec![];
    while let Some((class, given_up)) = to_evict(&world.state, 1) {
        let of = world.state.chain().parked(given_up[0]).unwrap().item.job;
        told.push((class, of, given_up.len()));
        given_up.into_iter().for_each(|seq| world.act(ChainCommand::Drop { seq }));
    }
    assert_eq!(
        told,
        [(EvictionClass::Idle, job(4), 1), (EvictionClass::Unowed, job(1), 1), (EvictionClass::Theirs, job(3), 1)]
    );
    let failed = world.state.job(job(1)).unwrap();
    assert_eq!(failed.error.as_ref().unwrap().code, "registration_failed");
    let kept: Vec<JobId> = world.state.chain().parked_after(None).map(|parked| parked.item.job).collect();
    assert_eq!(kept, [job(2); 3]);
}

/// The node that estimates a payment may not have the block that another node reported.
#[test]
fn that_the_contract_lacks_what_landed_there_is_doubted() {
    let mut world = World::after([register(1, Some(address(1))), later(1, 100), assign(1, 1, 1)]);
    let words = ["no_such_job", "worker_unknown", "job_ended"];
    let doubted = |world: &World, item: &JobStage| words.map(|word| is_known(&world.state, item, word));
    let plan = world.plan(ROOMY);
    assert_eq!(doubted(&world, &plan.items[1]), [false; 3], "it is not registered yet");
    let nonce = world.prepare(&plan);
    world.land(nonce, None);
    world.apply(complete(1, 1, 1));
    let plan = world.plan(ROOMY);
    assert_eq!(doubted(&world, &plan.items[0]), [true, false, false], "its worker was never paid");
    let nonce = world.prepare(&plan);
    world.land(nonce, None);
    life(2, 1).into_iter().for_each(|command| world.apply(command));
    let payment = world.plan(ROOMY).items.remove(2);
    assert_eq!(doubted(&world, &payment), [false, true, false]);
}

/// Parks everything that follows, as if the account were empty.
fn parked(commands: Vec<Command>) -> World {
    let mut world = World::after(commands);
    park_all(&mut world);
    world
}

fn park_all(world: &mut World) {
    loop {
        let plan = world.plan_at(&broke(), ROOMY);
        if plan.parked.is_empty() {
            assert!(plan.items.is_empty(), "{:?}", plan.items);
            return;
        }
        world.park(&plan);
    }
}

fn scan(world: &World, left: u128) -> ParkedScan {
    let mut scan = ParkedScan { left, ..ParkedScan::default() };
    while scan.read_next(&world.state) {}
    scan
}

fn later(n: u64, price: u128) -> Command {
    submit_for(n, price, Policy::SettleLater)
}

#[test]
fn registrations_go_on_as_far_as_there_is_for_them_and_a_cheap_one_waits_for_no_dear_one() {
    let world = parked(vec![later(1, 50), later(2, 500), later(3, 40), later(4, 30)]);
    let seen = scan(&world, 100);
    assert_eq!((seen.due, seen.short, seen.cheapest, seen.left), (vec![1, 3], 2, 30, 10));
    let seen = scan(&world, 9);
    assert_eq!((seen.due.len(), seen.short, seen.cheapest), (0, 4, 30));
    let seen = scan(&world, 620);
    assert_eq!((seen.due, seen.short), (vec![1, 2, 3, 4], 0));
}

#[test]
fn a_job_that_was_taken_back_is_not_paid_for_and_one_that_failed_only_when_it_is_tried_again() {
    let overdue = JobSpec {
        deadline: Some(Timestamp(START + 9)),
        max_price: Some(Price(40)),
        ..spec(terms(Policy::SettleLater))
    };
    let mut world = parked(vec![
        register(1, Some(address(1))),
        later(1, 80),
        later(2, 80),
        submit_as(3, overdue, Source::Api),
        assign(1, 1, 1),
        assign(2, 1, 1),
    ]);
    world.apply(cancel(1));
    world.apply(fail(2, 1, 1));
    world.apply(Command::PassDeadline { job: job(3) });
    let seen = scan(&world, 1_000);
    assert_eq!((seen.due.len(), seen.short), (0, 0));
    // The items parked behind it are dropped too.
    assert_eq!(seen.dropped, [2, 4, 5]);
    world.apply(Command::Retry { job: job(2) });
    assert_eq!(scan(&world, 1_000).due, [3]);
    for command in scan(&world, 0).commands() {
        world.act(command);
    }
    assert_eq!(world.state.chain().parked_len(), 2, "job 2, and its assignment");
}

#[test]
fn a_job_that_was_completed_is_paid_for_when_there_is_enough() {
    let world = parked(vec![register(1, Some(address(1))), later(1, 100), assign(1, 1, 1), complete(1, 1, 1)]);
    assert_eq!(world.state.chain().parked_len(), 3);
    let seen = scan(&world, 100);
    assert_eq!((seen.due, seen.dropped.len()), (vec![2], 0));
    let mut world = world;
    world.act(ChainCommand::Retry { seq: 2 });
    assert_eq!(escrow_of_retries(world.state.chain()), 100);
    assert_eq!(world.retry_plan().items.len(), 3, "all of its life");
}
