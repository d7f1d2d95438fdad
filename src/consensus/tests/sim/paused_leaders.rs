//! A busy leader is paused and replaced, and answers to its requests wait in its sockets. Random faults seldom give that.

use openraft::AsyncRuntime as _;
use openraft::async_runtime::WatchReceiver as _;

use super::runtime::{Runtime, run};
use super::{Bug, Seen, World, has_stale_read, number};

/// Enough that several requests to each follower are under way at once.
const CLIENTS: usize = 12;
const PAUSES: usize = 4;

fn play(seed: u64, bug: Option<Bug>) -> Seen {
    println!("seed {seed}");
    let world = World::new(seed, bug);
    world.with(|it| it.loss = 0);
    run(seed, async move {
        world.form().await;
        let clients: Vec<_> = (0..CLIENTS).map(|_| Runtime::spawn(world.clone().client())).collect();
        for _ in 0..PAUSES {
            world.wait(500, 1_000).await;
            let leader = world.come_together().await[0].metrics().borrow_watched().current_leader.unwrap();
            world.suspend(usize::from(leader.0[0])).await;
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
    let seeds = first..first + number("CIRO_SIM_SEEDS").unwrap_or(4);
    let all: Vec<Seen> = seeds.map(|seed| play(seed, None)).collect();
    assert!(all.iter().any(|seen| seen.term > 2 && seen.reads > 0 && seen.leased > 0), "{all:?}");
}

#[test]
fn a_read_that_old_answers_confirm_is_found() {
    assert!(has_stale_read(|seed| play(seed, Some(Bug::OldAnswers))));
}
