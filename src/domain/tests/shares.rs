//! Tests that a token's client has one share, whatever addresses its jobs claim.

use proptest::prelude::{any, prop, proptest};

use super::fixture::{check, register, spec, submit, worker};
use super::queue::{apply, id, serve};
use crate::access::ClientId;
use crate::apply::Position;
use crate::basics::time::Timestamp;
use crate::command::{Command, LogEntry};
use crate::jobs::job::{JobSpec, Requirements, Source};
use crate::jobs::messages::Submit;
use crate::market::fair_queueing::EVEN_AWARDS;
use crate::state::{LIMITS, Limits, State};

fn raise(state: &mut State) {
    apply(state, 1, vec![Command::RaiseLevel { to: 2 }, Command::RaiseLevel { to: 3 }]);
}

fn state_within(limits: Limits) -> State {
    let mut state = State::within(limits);
    apply(&mut state, 1, vec![register(worker(1), 1)]);
    raise(&mut state);
    state
}

/// Submits the next job with a token of `client`. Returns whether it is accepted.
fn offer(state: &mut State, client: &str, address: u64, min_ram_mb: u32) -> bool {
    let requirements = Requirements { min_ram_mb: min_ram_mb.into(), ..Requirements::default() }.into();
    let spec = JobSpec { client_address: Some(format!("0x{address:x}").into()), requirements, ..spec(b"") };
    let Command::Submit(job) = submit(id(state.submitted_total()), spec, b"") else { unreachable!() };
    let job = Command::Submit(Box::new(Submit { source: Source::Client(ClientId::of(client)), ..*job }));
    let position = Position { index: state.applied() + 1, term: 1 };
    state.apply(position, &LogEntry { at: Timestamp(1), commands: vec![job] })[0].is_ok()
}

#[test]
fn many_addresses_give_a_token_no_more_classes_and_no_more_backlog() {
    let mut state = state_within(Limits { classes: 4, classes_in_all: 8, backlog: 100, ..LIMITS });
    assert_eq!((0..8).filter(|n| offer(&mut state, "greedy", u64::from(*n), *n)).count(), 4);
    assert_eq!((0..100).filter(|n| offer(&mut state, "greedy", *n, 0)).count(), 87);
    assert!(offer(&mut state, "modest", 0, 9), "the address that the other token claimed has its own share");
    check(&state);
}

#[test]
fn one_address_leaves_room_for_the_other_addresses_of_its_token() {
    let mut state = state_within(Limits { backlog: 1_000, ..LIMITS });
    assert_eq!((0..1_000).filter(|_| offer(&mut state, "gateway", 1, 0)).count(), 891);
    assert!(offer(&mut state, "gateway", 2, 0));
}

#[test]
fn tokens_get_equal_awards_and_their_addresses_take_turns() {
    for addresses in [2, 10, 400] {
        let mut state = state_within(LIMITS);
        assert!((0..400).all(|n| offer(&mut state, "gateway", n * addresses / 400, 0)));
        assert!((0..400).all(|_| offer(&mut state, "modest", 0, 0)));
        let served: Vec<_> = (0..80).flat_map(|_| serve(&mut state, 1, 4)).collect();
        let among = |jobs: std::ops::Range<u64>| jobs.filter(|n| served.contains(&id(*n))).count() as u64;
        assert!(among(400..800).abs_diff(160) <= EVEN_AWARDS, "{addresses} addresses: {}", among(400..800));
        if addresses < 400 {
            assert!(among(200..400).abs_diff(80) <= EVEN_AWARDS, "{addresses} addresses: {}", among(200..400));
        }
        check(&state);
    }
}

proptest! {
    #[test]
    fn the_shares_follow_the_jobs_across_the_raise_of_the_level(
        steps in prop::collection::vec((any::<bool>(), 0..3_u64, 0..2_u32, 0..2_usize), 1..30),
        raised_at in 0..30_usize,
    ) {
        let mut state = State::default();
        apply(&mut state, 1, vec![register(worker(1), 1)]);
        for (step, (is_first, address, min_ram_mb, served)) in steps.into_iter().enumerate() {
            if step == raised_at {
                raise(&mut state);
            }
            assert!(offer(&mut state, if is_first { "a" } else { "b" }, address, min_ram_mb));
            serve(&mut state, 1, served);
            check(&state);
        }
    }
}
