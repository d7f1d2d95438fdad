//! A busy leader is paused and replaced, and answers to its requests wait in its sockets. Random faults seldom give that.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime as _, Instant as _};

use super::runtime::{Instant, Runtime, run, spawn_in};
use super::{Bug, RECOVERY, ROUND_TRIP_MAX, SEEDS, Seen, World, has_stale_read, number, pauses};

/// Enough that several requests to each follower are under way at once.
const CLIENTS: usize = 12;
const PAUSES: usize = 4;
const READS: usize = 10;

/// The leader continues when its successor has acknowledged a write, and is read before it hears of that.
async fn replace(world: &World, leader: usize) {
    let ((raft, incarnation), term) = (world.running(leader).unwrap(), world.with(|it| it.seen.term));
    let term = term.max(raft.metrics().borrow_watched().current_term);
    pauses::pause(leader);
    world.wait(2 * ROUND_TRIP_MAX, 3 * ROUND_TRIP_MAX).await;
    world.with(|it| it.cut[leader] = true);
    let began = Instant::now();
    while world.with(|it| it.seen.term) <= term {
        assert!(began.elapsed() < RECOVERY, "no other leader writes");
        world.wait(50, 50).await;
    }
    pauses::resume(leader);
    for _ in 0..READS {
        let (reader, raft, incarnation) = (world.clone(), raft.clone(), incarnation.clone());
        spawn_in(Some(leader), async move { reader.read(&raft, &incarnation).await });
        world.wait(1, 1).await;
    }
    world.with(|it| it.cut[leader] = false);
}

fn play(seed: u64, bug: Option<Bug>) -> Seen {
    println!("seed {seed}");
    let world = World::new(seed, bug);
    world.with(|it| (it.loss, it.lease_reads, it.round_trips) = (0, true, [Duration::from_millis(200); 3]));
    run(seed, async move {
        world.form().await;
        let clients: Vec<_> = (0..CLIENTS).map(|_| Runtime::spawn(world.clone().client())).collect();
        for _ in 0..PAUSES {
            world.wait(500, 1_000).await;
            let leader = world.come_together().await[0].metrics().borrow_watched().current_leader.unwrap();
            replace(&world, usize::from(leader.0[0])).await;
        }
        world.with(|it| it.calm = true);
        futures::future::try_join_all(clients).await.unwrap();
        world.settle().await;
        world.with(|it| it.seen)
    })
}

#[test]
fn a_leader_that_was_paused_and_replaced_confirms_no_read() {
    let first = number("CIRO_SIM_FROM").unwrap_or(0);
    let seeds = first..first + number("CIRO_SIM_SEEDS").unwrap_or(SEEDS);
    let all: Vec<Seen> = seeds.map(|seed| play(seed, None)).collect();
    assert!(all.iter().any(|seen| seen.term > 2 && seen.reads > 0 && seen.leased > 0), "{all:?}");
}

#[test]
fn a_read_that_old_answers_confirm_is_found() {
    assert!(has_stale_read(|seed| play(seed, Some(Bug::OldAnswers))));
}
