//! Which caller may use which route: all routes with all rights.

use ciro_domain::access::{AccessCommand, AccessError, Caller, ClientId, Identity, Right, TokenId};
use ciro_domain::apply::Position;
use ciro_domain::jobs::job::Source;
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, LogEntry, PeerId, State, Timestamp};

use super::need::{Need, Scope, decide};
use super::{Authorized, Connection};
use crate::{Limits, routes};

const LOCAL: Identity = Identity::Local { node: PeerId([1; 32]), user: 0 };

fn id(right: Right) -> TokenId {
    TokenId([right as u8 + 1; 8])
}

/// A state with one token for each right.
fn state(required: bool) -> State {
    let mut acts: Vec<_> = Right::ALL.into_iter().map(|right| fixtures::create_token(id(right), right)).collect();
    acts.extend(required.then_some(AccessCommand::Require { trial_ms: None }));
    let caller = Caller { identity: LOCAL, address: None };
    let by = |act| Command::ByClient { caller, command: Box::new(Command::Access(act)) };
    let commands = acts.into_iter().map(by).collect();
    let mut state = fixtures::empty();
    let replies = state.apply(Position { index: 1, term: 1 }, &LogEntry { at: Timestamp(1), commands });
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    state
}

fn decided(state: &State, need: Need, identity: Identity) -> Result<Scope, AccessError> {
    decide(state.access(), state.now(), need, identity)
}

#[test]
fn every_route_serves_exactly_the_rights_that_include_its_own() {
    let state = state(true);
    let own = Ok(Scope::Client(ClientId::of("alice")));
    for route in routes(&Limits::default()) {
        let of = |right| decided(&state, route.need, Identity::Token(id(right)));
        let served: Vec<Right> = Right::ALL.into_iter().filter(|right| of(*right) == Ok(Scope::All)).collect();
        let expected: &[Right] = match route.need {
            Need::Open | Need::Token => &Right::ALL,
            Need::Right(Right::Metrics) => &[Right::Metrics, Right::Read, Right::Operate, Right::Admin],
            Need::Right(Right::Read) | Need::SeeJobs => &[Right::Read, Right::Operate, Right::Admin],
            Need::Right(Right::Operate) | Need::ChangeJobs => &[Right::Operate, Right::Admin],
            Need::Right(Right::Admin) | Need::AlwaysAdmin => &[Right::Admin],
            Need::Right(Right::Submit) => &[Right::Admin, Right::Submit],
            Need::Right(Right::Spend) => &[Right::Admin, Right::Spend],
        };
        let name = format!("{} {}", route.method, route.path);
        assert_eq!(served, expected, "{name}");
        let sees_own = matches!(route.need, Need::SeeJobs | Need::ChangeJobs);
        assert_eq!(of(Right::Submit) == own, sees_own, "{name}");
        let anonymous = decided(&state, route.need, Identity::Anonymous);
        assert_eq!(anonymous.is_ok(), route.need == Need::Open, "{name}");
        assert!(decided(&state, route.need, LOCAL).is_ok(), "{name}: the socket of a node always works");
    }
}

#[test]
fn without_required_tokens_only_access_itself_needs_one() {
    let state = state(false);
    for route in routes(&Limits::default()) {
        let anonymous = decided(&state, route.need, Identity::Anonymous);
        assert_eq!(anonymous.is_ok(), route.need != Need::AlwaysAdmin, "{} {}", route.method, route.path);
    }
}

#[test]
fn jobs_of_other_clients_are_hidden_and_jobs_without_one_are_found_by_id() {
    let own = Scope::Client(ClientId::of("alice"));
    let other = Source::Client(ClientId::of("bob"));
    let mine = Source::Client(ClientId::of("alice"));
    for (source, lists, finds) in [
        (mine, true, true),
        (other, false, false),
        (Source::Api, false, true),
        (Source::Kafka, false, false),
        (Source::Chain, false, false),
    ] {
        assert_eq!((own.lists(source), own.finds(source)), (lists, finds), "{source:?}");
        assert!(Scope::All.lists(source) && Scope::All.finds(source));
    }
}

#[test]
fn a_request_that_waited_for_a_newer_state_is_decided_by_that_state() {
    let (connection, need) = (Connection::default(), Need::SeeJobs);
    let mut caller = Authorized::anonymous();
    assert_eq!(caller.renew(&connection, &state(false), need), Ok(()));
    assert_eq!(caller.renew(&connection, &state(true), need), Err(AccessError::TokenMissing));
    caller.caller.identity = Identity::Token(id(Right::Submit));
    assert_eq!(caller.renew(&connection, &state(true), need), Ok(()));
    assert_eq!(caller.scope, Scope::Client(ClientId::of("alice")), "it was all jobs");
}
