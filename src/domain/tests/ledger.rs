//! Credits, and the money for the checks of a lot. The life cycle's histories check the sums for all kinds of jobs.

use super::fixture::{complete, job, register, spec, submit, worker};
use crate::access::{AccessCommand, ClientId, Right, TokenId};
use crate::apply::Position;
use crate::basics::feature_level::{BILLS, LEVEL_6};
use crate::command::Reply;
use crate::jobs::extension::JobExtension;
use crate::state::{LIMITS, Limits};
use crate::testing::{fixtures, invariants};
use crate::trust::check::Check;
use crate::trust::lots::LotCommand;
use crate::{Applied, Command, Digest, JobId, JobSpec, JobState, LogEntry, Price, State};

const TRUSTED: u8 = 1;
const STRANGER: u8 = 2;

pub(super) fn apply(state: &mut State, command: Command) -> Reply {
    let position = Position { index: state.applied() + 1, term: 1 };
    let reply = state.apply(position, &LogEntry { at: state.now(), commands: vec![command] }).remove(0);
    invariants::check(state);
    reply
}

pub(super) fn cluster() -> State {
    let access = [fixtures::create_token(TokenId([1; 8]), Right::Submit), AccessCommand::TrustWorker(worker(TRUSTED))];
    let levels = (2..=BILLS).map(|to| Command::RaiseLevel { to });
    let mut state = State::default();
    for command in levels.chain(access.map(Command::Access)).chain([TRUSTED, STRANGER].map(|n| register(worker(n), 8)))
    {
        apply(&mut state, command).unwrap();
    }
    state
}

pub(super) fn credit(state: &mut State, client: &str, amount: u128, key: u8) -> Reply {
    let command = AccessCommand::Credit { client: client.into(), amount: Price(amount), key: Digest([key; 32]) };
    apply(state, Command::Access(command))
}

/// Available, reserved and spent.
pub(super) fn amounts(state: &State) -> [u128; 3] {
    let balance = state.balance(ClientId::of("alice"));
    [balance.available.0, balance.reserved.0, balance.spent.0]
}

pub(super) fn assign(state: &mut State, job: JobId, to: u8, price: u128) -> Applied {
    let (worker, price) = (worker(to), Price(price));
    apply(state, Command::Assign { job, attempt: 1, worker, price, lease_ms: 9_000, evidence: None }).unwrap()
}

pub(super) fn run(state: &mut State, job: JobId, on: u8, price: u128, output: &[u8]) {
    assert_ne!(assign(state, job, on, price), Applied::Unchanged);
    apply(state, complete(job, 1, worker(on), output)).unwrap();
}

#[test]
fn a_credit_counts_once_and_only_for_a_known_client() {
    let mut state = cluster();
    assert_eq!(credit(&mut state, "alice", 100, 1), Ok(Applied::Access));
    assert_eq!(credit(&mut state, "alice", 100, 1), Ok(Applied::Unchanged));
    for (client, amount, key) in [("alice", 7, 1), ("alic", 100, 2), ("alice", 0, 3), ("alice", u128::MAX, 4)] {
        assert!(credit(&mut state, client, amount, key).is_err(), "{amount} for {client}");
    }
    assert_eq!(amounts(&super::fixture::reread(&state)), [100, 0, 0]);
}

#[test]
fn a_lot_can_pay_for_a_check_and_its_repeat_when_nothing_else_is_left() {
    let mut state = cluster();
    let mut checked = spec(b"input");
    checked.set_extension(JobExtension::Check(Check { budget_permille: 1_000, ..Check::default() }.into()));
    checked.make_prepaid(ClientId::of("alice"), Some(Price(100)));
    (1..=5).for_each(|n| drop(apply(&mut state, submit(job(n), checked.clone(), b"input")).unwrap()));
    credit(&mut state, "alice", 309, 1).unwrap();
    run(&mut state, job(1), TRUSTED, 60, b"right");
    let repeat = state.jobs_after(None).find(|job| job.spec.check_of().is_some()).unwrap().id;
    run(&mut state, repeat, TRUSTED, 40, b"right");

    assert_eq!(assign(&mut state, job(2), STRANGER, 10), Applied::Unchanged);
    assert_eq!(state.shortage(state.job(job(3)).unwrap()).unwrap().0.needed, Price(210));
    credit(&mut state, "alice", 1, 2).unwrap();
    run(&mut state, job(2), STRANGER, 10, b"right");
    assert_eq!(amounts(&state), [0, 210, 100]);
    assert_eq!(assign(&mut state, job(3), TRUSTED, 1), Applied::Unchanged);

    apply(&mut state, Command::Lot(LotCommand::Close { lot: 1, seed: Digest::default() })).unwrap();
    for (price, output) in [(100, &b"wrong"[..]), (60, b"right")] {
        let check = state.lots().lot(1).unwrap().sample[0].check.unwrap();
        assert_eq!(state.shortage(state.job(check).unwrap()), None);
        run(&mut state, check, TRUSTED, price, output);
    }
    assert_eq!(state.job(job(2)).unwrap().state, JobState::Failed, "the two checks differ");
    assert_eq!(amounts(&state), [50, 0, 260]);
}

#[test]
fn clients_without_money_fill_neither_the_classes_nor_the_backlog_from_level_6_on() {
    let mut state = cluster();
    state.limits = Limits { classes_in_all: 4, backlog: 100, ..LIMITS };
    credit(&mut state, "alice", 100, 1).unwrap();
    let mut last = 0;
    let mut accepts = |state: &mut State, client: &str, timeout_secs| {
        let mut prepaid = JobSpec { timeout_secs, client_address: Some(last.to_string().into()), ..spec(b"input") };
        prepaid.make_prepaid(ClientId::of(client), Some(Price(10)));
        last += 1;
        apply(state, submit(job(last), prepaid, b"input")).is_ok()
    };
    assert!(["a", "b", "c", "d"].iter().all(|client| accepts(&mut state, client, 1)));
    assert!(!accepts(&mut state, "alice", 1));

    apply(&mut state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    assert!(!accepts(&mut state, "e", 1));
    assert_eq!((0..200).filter(|_| accepts(&mut state, "a", 1)).count(), 90 - 4);
    assert_eq!(
        [1, 2, 4, 8, 8, 16].map(|secs| accepts(&mut state, "alice", secs)),
        [true, true, true, true, true, false]
    );
}
