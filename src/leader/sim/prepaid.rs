//! A client whose jobs are paid from a balance that often runs out, in the seeds with strangers.

use ciro_domain::access::{AccessCommand, ClientId, Right, TokenId};
use ciro_domain::money::books::{BalanceChange, BooksCommand};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, Price, State};
use rand::RngExt as _;

use super::world::{NODES, World};

/// The client of [`fixtures::create_token`].
pub(super) const PAYER: &str = "alice";

/// The commands that add to the balance of [`PAYER`], once for each `number`.
pub(super) fn credit(amount: u128, number: u64) -> Vec<Command> {
    let (amount, key) = (Price(amount), Digest::of(&number.to_be_bytes()));
    let token = fixtures::create_token(TokenId([9; 8]), Right::Submit);
    [token, AccessCommand::Credit { client: PAYER.into(), amount, key }].map(Command::Access).into()
}

/// Sets the balance of [`PAYER`] to a little more than a node knows, whose state may be old. Sometimes it is set to
/// less than jobs may have reserved.
fn correction(state: &State, number: u64) -> Command {
    let is_cut = (number / 1_000).is_multiple_of(4);
    let amount = if is_cut { Price(20) } else { state.unspent(ClientId::of(PAYER)).plus(Price(75)) };
    let change =
        BalanceChange { client: PAYER.into(), amount, key: Digest::of(&number.to_le_bytes()), note: "".into() };
    Command::Access(AccessCommand::Books(BooksCommand::Set(change).into()))
}

impl World {
    /// Makes the jobs without an escrow prepaid, in half of the seeds. In half of those, deposits pay for them.
    pub(super) fn prepay_some(&mut self) {
        if self.rng.random() {
            return;
        }
        let unsettled = self.clients.wishes.iter_mut().filter(|wish| wish.submit.spec.settlement.is_none());
        unsettled.for_each(|wish| wish.submit.spec.make_prepaid(ClientId::of(PAYER), Some(Price(100))));
        let top_up = if self.rng.random() { Self::add_credit } else { Self::use_deposits };
        self.after(1_000, "top-up", top_up);
    }

    /// Two requests in a row often have the same key.
    fn add_credit(&mut self) {
        let node = self.rng.random_range(0..NODES);
        let state = &self.nodes[node].state;
        if (self.now / 2_000).is_multiple_of(3) {
            self.submit(node, None, vec![correction(state, self.now)], |_, _| {});
        } else {
            self.submit(node, None, credit(150, self.now / 2_000), |_, _| {});
        }
        self.after(1_000, "credit", Self::add_credit);
    }
}
