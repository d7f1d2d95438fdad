//! The rules of feature level 7: bound clients, a `balance set` while jobs run, and the repair of the books.

use super::tokens::{create, id};
use super::{DAY_SECS, administer, change, entries, payment, this_month};
use crate::access::{AccessCommand, AccessError, Caller, ClientId, Grant, Identity, TicketCommand};
use crate::apply::restore::Sinks;
use crate::basics::feature_level::{LEVEL_7, RUNS};
use crate::command::{Rejection, Reply};
use crate::money::books::payouts::{Payee, PaymentId};
use crate::money::books::repairs::{Correction, Repair};
use crate::money::books::statements::Cause;
use crate::money::books::{BooksCommand, Month};
use crate::money::currency::Currency;
use crate::money::ledger::{Binding, PrepaidToken};
use crate::testing::fixtures::payee;
use crate::tests::fixture::{job, reread, spec, submit};
use crate::tests::ledger::{amounts, apply, credit};
use crate::tests::vault::{World, alice};
use crate::{Applied, Command, Digest, LogEntry, Price, State};

pub(super) fn world() -> World {
    let mut world = super::world();
    apply(&mut world.state, Command::RaiseLevel { to: LEVEL_7 }).unwrap();
    world
}

pub(in crate::tests) fn binding(client: &str, max_price: Option<u128>) -> Command {
    let terms = max_price.map(|price| PrepaidToken { max_price: Some(Price(price)) });
    Command::Access(AccessCommand::Bind(Binding { client: client.into(), terms }))
}

pub(in crate::tests) fn correction(payee: Payee, amount: i128, key: &str) -> Command {
    let correction = Correction { id: PaymentId::of(payee, key), payee, amount, note: "why".into() };
    Command::Access(AccessCommand::Repair(Repair::Correct(correction).into()))
}

pub(in crate::tests) fn end_warning() -> Command {
    Command::Access(AccessCommand::Repair(Repair::EndWarning.into()))
}

fn cancel(number: u8) -> Command {
    Command::Cancel { job: job(number), reason: String::new() }
}

fn restore_after(world: &mut World, days: u64) {
    world.state = world.state.clone().restored_at_its_level(&Sinks::new(), 0, Digest::default()).unwrap();
    world.pass(days * DAY_SECS);
}

/// Two jobs have reserved 700 of 1000, and the balance is set to 100.
fn set_during_jobs(mut world: World) -> World {
    credit(&mut world.state, "alice", 1_000, 1).unwrap();
    assert!(world.awards(30) && world.awards(670));
    administer(&mut world.state, BooksCommand::Set(change(100, 2))).unwrap();
    assert_eq!(amounts(&world.state), [0, 700, 0]);
    world
}

/// A state with all that the level has added.
pub(in crate::tests) fn sample() -> State {
    let mut world = set_during_jobs(world());
    restore_after(&mut world, 1);
    for command in [binding("alice", Some(25)), correction(Payee::Address(payee(9)), 5, "key")] {
        apply(&mut world.state, command).unwrap();
    }
    world.state
}

#[test]
fn a_binding_holds_for_present_and_later_tokens_and_for_a_node_that_has_not_heard_of_it() {
    let state = &mut world().state;
    let submit_unmarked = |state: &mut State, number| {
        let caller = Caller { identity: Identity::Token(id(1)), address: None };
        apply(state, Command::ByClient { caller, command: submit(job(number), spec(b""), b"").into() }).is_ok()
    };
    apply(state, create(1, "lab", 365)).unwrap();
    assert!(!state.can_ignore_balance("lab") && apply(state, binding("lba", Some(25))).is_err());
    credit(state, "lab", 100, 1).unwrap();
    assert!(state.can_ignore_balance("lab") && submit_unmarked(state, 1));

    assert_eq!([0; 2].map(|_| apply(state, binding("lab", Some(25)))), [Ok(Applied::Access), Ok(Applied::Unchanged)]);
    apply(state, create(2, "lab", 365)).unwrap();
    apply(state, create(3, "other", 365)).unwrap();
    let terms = [1, 2, 3].map(|number| reread(state).prepaid_token(id(number)).and_then(|terms| terms.max_price));
    assert_eq!(terms, [Some(Price(25)), Some(Price(25)), None]);
    assert!(!state.can_ignore_balance("lab") && !submit_unmarked(state, 2));

    apply(state, binding("lab", None)).unwrap();
    assert!(state.can_ignore_balance("lab") && submit_unmarked(state, 2));
}

#[test]
fn an_invited_person_gets_credit_before_the_first_login_and_stays_bound_without_a_token() {
    let mut world = world();
    let issue = TicketCommand::Issue { name: "eve".into(), ttl_ms: 9, tickets: vec![(Digest([1; 32]), Grant::Token)] };
    apply(&mut world.state, Command::Access(AccessCommand::Ticket(issue))).unwrap();
    apply(&mut world.state, binding("eve", Some(25))).unwrap();
    world.pass(70 * DAY_SECS);
    credit(&mut world.state, "alice", 1, 1).unwrap();
    world.state = reread(&world.state);
    credit(&mut world.state, "eve", 100, 2).unwrap();
    assert_eq!(world.state.balance(ClientId::of("eve")).available, Price(100));
}

#[test]
fn closing_a_cluster_does_not_admit_the_worker_of_a_removed_person_from_level_7_on() {
    for (mut world, is_admitted) in [(super::world(), true), (world(), false)] {
        let (id, worker) = (Digest([1; 32]), crate::tests::fixture::worker(1));
        for command in [
            AccessCommand::Ticket(TicketCommand::Issue {
                name: "ben".into(),
                ttl_ms: 9,
                tickets: vec![(id, Grant::Worker)],
            }),
            AccessCommand::RedeemWorker { id, worker },
            AccessCommand::Ticket(TicketCommand::Revoke { name: "ben".into() }),
            AccessCommand::CloseAdmission,
        ] {
            apply(&mut world.state, Command::Access(command)).unwrap();
        }
        assert_eq!(world.state.access().admits(worker), is_admitted);
    }
}

