//! The second year of a cluster: tokens that are renewed or make room, and names that outlive them.

use super::{DAY_SECS, world};
use crate::access::{AccessCommand, AccessError, ClientId, NewToken, Right, TOKENS_MAX, TokenId};
use crate::apply::Position;
use crate::basics::feature_level::LEVEL_6;
use crate::command::Rejection;
use crate::jobs::job::Source;
use crate::jobs::messages::Submit;
use crate::testing::fixtures;
use crate::tests::fixture::{job, reread, spec, submit};
use crate::tests::ledger::{apply, cluster, credit};
use crate::{Command, LogEntry, State};

const DAY_MS: u64 = DAY_SECS * 1_000;

pub(super) fn id(number: u64) -> TokenId {
    TokenId(number.to_be_bytes())
}

pub(super) fn create(number: u64, client: &str, days: u64) -> Command {
    let AccessCommand::Create(new) = fixtures::create_token(id(number), Right::Submit) else { unreachable!() };
    Command::Access(AccessCommand::Create(
        NewToken { client: client.into(), ttl_ms: Some(days * DAY_MS), ..*new }.into(),
    ))
}

fn revoke(number: u64) -> Command {
    Command::Access(AccessCommand::Revoke { token: id(number), force: false })
}

#[test]
fn a_renewal_extends_a_valid_or_expired_token_and_never_shortens_one() {
    let mut world = world();
    let renew = |state: &mut State, days: Option<u64>| {
        apply(state, Command::Access(AccessCommand::Renew { token: id(1), ttl_ms: days.map(|days| days * DAY_MS) }))?;
        Ok(state.access().valid(id(1), state.now()).unwrap().expires_at.map(|end| end.0 / DAY_MS))
    };
    apply(&mut world.state, create(1, "lab", 365)).unwrap();
    apply(&mut world.state, create(2, "script", 30)).unwrap();
    assert_eq!(
        world.state.access().lasting_tokens(world.state.now()).map(|(_, it)| it.id).collect::<Vec<_>>(),
        [id(1)]
    );
    assert_eq!(renew(&mut world.state, Some(1)), Ok(Some(365)));
    world.pass(370 * DAY_SECS);
    assert_eq!(renew(&mut world.state, Some(30)), Ok(Some(400)));
    assert_eq!([None, Some(30)].map(|days| renew(&mut world.state, days)), [Ok(None), Ok(None)]);
    apply(&mut world.state, revoke(1)).unwrap();
    assert_eq!(renew(&mut world.state, None), Err(Rejection::Access(AccessError::TokenRevoked(id(1)))));
}

#[test]
fn in_a_full_list_the_token_that_ended_first_makes_room_from_level_6_on() {
    let mut state = cluster();
    let commands = (1..TOKENS_MAX as u64).map(|number| create(number, "lab", 365)).chain([revoke(7)]).collect();
    state.apply(Position { index: state.applied() + 1, term: 1 }, &LogEntry { at: state.now(), commands });
    state.now = state.now.after_ms(1);
    apply(&mut state, revoke(3)).unwrap();
    assert!(apply(&mut state, create(20_000, "lab", 1)).is_err());

    apply(&mut state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    apply(&mut state, create(20_000, "lab", 1)).unwrap();
    assert_eq!([3, 7].map(|number| state.access().token(id(number)).is_some()), [true, false]);
    assert_eq!([20_001, 20_002].map(|number| apply(&mut state, create(number, "lab", 1)).is_ok()), [true, false]);
}

#[test]
fn a_client_with_a_balance_or_a_waiting_job_keeps_its_name_without_a_token() {
    let mut world = world();
    let names = ["rich", "waiting", "gone"];
    (1..).zip(names).for_each(|(number, name)| _ = apply(&mut world.state, create(number, name, 365)).unwrap());
    credit(&mut world.state, "rich", 1_000, 1).unwrap();
    let Command::Submit(waiting) = submit(job(1), spec(b""), b"") else { unreachable!() };
    let source = Source::Client(ClientId::of("waiting"));
    apply(&mut world.state, Command::Submit(Submit { source, ..*waiting }.into())).unwrap();
    world.pass(400 * DAY_SECS);
    apply(&mut world.state, create(9, "other", 1)).unwrap();
    let known = |state: &State| names.map(|name| state.access().client_name(ClientId::of(name)) == Some(name));
    assert_eq!((world.state.access().token(id(1)), known(&reread(&world.state))), (None, [true, true, false]));

    apply(&mut world.state, Command::Cancel { job: job(1), reason: String::new() }).unwrap();
    credit(&mut world.state, "rich", 1, 2).unwrap();
    assert_eq!(known(&world.state), [true, false, false]);
}
