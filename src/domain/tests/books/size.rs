//! The size of the books of a large cluster. `cargo unit ciro-domain books::size -- --ignored --nocapture` prints it.

use super::tokens::create;
use super::{DAY_SECS, change, payment, world};
use crate::access::{AccessCommand, ClientId};
use crate::apply::Position;
use crate::money::books::payouts::Payee;
use crate::money::books::{BalanceChange, BooksCommand};
use crate::state::archive::Retain;
use crate::tests::fixture::{bytes, complete, register, resident_bytes, spec, submit};
use crate::{Command, JobId, LogEntry, PeerId, Price, State, WorkerId};

/// With the client that every test has, the list of tokens is full.
const CLIENTS: u64 = 9_999;
const PAYEES: u64 = 1_000;

fn commit(state: &mut State, commands: impl IntoIterator<Item = Command>) {
    let entry = LogEntry { at: state.now(), commands: commands.into_iter().collect() };
    let replies = state.apply(Position { index: state.applied() + 1, term: 1 }, &entry);
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
}

fn worker(number: u64) -> WorkerId {
    PeerId(crate::Digest::of(&number.to_be_bytes()).0)
}

fn books(command: BooksCommand) -> Command {
    Command::Access(AccessCommand::Books(command.into()))
}

/// An allowance with a note for each client, and a job and a payment for each payee.
fn one_month(state: &mut State, month: u64) {
    for client in 0..CLIENTS {
        let (client, note) = (client.to_string().into(), format!("allowance {month}").into());
        commit(state, [books(BooksCommand::Set(BalanceChange { client, note, ..change(1_000, month) }))]);
    }
    for number in 0..PAYEES {
        let (job, worker) = (JobId(u128::from(month * PAYEES + number).to_be_bytes()), worker(number));
        let mut prepaid = spec(b"");
        prepaid.make_prepaid(ClientId::of(&number.to_string()), Some(Price(10)));
        let assign = Command::Assign { job, attempt: 1, worker, price: Price(10), lease_ms: 9_000, evidence: None };
        let paid = books(payment(Payee::Worker(worker), 10, &month.to_string()));
        commit(state, [submit(job, prepaid, b""), assign, complete(job, 1, worker, b""), paid]);
    }
    state.now = state.now.after_ms(31 * DAY_SECS * 1_000);
    commit(state, [Command::Retain(Retain::Expire { before: state.now() })]);
}

/// The journal has a limit, which any cluster of this size has reached.
fn fill_journal(state: &mut State) {
    for number in 0..state.limits.journal_keep as u128 / 2 {
        let job = JobId((u128::MAX - number).to_be_bytes());
        commit(state, [submit(job, spec(b""), b""), Command::Cancel { job, reason: String::new() }]);
        commit(state, [Command::Retain(Retain::Expire { before: state.now().after_ms(1) })]);
    }
}

#[test]
#[ignore = "a measurement, which needs the process for itself"]
fn measure_two_years_of_ten_thousand_clients() {
    let mut state = world().state;
    commit(&mut state, (0..CLIENTS).map(|number| create(number, &number.to_string(), 1_000)));
    commit(&mut state, (0..PAYEES).map(|number| register(worker(number), 1)));
    fill_journal(&mut state);
    let (stored, resident) = (bytes(&state).len(), resident_bytes());
    (0..24).for_each(|month| one_month(&mut state, month));
    let in_memory = resident_bytes() - resident;
    let in_snapshot = bytes(&state).len() - stored;
    println!("the state has grown by {in_memory} bytes in memory, and by {in_snapshot} in a snapshot");
    assert!(in_snapshot <= 50_000_000);
}