#[test]
fn a_balance_ends_at_the_amount_that_was_set_from_level_7_on() {
    for (world, left) in [(super::world(), 670), (world(), 70)] {
        let mut world = set_during_jobs(world);
        world.state = reread(&world.state);
        world.finish(1);
        apply(&mut world.state, cancel(2)).unwrap();
        assert_eq!(amounts(&world.state), [left, 0, 30]);
        assert_eq!(entries(&this_month(&world.state)).contains(&(Cause::TakenBack, -600)), left == 70);
    }
}

#[test]
fn no_award_in_the_same_log_entry_gets_the_money_that_is_taken_back() {
    let mut world = set_during_jobs(world());
    let (job, worker) = (world.submit(), crate::tests::fixture::worker(1));
    let award = Command::Assign { job, attempt: 1, worker, price: Price(71), lease_ms: 9_000, evidence: None };
    let position = crate::apply::Position { index: world.state.applied() + 1, term: 1 };
    let replies = world.state.apply(position, &LogEntry { at: world.state.now(), commands: vec![cancel(2), award] });
    assert_eq!((&replies[1], amounts(&world.state)), (&Ok(Applied::Unchanged), [70, 30, 0]));
}

#[test]
fn what_jobs_spend_beyond_the_amount_is_no_debt_and_a_later_change_counts() {
    let mut world = set_during_jobs(world());
    let mut credited = world.clone();
    [1, 2].into_iter().for_each(|number| world.finish(number));
    credit(&mut world.state, "alice", 50, 3).unwrap();
    assert_eq!((amounts(&world.state), world.state.excess(alice())), ([50, 0, 700], Price(0)));

    let mut raised = credited.clone();
    credit(&mut credited.state, "alice", 50, 3).unwrap();
    administer(&mut raised.state, BooksCommand::Set(change(800, 3))).unwrap();
    for (world, left) in [(&mut credited, 150), (&mut raised, 800)] {
        [1, 2].into_iter().for_each(|number| drop(apply(&mut world.state, cancel(number))));
        assert_eq!(amounts(&world.state), [left, 0, 0]);
    }
}

#[test]
fn earnings_that_a_restore_has_lost_are_added_once_and_can_be_paid() {
    let state = &mut world().state;
    administer(state, BooksCommand::NameUnit { unit: Currency::new("EUR", 2), relabel: false }).unwrap();
    let lost = Payee::Address(payee(9));
    let refusal = |why: &str| -> Reply { Err(Rejection::Access(AccessError::BooksRefused(why.to_owned()))) };
    assert_eq!(
        [0; 2].map(|_| apply(state, correction(lost, 1_973, "a"))),
        [Ok(Applied::Access), Ok(Applied::Unchanged)]
    );
    assert_eq!(apply(state, correction(lost, 5, "a")), refusal("another correction has the same idempotency key"));
    let too_much = administer(state, payment(lost, 99_900, "a"));
    assert_eq!(too_much, refusal("the payment of 999.00 EUR is more than the 19.73 EUR that is owed"));
    administer(state, payment(lost, 1_900, "a")).unwrap();
    assert_eq!(
        apply(state, correction(lost, -74, "b")),
        refusal("at most the 0.73 EUR that is owed can be subtracted")
    );
    apply(state, correction(lost, -73, "b")).unwrap();
    assert_eq!(reread(state).books().earned_by(lost).map(|it| (it.earned.0, it.owed().0)), Some((1_900, 0)));
}

#[test]
fn a_refusal_has_all_decimals_until_level_8() {
    let state = &mut world().state;
    administer(state, BooksCommand::NameUnit { unit: Currency::new("EUR", 6), relabel: false }).unwrap();
    let lost = Payee::Address(payee(9));
    apply(state, correction(lost, 2_500_000, "a")).unwrap();
    for (level, owed) in [(LEVEL_7, "2.500000 EUR"), (RUNS, "2.50 EUR")] {
        apply(state, Command::RaiseLevel { to: level }).unwrap();
        let why = format!("at most the {owed} that is owed can be subtracted");
        let refusal = Rejection::Access(AccessError::BooksRefused(why));
        assert_eq!(apply(state, correction(lost, -3_000_000, "b")), Err(refusal));
    }
}

#[test]
fn each_restore_marks_the_months_that_it_has_lost_until_it_is_checked() {
    let lost = |state: &State| {
        let months = std::iter::successors("1970-01".parse::<Month>().ok(), |month| Some(month.next())).take(8);
        let times = state.books().lost_times();
        let marks = months.map(|month| if times.iter().any(|lost| lost.touches(month)) { 'x' } else { '-' });
        (String::from_iter(marks), times.iter().filter(|lost| !lost.is_checked).count())
    };
    let mut world = super::world();
    restore_after(&mut world, 35);
    assert_eq!(lost(&world.state), ("xxxxxxxx".to_owned(), 1), "level 6 does not know the end");
    apply(&mut world.state, Command::RaiseLevel { to: LEVEL_7 }).unwrap();
    apply(&mut world.state, end_warning()).unwrap();
    assert_eq!(lost(&world.state), ("xx------".to_owned(), 0));
    world.pass(60 * DAY_SECS);
    restore_after(&mut world, 65);
    world.pass(60 * DAY_SECS);
    assert_eq!(lost(&reread(&world.state)), ("xx-xxx--".to_owned(), 1));
}
