//! Statements, corrections, payouts by hand, the unit, and the names and tokens of an old cluster.

mod months;
pub(super) mod people;
mod size;
mod tokens;

use super::fixture::{complete, job, register, reread, spec, submit, worker};
use super::ledger::{amounts, apply, assign, cluster, credit};
use super::vault::{World, alice};
use crate::access::{AccessCommand, Caller, Identity};
use crate::apply::restore::Sinks;
use crate::basics::feature_level::LEVEL_6;
use crate::command::Reply;
use crate::jobs::extension::WorkerExtension;
use crate::money::books::payouts::{NewPayment, Payee, PaymentId};
use crate::money::books::statements::{Cause, ENTRIES_MAX, MONTHS_KEPT, Sheet};
use crate::money::books::{BalanceChange, BooksCommand, Month};
use crate::money::currency::Currency;
use crate::testing::fixtures::payee;
use crate::workers::matching::{ACCEPTS_CREDIT, ONLY_SETTLED, may_win};
use crate::{Applied, Command, Digest, Price, State};

const DAY_SECS: u64 = 86_400;
const LOCAL: Caller = Caller { identity: Identity::Local { node: crate::PeerId([1; 32]), user: 0 }, address: None };

fn world() -> World {
    let mut world = World::without_vault();
    apply(&mut world.state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    world
}

fn administer(state: &mut State, command: BooksCommand) -> Reply {
    apply(
        state,
        Command::ByClient { caller: LOCAL, command: Command::Access(AccessCommand::Books(command.into())).into() },
    )
}

fn change(amount: u128, key: u64) -> BalanceChange {
    BalanceChange {
        client: "alice".into(),
        amount: Price(amount),
        key: Digest::of(&key.to_be_bytes()),
        note: "why".into(),
    }
}

fn payment(to: Payee, amount: u128, key: &str) -> BooksCommand {
    BooksCommand::RecordPayment(NewPayment {
        id: PaymentId::of(to, key),
        payee: to,
        amount: Price(amount),
        note: "".into(),
    })
}

fn this_month(state: &State) -> Sheet {
    state.statement(alice(), Month::of(state.now())).unwrap()
}

fn entries(sheet: &Sheet) -> Vec<(Cause, i128)> {
    sheet.entries.iter().map(|entry| (entry.cause, entry.amount)).collect()
}

fn outcomes_in_audit(state: &State) -> Vec<&str> {
    state.access().audit_after(None).map(|entry| &*entry.outcome).collect()
}

#[test]
fn a_correction_undoes_a_credit_counts_once_and_leaves_what_is_reserved() {
    let mut world = world();
    for _ in 0..3 {
        administer(&mut world.state, BooksCommand::Credit(change(5_000, 1))).unwrap();
        administer(&mut world.state, BooksCommand::Set(change(500, 2))).unwrap();
    }
    assert!(world.awards(30));
    assert_eq!(amounts(&world.state), [470, 30, 0]);
    assert!(administer(&mut world.state, BooksCommand::Set(change(5_000, 1))).is_err(), "a credit has the key");
    administer(&mut world.state, BooksCommand::Set(change(0, 3))).unwrap();
    assert_eq!(amounts(&world.state), [0, 30, 0]);
    world.finish(1);

    let sheet = this_month(&reread(&world.state));
    assert_eq!(entries(&sheet), [(Cause::Credit, 5_000), (Cause::Set, -4_500), (Cause::Set, -470)]);
    assert_eq!((sheet.opening, sheet.spent, sheet.closing()), (0, 30, 0));
    assert_eq!(outcomes_in_audit(&world.state), ["done", "done", "credit_refused", "done"]);
    assert!(administer(&mut world.state, BooksCommand::Credit(change(u128::MAX / 2, 4))).is_err());
}

#[test]
fn a_credit_from_before_the_books_or_beyond_the_lines_of_a_month_counts_once() {
    let mut state = cluster();
    credit(&mut state, "alice", 100, 1).unwrap();
    apply(&mut state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    assert_eq!(credit(&mut state, "alice", 100, 1), Ok(Applied::Unchanged));
    let keys = 0..ENTRIES_MAX as u64 + 5;
    keys.clone().chain(keys).for_each(|key| _ = administer(&mut state, BooksCommand::Credit(change(1, key))).unwrap());
    let sheet = this_month(&state);
    assert_eq!((sheet.opening, sheet.closing()), (100, 105 + ENTRIES_MAX as i128));
    assert_eq!((sheet.entries.len(), sheet.entries[ENTRIES_MAX - 1].count), (ENTRIES_MAX, 6));
}

#[test]
fn two_years_are_kept_and_a_clock_that_jumps_ten_years_drops_one_month() {
    let mut world = world();
    let first = Month::of(world.state.now());
    for key in 0..MONTHS_KEPT as u64 {
        administer(&mut world.state, BooksCommand::Credit(change(10, key))).unwrap();
        world.pass(31 * DAY_SECS);
    }
    assert_eq!(world.state.statement(alice(), first).unwrap().closing(), 10);
    world.pass(3_650 * DAY_SECS);
    assert_eq!(this_month(&world.state), Sheet { opening: 260, ..Sheet::default() });
    administer(&mut world.state, BooksCommand::Credit(change(10, 99))).unwrap();
    assert_eq!(world.state.statement(alice(), first), None);
    assert_eq!(world.state.statement(alice(), first.next()).unwrap().opening, 10);
}

#[test]
fn the_states_of_the_last_release_keep_their_balances_and_open_their_statements_with_them() {
    let mut stored = &include_bytes!("samples/level5.state")[..];
    let mut with_reservations = 0;
    while !stored.is_empty() {
        let mut state = State::read_from(&mut stored).unwrap();
        let was = state.balance(alice());
        apply(&mut state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
        assert_eq!(state.balance(alice()), was);
        with_reservations += usize::from(was.reserved.0 > 0);
        for job in state.active_jobs_after(None).map(|job| job.id).collect::<Vec<_>>() {
            let _ = apply(&mut state, Command::Cancel { job, reason: String::new() });
        }
        let (sheet, is) = (this_month(&state), state.balance(alice()));
        let unspent = |it: crate::money::ledger::Balance| (it.available.0 + it.reserved.0 + it.withdrawing.0) as i128;
        assert_eq!((sheet.opening, sheet.closing()), (unspent(was), unspent(is)));
    }
    assert!(with_reservations > 0);
}

#[test]
fn a_job_that_runs_while_the_books_open_is_in_the_first_statement_and_is_owed() {
    let mut world = World::without_vault();
    credit(&mut world.state, "alice", 100, 1).unwrap();
    world.run(1, 7);
    assert!(world.awards(30));
    apply(&mut world.state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    world.finish(2);
    assert_eq!(this_month(&world.state), Sheet { opening: 93, spent: 30, ..Sheet::default() });
    assert_eq!(world.state.owed_and_paid_by_hand(worker(1)), Some((Price(30), Price(0))));
}

#[test]
fn credit_is_owed_to_the_address_or_the_worker_and_a_payment_is_noted_once() {
    let mut world = world();
    apply(&mut world.state, register(worker(4), 8)).unwrap();
    administer(&mut world.state, BooksCommand::Credit(change(1_000, 1))).unwrap();
    [(2, 100), (3, 50), (4, 7)].into_iter().for_each(|(on, price)| world.run(on, price));
    apply(&mut world.state, submit(job(9), spec(b"free"), b"free")).unwrap();
    assign(&mut world.state, job(9), 2, 200);
    apply(&mut world.state, complete(job(9), 1, worker(2), b"")).unwrap();
    apply(&mut world.state, Command::UnregisterWorker { worker: worker(4) }).unwrap();
    let (shared, alone) = (Payee::Address(payee(2)), Payee::Worker(worker(4)));
    let owed = |state: &State| state.books().payees().map(|(to, it)| (to, it.owed().0)).collect::<Vec<_>>();
    assert_eq!(owed(&world.state), [(shared, 150), (alone, 7)]);
    assert_eq!(world.state.account(worker(2)).unsettled, Price(300));

    let state = &mut world.state;
    for (to, amount, key, is_accepted) in [
        (shared, 140, "a", true),
        (shared, 140, "a", true),
        (alone, 7, "a", true),
        (shared, 10, "a", false),
        (shared, 11, "b", false),
        (Payee::Worker(worker(2)), 1, "c", false),
    ] {
        assert_eq!(administer(state, payment(to, amount, key)).is_ok(), is_accepted, "{amount} to {to}");
    }
    assert_eq!(state.owed_and_paid_by_hand(worker(3)), Some((Price(10), Price(140))));
    let reversal = BooksCommand::ReversePayment { id: PaymentId::of(shared, "a"), note: "bounced".into() };
    assert_eq!([0; 2].map(|_| administer(state, reversal.clone())), [Ok(Applied::Access), Ok(Applied::Unchanged)]);
    assert!(administer(state, payment(shared, 140, "a")).is_err(), "a late repeat does not undo the reversal");
    assert_eq!(owed(&reread(state)), [(shared, 150), (alone, 0)]);

    let restored = state.clone().restored(&Sinks::new(), 0, Digest::default()).unwrap();
    assert_eq!((state.books().restored_from(), restored.books().restored_from()), (None, Some(state.now())));
    assert_eq!(entries(&this_month(&restored)).last(), Some(&(Cause::Restored, 0)));
}

#[test]
fn a_worker_that_insists_on_payment_takes_jobs_from_credit_only_if_it_says_so() {
    let mut world = world();
    let prepaid = world.submit();
    for (features, takes_credit) in [(vec![ONLY_SETTLED], false), (vec![ONLY_SETTLED, ACCEPTS_CREDIT], true)] {
        let mut owner = crate::Worker::clone(world.state.worker(worker(1)).unwrap());
        let features = features.into_iter().map(str::to_owned).collect();
        owner.capabilities.extensions = [WorkerExtension::Features(features)].into();
        assert_eq!(may_win(&world.state.job(prepaid).unwrap().spec, &owner, None), takes_credit);
        assert!(!may_win(&spec(b"input"), &owner, None));
    }
}

#[test]
fn a_unit_changes_only_on_purpose_and_is_never_a_token() {
    let mut state = world().state;
    let name = |state: &mut State, symbol, decimals, relabel| {
        administer(state, BooksCommand::NameUnit { unit: Currency::new(symbol, decimals), relabel }).is_ok()
    };
    let tries = [("strk", 2, false), ("EUR", 2, false), ("EUR", 2, false), ("EUR", 4, false), ("CHF", 2, true)];
    let accepted = tries.map(|(symbol, decimals, relabel)| name(&mut state, symbol, decimals, relabel));
    assert_eq!((accepted, state.currency()), ([false, true, true, false, true], None));
    apply(&mut state, Command::SetCurrency(Some(Currency::strk()))).unwrap();
    assert_eq!(state.currency_of_books(), Currency::new("CHF", 2).as_ref());
    assert!(!name(&mut state, "EUR", 2, true));
}

#[test]
fn a_job_without_a_sufficient_deposit_leaves_a_part_of_the_backlog_to_others() {
    let mut world = World::with_deposit(5);
    apply(&mut world.state, Command::RaiseLevel { to: LEVEL_6 }).unwrap();
    assert!(!world.awards(30));
    world.state.limits.backlog = 100;
    let mut accepts = |number: &u8| {
        let mut prepaid = crate::JobSpec { client_address: Some(number.to_string().into()), ..spec(b"input") };
        prepaid.make_prepaid(alice(), Some(Price(1_000)));
        apply(&mut world.state, submit(job(*number), prepaid, b"input")).is_ok()
    };
    assert_eq!((2..200).filter(&mut accepts).count(), 90 - 1);
}
