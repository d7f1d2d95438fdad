//! Encodes the calls of the vault, and decodes its answers. Its amounts are u128, which is one felt.

use ciro_domain::Price;
use ciro_domain::access::ClientId;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::Call;
use ciro_domain::money::vault::{OnChain, Payout};

use super::decode::Reader;
use super::selectors::{self, Name};

/// The contract's `Summary`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    pub token: Felt,
    pub coordinator: Felt,
    pub notice_secs: u64,
    pub min_deposit: Price,
    pub deposits: u64,
    pub payees: u64,
    /// Changes with every change of a deposit or payee.
    pub digest: Felt,
    /// The time of the block, in Unix seconds.
    pub time: u64,
}

/// A client's name in the contract.
pub fn client_felt(client: ClientId) -> Felt {
    u64::from_be_bytes(client.0).into()
}

/// `charges` are the totals of deposits.
pub fn settle(vault: Felt, charges: &[(Felt, Price)], payouts: &[Payout]) -> Call {
    let payouts: Vec<_> = payouts.iter().map(|payout| (payout.payee, payout.paid.plus(payout.amount))).collect();
    let mut calldata = vec![];
    for totals in [charges, &payouts] {
        calldata.push((totals.len() as u64).into());
        calldata.extend(totals.iter().flat_map(|(whose, total)| [*whose, total.0.into()]));
    }
    call(vault, selectors::SETTLE, calldata)
}

/// The vault must have an [allowance](super::calls::approve).
pub fn deposit(vault: Felt, client: ClientId, amount: Price) -> Call {
    call(vault, selectors::DEPOSIT, vec![client_felt(client), amount.0.into()])
}

pub fn request_withdrawal(vault: Felt, deposit: Felt) -> Call {
    call(vault, selectors::REQUEST_WITHDRAWAL, vec![deposit])
}

pub fn withdraw(vault: Felt, deposit: Felt, at_most: Price) -> Call {
    call(vault, selectors::WITHDRAW, vec![deposit, at_most.0.into()])
}

fn call(to: Felt, name: Name, calldata: Vec<Felt>) -> Call {
    Call { to, selector: name.felt(), calldata }
}

impl Reader<'_> {
    fn amount(&mut self) -> Option<Price> {
        self.felt()?.to_u128().map(Price)
    }

    pub(super) fn summary(&mut self) -> Option<Summary> {
        Some(Summary {
            token: self.felt()?,
            coordinator: self.felt()?,
            notice_secs: self.number()?,
            min_deposit: self.amount()?,
            deposits: self.number()?,
            payees: self.number()?,
            digest: self.felt()?,
            time: self.number()?,
        })
    }

    /// Numbers them from `first` on. A deposit for a name that no client can have is `None`.
    pub(super) fn deposits(&mut self, first: u64) -> Option<Vec<Option<OnChain>>> {
        let mut numbers = first..;
        self.array(|felts| {
            let (number, id, depositor, client) = (numbers.next()?, felts.felt()?, felts.felt()?, felts.felt()?);
            let (amount, charged, withdrawn) = (felts.amount()?, felts.amount()?, felts.amount()?);
            let (notice_end, is_closed) = (Some(felts.number()?).filter(|end| *end > 0), felts.flag()?);
            let client = client.to_u64().map(|number| ClientId(number.to_be_bytes()));
            Some(client.map(|client| OnChain {
                id,
                number,
                depositor,
                client,
                amount,
                charged,
                withdrawn,
                notice_end,
                is_closed,
            }))
        })
    }

    pub(super) fn totals(&mut self) -> Option<Vec<(Felt, Price)>> {
        self.array(|felts| Some((felts.felt()?, felts.amount()?)))
    }
}

/// The totals of deposits and of payees in a call of [`settle`].
#[cfg(any(test, feature = "testing"))]
pub fn totals_in(settle: &Call) -> Option<[Vec<(Felt, Price)>; 2]> {
    let mut felts = Reader(&settle.calldata);
    Some([felts.totals()?, felts.totals()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposit_for_an_impossible_client_is_skipped_and_a_cut_answer_is_refused() {
        let deposit = |client: u128| [9, 8, client, 100, 30, 0, 0, 0];
        let felts: Vec<Felt> =
            [&[2][..], &deposit(1 << 64), &deposit(7)].concat().into_iter().map(Felt::from).collect();
        let [None, Some(found)] = Reader(&felts).deposits(40).unwrap()[..] else { panic!("one of two") };
        assert_eq!((found.number, client_felt(found.client), found.charged), (41, 7u64.into(), Price(30)));
        assert!((0..felts.len()).all(|end| Reader(&felts[..end]).deposits(0).is_none()));
    }
}
