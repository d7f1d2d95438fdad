//! Commands that a node has decided from an old state, and tries that arrive after their key was refused.

use super::access::{create, secret};
use super::books::people::{binding, correction};
use super::fixture::{job, reread, spec, submit};
use super::ledger::apply;
use crate::access::{
    AccessCommand, AccessError, Caller, ClientId, Decided, Identity, Premises, REFUSED_KEYS_MAX, RefusedKeys, Right,
    WriteKey,
};
use crate::basics::feature_level::{LEVEL_7, RUNS};
use crate::money::books::payouts::{NewPayment, Payee, PaymentId};
use crate::money::books::{BalanceChange, BooksCommand};
use crate::money::ledger::{Binding, PrepaidToken};
use crate::testing::fixtures::payee;
use crate::{Applied, Command, Digest, JobId, Price, Rejection, State};

/// A cluster in which alice has the administrator's token 1.
fn cluster(level: u32) -> State {
    let mut state = State::default();
    let levels = (2..=level).map(|to| Command::RaiseLevel { to });
    for command in levels.chain([Command::Access(create(1, &[Right::Admin], None))]) {
        apply(&mut state, command).unwrap();
    }
    state
}

/// The command as a node with this state sends it for a caller with the secret of `token`.
fn decided(state: &State, token: u8, command: Command) -> Command {
    let shown = Some((secret(token).id, secret(token).digest()));
    let premises = Premises { arrived_after: state.applied(), shown, terms: state.terms_of(shown) };
    let identity = if premises.terms.is_token_valid { Identity::Token(secret(token).id) } else { Identity::Anonymous };
    Command::Decided(Decided { caller: Caller { identity, address: None }, premises, command }.into())
}

fn rotation(grace_ms: u64) -> Command {
    Command::Access(AccessCommand::Rotate { token: secret(1).id, digest: secret(9).digest(), grace_ms })
}

fn new_token(number: u8) -> Command {
    Command::Access(create(number, &[Right::Admin], None))
}

#[test]
fn a_rotated_secret_writes_only_during_its_grace() {
    for (grace_ms, reply) in [(0, Err(Rejection::Access(AccessError::TokenUnknown))), (1, Ok(Applied::Access))] {
        let state = &mut cluster(RUNS);
        let late = decided(state, 1, new_token(2));
        apply(state, rotation(grace_ms)).unwrap();
        assert_eq!(apply(state, late), reply);
    }
}

#[test]
fn a_submission_is_outdated_only_by_a_change_of_its_callers_terms() {
    let require = Command::Access(AccessCommand::Require { trial_ms: None });
    for (token, change, is_outdated) in [
        (1, rotation(0), true),
        (1, binding("alice", Some(5)), true),
        (1, binding("alice", None), true),
        (1, require, true),
        (2, new_token(2), true),
        (1, new_token(2), false),
        (1, rotation(1), false),
        (1, binding("alice", Some(1_000)), false),
    ] {
        let state = &mut cluster(RUNS);
        apply(state, binding("alice", Some(1_000))).unwrap();
        let mut spec = spec(b"");
        spec.make_prepaid(ClientId::of("alice"), Some(Price(1_000)));
        let late = decided(state, token, submit(job(1), spec, b""));
        apply(state, change.clone()).unwrap();
        assert_eq!(apply(state, late).err(), is_outdated.then_some(Rejection::Outdated), "{change:?}");
    }
}

#[test]
fn a_binding_without_a_price_keeps_the_newest_one() {
    for (level, kept) in [(LEVEL_7, None), (RUNS, Some(Price(5)))] {
        let state = &mut cluster(level);
        apply(state, binding("alice", Some(5))).unwrap();
        let without = Binding { client: "alice".into(), terms: Some(PrepaidToken { max_price: None }) };
        apply(state, Command::Access(AccessCommand::Bind(without))).unwrap();
        assert_eq!(state.binding(ClientId::of("alice")).unwrap().max_price, kept);
    }
}

/// Each keyed write, with a command that removes the cause of its refusal.
fn keyed_writes() -> Vec<(Command, Command)> {
    let books = |command: BooksCommand| Command::Access(AccessCommand::Books(command.into()));
    let (to, client, amount, key) = (Payee::Address(payee(9)), Box::<str>::from("bob"), Price(5), Digest::of(b"key"));
    let change = BalanceChange { client: client.clone(), amount, key, note: "".into() };
    let payment = NewPayment { id: PaymentId::of(to, "key"), payee: to, amount, note: "".into() };
    let AccessCommand::Create(mut of_bob) = create(2, &[Right::Submit], None) else { unreachable!() };
    of_bob.client = client.clone();
    let of_bob = Command::Access(AccessCommand::Create(of_bob));
    let mut child = spec(b"");
    child.set_extension(crate::jobs::extension::JobExtension::After([job(1)].into()));
    vec![
        (books(BooksCommand::RecordPayment(payment)), correction(to, 5, "earned")),
        (correction(to, -5, "key"), correction(to, 5, "earned")),
        (books(BooksCommand::Credit(change.clone())), of_bob.clone()),
        (books(BooksCommand::Set(change)), of_bob.clone()),
        (Command::Access(AccessCommand::Credit { client, amount, key }), of_bob),
        (submit(JobId::from_key("api", "key"), child, b""), submit(job(1), spec(b""), b"")),
    ]
}

#[test]
fn a_first_try_takes_no_effect_after_its_retry_was_refused_but_a_later_request_does() {
    for (write, remedy) in keyed_writes() {
        let state = &mut cluster(RUNS);
        let first_try = decided(state, 1, write.clone());
        let refusal = apply(state, first_try.clone()).unwrap_err();
        assert_ne!(refusal, Rejection::Outdated, "{write:?}");
        apply(state, remedy).unwrap();

        let state = &mut reread(state);
        assert_eq!(apply(state, first_try.clone()), Err(Rejection::Outdated), "{write:?}");
        let later = decided(state, 1, write.clone());
        assert!(apply(state, later).is_ok_and(|applied| applied != Applied::Unchanged), "{write:?}");
        assert!(apply(state, first_try).is_ok(), "a used key gives its outcome to every try: {write:?}");
    }
}

#[test]
fn the_oldest_refused_keys_are_forgotten() {
    let (mut keys, count) = (RefusedKeys::default(), REFUSED_KEYS_MAX as u64);
    let key = |index: u64| WriteKey::Job(JobId(u128::from(count - index).to_be_bytes()));
    (1..=count).for_each(|index| keys.add(key(index), index));
    let known = [1, count / 2, count / 2 + 1, count].map(|index| keys.was_refused_after(key(index), 0));
    assert_eq!(known, [false, false, true, true]);
}
