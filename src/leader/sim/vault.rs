//! The vault on the simulated chain, and a client that deposits, gives notice and withdraws all the time.

use std::collections::BTreeMap;

use ciro_chain::testing::endpoint;
use ciro_domain::access::{ClientId, Right, TokenId};
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::vault::{Contents, VaultCommand};
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Price, State, WorkerId};

use super::contract::Contract;
use super::faults::QUIET;
use super::prepaid::PAYER;
use super::world::{START, World};

const NOTICE_SECS: u64 = 20;

/// A client's call, about the deposit with this number.
#[derive(Clone, Copy)]
pub(super) enum ClientCall {
    Deposit(u64),
    RequestWithdrawal(u64),
    Withdraw(u64),
}

impl Contract {
    /// The vault in the newest closed block. Each block takes a second.
    pub fn vault(&self) -> Contents {
        let mut vault = fixtures::vault();
        vault.vault.chain_id = endpoint::options(&[]).chain_id.unwrap();
        vault.terms.notice_secs = NOTICE_SECS;
        for (calls, transactions) in self.closed_blocks() {
            (vault.block, vault.time) = (vault.block + 1, START / 1_000 + vault.block);
            for call in calls {
                match *call {
                    ClientCall::Deposit(id) => vault.deposit(id, ClientId::of(PAYER), 150),
                    ClientCall::RequestWithdrawal(id) => vault.request_withdrawal(id),
                    ClientCall::Withdraw(id) => vault.withdraw(id),
                }
            }
            for transaction in transactions.into_iter().filter(|transaction| transaction.is_for_vault()) {
                let [charges, payouts] = ciro_chain::vault::totals_in(&transaction.lead[1]).unwrap();
                vault.settle(&charges, &payouts);
            }
        }
        vault
    }
}

impl World {
    /// Each deposit is topped up for three seconds. One in two is then given notice, and withdrawn as soon as possible.
    pub(super) fn use_deposits(&mut self) {
        let id = self.now / 3_000 + 1;
        self.contract.client_calls.push(ClientCall::Deposit(id));
        self.contract.client_calls.extend(id.is_multiple_of(2).then_some(ClientCall::RequestWithdrawal(id - 1)));
        self.contract.client_calls.extend((1..id).map(ClientCall::Withdraw));
        self.check_charges();
        self.read_vault();
        self.after(1_000, "deposit", Self::use_deposits);
    }

    /// At no moment have the deposits been charged more than the bills so far.
    fn check_charges(&self) {
        let charged: Price = self.contract.vault().deposits.iter().map(|deposit| deposit.charged).sum();
        let billed: Price = self.checks.bills.backed_shares().map(|(_, amount)| amount).sum();
        assert!(charged <= billed, "the vault has charged {charged} for bills of {billed}");
    }

    /// Does what the leader's duty does. After the faults have ended, an operator has everybody paid.
    fn read_vault(&mut self) {
        let Some(node) = self.log.leader.filter(|node| self.nodes[*node].up && !self.is_paused(*node)) else { return };
        let (mut vault, state) = (self.contract.vault(), &self.nodes[node].state);
        // The simulated blocks only count seconds, so their times fall behind the clock.
        vault.time = vault.time.max(state.now().0 / 1_000);
        let commands = if state.vault().id().is_none() {
            let token = fixtures::create_token(TokenId([9; 8]), Right::Submit);
            vec![Command::Access(token), Command::Vault(VaultCommand::Use(Some(vault.vault)))]
        } else {
            let reading = vault.news(state, state.now()).map(|reading| VaultCommand::Read(reading.into()));
            reading.into_iter().chain((self.now > QUIET).then_some(VaultCommand::PayNow)).map(Command::Vault).collect()
        };
        if !commands.is_empty() {
            self.submit(node, Some(self.log.term), commands, |_, _| {});
        }
    }
}

/// Checks that the deposits were charged exactly the bills, and that each payee and the operator got their parts.
pub(super) fn check(state: &State, vault: &Contents, shares: impl Iterator<Item = (WorkerId, Price)>) {
    let mut expected = BTreeMap::<Felt, Price>::new();
    for (worker, amount) in shares {
        let fee = Price(amount.0 / 10);
        for (payee, part) in
            [(state.payout_address(worker).unwrap(), amount.minus(fee)), (vault.terms.fee_recipient, fee)]
        {
            let total = expected.get(&payee).copied().unwrap_or_default().plus(part);
            expected.extend((total.0 > 0).then_some((payee, total)));
        }
    }
    assert_eq!(vault.payees, expected, "the vault has paid other amounts than the bills");
    assert_eq!(vault.pool(), Price(0), "the deposits were charged more than the bills");
}
